//! The replication link to a running server, which sees this tool as a replica.
//!
//! ```text
//! PSYNC ? -1      -> +FULLRESYNC id offset, empty lines, then $LENGTH or $EOF:MARK, an RDB file
//!                    (and the mark), and the replication stream from that offset
//! PSYNC id offset -> +CONTINUE [id], and the replication stream from that offset
//! ```
//!
//! A thread copies all input to the spool, and acknowledges the target's applied offset every
//! second. Based on Redis's replication documentation and the behaviour of redis-server 7.0.

use std::io::{ErrorKind, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::number::IntText;
use parking_lot::Mutex;

use super::spool::Spool;
use crate::args::ConnectArgs;
use crate::connection::Client;

/// Reply timeout. A source that is preparing its snapshot sends a keepalive every second.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Read timeout, after which the stop flag and the ACK timer are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between `REPLCONF ACK`s.
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// Total time to retry an unreachable source.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum length of a reply line.
const LINE_BYTES_MAX: usize = 1024;
/// Length of the EOF mark that ends a snapshot of unknown size.
pub(super) const MARK_BYTES: usize = 40;

/// The oldest Valkey version whose RDB format has everything this build reads. If a replica
/// announces no version, Valkey uses the Redis 7.2 format, and disconnects on a hash with field
/// TTLs.
const VALKEY_VERSION: &[u8] = b"9.0.0";

/// State shared by the receiving and the forwarding thread.
#[derive(Default)]
pub(super) struct Progress {
    /// The replication offset that the target has applied.
    pub(super) applied: AtomicU64,
    /// The source has requested an ACK.
    pub(super) ack_requested: AtomicBool,
    /// The import is stopping.
    pub(super) is_stopping: AtomicBool,
    /// Pending messages for the user.
    pub(super) messages: Mutex<Vec<String>>,
}

/// The RDB snapshot of the full sync.
pub(super) struct Snapshot {
    /// Length in bytes. `None` if an EOF mark ends the snapshot.
    pub(super) len: Option<u64>,
}

/// The part of the stream being received.
enum Phase {
    /// The snapshot, with the number of bytes remaining.
    Counted(u64),
    /// The snapshot, with its EOF mark and the last bytes received.
    Marked([u8; MARK_BYTES], Vec<u8>),
    Writes,
}

/// The replica's end of a replication link.
pub(super) struct Link {
    source: ConnectArgs,
    client: Client,
    phase: Phase,
    /// The source's replication ID.
    id: String,
    /// The replication offset received so far.
    received: u64,
    acked_at: Instant,
    progress: Arc<Progress>,
}

impl Link {
    /// Starts replication with a full sync.
    ///
    /// # Errors
    /// The source is unreachable or rejects the request.
    pub(super) fn begin(
        source: &ConnectArgs,
        progress: &Arc<Progress>,
    ) -> Result<(Link, Snapshot), String> {
        let mut link = Link {
            source: source.clone(),
            client: handshake(source)?,
            phase: Phase::Writes,
            id: String::new(),
            received: 0,
            acked_at: clock::now(),
            progress: Arc::clone(progress),
        };
        let reply = link.psync("?", "-1")?;
        let mut words = reply.split(' ');
        let (word, id, offset) = (words.next(), words.next(), words.next());
        let offset = offset.and_then(|offset| offset.parse().ok());
        let (Some("+FULLRESYNC"), Some(id), Some(offset)) = (word, id, offset) else {
            return Err(link.unexpected_reply(&reply));
        };
        (link.id, link.received) = (id.to_owned(), offset);
        progress.applied.store(offset, Ordering::Relaxed);
        let head = link.read_line()?;
        let (phase, len) = match head.strip_prefix('$') {
            Some(text) => match text.strip_prefix("EOF:") {
                Some(mark) => {
                    let mark =
                        mark.as_bytes().try_into().map_err(|_| link.unexpected_reply(&head))?;
                    (Phase::Marked(mark, Vec::new()), None)
                }
                None => {
                    let len = text.parse().map_err(|_| link.unexpected_reply(&head))?;
                    (Phase::Counted(len), Some(len))
                }
            },
            None => return Err(link.unexpected_reply(&head)),
        };
        link.phase = phase;
        Ok((link, Snapshot { len }))
    }

    fn address(&self) -> &str {
        self.client.address()
    }

    fn unexpected_reply(&self, reply: &str) -> String {
        let address = self.address();
        match reply.strip_prefix('-') {
            Some(error) => format!(
                "{address} refused the replication request: {}",
                error.strip_prefix("ERR ").unwrap_or(error)
            ),
            None => format!("{address} answers PSYNC with '{}'", reply.escape_debug()),
        }
    }

    /// Sends PSYNC and returns the reply.
    fn psync(&mut self, id: &str, offset: &str) -> Result<String, String> {
        self.client.send(&[b"PSYNC", id.as_bytes(), offset.as_bytes()])?;
        self.read_line()
    }

    /// Reads the next non-empty line.
    fn read_line(&mut self) -> Result<String, String> {
        let (mut received_at, mut line) = (clock::now(), Vec::new());
        self.client.raw.set_read_timeout(POLL_INTERVAL);
        loop {
            match self.client.read_line(&mut line, LINE_BYTES_MAX) {
                Ok(()) if line.ends_with(b"\n") => match std::mem::take(&mut line).trim_ascii_end()
                {
                    [] => received_at = clock::now(),
                    line => return Ok(String::from_utf8_lossy(line).into_owned()),
                },
                Ok(()) if line.len() == LINE_BYTES_MAX => {
                    let address = self.address();
                    return Err(format!("{address} answers PSYNC with an unterminated line"));
                }
                Ok(()) => return Err(format!("{} closed the connection", self.address())),
                Err(error) if error.kind() != ErrorKind::TimedOut => {
                    return Err(format!("{}: {error}", self.address()));
                }
                Err(_) if self.progress.is_stopping.load(Ordering::Relaxed) => {
                    return Err("it was stopped".to_owned());
                }
                Err(error) if received_at.elapsed() > REPLY_TIMEOUT => {
                    return Err(self.client.disconnect_message(&error));
                }
                Err(_) => {}
            }
        }
    }

    /// Copies the stream to the spool until the link fails or the import stops.
    pub(super) fn receive(mut self, spool: &Spool) {
        spool.end(self.copy_to(spool));
    }

    fn copy_to(&mut self, spool: &Spool) -> Result<(), String> {
        let mut buffer = vec![0; 256 << 10];
        while !self.progress.is_stopping.load(Ordering::Relaxed) {
            match self.client.raw.read(&mut buffer) {
                Ok(len @ 1..) => self.accept(&buffer[..len], spool)?,
                Ok(_) => self.resume("it closed the connection")?,
                Err(error) if error.kind() == ErrorKind::TimedOut => {}
                Err(error) => self.resume(&error.to_string())?,
            }
            if let Err(why) = self.acknowledge() {
                self.resume(&why)?;
            }
        }
        Ok(())
    }

    fn accept(&mut self, bytes: &[u8], spool: &Spool) -> Result<(), String> {
        let pushed = spool.push(bytes);
        pushed.map_err(|error| {
            format!(
                "cannot buffer the data from {}: {error}; choose another --temp",
                self.address()
            )
        })?;
        match &mut self.phase {
            Phase::Writes => self.received += bytes.len() as u64,
            Phase::Counted(left) => match (bytes.len() as u64).checked_sub(*left) {
                Some(more) => {
                    self.phase = Phase::Writes;
                    self.received += more;
                }
                None => *left -= bytes.len() as u64,
            },
            Phase::Marked(mark, last) => {
                // The source sends nothing after the mark until it gets an ACK.
                last.extend_from_slice(&bytes[bytes.len().saturating_sub(MARK_BYTES)..]);
                last.drain(..last.len().saturating_sub(MARK_BYTES));
                if last[..] == mark[..] {
                    self.phase = Phase::Writes;
                    self.progress.ack_requested.store(true, Ordering::Relaxed);
                }
            }
        }
        Ok(())
    }

    /// Sends `REPLCONF ACK` if it is due or was requested.
    fn acknowledge(&mut self) -> Result<(), String> {
        let ack_requested = self.progress.ack_requested.swap(false, Ordering::Relaxed);
        if !matches!(self.phase, Phase::Writes)
            || !ack_requested && self.acked_at.elapsed() < ACK_INTERVAL
        {
            return Ok(());
        }
        self.acked_at = clock::now();
        let applied = IntText::unsigned(self.progress.applied.load(Ordering::Relaxed));
        self.client.send(&[b"REPLCONF", b"ACK", applied.as_bytes()])
    }

    /// Reconnects and requests a partial resync.
    fn resume(&mut self, why: &str) -> Result<(), String> {
        let address = self.address().to_owned();
        if !matches!(self.phase, Phase::Writes) {
            return Err(format!(
                "the connection to {address} broke before all of its data had arrived: {why}. Start \
                 over"
            ));
        }
        let (start, mut backoff) = (clock::now(), Backoff::slow());
        let mut client = handshake(&self.source);
        // A source that is running a slow script or loading is still reachable.
        let is_down = |why: &String| !["BUSY ", "LOADING "].iter().any(|code| why.contains(code));
        while client.as_ref().is_err_and(|why| start.elapsed() < RECONNECT_TIMEOUT || !is_down(why))
            && !self.progress.is_stopping.load(Ordering::Relaxed)
        {
            backoff.wait_blocking();
            client = handshake(&self.source);
        }
        self.client = client.map_err(|error| format!("{why}, and then {error}"))?;
        let (id, offset) = (self.id.clone(), (self.received + 1).to_string());
        let reply = self.psync(&id, &offset)?;
        let Some(rest) = reply.strip_prefix("+CONTINUE") else {
            return Err(format!(
                "the connection to {address} broke ({why}), and its backlog no longer has the \
                 missed writes: start over with --replace, and with a larger repl-backlog-size \
                 there"
            ));
        };
        if !rest.trim().is_empty() {
            rest.trim().clone_into(&mut self.id);
        }
        let outage_secs = start.elapsed().as_secs_f64();
        let message = format!(
            "the connection to {address} broke ({why}) and resumed after {outage_secs:.1} s"
        );
        self.progress.messages.lock().push(message);
        Ok(())
    }
}

/// Connects to the source and announces this tool's capabilities.
fn handshake(source: &ConnectArgs) -> Result<Client, String> {
    let mut client = Client::connect(source, REPLY_TIMEOUT)?;
    // Redis rejects this option, which is harmless.
    let _ = client.call(&[b"REPLCONF", b"version", VALKEY_VERSION]);
    client.call(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
    Ok(client)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    #[test]
    fn the_handshake_announces_a_version() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let port = listener.local_addr().expect("it has an address").port();
        let redis = thread::spawn(move || {
            let (mut client, _) = listener.accept().expect("a connection");
            let (mut requests, mut buffer) = (String::new(), [0; 1024]);
            while let Ok(len @ 1..) = client.read(&mut buffer) {
                let request = String::from_utf8_lossy(&buffer[..len]).into_owned();
                let is_known = !request.contains("version");
                let reply =
                    if is_known { "+OK\r\n" } else { "-ERR Unrecognized REPLCONF option\r\n" };
                client.write_all(reply.as_bytes()).expect("it listens");
                requests += &request;
            }
            requests
        });
        let source = ConnectArgs { host: "127.0.0.1".to_owned(), port, ..ConnectArgs::default() };
        handshake(&source).map(drop).expect("a rejected version is ignored");
        let requests = redis.join().expect("it ends");
        assert!(requests.contains("\r\nversion\r\n$5\r\n9.0.0\r\n"), "{requests}");
        assert!(requests.contains("psync2"), "{requests}");
    }
}
