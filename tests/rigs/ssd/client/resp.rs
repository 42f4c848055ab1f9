//! A RESP2 connection to a port on 127.0.0.1.

use std::fmt;
use std::io::{Error, ErrorKind, Read, Result, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use crate::{common, fail};

/// Longer than the 30 seconds after which Cairn gives up on a command.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const MIN_READ_BYTES: usize = 64 << 10;

/// An encoded command.
pub type Request = Vec<u8>;

pub fn request(words: &[&[u8]]) -> Request {
    let mut out = Vec::with_capacity(words.iter().map(|word| word.len() + 16).sum());
    common::encode(&mut out, words);
    out
}

#[derive(Clone, PartialEq)]
pub enum Reply {
    Nil,
    Integer(i64),
    /// A simple or bulk string.
    Text(Vec<u8>),
    Error(String),
    Array(Vec<Reply>),
}

impl Reply {
    pub fn ok() -> Reply {
        Reply::Text(b"OK".into())
    }

    /// Whether this is an error that a client should retry. A cache may be out of memory until
    /// eviction catches up.
    pub fn is_refusal(&self, is_cache: bool) -> bool {
        let Reply::Error(text) = self else { return false };
        let code = text.split(' ').next().unwrap_or_default();
        matches!(code, "TRYAGAIN" | "CLUSTERDOWN" | "LOADING") || (is_cache && code == "OOM")
    }
}

/// Abbreviates strings, which can be megabytes of random bytes.
impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Reply::Nil => write!(f, "nil"),
            Reply::Integer(number) => write!(f, "{number}"),
            Reply::Text(bytes) => {
                write!(f, "\"{}\" ({} B)", bytes[..bytes.len().min(8)].escape_ascii(), bytes.len())
            }
            Reply::Error(text) => write!(f, "-{text}"),
            Reply::Array(items) => items.fmt(f),
        }
    }
}

/// Consumes one reply from `input`, or returns `None` if it is incomplete. Without `copies`, bulk
/// strings come back empty, which makes the test for completeness cheap.
fn parse(input: &mut &[u8], copies: bool) -> Result<Option<Reply>> {
    let Some(end) = input.windows(2).position(|pair| pair == b"\r\n") else { return Ok(None) };
    let line = &input[..end];
    *input = &input[end + 2..];
    let Some((kind, rest)) = line.split_first() else { return fail("an empty reply line") };
    let number = || String::from_utf8_lossy(rest).parse::<i64>().map_err(Error::other);
    Ok(Some(match kind {
        b'+' => Reply::Text(rest.into()),
        b'-' => Reply::Error(String::from_utf8_lossy(rest).into()),
        b':' => Reply::Integer(number()?),
        b'$' | b'*' if rest == b"-1" => Reply::Nil,
        b'$' => {
            let len = number()? as usize;
            let Some((bytes, after)) = input.split_at_checked(len + 2) else { return Ok(None) };
            *input = after;
            Reply::Text(if copies { bytes[..len].into() } else { Vec::new() })
        }
        b'*' => {
            let mut items = Vec::new();
            for _ in 0..number()? {
                let Some(item) = parse(input, copies)? else { return Ok(None) };
                items.push(item);
            }
            Reply::Array(items)
        }
        _ => return fail(format!("a reply of unknown type {kind}")),
    }))
}

pub struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
    /// The part of `buffer` that is received but not parsed.
    unparsed: std::ops::Range<usize>,
}

impl Connection {
    pub fn open(port: u16) -> Result<Connection> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Connection { stream, buffer: Vec::new(), unparsed: 0..0 })
    }

    pub fn fd(&self) -> RawFd {
        self.stream.as_raw_fd()
    }

    pub fn send(&mut self, requests: &[u8]) -> Result<()> {
        self.stream.write_all(requests)
    }

    /// Reads from the socket once, so it does not block if the socket is readable.
    pub fn fill(&mut self) -> Result<()> {
        if self.unparsed.start > 0 {
            self.buffer.copy_within(self.unparsed.clone(), 0);
            self.unparsed = 0..self.unparsed.len();
        }
        if self.buffer.len() < self.unparsed.end + MIN_READ_BYTES {
            self.buffer.resize(2 * self.unparsed.end + MIN_READ_BYTES, 0);
        }
        match self.stream.read(&mut self.buffer[self.unparsed.end..]) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => self.unparsed.end += len,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns the next reply if it has been received completely.
    pub fn take(&mut self) -> Result<Option<Reply>> {
        let mut input = &self.buffer[self.unparsed.clone()];
        if parse(&mut &input[..], false)?.is_none() {
            return Ok(None);
        }
        let reply = parse(&mut input, true)?;
        self.unparsed.start = self.unparsed.end - input.len();
        Ok(reply)
    }

    pub fn receive(&mut self) -> Result<Reply> {
        loop {
            match self.take()? {
                Some(reply) => return Ok(reply),
                None => self.fill()?,
            }
        }
    }

    pub fn call(&mut self, request: &[u8]) -> Result<Reply> {
        self.send(request)?;
        self.receive()
    }
}

/// Runs one command on a connection of its own.
pub fn call(port: u16, words: &[&[u8]]) -> Result<Reply> {
    Connection::open(port)?.call(&request(words))
}
