//! Encryption between clients and this node.

use super::{Group, Mutability, OptionRow};
use crate::settings::AuthClients;
use crate::values::{integer, one_of, path_or_none, path_text, show_yes_no, text_value, yes_no};

pub(super) const ROWS: &[OptionRow] = &[
    OptionRow {
        name: "tls-port",
        config_name: "tls-port",
        group: Group::Tls,
        value_name: "PORT",
        default: "0",
        help: "TCP port for the Redis protocol over TLS; requires --tls-cert-file and \
               --tls-key-file. 0 disables it. Add --port 0 for TLS only",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.tls.port = integer(text, 0, 65535)?;
            Ok(())
        },
        get: |s| s.tls.port.to_string(),
    },
    OptionRow {
        name: "tls-cert-file",
        config_name: "tls-cert-file",
        group: Group::Tls,
        value_name: "FILE",
        default: "",
        help: "PEM file with the certificate chain presented to clients. A replaced file is \
               reloaded within a minute, or immediately by CONFIG SET",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.cert_file = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.tls.cert_file.as_deref()),
    },
    OptionRow {
        name: "tls-key-file",
        config_name: "tls-key-file",
        group: Group::Tls,
        value_name: "FILE",
        default: "",
        help: "PEM file with the key of --tls-cert-file",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.key_file = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.tls.key_file.as_deref()),
    },
    OptionRow {
        name: "tls-key-file-pass",
        config_name: "tls-key-file-pass",
        group: Group::Tls,
        value_name: "PASSWORD",
        default: "",
        help: "Password of the key, if it is encrypted (PKCS #8). Prefer the environment or the file: \
               flags show in the process list",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.key_file_pass = text.to_owned();
            Ok(())
        },
        get: |s| s.tls.key_file_pass.clone(),
    },
    OptionRow {
        name: "tls-ca-cert-file",
        config_name: "tls-ca-cert-file",
        group: Group::Tls,
        value_name: "FILE",
        default: "",
        help: "PEM file with the CA certificates that verify clients",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.ca_cert_file = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.tls.ca_cert_file.as_deref()),
    },
    OptionRow {
        name: "tls-ca-cert-dir",
        config_name: "tls-ca-cert-dir",
        group: Group::Tls,
        value_name: "PATH",
        default: "",
        help: "Directory of CA certificate files, all of which are loaded",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.ca_cert_dir = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.tls.ca_cert_dir.as_deref()),
    },
    OptionRow {
        name: "tls-auth-clients",
        config_name: "tls-auth-clients",
        group: Group::Tls,
        value_name: "yes|no|optional",
        default: "yes",
        help: "Whether a client certificate signed by --tls-ca-cert-file is required, not \
               requested, or optional. Password authentication still applies",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.auth_clients = one_of(text, &AuthClients::NAMES)?;
            Ok(())
        },
        get: |s| s.tls.auth_clients.name().into(),
    },
    OptionRow {
        name: "tls-protocols",
        config_name: "tls-protocols",
        group: Group::Tls,
        value_name: "\"TLSv1.2 TLSv1.3\"",
        default: "",
        help: "Enabled TLS versions; empty enables both. Older versions are insecure and \
               unsupported",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.protocols = text_value(text).to_owned();
            Ok(())
        },
        get: |s| s.tls.protocols.clone(),
    },
    OptionRow {
        name: "tls-ciphers",
        config_name: "tls-ciphers",
        group: Group::Tls,
        value_name: "NAME:NAME",
        default: "",
        help: "TLS 1.2 cipher suites by OpenSSL name, in order of preference; empty enables all \
               supported suites, which are all secure",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.ciphers = text_value(text).to_owned();
            Ok(())
        },
        get: |s| s.tls.ciphers.clone(),
    },
    OptionRow {
        name: "tls-ciphersuites",
        config_name: "tls-ciphersuites",
        group: Group::Tls,
        value_name: "NAME:NAME",
        default: "",
        help: "TLS 1.3 cipher suites, in the same format",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.ciphersuites = text_value(text).to_owned();
            Ok(())
        },
        get: |s| s.tls.ciphersuites.clone(),
    },
    OptionRow {
        name: "tls-prefer-server-ciphers",
        config_name: "tls-prefer-server-ciphers",
        group: Group::Tls,
        value_name: "yes|no",
        default: "no",
        help: "Prefer this node's cipher suite order to the client's",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.prefer_server_ciphers = yes_no(text)?;
            Ok(())
        },
        get: |s| show_yes_no(s.tls.prefer_server_ciphers),
    },
    OptionRow {
        name: "tls-session-caching",
        config_name: "tls-session-caching",
        group: Group::Tls,
        value_name: "yes|no",
        default: "yes",
        help: "Enable TLS session resumption, so that reconnecting clients skip the full handshake",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.session_caching = yes_no(text)?;
            Ok(())
        },
        get: |s| show_yes_no(s.tls.session_caching),
    },
    OptionRow {
        name: "tls-session-cache-size",
        config_name: "tls-session-cache-size",
        group: Group::Tls,
        value_name: "N",
        default: "20480",
        help: "Maximum cached TLS sessions, 1 to 1000000; each uses a few hundred bytes",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.session_cache_size = integer(text, 1, 1_000_000)?;
            Ok(())
        },
        get: |s| s.tls.session_cache_size.to_string(),
    },
    OptionRow {
        name: "tls-session-cache-timeout",
        config_name: "tls-session-cache-timeout",
        group: Group::Tls,
        value_name: "SECONDS",
        default: "300",
        help: "Lifetime of a cached TLS session",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.tls.session_cache_timeout_seconds = integer(text, 1, 604_800)?;
            Ok(())
        },
        get: |s| s.tls.session_cache_timeout_seconds.to_string(),
    },
];
