//! Panic injection, to test how handler bugs are contained. Requires debug assertions.

use std::sync::OnceLock;

use cairn_protocol::resp::Argv;

static TRIGGER_PREFIX: OnceLock<Vec<u8>> = OnceLock::new();

/// Makes every command with an argument starting with `word` panic after its handler runs. If the
/// argument ends in `late`, speculative execution succeeds; if in `early`, the command's forecasts
/// panic too. Only the first call in a process takes effect.
pub fn panic_at(word: &[u8]) {
    TRIGGER_PREFIX.get_or_init(|| word.to_vec());
}

pub(crate) fn check(argv: Argv<'_>, is_speculating: bool) {
    let Some(word) = TRIGGER_PREFIX.get() else { return };
    let springs = |arg: &[u8]| arg.starts_with(word) && !(is_speculating && arg.ends_with(b"late"));
    assert!(!argv.iter().any(springs), "a test has asked for this panic");
}

pub(crate) fn check_forecast(argv: Argv<'_>) {
    if TRIGGER_PREFIX.get().is_some() && argv.iter().any(|arg| arg.ends_with(b"early")) {
        check(argv, false);
    }
}
