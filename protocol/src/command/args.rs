//! A cursor over a command's arguments, which returns Redis's errors for missing or invalid ones.

pub use crate::number::{parse_f64, parse_i64, parse_u64};

use crate::error::WireError;
use crate::resp::Argv;

/// A cursor that consumes a command's arguments in order.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    argv: Argv<'a>,
    next: usize,
}

impl<'a> Args<'a> {
    /// Starts at argument `from`; 1 is the first after the name.
    #[must_use]
    pub fn new(argv: Argv<'a>, from: usize) -> Self {
        Self { argv, next: from }
    }

    /// Returns the number of remaining arguments.
    #[must_use]
    pub fn left(&self) -> usize {
        self.argv.len().saturating_sub(self.next)
    }

    /// Whether all arguments have been consumed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.left() == 0
    }

    /// Returns the position of the next argument.
    #[must_use]
    pub fn position(&self) -> usize {
        self.next
    }

    /// Returns the next argument without consuming it.
    #[must_use]
    pub fn peek(&self) -> Option<&'a [u8]> {
        self.argv.get(self.next)
    }

    /// Consumes the next argument.
    ///
    /// # Errors
    /// A syntax error if no argument is left, which is why this type is not an `Iterator`.
    pub fn take(&mut self) -> Result<&'a [u8], WireError> {
        let arg = self.peek().ok_or(WireError::Syntax)?;
        self.next += 1;
        Ok(arg)
    }

    /// Consumes a signed integer.
    ///
    /// # Errors
    /// A syntax error if no argument is left, or [`WireError::NotInteger`] if it is not an integer.
    pub fn int(&mut self) -> Result<i64, WireError> {
        parse_i64(self.take()?).ok_or(WireError::NotInteger)
    }

    /// Consumes a non-negative integer.
    ///
    /// # Errors
    /// Those of [`Args::int`], or [`WireError::MustBePositive`] if the integer is negative.
    pub fn uint(&mut self) -> Result<u64, WireError> {
        u64::try_from(self.int()?).map_err(|_| WireError::MustBePositive)
    }

    /// Consumes a double.
    ///
    /// # Errors
    /// A syntax error if no argument is left, or [`WireError::NotFloat`] if it is not a number.
    pub fn float(&mut self) -> Result<f64, WireError> {
        parse_f64(self.take()?).ok_or(WireError::NotFloat)
    }

    /// Consumes the next argument if it equals `word`, ignoring case. Returns whether it did.
    pub fn keyword(&mut self, word: &str) -> bool {
        let found = self.peek().is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
        self.next += usize::from(found);
        found
    }

    /// Consumes the keyword `word` and returns the value after it. A trailing keyword without a
    /// value is not consumed, so that the caller reports a syntax error, as Redis does.
    pub fn keyword_with_value(&mut self, word: &str) -> Option<&'a [u8]> {
        if self.left() < 2 || !self.keyword(word) {
            return None;
        }
        self.take().ok()
    }

    /// Checks that all arguments have been consumed.
    ///
    /// # Errors
    /// Syntax error if any remain.
    pub fn expect_end(&self) -> Result<(), WireError> {
        if self.is_empty() { Ok(()) } else { Err(WireError::Syntax) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_read_in_order() {
        let argv: [&[u8]; 9] = [b"cmd", b"key", b"-5", b"7", b"1.5", b"Nx", b"ex", b"10", b"match"];
        let mut args = Args::new(Argv::from(&argv), 1);
        assert_eq!(args.take(), Ok(&b"key"[..]));
        assert_eq!(args.int(), Ok(-5));
        assert_eq!(args.uint(), Ok(7));
        assert_eq!(args.float(), Ok(1.5));
        assert!(!args.keyword("XX"));
        assert!(args.keyword("NX"));
        assert_eq!(args.keyword_with_value("EX"), Some(&b"10"[..]));
        assert_eq!(args.keyword_with_value("MATCH"), None);
        assert_eq!(args.expect_end(), Err(WireError::Syntax));
        assert!(args.keyword("MATCH"));
        assert_eq!(args.expect_end(), Ok(()));
        assert_eq!(args.take(), Err(WireError::Syntax));
        assert!(!args.keyword("MATCH"));
        assert_eq!(args.left(), 0);
    }

    #[test]
    fn bad_numbers_get_redis_errors() {
        let argv: [&[u8]; 3] = [b"cmd", b"1.5", b"-1"];
        let args = Args::new(Argv::from(&argv), 1);
        assert_eq!(args.clone().int(), Err(WireError::NotInteger));
        let mut args = Args::new(Argv::from(&argv), 2);
        assert_eq!(args.clone().uint(), Err(WireError::MustBePositive));
        assert_eq!(args.float(), Ok(-1.0));
        assert_eq!(Args::new(Argv::EMPTY, 1).int(), Err(WireError::Syntax));
    }
}
