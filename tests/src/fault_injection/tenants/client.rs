//! A client that switches between nodes, and distinguishes replies from unknown outcomes.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::TIMEOUT;
use crate::resp::{Conn, Reply};
use crate::rng::Rng;

/// The errors that the manual allows while nodes are down or keys are migrating.
const TRANSIENT_ERRORS: [&str; 5] =
    ["CLUSTERDOWN", "TRYAGAIN", "NOREPLICAS", "LOADING", "ERR no node that answers has the file"];
const RETRY_DELAY: Duration = Duration::from_millis(30);

/// A command's name and arguments.
pub(super) type Request = Vec<Vec<u8>>;
/// The nodes' client addresses. A replaced node gets a new address.
pub(super) type Addresses = Arc<Mutex<Vec<SocketAddr>>>;

pub(super) fn request(words: &[&str]) -> Request {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

/// The outcome of a pipeline.
pub(super) enum Outcome {
    /// All commands were executed, with these replies.
    Done(Vec<Reply>),
    /// A command got this non-transient error.
    Refused(String),
    /// Any of the commands may have been executed. Carries the reason.
    Unknown(String),
}

pub(super) struct Client {
    addresses: Addresses,
    rng: Rng,
    /// The connection, and the database that it has selected.
    conn: Option<(Conn, u64)>,
}

impl Client {
    pub(super) fn new(addresses: Addresses, seed: u64) -> Client {
        Client { addresses, rng: Rng::new(seed), conn: None }
    }

    /// Returns one client pinned to each node.
    pub(super) fn of_each_node(&self) -> Vec<(SocketAddr, Client)> {
        let only = |address| Client::new(Arc::new(Mutex::new(vec![address])), 0);
        self.addresses.lock().iter().map(|address| (*address, only(*address))).collect()
    }

    /// Disconnects, so that the next commands go to a random node.
    pub(super) fn switch_node(&mut self) {
        self.conn = None;
    }

    /// Sends commands once.
    ///
    /// # Errors
    /// No node can be reached, or the node neither answers nor closes the connection.
    pub(super) fn send(&mut self, db: u64, requests: &[Request]) -> Result<Outcome, String> {
        let mut conn = self.connection(db)?;
        let outcome = outcome_of(conn.call_all(requests))?;
        self.conn = matches!(outcome, Outcome::Done(_)).then_some((conn, db));
        Ok(outcome)
    }

    /// Retries idempotent commands until they are answered.
    ///
    /// # Errors
    /// If a command is refused, or on timeout.
    pub(super) fn send_retrying(
        &mut self,
        db: u64,
        requests: &[Request],
    ) -> Result<Vec<Reply>, String> {
        let start = Instant::now();
        let why = loop {
            match self.send(db, requests) {
                Ok(Outcome::Done(replies)) => return Ok(replies),
                Ok(Outcome::Unknown(_)) if start.elapsed() < TIMEOUT => {
                    std::thread::sleep(RETRY_DELAY)
                }
                Ok(Outcome::Unknown(why)) => break format!("for {TIMEOUT:?}: {why}"),
                Ok(Outcome::Refused(why)) | Err(why) => break why,
            }
        };
        let first = String::from_utf8_lossy(&requests[0].join(&b' ')).into_owned();
        Err(format!("{first} in database {db}: {why}"))
    }

    /// Like `send_retrying`, for a single command.
    pub(super) fn ask(&mut self, db: u64, words: &[&str]) -> Result<Reply, String> {
        Ok(self.send_retrying(db, &[request(words)])?.remove(0))
    }

    /// Returns a connection with `db` selected.
    fn connection(&mut self, db: u64) -> Result<Conn, String> {
        let start = Instant::now();
        loop {
            let opened = match self.conn.take() {
                Some((conn, selected)) if selected == db => return Ok(conn),
                Some((conn, _)) => Ok(conn),
                None => {
                    let address = *self.rng.pick(&self.addresses.lock());
                    Conn::open_within(address, TIMEOUT)
                }
            };
            let select = [request(&["SELECT", &db.to_string()])];
            let why = match opened {
                Ok(mut conn) => match outcome_of(conn.call_all(&select))? {
                    Outcome::Done(_) => return Ok(conn),
                    Outcome::Refused(why) => return Err(format!("SELECT {db}: {why}")),
                    Outcome::Unknown(why) => why,
                },
                Err(error) => error.to_string(),
            };
            if start.elapsed() > TIMEOUT {
                return Err(format!("no node takes a client: {why}"));
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }
}

fn outcome_of(replies: io::Result<Vec<Reply>>) -> Result<Outcome, String> {
    match replies {
        Ok(replies) => Ok(match first_error(&replies) {
            None => Outcome::Done(replies),
            Some(why) if TRANSIENT_ERRORS.iter().any(|code| why.starts_with(code)) => {
                Outcome::Unknown(why)
            }
            Some(why) => Outcome::Refused(why),
        }),
        Err(error) => match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                Err(format!("no answer within {TIMEOUT:?}"))
            }
            ErrorKind::InvalidData => Err(error.to_string()),
            _ => Ok(Outcome::Unknown(error.to_string())),
        },
    }
}

/// Returns the first error in `replies`, searching nested replies too.
fn first_error(replies: &[Reply]) -> Option<String> {
    replies.iter().find_map(|reply| match reply.is_error() {
        true => Some(reply.text()),
        false => first_error(reply.items()),
    })
}
