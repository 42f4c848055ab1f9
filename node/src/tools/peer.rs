//! A blocking RESP client for the tools.

use std::io::{self, Read, Write};
use std::ops::Range;
use std::time::Duration;

use cairn_protocol::resp::encode::push_request;
use cairn_protocol::resp::{Limits, Value, ValueDecoder};

use super::dial::Wire;
use crate::ops::config::{HealthArgs, TlsArgs, read_secret};

/// Maximum bytes per socket read.
const READ_BYTES: usize = 256 << 10;

/// Returns the password from the arguments or their password file.
///
/// # Errors
/// The file cannot be read.
pub(super) fn password(args: &HealthArgs) -> Result<String, String> {
    match &args.password_file {
        Some(path) => read_secret(path),
        None => Ok(args.password.clone()),
    }
}

/// Builds the AUTH command; empty if there is neither user nor password.
pub(super) fn auth<'a>(user: &'a str, password: &'a str) -> Vec<&'a [u8]> {
    match (user, password) {
        ("", "") => Vec::new(),
        ("", password) => vec![b"AUTH", password.as_bytes()],
        (user, password) => vec![b"AUTH", user.as_bytes(), password.as_bytes()],
    }
}

/// A connection to a server.
pub(super) struct Peer {
    /// The server's `host:port`, for messages.
    pub(super) place: String,
    wire: Wire,
    patience: Duration,
    decoder: ValueDecoder,
    /// The receive buffer; `waits` is its unparsed range.
    buffer: Vec<u8>,
    waits: Range<usize>,
}

impl Peer {
    /// Connects to the node in `args` and authenticates.
    ///
    /// # Errors
    /// Connecting or authenticating fails.
    pub(super) fn connect(args: &HealthArgs, patience: Duration) -> Result<Peer, String> {
        let at = (args.host.as_str(), args.port);
        let password = password(args)?;
        let mut peer = Peer::dial(at, args.tls.as_ref(), patience)?;
        peer.log_in(&args.user, &password)?;
        Ok(peer)
    }

    /// Connects to a host and port, with `patience` as the timeout.
    ///
    /// # Errors
    /// Connecting fails.
    pub(super) fn dial(
        (host, port): (&str, u16),
        tls: Option<&TlsArgs>,
        patience: Duration,
    ) -> Result<Peer, String> {
        let place = format!("{host}:{port}");
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let wire = Wire::dial(host, port, tls, patience);
        let wire = wire.map_err(|error| format!("{place}: {error}"))?;
        let decoder = ValueDecoder::new(Limits::AUTHENTICATED);
        Ok(Peer { place, wire, patience, decoder, buffer: Vec::new(), waits: 0..0 })
    }

    /// Authenticates, if a user or password is given.
    ///
    /// # Errors
    /// As [`Peer::ask`].
    pub(super) fn log_in(&mut self, user: &str, password: &str) -> Result<(), String> {
        let words = auth(user, password);
        if words.is_empty() { Ok(()) } else { self.request(&words).map(drop) }
    }

    /// Sends a request and returns its reply.
    ///
    /// # Errors
    /// The reply is an error, or the connection fails.
    pub(super) fn request(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        self.send(command)?;
        match self.receive()? {
            Value::Error(text) => Err(self.refused(&text)),
            value => Ok(value),
        }
    }

    /// Returns one section of INFO.
    ///
    /// # Errors
    /// As [`Peer::ask`].
    pub(super) fn info(&mut self, section: &str) -> Result<String, String> {
        let text = self.request(&[b"INFO", section.as_bytes()])?;
        Ok(String::from_utf8_lossy(text.as_bytes().unwrap_or_default()).into_owned())
    }

    /// Sends a request without waiting for its reply.
    ///
    /// # Errors
    /// The connection is broken.
    pub(super) fn send(&mut self, command: &[&[u8]]) -> Result<(), String> {
        let mut request = Vec::new();
        push_request(&mut request, command.iter().copied());
        self.write(&request)
    }

    /// Sends already encoded requests.
    ///
    /// # Errors
    /// The connection is broken.
    pub(super) fn write(&mut self, requests: &[u8]) -> Result<(), String> {
        self.wire.write_all(requests).map_err(|error| self.lost(&error))
    }

    /// Reads the next reply.
    ///
    /// # Errors
    /// The connection is broken, or the reply is malformed.
    pub(super) fn receive(&mut self) -> Result<Value, String> {
        loop {
            let decoded = self.decoder.decode(&self.buffer[self.waits.clone()]);
            let (used, value) = decoded.map_err(|error| format!("{}: {error}", self.place))?;
            self.waits.start += used;
            if let Some(value) = value {
                return Ok(value);
            }
            self.read_more()?;
        }
    }

    fn read_more(&mut self) -> Result<(), String> {
        self.buffer.copy_within(self.waits.clone(), 0);
        self.waits = 0..self.waits.len();
        if self.buffer.len() < self.waits.end + READ_BYTES {
            self.buffer.resize(self.waits.end * 2 + READ_BYTES, 0);
        }
        let read = self.wire.read(&mut self.buffer[self.waits.end..]);
        self.waits.end += read.as_ref().copied().unwrap_or(0);
        match read {
            Ok(0) => Err(self.lost(&io::ErrorKind::UnexpectedEof.into())),
            Err(error) if error.kind() != io::ErrorKind::Interrupted => Err(self.lost(&error)),
            _ => Ok(()),
        }
    }

    /// Whether the server has closed the connection. Valid only while no reply is outstanding.
    pub(super) fn is_closed(&self) -> bool {
        self.wire.is_closed()
    }

    /// Formats an error reply for display.
    pub(super) fn refused(&self, text: &str) -> String {
        format!("{}: {}", self.place, text.strip_prefix("ERR ").unwrap_or(text))
    }

    fn lost(&self, error: &io::Error) -> String {
        let why = match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                format!("no answer within {} s", self.patience.as_secs())
            }
            io::ErrorKind::UnexpectedEof => "it closed the connection".to_owned(),
            _ => error.to_string(),
        };
        format!("{}: {why}", self.place)
    }

    /// Returns the raw connection and the unparsed input.
    pub(super) fn into_wire(self) -> (Wire, Vec<u8>) {
        (self.wire, self.buffer[self.waits].to_vec())
    }
}
