//! Score and lex range arguments.

use cairn_protocol::WireError;
use cairn_protocol::number::parse_f64_as_c;

/// A score range.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ScoreRange {
    pub(crate) min: ScoreBound,
    pub(crate) max: ScoreBound,
}

/// A bound of a score range. Never NaN.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ScoreBound {
    pub(crate) score: f64,
    /// Whether the bound itself is excluded.
    pub(crate) exclusive: bool,
}

impl ScoreRange {
    /// Parses bounds such as `1.5`, `(1.5` and `-inf`, as documented for ZRANGEBYSCORE.
    pub(crate) fn parse(min: &[u8], max: &[u8]) -> Result<ScoreRange, WireError> {
        match (ScoreBound::parse(min), ScoreBound::parse(max)) {
            (Some(min), Some(max)) => Ok(ScoreRange { min, max }),
            _ => Err(WireError::Static("ERR min or max is not a float")),
        }
    }

    /// Whether the whole range is above `score`.
    pub(crate) fn is_above(&self, score: f64) -> bool {
        score < self.min.score || (self.min.exclusive && score == self.min.score)
    }

    /// Whether the whole range is below `score`.
    pub(crate) fn is_below(&self, score: f64) -> bool {
        score > self.max.score || (self.max.exclusive && score == self.max.score)
    }
}

impl ScoreBound {
    fn parse(text: &[u8]) -> Option<ScoreBound> {
        let (exclusive, number) = match text {
            [b'(', number @ ..] => (true, number),
            number => (false, number),
        };
        Some(ScoreBound { score: parse_f64_as_c(number)?, exclusive })
    }
}

/// A lex range, for sets whose members all have the same score.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LexRange<'a> {
    pub(crate) min: LexBound<'a>,
    pub(crate) max: LexBound<'a>,
}

/// A bound of a lex range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LexBound<'a> {
    /// Before every member.
    Lowest,
    /// Inclusive bound.
    Inclusive(&'a [u8]),
    /// Exclusive bound.
    Exclusive(&'a [u8]),
    /// After every member.
    Highest,
}

impl<'a> LexRange<'a> {
    /// Parses the bounds `-`, `+`, `[member` and `(member`, as documented for ZRANGEBYLEX.
    pub(crate) fn parse(min: &'a [u8], max: &'a [u8]) -> Result<LexRange<'a>, WireError> {
        match (LexBound::parse(min), LexBound::parse(max)) {
            (Some(min), Some(max)) => Ok(LexRange { min, max }),
            _ => Err(WireError::Static("ERR min or max not valid string range item")),
        }
    }

    /// Whether the whole range is above `member`.
    pub(crate) fn is_above(&self, member: &[u8]) -> bool {
        match self.min {
            LexBound::Lowest => false,
            LexBound::Inclusive(min) => member < min,
            LexBound::Exclusive(min) => member <= min,
            LexBound::Highest => true,
        }
    }

    /// Whether the whole range is below `member`.
    pub(crate) fn is_below(&self, member: &[u8]) -> bool {
        match self.max {
            LexBound::Lowest => true,
            LexBound::Inclusive(max) => member > max,
            LexBound::Exclusive(max) => member >= max,
            LexBound::Highest => false,
        }
    }

    /// Whether the range can match no member.
    pub(crate) fn is_empty(&self) -> bool {
        use LexBound::{Exclusive, Highest, Inclusive, Lowest};
        match (self.min, self.max) {
            (Highest, _) | (_, Lowest) => true,
            (Lowest, _) | (_, Highest) => false,
            (Inclusive(min), Inclusive(max)) => min > max,
            (Inclusive(min) | Exclusive(min), Inclusive(max) | Exclusive(max)) => min >= max,
        }
    }
}

impl<'a> LexBound<'a> {
    fn parse(text: &'a [u8]) -> Option<LexBound<'a>> {
        match text {
            // Redis treats the text as NUL-terminated here.
            [b'-'] | [b'-', 0, ..] => Some(LexBound::Lowest),
            [b'+'] | [b'+', 0, ..] => Some(LexBound::Highest),
            [b'[', member @ ..] => Some(LexBound::Inclusive(member)),
            [b'(', member @ ..] => Some(LexBound::Exclusive(member)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn score_bounds() {
        let end = |score, exclusive| Some(ScoreBound { score, exclusive });
        let rows: [(&str, Option<ScoreBound>); 9] = [
            ("1.5", end(1.5, false)),
            ("(1.5", end(1.5, true)),
            ("-inf", end(f64::NEG_INFINITY, false)),
            ("(+inf", end(f64::INFINITY, true)),
            ("", end(0.0, false)),
            ("(", end(0.0, true)),
            ("((1", None),
            ("nan", None),
            ("1x", None),
        ];
        for (text, wanted) in rows {
            assert_eq!(ScoreBound::parse(text.as_bytes()), wanted, "{text}");
        }
        let range = ScoreRange::parse(b"(1", b"2").unwrap();
        assert!(range.is_above(1.0) && !range.is_above(1.1));
        assert!(!range.is_below(2.0) && range.is_below(2.1));
    }

    #[test]
    fn lex_bounds() {
        let rows: [(&[u8], Option<LexBound<'_>>); 9] = [
            (b"-", Some(LexBound::Lowest)),
            (b"+", Some(LexBound::Highest)),
            (b"+\0x", Some(LexBound::Highest)),
            (b"[a", Some(LexBound::Inclusive(b"a"))),
            (b"[", Some(LexBound::Inclusive(b""))),
            (b"(a", Some(LexBound::Exclusive(b"a"))),
            (b"a", None),
            (b"-a", None),
            (b"", None),
        ];
        for (text, wanted) in rows {
            assert_eq!(LexBound::parse(text), wanted, "{}", text.escape_ascii());
        }
    }

    #[test]
    fn lex_ranges_without_members() {
        let rows = [
            ("-", "+", false),
            ("+", "-", true),
            ("-", "-", true),
            ("+", "+", true),
            ("[a", "[a", false),
            ("[a", "(a", true),
            ("(a", "(b", false),
            ("[b", "[a", true),
            ("[a", "+", false),
            ("-", "(", false),
        ];
        for (min, max, empty) in rows {
            let range = LexRange::parse(min.as_bytes(), max.as_bytes()).unwrap();
            assert_eq!(range.is_empty(), empty, "{min} {max}");
        }
        let range = LexRange::parse(b"[b", b"(d").unwrap();
        let inside = |member: &[u8]| !range.is_above(member) && !range.is_below(member);
        assert!(!inside(b"a") && inside(b"b") && inside(b"c\xff") && !inside(b"d"));
    }
}
