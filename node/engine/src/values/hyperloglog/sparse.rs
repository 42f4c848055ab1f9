//! The sparse encoding: runs of equal registers, in one or two bytes each.
//!
//! | bits | |
//! |---|---|
//! | `00llllll` | up to 64 zeros |
//! | `01llllll llllllll` | up to 16384 zeros |
//! | `1vvvvvll` | up to 4 registers that hold 1 to 32 |
//!
//! Lengths and values are stored minus one. As in Redis, the encoding is not canonical: it depends
//! on the order of updates.

use super::{HEADER_BYTES, REGISTERS, SPARSE_BYTES_MAX};

/// Maximum length of a one-byte run of zeros.
const SHORT_ZEROS_MAX: usize = 64;
/// Maximum length of a nonzero run.
const VALUES_MAX: usize = 4;
/// The highest value that a run may have.
const VALUE_MAX: u8 = 32;
/// Runs checked for merging after an update, starting with the preceding one.
const MERGE_WINDOW_RUNS: usize = 5;

/// Consecutive registers with the same value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) value: u8,
    pub(crate) len: usize,
}

impl Run {
    /// Decodes the first run, and returns it with its encoded length.
    pub(super) fn first_of(bytes: &[u8]) -> Option<(Run, usize)> {
        Some(match *bytes {
            [byte @ 0x80..=0xff, ..] => {
                let value = (byte >> 2 & 0x1f) + 1;
                (Run { value, len: usize::from(byte & 3) + 1 }, 1)
            }
            [high @ 0x40..=0x7f, low, ..] => {
                let len = usize::from(high & 0x3f) << 8 | usize::from(low);
                (Run { value: 0, len: len + 1 }, 2)
            }
            [byte @ 0..=0x3f, ..] => (Run { value: 0, len: usize::from(byte) + 1 }, 1),
            _ => return None,
        })
    }

    /// Writes the run, unless it is empty.
    pub(super) fn push_to(self, out: &mut Vec<u8>) {
        let Run { value, len } = self;
        match (value, len.wrapping_sub(1)) {
            (_, usize::MAX) => {}
            (0, len) if len < SHORT_ZEROS_MAX => out.push(len as u8),
            (0, len) => out.extend([0x40 | (len >> 8) as u8, len as u8]),
            (value, len) => out.push(0x80 | (value - 1) << 2 | len as u8),
        }
    }
}

/// Returns whether the runs cover exactly all registers.
pub(super) fn is_valid(mut bytes: &[u8]) -> bool {
    let mut covered = 0;
    while let Some((run, len)) = Run::first_of(bytes) {
        covered += run.len;
        bytes = &bytes[len..];
    }
    bytes.is_empty() && covered == REGISTERS
}

/// The result of raising a register.
pub(super) enum RaiseResult {
    /// The register is already at least as high.
    Unchanged,
    To(Edit),
    /// The value or the resulting size is too large for the sparse encoding.
    NeedsDense,
}

/// A replacement for one run.
pub(super) struct Edit {
    at: usize,
    replaced: usize,
    new: Vec<u8>,
    /// Offset of the preceding run, if there is one.
    before: usize,
}

/// A run at which the search for a register can begin.
#[derive(Clone, Copy)]
pub(super) struct SearchStart {
    at: usize,
    /// The index of its first register.
    first: usize,
}

impl SearchStart {
    pub(super) const FIRST: SearchStart = SearchStart { at: HEADER_BYTES, first: 0 };
}

/// Plans raising a register of a sparse sketch to `value`. Afterwards, `start` is valid for any
/// later register, whether or not the edit is applied.
pub(super) fn raise(
    sketch: &[u8],
    start: &mut SearchStart,
    index: usize,
    value: u8,
) -> RaiseResult {
    if value > VALUE_MAX {
        return RaiseResult::NeedsDense;
    }
    let (mut before, mut at, mut first) = (start.at, start.at, start.first);
    let (run, replaced) = loop {
        // A valid sketch covers every register.
        let Some((run, len)) = Run::first_of(&sketch[at..]) else { return RaiseResult::Unchanged };
        if index < first + run.len {
            break (run, len);
        }
        // An edit needs the preceding run, so `start` must not be able to grow beyond `index`.
        if first + VALUES_MAX <= index {
            *start = SearchStart { at, first };
        }
        (before, at, first) = (at, at + len, first + run.len);
    };
    if run.value >= value {
        return RaiseResult::Unchanged;
    }
    let mut new = Vec::with_capacity(5);
    Run { len: index - first, ..run }.push_to(&mut new);
    Run { value, len: 1 }.push_to(&mut new);
    Run { len: first + run.len - index - 1, ..run }.push_to(&mut new);
    if new.len() > replaced && sketch.len() + new.len() - replaced > SPARSE_BYTES_MAX {
        return RaiseResult::NeedsDense;
    }
    RaiseResult::To(Edit { at, replaced, new, before })
}

impl Edit {
    pub(super) fn apply(self, sketch: &mut Vec<u8>) {
        sketch.splice(self.at..self.at + self.replaced, self.new);
        join(sketch, self.before);
    }
}

/// Merges adjacent runs of the same value where the result fits one run.
fn join(sketch: &mut Vec<u8>, mut at: usize) {
    for _ in 0..MERGE_WINDOW_RUNS {
        let Some((run, len)) = Run::first_of(&sketch[at..]) else { return };
        let next = Run::first_of(&sketch[at + len..]).map(|(next, _)| next);
        match next {
            Some(next)
                if run.value > 0 && next.value == run.value && run.len + next.len <= VALUES_MAX =>
            {
                // Both runs take one byte, with the length in the low bits.
                sketch.remove(at);
                sketch[at] += run.len as u8;
            }
            _ => at += len,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_read_as_they_were_written() {
        let zeros = [1, 2, 63, 64, 65, 255, 256, 257, REGISTERS].map(|len| Run { value: 0, len });
        let values = [(1, 1), (1, 4), (17, 2), (32, 3)].map(|(value, len)| Run { value, len });
        for run in zeros.into_iter().chain(values) {
            let mut bytes = Vec::new();
            run.push_to(&mut bytes);
            assert_eq!(Run::first_of(&bytes), Some((run, bytes.len())));
        }
        let mut bytes = Vec::new();
        Run { value: 0, len: 0 }.push_to(&mut bytes);
        assert_eq!((bytes.len(), Run::first_of(&bytes), Run::first_of(&[0x40])), (0, None, None));
    }

    #[test]
    fn runs_must_cover_all_registers() {
        let sound: [&[u8]; 3] = [&[0x7f, 0xff], &[0x7f, 0xfe, 0x80], &[0x3f, 0x7f, 0xbf]];
        for bytes in sound {
            assert!(is_valid(bytes), "{bytes:?}");
        }
        let unsound: [&[u8]; 6] = [
            &[],
            &[0x7f],
            &[0x7f, 0xfe],
            &[0x7f, 0xff, 0],
            &[0x7f, 0xff, 0x7f, 0xff],
            &[0xff; 4000],
        ];
        for bytes in unsound {
            assert!(!is_valid(bytes), "{bytes:?}");
        }
    }
}
