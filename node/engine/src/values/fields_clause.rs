//! Parses the `FIELDS numfields field [field ...]` clause of hash commands.

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::Argv;

use crate::base::failure::{Failure, Outcome};

/// The fields of a FIELDS clause, with their values if the command takes any.
#[derive(Clone, Copy)]
pub(crate) struct FieldsClause<'a> {
    argv: Argv<'a>,
    first: usize,
    count: usize,
    /// Arguments per field.
    width: usize,
}

impl<'a> FieldsClause<'a> {
    /// Parses a FIELDS clause that is the only thing after the key.
    ///
    /// # Errors
    /// Redis's errors for a missing keyword or a wrong count.
    pub(crate) fn parse_exact(argv: Argv<'a>) -> Outcome<FieldsClause<'a>> {
        if !argv[2].eq_ignore_ascii_case(b"FIELDS") {
            return Err(Failure::reply(
                "ERR Mandatory argument FIELDS is missing or not at the right position",
            ));
        }
        let fields = FieldsClause { argv, first: 4, count: argv.len() - 4, width: 1 };
        match positive(&argv[3]) {
            None => Err(Failure::reply("ERR Number of fields must be a positive integer")),
            Some(count) if count == fields.count as u64 => Ok(fields),
            Some(_) => Err(Failure::reply(
                "ERR The `numfields` parameter must match the number of arguments",
            )),
        }
    }

    /// Parses the FIELDS clause at argument `at`, among other options.
    ///
    /// # Errors
    /// `not_positive` for an invalid count; Redis's error if too few arguments follow.
    pub(crate) fn parse_at(
        argv: Argv<'a>,
        at: usize,
        width: usize,
        not_positive: &'static str,
    ) -> Outcome<FieldsClause<'a>> {
        let count = argv.get(at + 1).and_then(positive).filter(|count| *count <= i32::MAX as u64);
        let count = count.ok_or(Failure::reply(not_positive))? as usize;
        let fields = FieldsClause { argv, first: at + 2, count, width };
        if fields.end() > argv.len() {
            return Err(Failure::reply("ERR wrong number of arguments"));
        }
        Ok(fields)
    }

    /// Returns the index of the first argument after the clause.
    pub(crate) fn end(&self) -> usize {
        self.first.saturating_add(self.count.saturating_mul(self.width))
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns the argument indexes of the field names.
    pub(crate) fn positions(self) -> impl Iterator<Item = usize> + Clone + use<'a> {
        (self.first..self.end()).step_by(self.width)
    }

    pub(crate) fn names(self) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        self.positions().filter_map(move |at| self.argv.get(at))
    }

    /// Returns the field-value pairs.
    pub(crate) fn pairs(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone + use<'a> {
        self.positions().filter_map(move |at| Some((self.argv.get(at)?, self.argv.get(at + 1)?)))
    }
}

fn positive(text: &[u8]) -> Option<u64> {
    parse_i64(text).and_then(|count| u64::try_from(count).ok()).filter(|count| *count > 0)
}

/// Maximum expiry time of a field, as in Redis: in the year 4199.
const EXPIRY_MAX_MS: i64 = ((1 << 48) - 1) >> 2;

/// Parses a field's expiry time into Unix milliseconds. `text` counts units of `unit_ms` from
/// `from_ms`.
///
/// # Errors
/// Redis's errors. The one for an out-of-range time names `command`.
pub(crate) fn parse_expiry_ms(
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
        .filter(|deadline| *deadline <= EXPIRY_MAX_MS)
        .ok_or(WireError::InvalidExpire(command))?;
    Ok(deadline_ms.unsigned_abs())
}
