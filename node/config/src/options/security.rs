//! Authentication and access control options.

use super::{Group, Mutability, OptionRow};
use crate::DebugClients;
use crate::values::{integer, one_of, path_or_none, path_text, show_yes_no, yes_no};

/// Values of `acl-pubsub-default`, and whether each grants all channels.
const PUBSUB_DEFAULTS: [(&str, bool); 2] = [("allchannels", true), ("resetchannels", false)];

pub(super) const ROWS: &[OptionRow] = &[
    OptionRow {
        name: "requirepass",
        config_name: "requirepass",
        group: Group::Security,
        value_name: "PASSWORD",
        default: "",
        help: "Password that clients must AUTH with. It is stored with the data, and a changed \
               value replaces it on all nodes. Prefer the environment or the file: flags show in the process list",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.requirepass = text.to_owned();
            Ok(())
        },
        get: |s| s.requirepass.clone(),
    },
    OptionRow {
        name: "requirepass-file",
        config_name: "requirepass-file",
        group: Group::Security,
        value_name: "FILE",
        default: "",
        help: "File that holds the password, instead of --requirepass",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.requirepass_file = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.requirepass_file.as_deref()),
    },
    OptionRow {
        name: "allow-unauthenticated",
        config_name: "allow-unauthenticated",
        group: Group::Security,
        value_name: "yes|no",
        default: "no",
        help: "Serve without a password even if one seems intended, the data has tenants, or \
               --requirepass was set before",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.allows_unauthenticated = yes_no(text)?;
            Ok(())
        },
        get: |s| show_yes_no(s.allows_unauthenticated),
    },
    OptionRow {
        name: "enable-debug-command",
        config_name: "enable-debug-command",
        group: Group::Security,
        value_name: "yes|no|local",
        default: "yes",
        help: "Who may run DEBUG: any client whose ACL permits it, none, or local clients only",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.debug_clients = one_of(text, &DebugClients::NAMES)?;
            Ok(())
        },
        get: |s| DebugClients::NAMES[s.debug_clients as usize].0.into(),
    },
    OptionRow {
        name: "aclfile",
        config_name: "aclfile",
        group: Group::Security,
        value_name: "FILE",
        default: "",
        help: "ACL file with one user per line, in ACL LIST format. Users that were changed in it are \
               applied at startup; ACL LOAD and ACL SAVE read and write it",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.aclfile = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.aclfile.as_deref()),
    },
    OptionRow {
        name: "acllog-max-len",
        config_name: "acllog-max-len",
        group: Group::Security,
        value_name: "N",
        default: "128",
        help: "Maximum ACL LOG entries, up to 100000",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.acllog_max_len = integer(text, 0, 100_000)?;
            Ok(())
        },
        get: |s| s.acllog_max_len.to_string(),
    },
    OptionRow {
        name: "acl-pubsub-default",
        config_name: "acl-pubsub-default",
        group: Group::Security,
        value_name: "RULE",
        default: "resetchannels",
        help: "Default channel permissions of new users: resetchannels for none, allchannels for \
               all, as before Redis 7",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.default_all_channels = one_of(text, &PUBSUB_DEFAULTS)?;
            Ok(())
        },
        get: |s| {
            let named = PUBSUB_DEFAULTS.iter().find(|(_, all)| *all == s.default_all_channels);
            named.map_or("resetchannels", |(name, _)| name).into()
        },
    },
    OptionRow {
        name: "protected-mode",
        config_name: "protected-mode",
        group: Group::Security,
        value_name: "yes|no",
        default: "yes",
        help: "While no password is set, refuse clients that do not come from this machine",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.protected_mode = yes_no(text)?;
            Ok(())
        },
        get: |s| show_yes_no(s.protected_mode),
    },
];
