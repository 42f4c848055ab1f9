//! Commands that count the fields they name: `FIELDS numfields field [field ...]`.

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::Argv;

use crate::base::failure::{Failure, Outcome};

/// The fields that a command names, and the values behind them if it gives some.
#[derive(Clone, Copy)]
pub(crate) struct NamedFields<'a> {
    argv: Argv<'a>,
    first: usize,
    count: usize,
    /// Arguments of each.
    width: usize,
}

impl<'a> NamedFields<'a> {
    /// Where they stand behind the key, and nothing else may.
    ///
    /// # Errors
    /// Redis's texts for each thing that is missing.
    pub(crate) fn alone(argv: Argv<'a>) -> Outcome<NamedFields<'a>> {
        if !argv[2].eq_ignore_ascii_case(b"FIELDS") {
            return Err(Failure::reply(
                "ERR Mandatory argument FIELDS is missing or not at the right position",
            ));
        }
        let fields = NamedFields { argv, first: 4, count: argv.len() - 4, width: 1 };
        match positive(&argv[3]) {
            None => Err(Failure::reply("ERR Number of fields must be a positive integer")),
            Some(count) if count == fields.count as u64 => Ok(fields),
            Some(_) => Err(Failure::reply(
                "ERR The `numfields` parameter must match the number of arguments",
            )),
        }
    }

    /// Those behind the word FIELDS at `at`, among other options.
    ///
    /// # Errors
    /// `not_positive` for what is no number of fields; Redis's text where fewer follow.
    pub(crate) fn at(
        argv: Argv<'a>,
        at: usize,
        width: usize,
        not_positive: &'static str,
    ) -> Outcome<NamedFields<'a>> {
        let count = argv.get(at + 1).and_then(positive).filter(|count| *count <= i32::MAX as u64);
        let count = count.ok_or(Failure::reply(not_positive))? as usize;
        let fields = NamedFields { argv, first: at + 2, count, width };
        if fields.end() > argv.len() {
            return Err(Failure::reply("ERR wrong number of arguments"));
        }
        Ok(fields)
    }

    /// The argument behind them.
    pub(crate) fn end(&self) -> usize {
        self.first.saturating_add(self.count.saturating_mul(self.width))
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// The positions of their names.
    pub(crate) fn positions(self) -> impl Iterator<Item = usize> + Clone + use<'a> {
        (self.first..self.end()).step_by(self.width)
    }

    /// Their names.
    pub(crate) fn names(self) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        self.positions().filter_map(move |at| self.argv.get(at))
    }

    /// Their names, each with its value.
    pub(crate) fn pairs(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone + use<'a> {
        self.positions().filter_map(move |at| Some((self.argv.get(at)?, self.argv.get(at + 1)?)))
    }
}

fn positive(text: &[u8]) -> Option<u64> {
    parse_i64(text).and_then(|count| u64::try_from(count).ok()).filter(|count| *count > 0)
}

/// The latest deadline that a field may have, as in Redis: in the year 4199.
const DEADLINE_MAX_MS: i64 = ((1 << 48) - 1) >> 2;

/// The deadline of fields that `text` means, in milliseconds since the Unix epoch; `from_ms` is what it
/// counts from, and `unit_ms` what.
///
/// # Errors
/// Redis's texts; `command` is named in that for a time too far away.
pub(crate) fn deadline_ms(
    text: &[u8],
    unit_ms: i64,
    from_ms: u64,
    command: &'static str,
) -> Outcome<u64> {
    let value = parse_i64(text).ok_or(WireError::NotInteger)?;
    if value < 0 {
        return Err(Failure::reply("ERR invalid expire time, must be >= 0"));
    }
    let deadline_ms = value
        .checked_mul(unit_ms)
        .and_then(|span| span.checked_add_unsigned(from_ms))
        .filter(|deadline| *deadline <= DEADLINE_MAX_MS)
        .ok_or(WireError::InvalidExpire(command))?;
    Ok(deadline_ms.unsigned_abs())
}
