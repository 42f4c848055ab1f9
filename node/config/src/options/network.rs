//! Addresses and connections.

use super::{Group, Mutability, OptionRow};
use crate::settings::{DEFAULT_BIND, DerivedPort};
use crate::values::{addresses, bind_text, integer, or_auto, yes_no};

pub(super) const ROWS: &[OptionRow] = &[
    OptionRow {
        name: "bind",
        config_name: "bind",
        group: Group::Network,
        value_name: "ADDRESS",
        default: DEFAULT_BIND,
        help: "Address to listen on; may be repeated. 0.0.0.0 and :: mean all interfaces. An \
               address with a leading minus, such as -::1, is skipped if unavailable",
        change: Mutability::AtStart,
        several: true,
        set: |s, text| {
            (s.bind, s.optional_bind) = addresses(text)?;
            Ok(())
        },
        get: |s| bind_text(&s.bind, &s.optional_bind),
    },
    OptionRow {
        name: "port",
        config_name: "port",
        group: Group::Network,
        value_name: "PORT",
        default: "6379",
        help: "TCP port for the Redis protocol. With --tls-port, 0 means TLS only; otherwise 0 \
               picks a free port, shown in the ready line",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.port = integer(text, 0, 65535)?;
            Ok(())
        },
        get: |s| s.port.to_string(),
    },
    OptionRow {
        name: "direct-port",
        config_name: "direct-port",
        group: Group::Network,
        value_name: "PORT",
        default: "auto",
        help: "TCP port for Redis Cluster clients, which connect directly to each shard's leader. \
               `auto` is --port + 1000 (--tls-port + 1000, with TLS, on a TLS-only node), \
               disabled while that port is in use; `no` disables it; 0 picks a free port, shown \
               in INFO",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.direct_port = DerivedPort::parse(text)?;
            Ok(())
        },
        get: |s| s.direct_port.to_string(),
    },
    OptionRow {
        name: "unixsocket",
        config_name: "unixsocket",
        group: Group::Network,
        value_name: "PATH",
        default: "auto",
        help: "Unix socket for the Redis protocol, where clients on this machine can also map \
               values (CAIRN.MAP). `auto` is cairn.sock in --dir; `no` disables it",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.unixsocket = (text != "auto").then(|| if text == "no" { "" } else { text }.into());
            Ok(())
        },
        get: |s| s.unixsocket.as_ref().map_or("auto".to_owned(), |path| path.display().to_string()),
    },
    OptionRow {
        name: "unixsocketperm",
        config_name: "unixsocketperm",
        group: Group::Network,
        value_name: "MODE",
        default: "700",
        help: "Permissions of the Unix socket, in octal: 770 lets the node's group connect, too. 0 leaves \
               them to the umask",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
            // TOML's 0o660 arrives as 432, which would admit everyone.
            let mode = mode.filter(|mode| *mode == 0 || mode & 0o600 == 0o600);
            s.unixsocketperm =
                mode.ok_or("give three octal digits that start with 6 or 7, such as 770")?;
            Ok(())
        },
        get: |s| format!("{:o}", s.unixsocketperm),
    },
    OptionRow {
        name: "http-port",
        config_name: "http-port",
        group: Group::Network,
        value_name: "PORT",
        default: "auto",
        help: "TCP port for the console (/), metrics (/metrics) and probes (/health, /ready, \
               /safe-to-stop). `auto` is --port + 2000 (--tls-port + 2000 on a TLS-only node), \
               disabled while that port is in use; `no` disables it; 0 picks a free port, shown \
               in the ready line",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.http_port = DerivedPort::parse(text)?;
            Ok(())
        },
        get: |s| s.http_port.to_string(),
    },
    OptionRow {
        name: "http-bind",
        config_name: "http-bind",
        group: Group::Network,
        value_name: "ADDRESS",
        default: "127.0.0.1",
        help: "Address to listen on for HTTP; may be repeated. Independent of --bind, because \
               passwords and responses are sent in plain text",
        change: Mutability::AtStart,
        several: true,
        set: |s, text| {
            (s.http_bind, s.optional_http_bind) = addresses(text)?;
            Ok(())
        },
        get: |s| bind_text(&s.http_bind, &s.optional_http_bind),
    },
    OptionRow {
        name: "http-data",
        config_name: "http-data",
        group: Group::Network,
        value_name: "auto|yes|no",
        default: "auto",
        help: "Whether the console shows and changes databases, within each user's permissions. `auto` \
               does so where the client port is open to the caller too, and asks other machines for a password",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.http_data = or_auto(text, yes_no)?;
            Ok(())
        },
        get: |s| s.http_data.map_or("auto", |is_on| if is_on { "yes" } else { "no" }).into(),
    },
    OptionRow {
        name: "metrics-password",
        config_name: "metrics-password",
        group: Group::Network,
        value_name: "PASSWORD",
        default: "",
        help: "A password that reads /metrics and nothing else, so that a scraper need not send a \
               user's over plain HTTP",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.metrics_password = text.trim().to_owned();
            Ok(())
        },
        get: |s| if s.metrics_password.is_empty() { "" } else { "(hidden)" }.into(),
    },
    OptionRow {
        name: "maxclients",
        config_name: "maxclients",
        group: Group::Network,
        value_name: "N",
        default: "10000",
        help: "Maximum concurrent connections; further ones get an error and are closed",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.maxclients = integer(text, 1, u32::MAX.into())?;
            Ok(())
        },
        get: |s| s.maxclients.to_string(),
    },
    OptionRow {
        name: "io-threads",
        config_name: "io-threads",
        group: Group::Network,
        value_name: "N",
        default: "auto",
        help: "Threads that serve connections and run commands. `auto` scales with load, up to \
               one per core",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.io_threads = or_auto(text, |text| integer(text, 1, 512))?;
            Ok(())
        },
        get: |s| s.io_threads.map_or_else(|| "auto".into(), |count| count.to_string()),
    },
    OptionRow {
        name: "timeout",
        config_name: "timeout",
        group: Group::Network,
        value_name: "SECONDS",
        default: "0",
        help: "Close a connection that has been idle for this long; 0 disables the timeout",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.timeout_seconds = integer(text, 0, i32::MAX as u64)?;
            Ok(())
        },
        get: |s| s.timeout_seconds.to_string(),
    },
    OptionRow {
        name: "tcp-keepalive",
        config_name: "tcp-keepalive",
        group: Group::Network,
        value_name: "SECONDS",
        default: "300",
        help: "Send TCP keepalive probes after this much idle time; 0 disables them",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tcp_keepalive_seconds = integer(text, 0, i32::MAX as u64)?;
            Ok(())
        },
        get: |s| s.tcp_keepalive_seconds.to_string(),
    },
    OptionRow {
        name: "tcp-backlog",
        config_name: "tcp-backlog",
        group: Group::Network,
        value_name: "N",
        default: "511",
        help: "Size of the TCP listen backlog",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.tcp_backlog = integer(text, 1, i32::MAX as u64)?;
            Ok(())
        },
        get: |s| s.tcp_backlog.to_string(),
    },
];
