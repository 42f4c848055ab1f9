//! The port for clients of Redis Sentinel.

use super::{Group, Mutability, OptionRow};
use crate::settings::DerivedPort;
use crate::values::{path_or_none, path_text, text_value};

pub(super) const ROWS: &[OptionRow] = &[
    OptionRow {
        name: "sentinel-port",
        config_name: "sentinel-port",
        group: Group::Sentinel,
        value_name: "PORT",
        default: "no",
        help: "TCP port for Redis Sentinel clients, usually 26379; uses TLS on a TLS-only node. \
               `auto` is --port + 20000, disabled while that port is in use; `no` disables it; 0 \
               picks a free port, shown in INFO",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.sentinel.port = DerivedPort::parse(text)?;
            Ok(())
        },
        get: |s| s.sentinel.port.to_string(),
    },
    OptionRow {
        name: "sentinel-master-name",
        config_name: "sentinel-master-name",
        group: Group::Sentinel,
        value_name: "NAME",
        default: "mymaster",
        help: "Master name that Sentinel clients ask for. Use the same value on all nodes",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            let name = text_value(text);
            if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err("give one word, such as mymaster".to_owned());
            }
            s.sentinel.master_name = name.to_owned();
            Ok(())
        },
        get: |s| s.sentinel.master_name.clone(),
    },
    OptionRow {
        name: "sentinel-password",
        config_name: "sentinel-password",
        group: Group::Sentinel,
        value_name: "PASSWORD",
        default: "",
        help: "Password of the Sentinel port, which otherwise has none, even if the data port \
               does. Prefer the environment or the file: flags show in the process list",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.sentinel.password = text.to_owned();
            Ok(())
        },
        get: |s| if s.sentinel.password.is_empty() { "" } else { "(hidden)" }.into(),
    },
    OptionRow {
        name: "sentinel-password-file",
        config_name: "sentinel-password-file",
        group: Group::Sentinel,
        value_name: "FILE",
        default: "",
        help: "File that holds that password, instead of --sentinel-password",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.sentinel.password_file = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.sentinel.password_file.as_deref()),
    },
    OptionRow {
        name: "sentinel-advertise",
        config_name: "sentinel-advertise",
        group: Group::Sentinel,
        value_name: "HOST[:PORT]",
        default: "",
        help: "This node's Sentinel address, as other nodes advertise it to clients. Empty: the \
               advertised client host, with --sentinel-port",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.sentinel.advertise = text_value(text).to_owned();
            Ok(())
        },
        get: |s| s.sentinel.advertise.clone(),
    },
];
