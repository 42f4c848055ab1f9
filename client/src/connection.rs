//! A multiplexed connection: a task that batches the callers' requests into writes and dispatches
//! the replies in order.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use std::{fmt, io};

use bytes::{Buf, BufMut};
use cairn_protocol::resp::Value;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::cache_store::CacheStore;
use crate::cluster_clock::Clock;
use crate::cmd::Cmd;
use crate::database_id::DatabaseId;
use crate::error::{Error, connection_lost};
use crate::exactly_once::Outcome;
use crate::heartbeat::wait_until_unresponsive;
use crate::hosts::Hosts;
use crate::inflight::{Inflight, Received};
use crate::reply_reader::Incoming;
use crate::request::Request;
use crate::request_ids::Stamp;
use crate::socket::{Socket, Writer, write};

/// Commands are coalesced in a buffer up to this size. One that does not fit is written without a
/// copy.
const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// A handle to a connection; the connection closes when the last one is dropped.
#[derive(Clone)]
pub(crate) struct Connection {
    /// Index of the node in the client's host list.
    pub(crate) host: usize,
    handle: Arc<Handle>,
}

struct Handle {
    submit: mpsc::UnboundedSender<Submission>,
    /// `None` if the connection cannot use `CAIRN.ONCE`.
    clock: Option<Mutex<Clock>>,
    shared: Arc<ConnectionShared>,
}

struct Submission {
    request: Arc<Request>,
    stamp: Option<Stamp>,
    /// The reply channel. Dropping it signals that the request was not sent.
    reply: oneshot::Sender<Outcome>,
}

/// State shared by the callers and the connection task.
struct ConnectionShared {
    /// Backpressure: bounds the queued and in-flight commands, so the channel can be unbounded.
    /// Permits are released with the reply, even if the caller has cancelled.
    queue_permits: Semaphore,
    capacity: usize,
    is_usable: AtomicBool,
    /// Number of requests completed by the last socket read.
    answered: AtomicUsize,
    state: Mutex<ConnectionState>,
}

struct ConnectionState {
    inflight: Inflight<oneshot::Sender<Outcome>>,
    /// Dropped when the connection closes, because invalidations stop then.
    cache: Option<CacheStore>,
}

impl Connection {
    /// Connects to any of the hosts.
    pub(crate) async fn open(hosts: &Arc<Hosts>) -> Result<Self, Error> {
        let connection = Self::start(hosts.connect().await?, hosts.options.queue_capacity);
        lock(&connection.handle.shared.state).cache =
            hosts.options.cache_bytes.map(CacheStore::new);
        Ok(connection)
    }

    /// Spawns the connection task for a socket. Must be called within a tokio runtime.
    pub(crate) fn start(mut socket: Socket, capacity: usize) -> Self {
        let capacity = capacity.clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        let shared = Arc::new(ConnectionShared {
            queue_permits: Semaphore::new(capacity),
            capacity,
            is_usable: AtomicBool::new(true),
            answered: AtomicUsize::new(0),
            state: Mutex::new(ConnectionState { inflight: Inflight::new(), cache: None }),
        });
        let (submit, submissions) = mpsc::unbounded_channel();
        let (host, clock) = (socket.host, socket.clock.take().map(Mutex::new));
        tokio::spawn(run(socket, submissions, shared.clone()));
        Self { host, handle: Arc::new(Handle { submit, clock, shared }) }
    }

    /// Returns whether the connection is usable for new requests.
    pub(crate) fn is_usable(&self) -> bool {
        self.handle.shared.is_usable.load(Relaxed)
    }

    /// Marks the connection unusable for new requests. Requests in flight still get their replies.
    pub(crate) fn retire(&self) {
        self.handle.shared.is_usable.store(false, Relaxed);
    }

    /// Calls `f` with the connection's cache, if it has one.
    pub(crate) fn with_cache<T>(&self, f: impl FnOnce(&mut CacheStore) -> T) -> Option<T> {
        lock(&self.handle.shared.state).cache.as_mut().map(f)
    }

    /// Whether the server supports `CAIRN.ONCE`.
    pub(crate) fn supports_stamps(&self) -> bool {
        self.handle.clock.is_some()
    }

    pub(crate) fn with_clock<T>(&self, f: impl FnOnce(&mut Clock) -> T) -> Option<T> {
        self.handle.clock.as_ref().map(|clock| f(&mut lock(clock)))
    }

    /// Returns the estimated cluster time, if `CAIRN.ONCE` is currently available on the node.
    pub(crate) fn time_us(&self) -> Option<u64> {
        let now = Instant::now();
        let (time_us, is_due) = self.with_clock(|it| (it.time_us(now), it.begin_refresh(now)))?;
        if is_due {
            // Refresh in the background: waiting here would reorder this request after later ones.
            let connection = self.clone();
            tokio::spawn(async move {
                let reply = connection.call(&Cmd::new("CAIRN.ONCE")).await.ok()?;
                connection.with_clock(|clock| clock.set(&reply, Instant::now()))
            });
        }
        time_us
    }

    /// Sends one request.
    pub(crate) async fn call(&self, cmd: &Cmd) -> Result<Value, Error> {
        self.call_in(None, cmd.clone()).await
    }

    /// Sends one request for `database`.
    pub(crate) async fn call_in(
        &self,
        database: Option<DatabaseId>,
        cmd: Cmd,
    ) -> Result<Value, Error> {
        Ok(self.send(Request::one(database, cmd), None).await?.pop().unwrap_or(Value::Null))
    }

    /// Waits for queue capacity, sends a request of at least one command, and waits for its
    /// replies. Dropping the future does not cancel a request that is already queued.
    pub(crate) async fn send(&self, request: Arc<Request>, stamp: Option<Stamp>) -> Outcome {
        let Handle { submit, shared, .. } = &*self.handle;
        let permits = request.cmds().len().min(shared.capacity) as u32;
        let queue_permits =
            shared.queue_permits.acquire_many(permits).await.map_err(|_| Error::NotSent)?;
        let (reply, replies) = oneshot::channel();
        submit.send(Submission { request, stamp, reply }).map_err(|_| Error::NotSent)?;
        queue_permits.forget();
        replies.await.unwrap_or(Err(Error::NotSent))
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("host", &self.host).finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Drives a socket until it closes or all handles are dropped.
async fn run(
    socket: Socket,
    mut submissions: mpsc::UnboundedReceiver<Submission>,
    shared: Arc<ConnectionShared>,
) {
    // A separate task keeps the heartbeat's lock off the request path.
    let mut silent = tokio::spawn(wait_until_unresponsive(socket.heartbeat));
    let ended = tokio::select! {
        biased;
        Ok(error) = &mut silent => Err(error),
        Err(error) = read_replies(socket.incoming, &shared) => Err(error),
        ended = write_requests(socket.writer, &mut submissions, &shared) => ended,
    };
    silent.abort();
    let Err(error) = ended else { return };
    tracing::info!(%error, "a connection has ended");
    shared.is_usable.store(false, Relaxed);
    shared.queue_permits.close();
    submissions.close();
    {
        let mut state = lock(&shared.state);
        state.cache = None;
        state.inflight.abandon().for_each(|reply| drop(reply.send(Err(error.clone()))));
    }
    // Drain the channel instead of dropping it, so that a request submitted concurrently is dropped
    // too and its caller stops waiting.
    while submissions.recv().await.is_some() {}
}

async fn write_requests(
    mut writer: Writer,
    submissions: &mut mpsc::UnboundedReceiver<Submission>,
    shared: &ConnectionShared,
) -> Result<(), Error> {
    let mut buf = Vec::new();
    while let Some(first) = submissions.recv().await {
        // Yield so that more requests share the system call. This pays off while the server is busy
        // anyway, or when callers that were answered together are about to send again.
        let is_busy = !lock(&shared.state).inflight.is_empty();
        if shared.answered.swap(0, Relaxed) > submissions.len() + 1 || is_busy {
            tokio::task::yield_now().await;
        }
        let mut next = Some(first);
        while let Some(Submission { request, stamp, reply }) = next {
            lock(&shared.state).inflight.expect(request.cmds().len(), reply);
            for (at, cmd) in request.cmds().iter().enumerate() {
                request.encode_head(at, stamp.as_ref(), &mut buf);
                if buf.len() + cmd.body().remaining() < WRITE_BUFFER_BYTES {
                    buf.put(cmd.body());
                } else {
                    write(&mut writer, buf.chain(cmd.body())).await?;
                    buf.clear();
                }
            }
            next = submissions.try_recv().ok();
        }
        write(&mut writer, &buf[..]).await?;
        buf.clear();
    }
    Ok(())
}

async fn read_replies(
    mut incoming: Incoming,
    shared: &ConnectionShared,
) -> Result<Infallible, Error> {
    loop {
        deliver(&mut incoming, shared)?;
        incoming.fill().await?;
    }
}

/// Dispatches all complete replies to their callers.
fn deliver(incoming: &mut Incoming, shared: &ConnectionShared) -> Result<(), Error> {
    let (mut state, mut answered, mut permits) = (lock(&shared.state), 0, 0);
    while let Some(value) = incoming.decode().map_err(Error::Protocol)? {
        if let (Value::Push(push), Some(cache)) = (&value, &mut state.cache) {
            cache.invalidate(push);
        }
        match state.inflight.receive(value) {
            Received::Complete(reply, values) => {
                answered += 1;
                permits += values.len().min(shared.capacity);
                drop(reply.send(Ok(values)));
            }
            Received::Partial | Received::Pushed => {}
            Received::Unsolicited => {
                let why = "the server sent an unsolicited reply";
                return Err(connection_lost(io::Error::new(io::ErrorKind::InvalidData, why)));
            }
        }
    }
    shared.answered.store(answered, Relaxed);
    shared.queue_permits.add_permits(permits);
    Ok(())
}
