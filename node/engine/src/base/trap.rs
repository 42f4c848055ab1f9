//! Panics on purpose, for the tests of what a bug in a handler costs. Only builds with debug assertions have them.

use std::sync::OnceLock;

use cairn_protocol::resp::Argv;

static WORD: OnceLock<Vec<u8>> = OnceLock::new();

/// Has each command of this process panic that has an argument which begins with `word`, after its handler has
/// run. If the argument ends in `late`, the command passes a trial. If it ends in `early`, the forecasts of the
/// command panic too. The first word counts.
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
