//! Lua 5.1 patterns (reference manual, section 5.4.1). Lua's own matcher cannot be interrupted and can overflow the C
//! stack. This one polls for cancellation, and backtracks on a bounded stack of its own.
//!
//! A pattern is parsed lazily, because Lua reports a malformed item only when a match reaches it.

/// Maximum number of parentheses and repetitions that one match can traverse.
const MAX_DEPTH: u8 = 200;
const MAX_CAPTURES: usize = u32::BITS as usize;
/// Steps between two polls for cancellation.
const POLL_STEPS: usize = 1 << 16;
/// The sentinel end offset that marks a position capture, `()`.
const POSITION: usize = usize::MAX;

/// An error during matching.
#[derive(Debug)]
pub(super) enum MatchError {
    /// The pattern is invalid. The message is Lua's.
    Pattern(&'static str),
    /// The match was cancelled.
    Stopped(mlua::Error),
}

/// The value of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capture<'a> {
    Text(&'a [u8]),
    /// A 1-based position in the text.
    Position(usize),
}

/// A character class.
#[derive(Clone, Copy)]
enum Class<'a> {
    Any,
    Literal(u8),
    /// The byte after a `%`.
    Escape(u8),
    /// A bracketed set, `[...]`. `items` includes the closing bracket.
    Set {
        items: &'a [u8],
        is_negated: bool,
    },
}

impl<'a> Class<'a> {
    /// Returns the class that begins with `first`, and the pattern after it.
    #[inline]
    fn parse(first: u8, rest: &'a [u8]) -> Result<(Self, &'a [u8]), MatchError> {
        match (first, rest) {
            (b'.', _) => Ok((Class::Any, rest)),
            (b'%', [name, rest @ ..]) => Ok((Class::Escape(*name), rest)),
            (b'%', []) => Err(MatchError::Pattern("malformed pattern (ends with '%')")),
            (b'[', [b'^', rest @ ..]) => Self::parse_set(rest, true),
            (b'[', _) => Self::parse_set(rest, false),
            _ => Ok((Class::Literal(first), rest)),
        }
    }

    #[inline]
    fn parse_set(body: &'a [u8], is_negated: bool) -> Result<(Self, &'a [u8]), MatchError> {
        let mut unread = body;
        while let [b'%', _, rest @ ..] | [_, rest @ ..] = unread {
            if let [b']', rest @ ..] = rest {
                let items = &body[..body.len() - rest.len()];
                return Ok((Class::Set { items, is_negated }, rest));
            }
            unread = rest;
        }
        Err(MatchError::Pattern("malformed pattern (missing ']')"))
    }

    #[inline]
    fn contains(self, byte: u8) -> bool {
        match self {
            Class::Any => true,
            Class::Literal(literal) => literal == byte,
            Class::Escape(name) => escape_contains(name, byte),
            Class::Set { items, is_negated } => set_contains(items, byte) != is_negated,
        }
    }
}

fn set_contains(mut items: &[u8], byte: u8) -> bool {
    loop {
        let (is_found, len) = match *items {
            [] | [_] => return false,
            [b'%', name, ..] => (escape_contains(name, byte), 2),
            [low, b'-', high, _, ..] => ((low..=high).contains(&byte), 3),
            [literal, ..] => (literal == byte, 1),
        };
        if is_found {
            return true;
        }
        items = &items[len..];
    }
}

/// Whether the class `%name` contains `byte`. An uppercase name denotes the complement.
fn escape_contains(name: u8, byte: u8) -> bool {
    let has = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | 9..=13),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    has != name.is_ascii_uppercase()
}

/// The state that backtracking restores. Patterns have no alternation, so a retry overwrites the
/// same capture spans.
#[derive(Clone, Copy, Default)]
struct State<'a> {
    /// The unread part of the pattern.
    rest: &'a [u8],
    /// The position in the text.
    at: usize,
    /// One bit for each capture that is still open.
    unclosed: u32,
    captures: u8,
    depth: u8,
}

/// How to backtrack into a repetition.
#[derive(Clone, Copy)]
enum Retry<'a> {
    /// `?`: continue without the byte.
    Skip,
    /// `*` and `+`: give back one byte, down to this position.
    Shrink(usize),
    /// `-`: take one more byte of this class.
    Grow(Class<'a>),
}

/// Matches one pattern against one string. Positions count from 0.
pub(super) struct Matcher<'a> {
    text: &'a [u8],
    /// The pattern, truncated at the first NUL as in Lua 5.1.
    pattern: &'a [u8],
    spans: [(usize, usize); MAX_CAPTURES],
    /// The final state of the last match.
    matched: State<'a>,
    retries: Vec<(State<'a>, Retry<'a>)>,
    steps: usize,
    should_continue: &'a dyn Fn() -> mlua::Result<()>,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(
        text: &'a [u8],
        pattern: &'a [u8],
        should_continue: &'a dyn Fn() -> mlua::Result<()>,
    ) -> Matcher<'a> {
        Matcher {
            text,
            pattern: &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())],
            spans: [(0, 0); MAX_CAPTURES],
            matched: State::default(),
            retries: Vec::new(),
            steps: 0,
            should_continue,
        }
    }

    /// Attempts a match exactly at `start`, and returns its end.
    pub(super) fn match_at(&mut self, start: usize) -> Result<Option<usize>, MatchError> {
        self.retries.clear();
        let mut state = State { rest: self.pattern, at: start, ..State::default() };
        loop {
            if state.depth >= MAX_DEPTH {
                return Err(MatchError::Pattern("pattern too complex"));
            }
            self.spend(1)?;
            let Some(&first) = state.rest.split_off_first() else {
                self.matched = state;
                return Ok(Some(state.at));
            };
            if !self.advance(first, &mut state)? {
                let Some(next) = self.backtrack() else { return Ok(None) };
                state = next;
            }
        }
    }

    /// Returns the start and end of the first match at or after `start`.
    pub(super) fn find_from(
        &mut self,
        start: usize,
        anchored: bool,
    ) -> Result<Option<(usize, usize)>, MatchError> {
        for start in start..=self.text.len() {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some((start, end)));
            }
            if anchored {
                break;
            }
        }
        Ok(None)
    }

    /// Returns the number of captures in the last match.
    pub(super) fn captures(&self) -> usize {
        self.matched.captures.into()
    }

    /// Returns capture `i` of the last match, which spans `start..end`. If there are no captures, 0
    /// is the whole match.
    pub(super) fn capture(
        &self,
        i: usize,
        start: usize,
        end: usize,
    ) -> Result<Capture<'a>, MatchError> {
        match self.spans[..self.captures()].get(i) {
            None if i == 0 => Ok(Capture::Text(&self.text[start..end])),
            None => Err(MatchError::Pattern("invalid capture index")),
            _ if self.matched.unclosed & (1 << i) != 0 => {
                Err(MatchError::Pattern("unfinished capture"))
            }
            Some(&(at, POSITION)) => Ok(Capture::Position(at + 1)),
            Some(&(from, to)) => Ok(Capture::Text(&self.text[from..to])),
        }
    }

    fn spend(&mut self, steps: usize) -> Result<(), MatchError> {
        self.steps += steps;
        if self.steps >= POLL_STEPS {
            self.steps = 0;
            (self.should_continue)().map_err(MatchError::Stopped)?;
        }
        Ok(())
    }

    /// Returns the next alternative of the latest repetition that has one.
    fn backtrack(&mut self) -> Option<State<'a>> {
        loop {
            let (state, retry) = self.retries.last_mut()?;
            match *retry {
                Retry::Skip => return self.retries.pop().map(|(state, _)| state),
                Retry::Shrink(min) if state.at > min => state.at -= 1,
                Retry::Grow(class)
                    if self.text.get(state.at).is_some_and(|it| class.contains(*it)) =>
                {
                    state.at += 1
                }
                _ => {
                    self.retries.pop();
                    continue;
                }
            }
            return Some(*state);
        }
    }

    /// Consumes the pattern item that begins with `first`, and returns whether it matches.
    fn advance(&mut self, first: u8, state: &mut State<'a>) -> Result<bool, MatchError> {
        match (first, state.rest) {
            (b'$', []) => return Ok(state.at == self.text.len()),
            (b'(', rest) => {
                let span = self.spans.get_mut(usize::from(state.captures));
                let Some(span) = span else { return Err(MatchError::Pattern("too many captures")) };
                *span = (state.at, POSITION);
                match rest {
                    [b')', rest @ ..] => state.rest = rest,
                    _ => state.unclosed |= 1 << state.captures,
                }
                state.captures += 1;
                state.depth += 1;
            }
            (b')', _) => {
                let Some(innermost) = state.unclosed.checked_ilog2() else {
                    return Err(MatchError::Pattern("invalid pattern capture"));
                };
                self.spans[innermost as usize].1 = state.at;
                state.unclosed ^= 1 << innermost;
                state.depth += 1;
            }
            (b'%', [b'b', open, close, rest @ ..]) => {
                let Some(end) = self.balanced_end(state.at, *open, *close)? else {
                    return Ok(false);
                };
                (state.at, state.rest) = (end, rest);
            }
            (b'%', [b'b', ..]) => return Err(MatchError::Pattern("unbalanced pattern")),
            (b'%', [b'f', b'[', rest @ ..]) => {
                let (set, rest) = Class::parse(b'[', rest)?;
                state.rest = rest;
                // The frontier pattern `%f` treats the positions beyond both ends of the text as
                // NUL.
                let has = |at: usize| set.contains(self.text.get(at).copied().unwrap_or(0));
                return Ok(has(state.at) && !has(state.at.wrapping_sub(1)));
            }
            (b'%', [b'f', ..]) => {
                return Err(MatchError::Pattern("missing '[' after '%f' in pattern"));
            }
            (b'%', [digit @ b'0'..=b'9', rest @ ..]) => {
                state.rest = rest;
                return self.back_reference(digit.wrapping_sub(b'1'), state);
            }
            _ => return self.repetition(first, state),
        }
        Ok(true)
    }

    /// Consumes a class with its optional quantifier, and records the alternatives.
    fn repetition(&mut self, first: u8, state: &mut State<'a>) -> Result<bool, MatchError> {
        let (class, rest) = Class::parse(first, state.rest)?;
        let text = self.text;
        let accepts = |at: usize| text.get(at).is_some_and(|byte| class.contains(*byte));
        let start = state.at;
        let [quantifier @ (b'?' | b'-' | b'*' | b'+'), rest @ ..] = rest else {
            (state.at, state.rest) = (start + 1, rest);
            return Ok(accepts(start));
        };
        state.rest = rest;
        match quantifier {
            b'?' if !accepts(start) => {}
            b'?' => {
                self.retries.push((*state, Retry::Skip));
                state.depth += 1;
                state.at += 1;
            }
            b'-' => {
                state.depth += 1;
                self.retries.push((*state, Retry::Grow(class)));
            }
            _ => {
                state.depth += 1;
                while accepts(state.at) {
                    state.at += 1;
                    self.spend(1)?;
                }
                let min = start + usize::from(*quantifier == b'+');
                // The pattern's last item needs no backtracking point, since nothing after it can
                // fail. Simple patterns thus allocate nothing.
                if state.at > min && !matches!(rest, [] | [b')']) {
                    self.retries.push((*state, Retry::Shrink(min)));
                }
                return Ok(state.at >= min);
            }
        }
        Ok(true)
    }

    fn back_reference(&mut self, index: u8, state: &mut State<'a>) -> Result<bool, MatchError> {
        if index >= state.captures || state.unclosed & (1 << index) != 0 {
            return Err(MatchError::Pattern("invalid capture index"));
        }
        let (from, to) = self.spans[usize::from(index)];
        // A position capture has no text, and never matches.
        let Some(wanted) = self.text.get(from..to) else { return Ok(false) };
        self.spend(wanted.len())?;
        let is_equal = self.text[state.at..].starts_with(wanted);
        state.at += wanted.len();
        Ok(is_equal)
    }

    /// Matches `%b`: returns the position after the `close` that balances the `open` at `start`.
    fn balanced_end(
        &mut self,
        start: usize,
        open: u8,
        close: u8,
    ) -> Result<Option<usize>, MatchError> {
        if self.text.get(start) != Some(&open) {
            return Ok(None);
        }
        let mut nested = 0;
        for (at, &byte) in self.text.iter().enumerate().skip(start + 1) {
            self.spend(1)?;
            match (byte == close, nested) {
                (true, 0) => return Ok(Some(at + 1)),
                (true, _) => nested -= 1,
                (false, _) => nested += usize::from(byte == open),
            }
        }
        Ok(None)
    }
}
