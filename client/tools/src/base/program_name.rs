//! The name of the running program, for help and hints.

use std::sync::OnceLock;

static NAME: OnceLock<&str> = OnceLock::new();

/// Sets the program name that help and hints show instead of `cairn`. Only the first call has an
/// effect.
pub fn set_program_name(name: &'static str) {
    NAME.get_or_init(|| name);
}

/// Replaces `cairn` with the program's name in the command lines in `text`.
pub fn with_program_name(text: &'static str) -> String {
    text.replace("cairn ", &format!("{} ", NAME.get().unwrap_or(&"cairn")))
}
