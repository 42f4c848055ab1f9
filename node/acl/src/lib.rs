//! Users as ACL SETUSER defines them: their rules, what those permit, and their stored form.
//!
//! A [`user`] has passwords and [`selector`]s. The server and an offline restore both check commands
//! against them, so this crate must not know connections or a running cluster.
#![forbid(unsafe_code)]

pub mod databases;
pub mod metadata;
pub mod selector;
pub mod stored_users;
pub mod tenant;
#[cfg(test)]
mod tests;
mod unsupported_commands;
pub mod user;

use cairn_protocol::WireError;
use cairn_protocol::command::Spec;
use cairn_protocol::resp::Argv;

use selector::{Denied, denied_text};

/// Returns the error for a command that a script's user may not run.
pub fn script_denial(denied: Denied, name: &[u8], spec: &Spec, argv: Argv<'_>) -> WireError {
    let why = denied_text(denied, name, spec, argv, false);
    WireError::Custom(format!("ERR ACL failure in script: {why}"))
}
