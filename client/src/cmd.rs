//! The command builder.

use std::fmt;

use bytes::{Buf, BufMut, Bytes};
use cairn_protocol::command::blocking::reads_streams;
use cairn_protocol::command::spec::{Begin, Find};
use cairn_protocol::command::{AnsweredBy, Spec, lookup, lookup_subcommand};
use cairn_protocol::number::{IntText, parse_u64};
use cairn_protocol::resp::{Proto, Writer};

/// A request: a command's name and its arguments, encoded as they are added.
#[derive(Clone)]
pub struct Cmd {
    /// The arguments as bulk strings, without the array header.
    body: Vec<u8>,
    /// A zero-copy last argument. If set, `body` ends with its bulk header.
    shared: Option<Bytes>,
    count: usize,
}

impl Cmd {
    /// Starts a request; `name` may hold a subcommand after a space, as in `"CONFIG GET"`.
    #[must_use]
    pub fn new(name: &str) -> Self {
        let cmd = Self { body: Vec::with_capacity(128), shared: None, count: 0 };
        name.split(' ').fold(cmd, Self::arg)
    }

    /// Takes over a well-formed RESP array of `count` bulk strings.
    #[cfg(feature = "redis")]
    pub(crate) fn from_encoded(mut body: Vec<u8>, count: usize) -> Self {
        body.drain(..body.iter().take_while(|byte| **byte != b'$').count());
        Self { body, shared: None, count }
    }

    /// Adds an argument.
    #[must_use]
    pub fn arg(mut self, arg: impl AsRef<[u8]>) -> Self {
        self.unshare();
        Writer::new(&mut self.body, Proto::Resp2).bulk(arg.as_ref());
        self.count += 1;
        self
    }

    /// Adds an owned argument such as a `Vec<u8>` or `Bytes`. A large last argument is sent without
    /// a copy.
    #[must_use]
    pub fn arg_owned(mut self, arg: impl Into<Bytes>) -> Self {
        self.unshare();
        let len = self.shared.insert(arg.into()).len();
        Writer::new(&mut self.body, Proto::Resp2).bulk_header(len);
        self.count += 1;
        self
    }

    /// Adds several arguments.
    #[must_use]
    pub fn args(self, args: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        args.into_iter().fold(self, Self::arg)
    }

    /// Adds an integer.
    #[must_use]
    pub fn int(self, value: i64) -> Self {
        self.arg(IntText::signed(value).as_bytes())
    }

    /// Adds an unsigned integer.
    #[must_use]
    pub fn uint(self, value: u64) -> Self {
        self.arg(IntText::unsigned(value).as_bytes())
    }

    /// Adds `word` as an argument if `present` is true.
    #[must_use]
    pub fn flag(self, word: &str, present: bool) -> Self {
        if present { self.arg(word) } else { self }
    }

    /// Iterates over the command name and the arguments.
    pub(crate) fn words(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.body[..];
        std::iter::from_fn(move || {
            let head = rest.iter().position(|byte| *byte == b'\r')?;
            if rest.len() == head + 2 {
                rest = &[];
                return self.shared.as_deref();
            }
            let (word, tail) = rest[head + 2..].split_at(parse_u64(&rest[1..head])? as usize);
            rest = &tail[2..];
            Some(word)
        })
    }

    /// Returns the name and arguments, encoded as bulk strings.
    pub(crate) fn body(&self) -> impl Buf {
        let (shared, end) = self.shared.as_deref().map(|it| (it, &b"\r\n"[..])).unwrap_or_default();
        self.body.chain(shared).chain(end)
    }

    /// Returns bytes that uniquely identify the request. Call [`Cmd::unshare`] first.
    pub(crate) fn cache_key(&self) -> &[u8] {
        &self.body
    }

    /// Copies the argument of [`Cmd::arg_owned`] into `body`.
    #[inline]
    pub(crate) fn unshare(&mut self) {
        if let Some(shared) = self.shared.take() {
            self.body.put(shared.chain(&b"\r\n"[..]));
        }
    }

    /// Looks up the command in the command table.
    pub(crate) fn spec(&self) -> Option<&'static Spec> {
        let mut words = self.words();
        let spec = lookup(words.next()?)?;
        if spec.has_subcommands { lookup_subcommand(spec.id, words.next()?) } else { Some(spec) }
    }

    /// Whether the command may wait for data to arrive. `spec` is its [`Cmd::spec`].
    pub(crate) fn may_block(&self, spec: &Spec) -> bool {
        let has_block = || self.words().any(|it| it.eq_ignore_ascii_case(b"BLOCK"));
        spec.answered_by == AnsweredBy::Attempt || reads_streams(spec.id) && has_block()
    }

    /// Returns the first key, if it is at a fixed position.
    pub(crate) fn first_key(&self) -> Option<&[u8]> {
        let keys = self.spec()?.keys.first()?;
        let at = match (keys.begin, keys.find) {
            (Begin::Index(at), Find::Range { .. }) => at,
            (Begin::Index(at), Find::Count { first, .. }) => at + first,
            _ => return None,
        };
        self.words().nth(at.into())
    }

    /// Returns the command name, for logging.
    pub(crate) fn name(&self) -> &'static str {
        self.spec().map_or("unknown", |spec| spec.name)
    }

    /// Returns the number of arguments, including the name.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Appends the whole request to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.body.len() + 16);
        Writer::new(out, Proto::Resp2).array(self.count);
        out.put(self.body());
    }
}

/// Arguments are left out, since they may be passwords.
impl fmt::Debug for Cmd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Cmd").field(&self.name()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owned_arguments_are_like_others() {
        let owned = Cmd::new("X").arg_owned("a").arg("").arg_owned("b").arg_owned("c");
        let plain = Cmd::new("X a  b c");
        assert!(owned.words().eq(plain.words()));
        let (mut got, mut wanted) = (Vec::new(), Vec::new());
        owned.encode(&mut got);
        plain.encode(&mut wanted);
        assert_eq!(got, wanted);
    }

    #[test]
    fn requests_are_encoded_with_their_count() {
        let mut out = Vec::new();
        Cmd::new("CONFIG SET").arg("a").int(-1).flag("X", false).args(["b"]).encode(&mut out);
        assert_eq!(out, b"*5\r\n$6\r\nCONFIG\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\n-1\r\n$1\r\nb\r\n");
    }
}
