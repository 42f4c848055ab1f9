//! One connection: a task that writes what callers submit, together where it can, and one that
//! reads replies and hands them out in order.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use cairn_protocol::resp::{Value, ValueDecoder};
use tokio::io::AsyncReadExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::cache_store::CacheStore;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::heartbeat::silence;
use crate::hosts::Hosts;
use crate::inflight::{Inflight, Received};
use crate::socket::{READ_BYTES, Reader, Socket, Writer, write};

/// A write holds at most about this many bytes of small requests.
const WRITE_BYTES: usize = 64 << 10;

/// A handle to a connection; the connection closes when the last one is dropped.
#[derive(Clone)]
pub(crate) struct Connection {
    /// The position of its node among the client's hosts.
    pub(crate) host: usize,
    submit: mpsc::UnboundedSender<Submission>,
    /// Bounds what waits to be sent or answered, so the channel need not.
    room: Arc<Semaphore>,
    state: Arc<Mutex<State>>,
}

/// Requests that belong together, encoded.
#[derive(Debug)]
struct Submission {
    bytes: Vec<u8>,
    wanted: usize,
    owner: Owner,
}

/// Who waits for a batch. The permits return when it is answered, not when the caller gives up
/// waiting: the server still owes the reply.
#[derive(Debug)]
struct Owner {
    reply: oneshot::Sender<Result<Vec<Value>, Error>>,
    _room: OwnedSemaphorePermit,
}

#[derive(Debug)]
struct State {
    inflight: Inflight<Owner>,
    /// Set once; from then on nothing is awaited any more.
    lost: Option<Error>,
    /// The replies end with the connection, since their invalidations do.
    cache: Option<CacheStore>,
    is_retired: bool,
    capacity: u32,
}

impl Connection {
    /// Connects to any of the hosts.
    pub(crate) async fn open(hosts: &Arc<Hosts>) -> Result<Self, Error> {
        let connection = Self::start(hosts.connect().await?, hosts.options.queue_capacity);
        lock(&connection.state).cache = hosts.options.cache_bytes.map(CacheStore::new);
        Ok(connection)
    }

    /// Takes over a socket. Must be called within a tokio runtime, whose tasks it uses.
    pub(crate) fn start(socket: Socket, capacity: usize) -> Self {
        let capacity = capacity.clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        let state = State {
            inflight: Inflight::new(),
            lost: None,
            cache: None,
            is_retired: false,
            capacity: capacity as u32,
        };
        let state = Arc::new(Mutex::new(state));
        let (submit, submissions) = mpsc::unbounded_channel();
        let host = socket.host;
        tokio::spawn(run(socket, submissions, state.clone()));
        Self { host, submit, room: Arc::new(Semaphore::new(capacity)), state }
    }

    /// Whether new requests should use it.
    pub(crate) fn is_usable(&self) -> bool {
        let state = lock(&self.state);
        state.lost.is_none() && !state.is_retired
    }

    /// Has new requests go elsewhere. Requests in flight still get their replies.
    pub(crate) fn retire(&self) {
        lock(&self.state).is_retired = true;
    }

    /// Uses the cache, if the connection has one.
    pub(crate) fn with_cache<T>(&self, f: impl FnOnce(&mut CacheStore) -> T) -> Option<T> {
        lock(&self.state).cache.as_mut().map(f)
    }

    /// Sends one request.
    pub(crate) async fn ask(&self, cmd: &Cmd) -> Result<Value, Error> {
        self.ask_in(None, cmd).await
    }

    /// Sends one request for `database`.
    pub(crate) async fn ask_in(&self, database: Option<u64>, cmd: &Cmd) -> Result<Value, Error> {
        Ok(self.send(cmd.to_bytes(database), 1).await?.pop().unwrap_or(Value::Null))
    }

    /// Sends `wanted` encoded requests, at least one, and waits for their replies. Waits first until
    /// there is room. Dropping the future after that does not take the requests back.
    pub(crate) async fn send(&self, bytes: Vec<u8>, wanted: usize) -> Result<Vec<Value>, Error> {
        let permits = u32::try_from(wanted).unwrap_or(u32::MAX).min(lock(&self.state).capacity);
        let room = self.room.clone().acquire_many_owned(permits).await;
        let _room = room.map_err(|_| Error::NotSent)?;
        let (reply, replies) = oneshot::channel();
        let submission = Submission { bytes, wanted, owner: Owner { reply, _room } };
        self.submit.send(submission).map_err(|_| Error::NotSent)?;
        replies.await.unwrap_or(Err(Error::NotSent))
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("host", &self.host).finish_non_exhaustive()
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serves a socket until it ends. Its reader has a task of its own, so that both can run at once.
async fn run(
    mut socket: Socket,
    mut submissions: mpsc::UnboundedReceiver<Submission>,
    state: Arc<Mutex<State>>,
) {
    let heartbeat = socket.heartbeat.take();
    let (reader, writer, decoder, buf) = socket.into_parts();
    let reading = tokio::spawn(read_replies(reader, decoder, buf, state.clone()));
    let reader = reading.abort_handle();
    // This third task keeps the heartbeat's lock off the path of requests.
    let ended = tokio::spawn({
        let state = state.clone();
        async move {
            tokio::select! {
                _ = reading => {}
                error = silence(heartbeat) => lose(&state, error),
            }
        }
    });
    // A write to a silent node may never return.
    tokio::select! {
        biased;
        () = write_requests(writer, &mut submissions, &state) => {}
        _ = ended => {}
    }
    refuse(&mut submissions);
    reader.abort();
}

/// Writes until every handle is gone or the connection is lost.
async fn write_requests(
    mut stream: Writer,
    submissions: &mut mpsc::UnboundedReceiver<Submission>,
    state: &Mutex<State>,
) {
    let mut buf = Vec::new();
    while let Some(first) = submissions.recv().await {
        buf.clear();
        let mut next = Some(first);
        while let Some(submission) = next {
            if !expect(state, submission, &mut buf) {
                return;
            }
            next = if buf.len() < WRITE_BYTES { submissions.try_recv().ok() } else { None };
        }
        if let Err(error) = write(&mut stream, &buf).await {
            return lose(state, error);
        }
        buf.shrink_to(WRITE_BYTES * 2);
    }
}

/// Awaits the replies of a submission and adds its bytes to `buf`; false when the connection is lost.
/// Under one lock, so that nothing is awaited once `lost` is set.
fn expect(state: &Mutex<State>, submission: Submission, buf: &mut Vec<u8>) -> bool {
    let mut state = lock(state);
    if state.lost.is_some() {
        let _ = submission.owner.reply.send(Err(Error::NotSent));
        return false;
    }
    state.inflight.expect(submission.wanted, submission.owner);
    buf.extend_from_slice(&submission.bytes);
    true
}

/// Nothing that waits was sent: whoever waits may try elsewhere.
fn refuse(submissions: &mut mpsc::UnboundedReceiver<Submission>) {
    submissions.close();
    while let Ok(submission) = submissions.try_recv() {
        let _ = submission.owner.reply.send(Err(Error::NotSent));
    }
}

/// Fails everyone who waits for a reply.
fn lose(state: &Mutex<State>, error: Error) {
    tracing::info!(%error, "a connection has ended");
    let mut state = lock(state);
    state.cache = None;
    let error = state.lost.get_or_insert(error).clone();
    for owner in state.inflight.abandon() {
        let _ = owner.reply.send(Err(error.clone()));
    }
}

/// Reads until the connection ends, however it does.
async fn read_replies(
    mut stream: Reader,
    mut decoder: ValueDecoder,
    mut buf: Vec<u8>,
    state: Arc<Mutex<State>>,
) {
    // More may have come already than what was waited for so far.
    let mut outcome = deliver(&mut buf, &mut decoder, &state);
    while outcome.is_ok() {
        buf.reserve(READ_BYTES);
        outcome = match stream.read_buf(&mut buf).await {
            Ok(0) => Err(Error::ConnectionLost(Arc::new(io::ErrorKind::UnexpectedEof.into()))),
            Ok(_) => deliver(&mut buf, &mut decoder, &state),
            Err(error) => Err(Error::ConnectionLost(Arc::new(error))),
        };
    }
    if let Err(error) = outcome {
        lose(&state, error);
    }
}

/// Hands out all replies that are complete in `buf`, and drops their bytes.
fn deliver(
    buf: &mut Vec<u8>,
    decoder: &mut ValueDecoder,
    state: &Mutex<State>,
) -> Result<(), Error> {
    let mut at = 0;
    let mut state = lock(state);
    loop {
        let (taken, value) = decoder.decode(&buf[at..]).map_err(Error::Protocol)?;
        at += taken;
        let Some(value) = value else { break };
        if let (Value::Push(push), Some(cache)) = (&value, &mut state.cache) {
            cache.invalidate(push);
        }
        match state.inflight.receive(value) {
            Received::Complete(owner, values) => drop(owner.reply.send(Ok(values))),
            Received::Partial | Received::Pushed => {}
            Received::Unasked => {
                let message = "the server sent a reply that nobody asked for";
                let error = io::Error::new(io::ErrorKind::InvalidData, message);
                return Err(Error::ConnectionLost(Arc::new(error)));
            }
        }
    }
    buf.drain(..at);
    if buf.is_empty() {
        buf.shrink_to(READ_BYTES * 4);
    }
    Ok(())
}
