//! Blocking requests, each on a dedicated connection.
//!
//! A separate task sends the request, for best-effort cancel safety: if the caller drops its
//! future, the task unblocks the connection and puts back any element that the server had already
//! popped.

use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cairn_protocol::resp::Value;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::{Instrument, debug_span};

use crate::client::Client;
use crate::cmd::Cmd;
use crate::connection::Connection;
use crate::error::{Action, Error};
use crate::reply::{FromValue, read};
use crate::retry::{Effect, RetryState};

/// Idle timeout. Checked whenever a connection is taken or returned.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum attempts to unblock or to put an element back. With the maximum backoff below, they
/// outlast a leader election.
const ATTEMPTS_MAX: usize = 50;
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// Builds the command that undoes a request from its reply, or `None` if there is nothing to undo.
pub(crate) type Undo = fn(Value) -> Option<Cmd>;

/// Pool of idle connections, most recently used last.
#[derive(Debug, Default)]
pub(crate) struct IdleConnections(Mutex<Vec<(DedicatedConnection, Instant)>>);

impl IdleConnections {
    fn take(&self) -> Option<DedicatedConnection> {
        self.lock_and_prune().pop().map(|(dedicated, _)| dedicated)
    }

    pub(crate) fn put(&self, dedicated: DedicatedConnection) {
        self.lock_and_prune().push((dedicated, Instant::now()));
    }

    fn lock_and_prune(&self) -> MutexGuard<'_, Vec<(DedicatedConnection, Instant)>> {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|(dedicated, since)| {
            dedicated.connection.is_usable() && since.elapsed() < IDLE_TIMEOUT
        });
        idle
    }
}

/// A connection for one request at a time.
#[derive(Debug)]
pub(crate) struct DedicatedConnection {
    pub(crate) connection: Connection,
    /// `None` if the server does not report it.
    identity: Option<Identity>,
}

/// A server's run id and a client id. Several servers may share an address, and client ids are
/// unique only per server.
#[derive(Debug)]
struct Identity {
    server: String,
    id: i64,
}

impl DedicatedConnection {
    async fn open(client: &Client) -> Result<Self, Error> {
        let connection = Connection::open(client.hosts()).await?;
        let id = connection.call(&Cmd::new("CLIENT ID")).await.and_then(read::<i64>);
        let identity = match (id, run_id(&connection).await) {
            (Ok(id), Some(server)) => Some(Identity { server, id }),
            _ => None,
        };
        Ok(Self { connection, identity })
    }

    /// Unblocks the request and still returns its reply, since an element may have arrived
    /// concurrently.
    ///
    /// # Errors
    /// The server is unreachable or does not unblock the request. Closing the connection then ends
    /// the wait.
    async fn unblock(
        &self,
        client: &Client,
        mut reply: Pin<&mut impl Future<Output = Result<Value, Error>>>,
    ) -> Result<Value, Error> {
        let Some(identity) = &self.identity else { return Err(Error::NotSent) };
        let mut shared = client.connection().await?;
        if shared.host != self.connection.host {
            shared = Connection::start(client.hosts().connect_to(self.connection.host).await?, 1);
        }
        if run_id(&shared).await.as_ref() != Some(&identity.server) {
            return Err(Error::NotSent);
        }
        let unblock = Cmd::new("CLIENT UNBLOCK").int(identity.id);
        // CLIENT UNBLOCK may arrive before the request and have no effect, so retry it. Await each
        // reply: a late one must not unblock the next user of the connection.
        let mut pause = Duration::from_millis(1);
        for _ in 0..ATTEMPTS_MAX {
            read::<i64>(shared.call(&unblock).await?)?;
            if let Ok(reply) = timeout(pause, &mut reply).await {
                return reply;
            }
            pause = (pause * 2).min(BACKOFF_MAX);
        }
        Err(Error::Timeout)
    }
}

/// Returns the server's `run_id`, which identifies the process.
pub(crate) async fn run_id(connection: &Connection) -> Option<String> {
    server_info(connection, "run_id").await
}

/// Returns a field of `INFO server`.
pub(crate) async fn server_info(connection: &Connection, field: &str) -> Option<String> {
    let info = connection.call(&Cmd::new("INFO server")).await.and_then(read::<String>).ok()?;
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).map(str::to_owned)
}

impl Client {
    /// Sends a request on a dedicated connection and waits up to `limit` for its reply. After a
    /// timeout or cancellation, the reply is passed to `undo`.
    pub(crate) async fn call_dedicated<T: FromValue>(
        &self,
        cmd: Cmd,
        limit: Option<Duration>,
        undo: Undo,
    ) -> Result<T, Error> {
        let mut attempts = RetryState::new(self.options(), Effect::of(&cmd));
        let span = debug_span!("command", command = cmd.name());
        let calling = async {
            loop {
                let outcome = self.call_dedicated_once(cmd.clone(), limit, undo).await;
                if !attempts.wait_to_retry(outcome.as_ref().map(std::slice::from_ref)).await {
                    return outcome;
                }
            }
        };
        let reply = calling.instrument(span).await?;
        self.check_prefix(&reply)?;
        read(reply)
    }

    /// Takes a dedicated connection and sends `cmd` on it, with retries. Retrying is safe because
    /// `cmd` must affect only that connection, as WATCH does.
    pub(crate) async fn begin_dedicated(&self, cmd: Cmd) -> Result<DedicatedConnection, Error> {
        let mut attempts = RetryState::new(self.options(), Effect::Read);
        loop {
            let beginning = async {
                let dedicated = take_or_open(self).await?;
                self.call_on(&dedicated.connection, cmd.clone()).await.map(|()| dedicated)
            };
            match beginning.await {
                Err(error) if attempts.wait_to_retry(Err(&error)).await => {}
                outcome => return outcome,
            }
        }
    }

    async fn call_dedicated_once(
        &self,
        cmd: Cmd,
        limit: Option<Duration>,
        undo: Undo,
    ) -> Result<Value, Error> {
        let (answer, answered) = oneshot::channel();
        tokio::spawn(request(self.clone(), cmd, undo, answer));
        let answer = match limit {
            None => answered.await,
            Some(limit) => timeout(limit, answered).await.map_err(|_| Error::Timeout)?,
        };
        match answer {
            Ok(delivery) => Ok(delivery?.take()),
            // The runtime is shutting down and has dropped the task.
            Err(_) => Err(Error::ConnectionLost(Arc::new(std::io::ErrorKind::Interrupted.into()))),
        }
    }
}

/// Sends a request on a dedicated connection and passes the reply to `answer`.
async fn request(
    client: Client,
    cmd: Cmd,
    undo: Undo,
    mut answer: oneshot::Sender<Result<ReplyGuard, Error>>,
) {
    // Keep connecting even if the caller cancels, so that the next caller skips an unresponsive
    // host.
    let dedicated = match take_or_open(&client).await {
        Ok(dedicated) if answer.is_closed() => return client.idle_connections().put(dedicated),
        Ok(dedicated) => dedicated,
        Err(error) => return drop(answer.send(Err(error))),
    };
    let outcome = {
        let mut reply = pin!(dedicated.connection.call_in(client.database.clone(), cmd.clone()));
        tokio::select! {
            biased;
            outcome = &mut reply => outcome,
            () = answer.closed() => dedicated.unblock(&client, reply).await,
        }
    };
    client.caches().evict(&[cmd]);
    if let Ok(reply) = &outcome {
        client.fail_over_on_node_error(&dedicated.connection, reply);
        client.idle_connections().put(dedicated);
    }
    let runtime = Handle::current();
    let outcome = outcome.map(|reply| ReplyGuard { reply: Some(reply), undo, client, runtime });
    // If the caller has cancelled, the reply is dropped here, which undoes the request.
    drop(answer.send(outcome));
}

async fn take_or_open(client: &Client) -> Result<DedicatedConnection, Error> {
    match client.idle_connections().take() {
        Some(dedicated) => Ok(dedicated),
        None => DedicatedConnection::open(client).await,
    }
}

/// A reply that undoes its request if it is dropped before the caller takes it.
#[derive(Debug)]
struct ReplyGuard {
    reply: Option<Value>,
    undo: Undo,
    client: Client,
    runtime: Handle,
}

impl ReplyGuard {
    fn take(mut self) -> Value {
        self.reply.take().unwrap_or(Value::Null)
    }
}

impl Drop for ReplyGuard {
    fn drop(&mut self) {
        if let Some(cmd) = self.reply.take().and_then(self.undo) {
            self.runtime.spawn(send_with_retries(self.client.clone(), cmd));
        }
    }
}

/// Retries a request while it is known not to have been executed.
async fn send_with_retries(client: Client, cmd: Cmd) {
    let tries = if client.options().retry_for.is_some() { 1 } else { ATTEMPTS_MAX };
    for _ in 0..tries {
        match client.call::<Value>(cmd.clone()).await {
            Err(error) if error.action() != Action::GiveUp => sleep(BACKOFF_MAX).await,
            _ => return,
        }
    }
}
