//! The tools' blocking RESP client. Its errors are messages that begin with the server's address.

use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::time::Duration;

use cairn_config::{ConnectArgs, read_secret};
use cairn_protocol::number::IntText;
use cairn_protocol::resp::encode::push_request;
use cairn_protocol::resp::{Limits, Value, ValueDecoder};

use super::socket::Socket;

/// Minimum free space in the buffer for a socket read.
const READ_BYTES: usize = 256 << 10;
/// Size limit of a probe's replies, above the status of the largest cluster.
const PROBE_BYTES_MAX: u64 = 8 << 20;

/// A connection to a server.
pub(super) struct Client {
    address: String,
    socket: Socket,
    timeout: Duration,
    decoder: ValueDecoder,
    buffer: Vec<u8>,
    /// The part of `buffer` that is received but not consumed.
    unread: Range<usize>,
}

impl Client {
    /// Connects and authenticates. `timeout` applies to connecting, and to each read and write.
    pub(super) fn connect(server: &ConnectArgs, timeout: Duration) -> Result<Client, String> {
        let password = password(server)?;
        let client = Client::open(server, timeout);
        let mut client = client.map_err(|error| format!("{}: {error}", address_of(server)))?;
        if let Some(auth) = auth_command(&server.user, &password) {
            client.call(&auth)?;
        }
        Ok(client)
    }

    /// Sends one command on a connection of its own, and returns all replies, of which there is at
    /// least one. AUTH is pipelined before the command, which thus runs even if AUTH fails.
    pub(super) fn probe(
        server: &ConnectArgs,
        timeout: Duration,
        command: &[&[u8]],
    ) -> Result<Vec<Value>, String> {
        let password = password(server)?;
        let auth = auth_command(&server.user, &password);
        let (requests, _) = encode(auth.as_deref().into_iter().chain([command]));
        let failed = |error| io_message(&address_of(server), timeout, &error);
        let mut client = Client::open(server, timeout).map_err(failed)?;
        let socket = &mut client.socket;
        socket.write_all(&requests).and_then(|()| socket.finish_writing()).map_err(failed)?;
        client.unread.end =
            socket.take(PROBE_BYTES_MAX).read_to_end(&mut client.buffer).map_err(failed)?;
        let replies: Vec<Value> = std::iter::from_fn(|| client.decode().ok()?).collect();
        if replies.is_empty() || !client.unread.is_empty() {
            return Err(unexpected_message(&client.address, &client.buffer));
        }
        Ok(replies)
    }

    fn open(server: &ConnectArgs, timeout: Duration) -> io::Result<Client> {
        Ok(Client {
            address: address_of(server),
            socket: Socket::connect(host_of(server), server.port, server.tls.as_ref(), timeout)?,
            timeout,
            decoder: ValueDecoder::new(Limits::AUTHENTICATED),
            buffer: Vec::new(),
            unread: 0..0,
        })
    }

    /// Returns the server's `host:port`, for messages.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Sends a command and returns its reply. An error reply is an `Err`.
    pub(super) fn call(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        self.send(command)?;
        self.receive_ok()
    }

    /// Sends a command and returns its reply, even if that is an error.
    pub(super) fn call_raw(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        self.send(command)?;
        self.receive()
    }

    /// Sends all commands at once and returns their replies. After an error reply, the remaining
    /// ones stay unread.
    pub(super) fn pipeline<'a>(
        &mut self,
        commands: impl Iterator<Item = Vec<&'a [u8]>>,
    ) -> Result<Vec<Value>, String> {
        let (requests, count) = encode(commands);
        self.send_encoded(&requests)?;
        (0..count).map(|_| self.receive_ok()).collect()
    }

    /// Like [`Client::pipeline`], but returns error replies as values.
    pub(super) fn pipeline_raw<'a>(
        &mut self,
        commands: impl Iterator<Item = Vec<&'a [u8]>>,
    ) -> Result<Vec<Value>, String> {
        let (requests, count) = encode(commands);
        self.send_encoded(&requests)?;
        (0..count).map(|_| self.receive()).collect()
    }

    pub(super) fn select(&mut self, db: u64) -> Result<(), String> {
        self.call(&[b"SELECT", IntText::unsigned(db).as_bytes()]).map(drop)
    }

    pub(super) fn info(&mut self, section: &str) -> Result<Info, String> {
        Ok(Info::from(&self.call(&[b"INFO", section.as_bytes()])?))
    }

    /// Passes each page of the selected database's keys to `each`. `filter` holds SCAN's options.
    pub(super) fn scan(
        &mut self,
        filter: &[&[u8]],
        mut each: impl FnMut(&mut Client, Vec<&[u8]>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut cursor = b"0".to_vec();
        loop {
            let page = self.call(&[&[b"SCAN", &cursor[..], b"COUNT", b"1000"], filter].concat())?;
            let page = if let Value::Array(page) = &page { &page[..] } else { &[] };
            let [Value::Bulk(next), Value::Array(keys)] = page else {
                return Err(self.error_message("SCAN has an unexpected reply"));
            };
            each(self, keys.iter().filter_map(Value::as_bytes).collect())?;
            if next == b"0" {
                return Ok(());
            }
            cursor.clone_from(next);
        }
    }

    /// Sends a command without waiting for its reply.
    pub(super) fn send(&mut self, command: &[&[u8]]) -> Result<(), String> {
        self.write_command(command).map_err(|error| self.disconnect_message(&error))
    }

    /// Sends already encoded commands without waiting for their replies.
    pub(super) fn send_encoded(&mut self, requests: &[u8]) -> Result<(), String> {
        self.socket.write_all(requests).map_err(|error| self.disconnect_message(&error))
    }

    /// Reads the next reply, even if that is an error.
    pub(super) fn receive(&mut self) -> Result<Value, String> {
        loop {
            if let Some(reply) = self.decode()? {
                return Ok(reply);
            }
            if self.fill().map_err(|error| self.disconnect_message(&error))? == 0 {
                return Err(self.disconnect_message(&ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    fn receive_ok(&mut self) -> Result<Value, String> {
        match self.receive()? {
            Value::Error(text) => Err(self.error_message(&text)),
            reply => Ok(reply),
        }
    }

    /// Consumes the next reply, if all of it has been received.
    fn decode(&mut self) -> Result<Option<Value>, String> {
        let decoded = self.decoder.decode(&self.buffer[self.unread.clone()]);
        let (used, reply) = decoded.map_err(|error| format!("{}: {error}", self.address))?;
        self.unread.start += used;
        Ok(reply)
    }

    /// Reads into the buffer. Returns the number of new bytes, which is 0 at EOF.
    fn fill(&mut self) -> io::Result<usize> {
        self.buffer.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();
        if self.buffer.len() < self.unread.end + READ_BYTES {
            self.buffer.resize(self.unread.end * 2 + READ_BYTES, 0);
        }
        loop {
            match self.socket.read(&mut self.buffer[self.unread.end..]) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => return read.inspect(|len| self.unread.end += len),
            }
        }
    }

    /// Formats an error reply for display.
    pub(super) fn error_message(&self, text: &str) -> String {
        format!("{}: {}", self.address, text.strip_prefix("ERR ").unwrap_or(text))
    }

    /// Formats an I/O error for display.
    pub(super) fn disconnect_message(&self, error: &io::Error) -> String {
        match error.kind() {
            ErrorKind::UnexpectedEof => format!("{}: it closed the connection", self.address),
            _ => io_message(&self.address, self.timeout, error),
        }
    }
}

/// Byte-level access for SYNC and PSYNC, whose replies are not valid RESP.
impl Client {
    pub(super) fn write_command(&mut self, command: &[&[u8]]) -> io::Result<()> {
        self.socket.write_all(&encode([command]).0)
    }

    /// Reads a line with its newline, which is missing at EOF or after `bytes_max` bytes. A timeout
    /// consumes nothing.
    pub(super) fn read_line(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let len = loop {
            let unread = &self.buffer[self.unread.clone()];
            if let Some(at) = unread.iter().take(bytes_max).position(|byte| *byte == b'\n') {
                break at + 1;
            }
            if unread.len() >= bytes_max || self.fill()? == 0 {
                break self.unread.len().min(bytes_max);
            }
        };
        let mut line = vec![0; len];
        self.read_exact(&mut line)?;
        Ok(line)
    }
}

/// Reads the bytes that follow the last reply or line.
impl Read for Client {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            return self.socket.read(into);
        }
        let len = (&self.buffer[self.unread.clone()]).read(into)?;
        self.unread.start += len;
        Ok(len)
    }
}

/// A reply to INFO. Any other reply has no fields.
pub(super) struct Info(String);

impl From<&Value> for Info {
    fn from(reply: &Value) -> Info {
        Info(String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into_owned())
    }
}

impl Info {
    /// Returns each field's name and value.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.fields().find_map(|(field, value)| (field == name).then_some(value))
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.trim().parse().ok()
    }
}

/// Returns `host:port`, for messages.
pub(super) fn address_of(server: &ConnectArgs) -> String {
    format!("{}:{}", server.host, server.port)
}

/// Returns the host without the brackets of an IPv6 address.
pub(super) fn host_of(server: &ConnectArgs) -> &str {
    server.host.trim_start_matches('[').trim_end_matches(']')
}

/// Returns the password from the arguments or their password file.
pub(super) fn password(server: &ConnectArgs) -> Result<String, String> {
    match &server.password_file {
        Some(path) => read_secret(path),
        None => Ok(server.password.clone()),
    }
}

fn auth_command<'a>(user: &'a str, password: &'a str) -> Option<Vec<&'a [u8]>> {
    match (user, password) {
        ("", "") => None,
        ("", password) => Some(vec![b"AUTH", password.as_bytes()]),
        (user, password) => Some(vec![b"AUTH", user.as_bytes(), password.as_bytes()]),
    }
}

/// Returns the encoded commands and their count.
fn encode<'a>(commands: impl IntoIterator<Item = impl AsRef<[&'a [u8]]>>) -> (Vec<u8>, usize) {
    let (mut requests, mut count) = (Vec::new(), 0);
    for command in commands {
        push_request(&mut requests, command.as_ref().iter().copied());
        count += 1;
    }
    (requests, count)
}

/// Quotes the last line of what a server sent, which need not be RESP.
pub(super) fn unexpected_message(address: &str, received: &[u8]) -> String {
    let text = String::from_utf8_lossy(received);
    let last_line = text.trim_end().rsplit("\r\n").next().unwrap_or_default();
    format!("{address} answers {}", last_line.trim_start_matches('-'))
}

fn io_message(address: &str, timeout: Duration, error: &io::Error) -> String {
    match error.kind() {
        // The system's text for a timeout (EAGAIN) would be misleading.
        ErrorKind::WouldBlock | ErrorKind::TimedOut => {
            format!("{address}: no answer within {} s", timeout.as_secs())
        }
        _ => format!("{address}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Starts a server that sends `bytes` and EOF to its first client.
    fn server_sending(bytes: &'static [u8]) -> ConnectArgs {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept()?;
            socket.write_all(bytes)?;
            socket.shutdown(Shutdown::Write)?;
            io::copy(&mut socket, &mut io::sink())
        });
        let (host, password) = ("127.0.0.1".to_owned(), "secret".to_owned());
        ConnectArgs { host, port, password, ..ConnectArgs::default() }
    }

    #[test]
    fn no_input_is_lost_between_replies_lines_and_bytes() {
        let server = server_sending(b"+OK\r\n\n$5\r\ntoo longREDIS");
        let mut client = Client::connect(&server, TIMEOUT).expect("AUTH succeeds");
        for line in ["\n", "$5\r\n", "too long"] {
            assert_eq!(client.read_line(8).expect("a line"), line.as_bytes());
        }
        assert_eq!(io::read_to_string(&mut client).expect("the rest"), "REDIS");
        assert!(client.read_line(8).expect("EOF").is_empty());
    }

    #[test]
    fn a_probe_survives_a_failed_auth_but_not_a_missing_or_invalid_reply() {
        let probe = |bytes| Client::probe(&server_sending(bytes), TIMEOUT, &[b"DBSIZE"]);
        let error = Value::Error("ERR no".to_owned());
        assert_eq!(probe(b"-ERR no\r\n:1\r\n"), Ok(vec![error.clone(), Value::Int(1)]));
        assert_eq!(probe(b"-ERR no\r\n"), Ok(vec![error]));
        assert!(probe(b"HTTP/1.1 400\r\n").is_err_and(|why| why.ends_with("answers HTTP/1.1 400")));
        assert!(probe(b"+OK\r\n$9\r\ncut").is_err());
        assert!(probe(b"").is_err());
    }
}
