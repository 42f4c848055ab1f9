//! Panic injection, to test how handler bugs are contained. Requires debug assertions.

use std::sync::OnceLock;

use cairn_protocol::resp::Argv;

static WORD: OnceLock<Vec<u8>> = OnceLock::new();

/// Makes every command with an argument starting with `word` panic after its handler runs. If the
/// argument ends in `late`, speculative execution succeeds; if in `early`, the command's forecasts
/// panic too. Only the first call in a process takes effect.
pub fn panic_at(word: &[u8]) {
    WORD.get_or_init(|| word.to_vec());
}

pub(crate) fn pass(argv: Argv<'_>, is_on_trial: bool) {
    let Some(word) = WORD.get() else { return };
    let springs = |arg: &[u8]| arg.starts_with(word) && !(is_on_trial && arg.ends_with(b"late"));
    assert!(!argv.iter().any(springs), "a test has asked for this panic");
}

pub(crate) fn pass_ahead(argv: Argv<'_>) {
    if WORD.get().is_some() && argv.iter().any(|arg| arg.ends_with(b"early")) {
        pass(argv, false);
    }
}
