//! A minimal client for a node's HTTP port.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The status code, such as 200.
    pub status: u16,
    /// The status line and headers.
    pub head: String,
    /// The body.
    pub body: String,
}

impl HttpResponse {
    /// Returns a header's value, or an empty string if it is absent.
    pub fn header(&self, name: &str) -> &str {
        let lines = self.head.lines().filter_map(|line| line.split_once(": "));
        let value = { lines }.find(|(other, _)| other.eq_ignore_ascii_case(name));
        value.map(|(_, value)| value).unwrap_or_default()
    }
}

/// Sends a GET request with extra header lines.
///
/// # Errors
/// If there is no response.
pub fn get(at: SocketAddr, path: &str, headers: &[&str]) -> io::Result<HttpResponse> {
    let named = headers.iter().any(|line| line.to_ascii_lowercase().starts_with("host:"));
    let host = if named { String::new() } else { format!("Host: {at}\r\n") };
    let headers: String = headers.iter().map(|line| format!("{line}\r\n")).collect();
    ask(at, &format!("GET {path} HTTP/1.1\r\n{host}{headers}Connection: close\r\n\r\n"))
}

/// Sends a raw request.
///
/// # Errors
/// If there is no response.
pub fn ask(at: SocketAddr, request: &str) -> io::Result<HttpResponse> {
    let mut stream = TcpStream::connect_timeout(&at, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    // The server may reset a rejected request's connection after responding.
    let read = stream.read_to_end(&mut answer);
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let (head, body) = match answer.split_once("\r\n\r\n") {
        Some((head, body)) => (head.to_owned(), body.to_owned()),
        None => return Err(read.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into())),
    };
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_default();
    Ok(HttpResponse { status, head, body })
}
