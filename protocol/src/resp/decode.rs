//! The request decoder: incremental, zero-copy, non-recursive and bounded.
//!
//! Source: the RESP specification. Its leniency (unchecked terminators, empty requests) and error
//! texts follow Redis 7.2.

use std::fmt;

use super::argv::{Argv, Span};
use super::inline;
use super::limits::Limits;
use crate::number::parse_i64;

/// A protocol violation by the peer. The connection is closed after the error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    /// The argument count is not an integer, or is too large.
    InvalidMultibulkLength,
    /// An argument's length is not an integer, is negative or is too large.
    InvalidBulkLength,
    /// An argument does not start with `$`.
    ExpectedBulk(u8),
    /// More arguments than allowed before AUTH.
    UnauthenticatedMultibulk,
    /// A longer argument than allowed before AUTH.
    UnauthenticatedBulk,
    /// An inline request exceeds the line length limit.
    InlineTooLong,
    /// A quote is unclosed, or is followed by something other than a space.
    UnbalancedQuotes,
    /// The argument count line exceeds the line length limit.
    MultibulkCountTooLong,
    /// A bulk length line exceeds the line length limit.
    BulkCountTooLong,
    /// The request as a whole exceeds `Limits::max_query_bytes`.
    QueryTooLong,
    /// The peer sent a TLS handshake to a plaintext port.
    Tls,
}

impl fmt::Display for ProtocolError {
    /// Writes the text of the error reply, starting with its code.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ERR Protocol error: ")?;
        f.write_str(match self {
            Self::InvalidMultibulkLength => "invalid multibulk length",
            Self::InvalidBulkLength => "invalid bulk length",
            Self::ExpectedBulk(got) => {
                return write!(f, "expected '$', got '{}'", char::from(*got));
            }
            Self::UnauthenticatedMultibulk => "unauthenticated multibulk length",
            Self::UnauthenticatedBulk => "unauthenticated bulk length",
            Self::InlineTooLong => "too big inline request",
            Self::UnbalancedQuotes => "unbalanced quotes in request",
            Self::MultibulkCountTooLong => "too big mbulk count string",
            Self::BulkCountTooLong => "too big bulk count string",
            Self::QueryTooLong => "too big request",
            Self::Tls => "this port does not speak TLS",
        })
    }
}

impl std::error::Error for ProtocolError {}

/// The first bytes of a TLS connection: handshake record type and major version (RFC 8446, section
/// 5.1).
const TLS_HANDSHAKE: [u8; 2] = [22, 3];

/// The argument positions of the complete requests in a buffer. Reusable.
#[derive(Debug, Default)]
pub struct Frames {
    /// The argument ranges of all requests, concatenated.
    spans: Vec<Span>,
    requests: Vec<Request>,
    /// The unquoted, unescaped arguments of inline requests.
    unescaped: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    /// End index of this request's arguments in `Frames::spans`. They start at the previous
    /// request's end.
    end: u32,
    inline: bool,
    /// Number of leading arguments that `Frames::argv` skips, such as a `CAIRN.ONCE` prefix.
    hidden: u8,
}

impl Frames {
    /// Creates an empty list, without allocating.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Removes all requests. Keeps the allocations up to a limit, so one huge request does not pin
    /// memory.
    pub fn clear(&mut self) {
        const KEPT_SPANS: usize = 16 << 10;
        const KEPT_BYTES: usize = 64 << 10;
        self.spans.clear();
        self.requests.clear();
        self.unescaped.clear();
        self.spans.shrink_to(KEPT_SPANS);
        self.requests.shrink_to(KEPT_SPANS);
        self.unescaped.shrink_to(KEPT_BYTES);
    }

    /// Returns the number of requests.
    #[must_use]
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns whether there are no requests.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the arguments of request `i`, of which there is at least one. `buf` must be the
    /// buffer that the request was decoded from.
    ///
    /// # Panics
    /// If `i` is out of range.
    #[must_use]
    #[inline(always)]
    pub fn argv<'a>(&'a self, i: usize, buf: &'a [u8]) -> Argv<'a> {
        self.full_argv(i, buf).slice_from(self.requests[i].hidden.into())
    }

    /// Makes [`Frames::argv`] skip the first `prefix_len` arguments of each request. At least one
    /// argument must remain.
    #[inline]
    pub fn hide_prefixes(&mut self, buf: &[u8], prefix_len: impl Fn(Argv<'_>) -> usize) {
        for i in 0..self.requests.len() {
            self.requests[i].hidden = u8::try_from(prefix_len(self.full_argv(i, buf))).unwrap_or(0);
        }
    }

    /// Returns the number of hidden arguments of request `i`.
    ///
    /// # Panics
    /// If `i` is out of range.
    #[must_use]
    #[inline]
    pub fn hidden(&self, i: usize) -> usize {
        self.requests[i].hidden.into()
    }

    /// Like [`Frames::argv`], but includes the hidden arguments.
    ///
    /// # Panics
    /// If `i` is out of range.
    #[must_use]
    #[inline(always)]
    pub fn full_argv<'a>(&'a self, i: usize, buf: &'a [u8]) -> Argv<'a> {
        let start = i.checked_sub(1).map_or(0, |before| self.requests[before].end as usize);
        let Request { end, inline, .. } = self.requests[i];
        let bytes = if inline { &self.unescaped } else { buf };
        Argv::spans(bytes, &self.spans[start..end as usize])
    }

    fn finish(&mut self, inline: bool) {
        self.requests.push(Request { end: self.spans.len() as u32, inline, hidden: 0 });
    }
}

/// Decodes requests from a connection's receive buffer.
///
/// It keeps its position in an incomplete request, so that no byte is scanned twice.
#[derive(Debug)]
pub struct RequestDecoder {
    limits: Limits,
    pending: Pending,
    /// The pending request's arguments decoded so far, relative to its first byte.
    spans: Vec<Span>,
    failed: Option<ProtocolError>,
}

/// Parser state of the request at the front of the buffer. Offsets are relative to its first byte.
#[derive(Clone, Copy, Debug, Default)]
struct Pending {
    /// Offset up to which the input has been parsed or scanned for a line ending.
    at: usize,
    /// Start offset of the current line.
    line: usize,
    /// Number of remaining arguments; 0 until the count has been parsed.
    args_left: usize,
    /// Length of the argument at `at`, once its header has been parsed.
    bulk: Option<usize>,
}

impl Pending {
    fn is_fresh(&self) -> bool {
        self.at == 0
    }
}

/// The result of trying to decode one request.
enum DecodeStep {
    /// A request that ends at this offset.
    Complete(usize),
    /// An empty line or array that ends at this offset. It gets no reply.
    Empty(usize),
    /// More bytes are needed.
    Incomplete,
}

impl RequestDecoder {
    /// Creates a decoder for a new connection.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { limits, pending: Pending::default(), spans: Vec::new(), failed: None }
    }

    /// Changes the limits for all further input, as after AUTH.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Appends the complete requests at the front of `buf` to `frames`, until it holds
    /// `max_requests`, and returns the number of bytes consumed. The caller handles the requests,
    /// discards those bytes, and calls again with the remainder plus any new input.
    ///
    /// `frames` must not hold requests from another buffer.
    ///
    /// # Errors
    /// The peer violated the protocol. The caller should answer the earlier requests in `frames`,
    /// send the error, and close the connection. All later calls fail too.
    pub fn decode(
        &mut self,
        buf: &[u8],
        frames: &mut Frames,
        max_requests: usize,
    ) -> Result<usize, ProtocolError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        // Span offsets are 32 bits, so input beyond 4 GiB is left for the next call.
        let buf = &buf[..buf.len().min(u32::MAX as usize)];
        let mut start = 0;
        while start < buf.len() && frames.len() < max_requests {
            match self.request(buf, start, frames) {
                Ok(DecodeStep::Complete(end) | DecodeStep::Empty(end)) => start = end,
                Ok(DecodeStep::Incomplete) => break,
                Err(error) => {
                    self.failed = Some(error);
                    return Err(error);
                }
            }
        }
        Ok(start)
    }

    /// Returns a lower bound on the bytes still needed for the pending request, so that space for a
    /// large argument can be reserved at once. The caller must cap the reservation, since the
    /// length is untrusted.
    #[must_use]
    pub fn need_hint(&self, buffered: usize) -> usize {
        self.pending.bulk.map_or(0, |len| (self.pending.at + len + 2).saturating_sub(buffered))
    }

    /// Returns the bytes allocated for an incomplete request, excluding the caller's buffer.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.spans.capacity() * size_of::<Span>()
    }

    fn request(
        &mut self,
        buf: &[u8],
        start: usize,
        frames: &mut Frames,
    ) -> Result<DecodeStep, ProtocolError> {
        if buf[start] != b'*' {
            return self.inline(&buf[start..], frames).map(|step| step.at(start));
        }
        if self.pending.is_fresh() {
            let first = frames.spans.len();
            if let Some(end) = multibulk_fast_path(&self.limits, buf, start, &mut frames.spans) {
                frames.finish(false);
                return Ok(DecodeStep::Complete(end));
            }
            frames.spans.truncate(first);
            return self.start_multibulk(buf, start, frames);
        }
        // A pending request is always at the front, so its spans need no adjustment.
        debug_assert_eq!(start, 0, "the caller drops what was consumed");
        let step = multibulk(&self.limits, &mut self.pending, buf, 0, &mut self.spans)?;
        if !matches!(step, DecodeStep::Incomplete) {
            if matches!(step, DecodeStep::Complete(_)) {
                frames.spans.extend_from_slice(&self.spans);
                frames.finish(false);
            }
            self.pending = Pending::default();
            // Free the allocation, which may be large and is rarely needed again.
            self.spans = Vec::new();
        }
        Ok(step)
    }

    /// Decodes a new request. Its spans go directly into `frames`, and move to the decoder only if
    /// it is incomplete.
    fn start_multibulk(
        &mut self,
        buf: &[u8],
        start: usize,
        frames: &mut Frames,
    ) -> Result<DecodeStep, ProtocolError> {
        let first = frames.spans.len();
        let mut state = Pending::default();
        let step = multibulk(&self.limits, &mut state, buf, start, &mut frames.spans)?;
        match step {
            DecodeStep::Complete(_) => frames.finish(false),
            DecodeStep::Empty(_) => {}
            DecodeStep::Incomplete => {
                self.pending = state;
                let found = frames.spans.drain(first..);
                self.spans.extend(found.map(|s| s.relative_to(start as u32)));
            }
        }
        Ok(step)
    }

    fn inline(&mut self, buf: &[u8], frames: &mut Frames) -> Result<DecodeStep, ProtocolError> {
        // Reject a TLS handshake immediately, or both sides would hang: the peer waiting for a
        // handshake reply, and the decoder for a newline.
        if buf.starts_with(&TLS_HANDSHAKE) {
            return Err(ProtocolError::Tls);
        }
        let limit = self.limits.max_inline_bytes;
        let searched = &buf[..buf.len().min(limit + 1)];
        let Some(found) = memchr::memchr(b'\n', &searched[self.pending.at.min(searched.len())..])
        else {
            if buf.len() > limit {
                return Err(ProtocolError::InlineTooLong);
            }
            self.pending.at = buf.len();
            return Ok(DecodeStep::Incomplete);
        };
        let newline = self.pending.at + found;
        self.pending = Pending::default();
        let line = &buf[..newline];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let first = frames.spans.len();
        if !inline::split(line, &mut frames.unescaped, &mut frames.spans) {
            frames.spans.truncate(first);
            return Err(ProtocolError::UnbalancedQuotes);
        }
        if frames.spans.len() == first {
            return Ok(DecodeStep::Empty(newline + 1));
        }
        frames.finish(true);
        Ok(DecodeStep::Complete(newline + 1))
    }
}

impl DecodeStep {
    fn at(self, start: usize) -> Self {
        match self {
            Self::Complete(end) => Self::Complete(start + end),
            Self::Empty(end) => Self::Empty(start + end),
            Self::Incomplete => Self::Incomplete,
        }
    }
}

/// Fast path for a complete request whose numbers have at most three digits. `None` is not an
/// error: the caller falls back to [`multibulk`], and `spans` may have grown.
#[inline]
fn multibulk_fast_path(
    limits: &Limits,
    buf: &[u8],
    start: usize,
    spans: &mut Vec<Span>,
) -> Option<usize> {
    let (count, mut at) = parse_short_header(buf, start, b'*')?;
    if count == 0 || count > limits.max_args {
        return None;
    }
    spans.reserve(count);
    for _ in 0..count {
        let (len, from) = parse_short_header(buf, at, b'$')?;
        let end = from + len;
        at = end + 2;
        if at > buf.len() || len > limits.max_bulk_bytes || at - start > limits.max_query_bytes {
            return None;
        }
        spans.push(Span { start: from as u32, end: end as u32 });
    }
    Some(at)
}

/// Parses a header line at `at` that consists of `kind` and one to three digits. Returns the number
/// and the offset after the line.
#[inline(always)]
fn parse_short_header(buf: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    let digit = |b: u8| usize::from(b.wrapping_sub(b'0'));
    match *buf.get(at..)? {
        [k, a @ b'0'..=b'9', b'\r', b'\n', ..] if k == kind => Some((digit(a), at + 4)),
        [k, a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', b'\n', ..] if k == kind => {
            Some((digit(a) * 10 + digit(b), at + 5))
        }
        [k, a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', b'\n', ..] if k == kind => {
            Some((digit(a) * 100 + digit(b) * 10 + digit(c), at + 6))
        }
        _ => None,
    }
}

/// Resumes decoding an array of bulk strings that starts at `buf[start]`. Spans are offsets into
/// `buf`; offsets in `state` are relative to `start`.
fn multibulk(
    limits: &Limits,
    state: &mut Pending,
    buf: &[u8],
    start: usize,
    spans: &mut Vec<Span>,
) -> Result<DecodeStep, ProtocolError> {
    let request = &buf[start..];
    if state.args_left == 0 {
        let Some(line) = next_line(limits, state, request, ProtocolError::MultibulkCountTooLong)?
        else {
            return Ok(DecodeStep::Incomplete);
        };
        state.args_left = match arg_count(limits, line)? {
            0 => return Ok(DecodeStep::Empty(start + state.at)),
            count => count,
        };
    }
    while state.args_left > 0 {
        let len = match state.bulk {
            Some(len) => len,
            None => {
                let Some(line) =
                    next_line(limits, state, request, ProtocolError::BulkCountTooLong)?
                else {
                    return Ok(DecodeStep::Incomplete);
                };
                let len = bulk_len(limits, line)?;
                if state.at + len + 2 > limits.max_query_bytes {
                    return Err(ProtocolError::QueryTooLong);
                }
                len
            }
        };
        // Skip the terminator without checking it, as Redis does.
        let end = state.at + len;
        if request.len() < end + 2 {
            state.bulk = Some(len);
            return Ok(DecodeStep::Incomplete);
        }
        spans.push(Span { start: (start + state.at) as u32, end: (start + end) as u32 });
        state.bulk = None;
        state.args_left -= 1;
        state.at = end + 2;
        state.line = state.at;
    }
    Ok(DecodeStep::Complete(start + state.at))
}

/// Consumes the line at `state.line` and returns it without CRLF, or `None` if it is incomplete.
#[inline]
fn next_line<'a>(
    limits: &Limits,
    state: &mut Pending,
    request: &'a [u8],
    too_long: ProtocolError,
) -> Result<Option<&'a [u8]>, ProtocolError> {
    let from = state.line;
    let end = request.len().min(from + limits.max_inline_bytes + 1);
    let found = memchr::memchr(b'\r', &request[state.at.min(end)..end]);
    let Some(found) = found else {
        if request.len() - from > limits.max_inline_bytes {
            return Err(too_long);
        }
        state.at = request.len();
        return Ok(None);
    };
    let cr = state.at + found;
    if request.len() < cr + 2 {
        state.at = cr;
        return Ok(None);
    }
    state.at = cr + 2;
    state.line = state.at;
    Ok(Some(&request[from..cr]))
}

#[inline]
fn arg_count(limits: &Limits, line: &[u8]) -> Result<usize, ProtocolError> {
    let count = parse_i64(&line[1..]).ok_or(ProtocolError::InvalidMultibulkLength)?;
    // Negative counts are empty requests.
    let count = usize::try_from(count).unwrap_or(0);
    if count <= limits.max_args {
        Ok(count)
    } else if limits.authenticated {
        Err(ProtocolError::InvalidMultibulkLength)
    } else {
        Err(ProtocolError::UnauthenticatedMultibulk)
    }
}

#[inline]
fn bulk_len(limits: &Limits, line: &[u8]) -> Result<usize, ProtocolError> {
    let digits = match line {
        [b'$', digits @ ..] => digits,
        [other, ..] => return Err(ProtocolError::ExpectedBulk(*other)),
        [] => return Err(ProtocolError::ExpectedBulk(b'\r')),
    };
    let len = parse_i64(digits).ok_or(ProtocolError::InvalidBulkLength)?;
    let len = usize::try_from(len).map_err(|_| ProtocolError::InvalidBulkLength)?;
    if len <= limits.max_bulk_bytes {
        Ok(len)
    } else if limits.authenticated {
        Err(ProtocolError::InvalidBulkLength)
    } else {
        Err(ProtocolError::UnauthenticatedBulk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Requests = Vec<Vec<Vec<u8>>>;

    fn collect(frames: &Frames, buf: &[u8]) -> Requests {
        (0..frames.len())
            .map(|i| frames.argv(i, buf).iter().map(<[u8]>::to_vec).collect())
            .collect()
    }

    /// Feeds `bytes` in chunks of `piece` bytes, as a connection would.
    fn feed(limits: Limits, bytes: &[u8], piece: usize) -> (Requests, Result<(), ProtocolError>) {
        let mut decoder = RequestDecoder::new(limits);
        let (mut buf, mut requests, mut frames) = (Vec::new(), Vec::new(), Frames::new());
        for piece in bytes.chunks(piece) {
            buf.extend_from_slice(piece);
            frames.clear();
            let outcome = decoder.decode(&buf, &mut frames, usize::MAX);
            requests.extend(collect(&frames, &buf));
            match outcome {
                Ok(consumed) => drop(buf.drain(..consumed)),
                Err(error) => return (requests, Err(error)),
            }
        }
        (requests, Ok(()))
    }

    fn words(text: &str) -> Vec<Vec<u8>> {
        text.split(' ').map(|w| w.as_bytes().to_vec()).collect()
    }

    #[test]
    fn requests_of_every_form_are_found_however_they_arrive() {
        let bytes = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n\r\n*0\r\n*-1\r\nPING\r\nget \"a b\"\n   \r\n*1\r\n$12\r\n\r\n*1\r\n$1\r\nx\n\r\n";
        let wanted: Requests = vec![
            vec![b"SET".to_vec(), b"k".to_vec(), vec![]],
            words("PING"),
            vec![b"get".to_vec(), b"a b".to_vec()],
            vec![b"\r\n*1\r\n$1\r\nx\n".to_vec()],
        ];
        for piece in 1..=bytes.len() {
            let found = feed(Limits::AUTHENTICATED, bytes, piece);
            assert_eq!(found, (wanted.clone(), Ok(())), "pieces of {piece}");
        }
    }

    #[test]
    fn protocol_errors_match_redis() {
        let long = |head: &str| format!("{head}{}", "1".repeat(70_000));
        let rows = [
            ("*x\r\n", "invalid multibulk length"),
            ("*\r\n", "invalid multibulk length"),
            ("*2147483648\r\n", "invalid multibulk length"),
            ("*99999999999999999999\r\n", "invalid multibulk length"),
            ("*1\r\n$-1\r\n", "invalid bulk length"),
            ("*1\r\n$abc\r\n", "invalid bulk length"),
            ("*1\r\n$536870913\r\n", "invalid bulk length"),
            ("*1\r\n:3\r\n", "expected '$', got ':'"),
            ("get \"a\r\n", "unbalanced quotes in request"),
            ("get 'a'b\r\n", "unbalanced quotes in request"),
            (&long("a"), "too big inline request"),
            ("\x16\x03\x01\x02", "this port does not speak TLS"),
            (&long("*"), "too big mbulk count string"),
            (&long("*1\r\n$"), "too big bulk count string"),
        ];
        for (bytes, wanted) in rows {
            for piece in [1, 7, bytes.len()] {
                let (requests, outcome) = feed(Limits::AUTHENTICATED, bytes.as_bytes(), piece);
                let text = outcome.map_err(|e| e.to_string());
                assert_eq!(text, Err(format!("ERR Protocol error: {wanted}")));
                assert!(requests.is_empty());
            }
        }
    }

    #[test]
    fn unauthenticated_clients_have_lower_limits() {
        let check = |bytes: &str| feed(Limits::UNAUTHENTICATED, bytes.as_bytes(), 3).1;
        assert_eq!(check("*11\r\n"), Err(ProtocolError::UnauthenticatedMultibulk));
        assert_eq!(check("*1\r\n$16385\r\n"), Err(ProtocolError::UnauthenticatedBulk));
        assert_eq!(check("*10\r\n$16384\r\n"), Ok(()));
    }

    #[test]
    fn a_request_as_a_whole_is_bounded() {
        let limits = Limits { max_query_bytes: 100, ..Limits::AUTHENTICATED };
        let bytes = b"*2\r\n$60\r\n".iter().copied().chain([b'x'; 60]).chain(*b"\r\n$60\r\n");
        let bytes: Vec<u8> = bytes.collect();
        assert_eq!(feed(limits, &bytes, 5).1, Err(ProtocolError::QueryTooLong));
    }

    #[test]
    fn requests_before_an_error_are_kept_and_the_decoder_stays_failed() {
        let mut decoder = RequestDecoder::new(Limits::AUTHENTICATED);
        let mut frames = Frames::new();
        let buf = b"PING\r\n*1\r\n+x\r\nPING\r\n";
        let error = ProtocolError::ExpectedBulk(b'+');
        assert_eq!(decoder.decode(buf, &mut frames, 9), Err(error));
        assert_eq!(collect(&frames, buf), [words("PING")]);
        assert_eq!(decoder.decode(b"PING\r\n", &mut frames, 9), Err(error));
    }

    #[test]
    fn decoding_stops_at_max_requests() {
        let mut decoder = RequestDecoder::new(Limits::AUTHENTICATED);
        let mut frames = Frames::new();
        let buf = b"a\r\nb\r\nc\r\n";
        assert_eq!(decoder.decode(buf, &mut frames, 2), Ok(6));
        assert_eq!(collect(&frames, buf), [words("a"), words("b")]);
    }

    #[test]
    fn a_large_argument_says_how_much_is_missing() {
        let mut decoder = RequestDecoder::new(Limits::AUTHENTICATED);
        let mut frames = Frames::new();
        let buf = b"*2\r\n$3\r\nGET\r\n$1000\r\nabc";
        assert_eq!(decoder.decode(buf, &mut frames, 9), Ok(0));
        assert_eq!(decoder.need_hint(buf.len()), 1000 + 2 - 3);
        assert!(frames.is_empty());
    }
}
