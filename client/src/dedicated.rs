//! Requests that the server may let wait, each on a connection that it has to itself meanwhile.
//!
//! A task of its own sends the request, so that a caller who leaves loses nothing that can be saved:
//! the task has the server end the wait, and what the server had taken out of a key by then is put
//! back.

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
use crate::retry::{Attempts, Effect};

/// A connection that nobody has used for so long is closed when the next one is taken or returned.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// How often the server is asked to end a wait, or to take an element back, and the longest pause
/// between: together longer than a cluster takes to choose another leader.
const TRIES: usize = 50;
const PAUSE: Duration = Duration::from_millis(100);

/// The request that undoes another, made of the reply to that: `None` where there is nothing to undo.
pub(crate) type Undo = fn(Value) -> Option<Cmd>;

/// Connections that no request has at the moment, the one used last at the end.
#[derive(Debug, Default)]
pub(crate) struct Idle(Mutex<Vec<(Dedicated, Instant)>>);

impl Idle {
    fn take(&self) -> Option<Dedicated> {
        self.current().pop().map(|(dedicated, _)| dedicated)
    }

    pub(crate) fn put(&self, dedicated: Dedicated) {
        self.current().push((dedicated, Instant::now()));
    }

    fn current(&self) -> MutexGuard<'_, Vec<(Dedicated, Instant)>> {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|(dedicated, since)| {
            dedicated.connection.is_usable() && since.elapsed() < IDLE_MAX
        });
        idle
    }
}

/// A connection for one request at a time.
#[derive(Debug)]
pub(crate) struct Dedicated {
    pub(crate) connection: Connection,
    /// `None`: the server does not say.
    identity: Option<Identity>,
}

/// The server and the id of a connection. Several servers may stand behind an address, and each counts its
/// connections for itself: an id without its server may be somebody else's.
#[derive(Debug)]
struct Identity {
    server: String,
    id: i64,
}

impl Dedicated {
    async fn open(client: &Client) -> Result<Self, Error> {
        let connection = Connection::open(client.hosts()).await?;
        let id = connection.ask(&Cmd::new("CLIENT ID")).await.and_then(read::<i64>);
        let identity = match (id, run_id(&connection).await) {
            (Ok(id), Some(server)) => Some(Identity { server, id }),
            _ => None,
        };
        Ok(Self { connection, identity })
    }

    /// Has the server end the wait for `reply`, and returns the reply all the same: an element may
    /// have come at that very moment.
    ///
    /// # Errors
    /// The server cannot be asked, or does not do it. Closing the connection ends the wait then.
    async fn end(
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
        // This may overtake the request, and then finds nothing to end. Each is answered before the
        // next is sent: none may come late and end the wait of who has the connection next.
        let mut pause = Duration::from_millis(1);
        for _ in 0..TRIES {
            read::<i64>(shared.ask(&unblock).await?)?;
            if let Ok(reply) = timeout(pause, &mut reply).await {
                return reply;
            }
            pause = (pause * 2).min(PAUSE);
        }
        Err(Error::Timeout)
    }
}

/// The name that a server has from its start to its end.
async fn run_id(connection: &Connection) -> Option<String> {
    let info = connection.ask(&Cmd::new("INFO server")).await.and_then(read::<String>).ok()?;
    info.lines().find_map(|line| line.strip_prefix("run_id:")).map(str::to_owned)
}

impl Client {
    /// Sends a request on a connection of its own and waits for its reply, for at most `limit`. If
    /// the caller does not wait so long, `undo` says what becomes of the reply.
    pub(crate) async fn call_dedicated<T: FromValue>(
        &self,
        cmd: Cmd,
        limit: Option<Duration>,
        undo: Undo,
    ) -> Result<T, Error> {
        let mut attempts = Attempts::new(self.options(), Effect::of(&cmd));
        let span = debug_span!("command", command = cmd.name());
        let calling = async {
            loop {
                let outcome = self.wait_once(cmd.clone(), limit, undo).await;
                if !attempts.again(outcome.as_ref().map(std::slice::from_ref)).await {
                    return outcome;
                }
            }
        };
        let reply = calling.instrument(span).await?;
        self.check_prefix(&reply)?;
        read(reply)
    }

    /// Takes a connection and sends a command whose effect ends with it, so that retries are safe.
    pub(crate) async fn begin_dedicated(&self, cmd: Cmd) -> Result<Dedicated, Error> {
        let mut attempts = Attempts::new(self.options(), Effect::Read);
        loop {
            let beginning = async {
                let dedicated = take_or_open(self).await?;
                self.call_on(&dedicated.connection, cmd.clone()).await.map(|()| dedicated)
            };
            match beginning.await {
                Err(error) if attempts.again(Err(&error)).await => {}
                outcome => return outcome,
            }
        }
    }

    async fn wait_once(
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
            // The runtime ends, and its tasks first.
            Err(_) => Err(Error::ConnectionLost(Arc::new(std::io::ErrorKind::Interrupted.into()))),
        }
    }
}

/// Sends a request on a connection of its own, and hands its reply over.
async fn request(
    client: Client,
    cmd: Cmd,
    undo: Undo,
    mut answer: oneshot::Sender<Result<Delivery, Error>>,
) {
    // Connecting goes on without the caller, so that the next one gets past a silent host.
    let dedicated = match take_or_open(&client).await {
        Ok(dedicated) if answer.is_closed() => return client.idle().put(dedicated),
        Ok(dedicated) => dedicated,
        Err(error) => return drop(answer.send(Err(error))),
    };
    let outcome = {
        let mut reply = pin!(dedicated.connection.ask_in(client.database.clone(), cmd));
        tokio::select! {
            biased;
            outcome = &mut reply => outcome,
            () = answer.closed() => dedicated.end(&client, reply).await,
        }
    };
    if let Ok(reply) = &outcome {
        client.leave_if_blamed(&dedicated.connection, reply);
        client.idle().put(dedicated);
    }
    let runtime = Handle::current();
    let outcome = outcome.map(|reply| Delivery { reply: Some(reply), undo, client, runtime });
    // If the caller has gone, the delivery comes back and is dropped here: that undoes it.
    drop(answer.send(outcome));
}

async fn take_or_open(client: &Client) -> Result<Dedicated, Error> {
    match client.idle().take() {
        Some(dedicated) => Ok(dedicated),
        None => Dedicated::open(client).await,
    }
}

/// A reply on its way to the caller, who may leave at any moment until it is taken.
#[derive(Debug)]
struct Delivery {
    reply: Option<Value>,
    undo: Undo,
    client: Client,
    runtime: Handle,
}

impl Delivery {
    fn take(mut self) -> Value {
        self.reply.take().unwrap_or(Value::Null)
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if let Some(cmd) = self.reply.take().and_then(self.undo) {
            self.runtime.spawn(insist(self.client.clone(), cmd));
        }
    }
}

/// Repeats a request for as long as it is certain that it was not executed.
async fn insist(client: Client, cmd: Cmd) {
    let tries = if client.options().retry_for.is_some() { 1 } else { TRIES };
    for _ in 0..tries {
        match client.call::<Value>(cmd.clone()).await {
            Err(error) if error.action() != Action::GiveUp => sleep(PAUSE).await,
            _ => return,
        }
    }
}
