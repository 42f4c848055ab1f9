//! A tool's connection to a node or to Redis: [`RawConnection`] with the login and TLS policy of the
//! command line. Nothing is retried here. Errors are messages that begin with the server's address.

use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::net::ToSocketAddrs;
use std::time::Duration;

use cairn_client::{Options, RawConnection};
use cairn_protocol::number::IntText;
use cairn_protocol::resp::encode::push_request;
use cairn_protocol::resp::{Limits, Value, ValueError};

use crate::args::ConnectArgs;
use crate::replies::{Info, items};
use crate::tls::client_config;

/// A connection to a server.
pub(crate) struct Client {
    address: String,
    timeout: Duration,
    /// For SYNC and PSYNC, whose replies are not valid RESP.
    pub(crate) raw: RawConnection,
}

/// Connects without logging in. Each address of a name has its own timeout and TLS policy.
pub(crate) fn open(server: &ConnectArgs, timeout: Duration) -> io::Result<RawConnection> {
    let host = server.host.trim_matches(['[', ']']);
    let open = |address: String, is_loopback: bool| {
        let mut options = Options::new(address).reply_timeout(timeout);
        (options.connect_timeout, options.limits) = (timeout, Limits::AUTHENTICATED);
        if let Some(tls) = &server.tls {
            let tls = client_config(tls, is_loopback).map_err(io::Error::other)?;
            options = options.tls(tls.server_name(host));
        }
        RawConnection::open(&options)
    };
    if host.starts_with('/') {
        return open(host.to_owned(), true);
    }
    let mut failure = io::Error::other("the name has no address");
    for address in (host, server.port).to_socket_addrs()? {
        // A connection to 0.0.0.0 goes to this machine.
        let ip = address.ip().to_canonical();
        match open(address.to_string(), ip.is_loopback() || ip.is_unspecified()) {
            // An error of TLS must not be hidden by that of an unused address.
            Err(error) if !matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::Other) => {
                failure = error;
            }
            outcome => return outcome,
        }
    }
    Err(failure)
}

impl Client {
    /// Connects and authenticates. `timeout` applies to connecting, and to each read and write.
    pub(crate) fn connect(server: &ConnectArgs, timeout: Duration) -> Result<Client, String> {
        let password = server.read_password()?;
        let mut client = Client::open(server, timeout)?;
        if let Some(auth) = auth_command(&server.user, &password) {
            client.call(&auth)?;
        }
        Ok(client)
    }

    /// Sends one command on a connection of its own, and returns all replies, of which there is at
    /// least one. AUTH is pipelined before the command, which thus runs even if AUTH fails.
    pub(crate) fn probe(
        server: &ConnectArgs,
        timeout: Duration,
        command: &[&[u8]],
    ) -> Result<Vec<Value>, String> {
        let password = server.read_password()?;
        let mut client = Client::open(server, timeout)?;
        let auth = auth_command(&server.user, &password);
        let count = client.send_all(auth.as_deref().into_iter().chain([command]))?;
        let mut replies = vec![client.receive()?];
        if count > 1 {
            match client.receive() {
                // A server that turns a client away sends one error and closes the connection.
                Err(_) if matches!(replies[0], Value::Error(_)) && !client.raw.is_idle() => {}
                reply => replies.push(reply?),
            }
        }
        Ok(replies)
    }

    fn open(server: &ConnectArgs, timeout: Duration) -> Result<Client, String> {
        let address = server.address();
        let raw = open(server, timeout).map_err(|error| io_message(&address, timeout, &error))?;
        Ok(Client { address, timeout, raw })
    }

    /// Returns the server's `host:port`, for messages.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Sends a command and returns its reply. An error reply is an `Err`.
    pub(crate) fn call(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        self.send(command)?;
        self.receive_ok()
    }

    /// Sends a command and returns its reply, even if that is an error.
    pub(crate) fn call_raw(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        self.send(command)?;
        self.receive()
    }

    /// Sends all commands at once and returns their replies. After an error reply, the remaining
    /// ones stay unread.
    pub(crate) fn pipeline<'a>(
        &mut self,
        commands: impl Iterator<Item = Vec<&'a [u8]>>,
    ) -> Result<Vec<Value>, String> {
        (0..self.send_all(commands)?).map(|_| self.receive_ok()).collect()
    }

    /// Like [`Client::pipeline`], but returns error replies as values.
    pub(crate) fn pipeline_raw<'a>(
        &mut self,
        commands: impl Iterator<Item = Vec<&'a [u8]>>,
    ) -> Result<Vec<Value>, String> {
        (0..self.send_all(commands)?).map(|_| self.receive()).collect()
    }

    pub(crate) fn select(&mut self, db: u64) -> Result<(), String> {
        self.call(&[b"SELECT", IntText::unsigned(db).as_bytes()]).map(drop)
    }

    pub(crate) fn info(&mut self, section: &str) -> Result<Info, String> {
        Ok(Info::from(&self.call(&[b"INFO", section.as_bytes()])?))
    }

    /// Passes each page of the selected database's keys to `each`. `filter` holds SCAN's options.
    pub(crate) fn scan(
        &mut self,
        filter: &[&[u8]],
        mut each: impl FnMut(&mut Client, Vec<&[u8]>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut cursor = b"0".to_vec();
        loop {
            let page = self.call(&[&[b"SCAN", &cursor[..], b"COUNT", b"1000"], filter].concat())?;
            let [Value::Bulk(next), Value::Array(keys)] = items(&page) else {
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
    pub(crate) fn send(&mut self, command: &[&[u8]]) -> Result<(), String> {
        self.send_all([command]).map(drop)
    }

    /// Sends commands in one write, and returns their count.
    fn send_all<'a>(
        &mut self,
        commands: impl IntoIterator<Item = impl AsRef<[&'a [u8]]>>,
    ) -> Result<usize, String> {
        let (mut requests, mut count) = (Vec::new(), 0);
        for command in commands {
            push_request(&mut requests, command.as_ref().iter().copied());
            count += 1;
        }
        self.send_encoded(&requests).map(|()| count)
    }

    /// Sends already encoded commands without waiting for their replies.
    pub(crate) fn send_encoded(&mut self, requests: &[u8]) -> Result<(), String> {
        let sent = self.raw.write_all(requests).and_then(|()| self.raw.flush());
        sent.map_err(|error| self.disconnect_message(&error))
    }

    /// Reads the next reply, even if that is an error.
    pub(crate) fn receive(&mut self) -> Result<Value, String> {
        self.raw.receive().map_err(|error| {
            if !error.get_ref().is_some_and(|cause| cause.is::<ValueError>()) {
                return self.disconnect_message(&error);
            }
            // The first line tells what kind of server this is.
            let received = self.raw.fill_buf().unwrap_or_default();
            let line = received.split(|byte| *byte == b'\r').next().unwrap_or_default();
            format!("{} answers {:.80}: {error}", self.address, line.escape_ascii().to_string())
        })
    }

    /// Reads the next reply. An error reply is an `Err`.
    pub(crate) fn receive_ok(&mut self) -> Result<Value, String> {
        match self.receive()? {
            Value::Error(text) => Err(self.error_message(&text)),
            reply => Ok(reply),
        }
    }

    /// Continues `line` up to its newline, which is missing at EOF or after `bytes_max` bytes.
    pub(crate) fn read_line(&mut self, line: &mut Vec<u8>, bytes_max: usize) -> io::Result<()> {
        (&mut self.raw).take((bytes_max - line.len()) as u64).read_until(b'\n', line).map(drop)
    }

    /// Formats an error reply for display.
    pub(crate) fn error_message(&self, text: &str) -> String {
        format!("{}: {}", self.address, text.strip_prefix("ERR ").unwrap_or(text))
    }

    /// Formats an I/O error for display.
    pub(crate) fn disconnect_message(&self, error: &io::Error) -> String {
        io_message(&self.address, self.timeout, error)
    }
}

fn auth_command<'a>(user: &'a str, password: &'a str) -> Option<Vec<&'a [u8]>> {
    match (user, password) {
        ("", "") => None,
        ("", password) => Some(vec![b"AUTH", password.as_bytes()]),
        (user, password) => Some(vec![b"AUTH", user.as_bytes(), password.as_bytes()]),
    }
}

fn io_message(address: &str, timeout: Duration, error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::UnexpectedEof => format!("{address}: it closed the connection"),
        ErrorKind::TimedOut => format!("{address}: no answer within {} s", timeout.as_secs()),
        _ => format!("{address}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Starts a server that sends `bytes` and EOF to its first client. It listens on only one of
    /// the addresses of `localhost`.
    fn server_sending(bytes: &'static [u8]) -> ConnectArgs {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept()?;
            socket.write_all(bytes)?;
            socket.shutdown(Shutdown::Write)?;
            io::copy(&mut socket, &mut io::sink())
        });
        let (host, password) = ("localhost".to_owned(), "secret".to_owned());
        ConnectArgs { host, port, password, ..ConnectArgs::default() }
    }

    #[test]
    fn a_line_ends_at_its_newline_its_limit_or_the_end() {
        let server = server_sending(b"+OK\r\n\n$5\r\ntoo longREDIS");
        let mut client = Client::connect(&server, TIMEOUT).expect("AUTH succeeds");
        for wanted in ["\n", "$5\r\n", "too long", "REDIS", ""] {
            let mut line = Vec::new();
            client.read_line(&mut line, 8).expect("a line");
            assert_eq!(line, wanted.as_bytes());
        }
    }

    #[test]
    fn a_probe_survives_a_failed_auth_but_not_a_missing_or_invalid_reply() {
        let probe = |bytes| Client::probe(&server_sending(bytes), TIMEOUT, &[b"DBSIZE"]);
        let error = Value::Error("ERR no".to_owned());
        assert_eq!(probe(b"-ERR no\r\n:1\r\n"), Ok(vec![error.clone(), Value::Int(1)]));
        assert_eq!(probe(b"-ERR no\r\n"), Ok(vec![error]));
        assert!(probe(b"HTTP/1.1 400\r\n").is_err_and(|why| why.contains("answers HTTP/1.1 400")));
        assert!(probe(b"+OK\r\n$9\r\ncut").is_err());
        assert!(probe(b"").is_err());
    }
}
