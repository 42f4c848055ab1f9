//! The name of the running program, for help and hints.

use std::sync::OnceLock;

static NAME: OnceLock<&str> = OnceLock::new();

/// Makes help and hints name this program instead of `cairn`. Only the first call has an effect.
pub fn set_program_name(name: &'static str) {
    NAME.get_or_init(|| name);
}

/// Puts the program's name into each `cairn` command line of a fixed text.
pub fn with_program_name(text: &'static str) -> String {
    text.replace("cairn ", &format!("{} ", NAME.get().unwrap_or(&"cairn")))
}
