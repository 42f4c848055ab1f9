//! The state that SELECT, WATCH and MULTI give a redis-rs connection. The client holds it, because
//! the server would lose it in a failover.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_protocol::command::CommandId as Id;
use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::commands::blocking::undo_of;
use crate::error::Error;
use crate::exactly_once::Outcome;
use crate::pipeline::Pipeline;
use crate::reply::read;
use crate::watch::Watch;

#[derive(Debug)]
pub(super) struct Session {
    state: Mutex<State>,
    watch: tokio::sync::Mutex<Option<Watch>>,
}

#[derive(Debug)]
struct State {
    client: Client,
    /// The commands since MULTI.
    queued: Option<Vec<Cmd>>,
}

/// How a command is executed.
#[derive(Clone, Copy, PartialEq)]
enum Route {
    Shared,
    Blocking,
    Select,
    Watch,
    Unwatch,
    Multi,
    Exec,
    Discard,
}

impl Route {
    fn of(cmd: &Cmd) -> Result<Self, Error> {
        let Some(spec) = cmd.spec() else { return Ok(Self::Shared) };
        let unsupported =
            |remedy| Err(Error::Usage(format!("'{}' is not supported here: {remedy}", spec.name)));
        match spec.id {
            Id::Select => Ok(Self::Select),
            Id::Watch => Ok(Self::Watch),
            Id::Unwatch => Ok(Self::Unwatch),
            Id::Multi => Ok(Self::Multi),
            Id::Exec => Ok(Self::Exec),
            Id::Discard => Ok(Self::Discard),
            Id::Auth | Id::Hello if cmd.count() > 1 => unsupported("use the URL"),
            Id::Subscribe | Id::PSubscribe | Id::Unsubscribe | Id::PUnsubscribe => {
                unsupported("use Client::get_async_pubsub")
            }
            Id::SSubscribe | Id::SUnsubscribe => unsupported("use the native client's ssubscribe"),
            Id::Monitor | Id::ClientReply | Id::Reset => unsupported("use redis-rs's own client"),
            _ if cmd.may_block(spec) => Ok(Self::Blocking),
            _ => Ok(Self::Shared),
        }
    }
}

impl Session {
    pub(super) fn new(client: Client) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(State { client, queued: None }), watch: None.into() })
    }

    pub(super) fn client(&self) -> Client {
        self.state().client.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Executes a command. An error reply is a value, as redis-rs expects.
    pub(super) async fn call(&self, cmd: Cmd) -> Result<Value, Error> {
        let route = Route::of(&cmd)?;
        let (client, queued) = {
            let mut state = self.state();
            if let Some(reply) = queue(&mut state.queued, route, &cmd) {
                return Ok(reply);
            }
            (state.client.clone(), state.queued.take())
        };
        error_as_reply(match route {
            Route::Shared => client.call(cmd).await,
            // The box keeps the futures of ordinary commands small.
            _ => Box::pin(self.execute(route, cmd, queued)).await,
        })
    }

    pub(super) async fn pipeline(&self, cmds: Vec<Cmd>) -> Outcome {
        let routes = cmds.iter().map(Route::of).collect::<Result<Vec<_>, _>>()?;
        if routes.iter().all(|route| *route == Route::Shared) && self.state().queued.is_none() {
            return pipeline_of(&self.client(), cmds).send(false).await;
        }
        // A pipeline's MULTI must not capture the commands of concurrent callers.
        let mut queued = self.state().queued.take();
        let mut replies = Vec::with_capacity(cmds.len());
        for (route, cmd) in routes.into_iter().zip(cmds) {
            replies.push(match queue(&mut queued, route, &cmd) {
                Some(reply) => reply,
                None => error_as_reply(Box::pin(self.execute(route, cmd, queued.take())).await)?,
            });
        }
        if queued.is_some() {
            self.state().queued = queued;
        }
        Ok(replies)
    }

    /// Executes a transaction under the current watch, and returns EXEC's reply.
    pub(super) async fn transaction(&self, cmds: Vec<Cmd>) -> Result<Value, Error> {
        let (watch, client) = (self.watch.lock().await.take(), self.client());
        for cmd in &cmds {
            if !matches!(Route::of(cmd)?, Route::Shared | Route::Blocking | Route::Unwatch) {
                return Err(Error::Usage(format!("send '{}' outside the transaction", cmd.name())));
            }
        }
        let pipeline = pipeline_of(&client, cmds);
        let mut replies = match watch {
            Some(watch) => Box::pin(watch.send(pipeline)).await?,
            None => pipeline.send(true).await?,
        };
        match (replies.pop(), replies.iter().find(|it| matches!(it, Value::Error(_)))) {
            (Some(Value::Error(exec)), Some(Value::Error(cause))) => {
                Err(Error::Server(format!("{exec} {cause}")))
            }
            (exec, _) => read(exec.unwrap_or(Value::Null)),
        }
    }

    /// Executes a command that is not queued. `queued` is the transaction that it ends, if any.
    async fn execute(
        &self,
        route: Route,
        cmd: Cmd,
        queued: Option<Vec<Cmd>>,
    ) -> Result<Value, Error> {
        let client = self.client();
        match (route, queued) {
            (Route::Exec, Some(cmds)) => return self.transaction(cmds).await,
            (Route::Discard, Some(_)) | (Route::Unwatch, _) => *self.watch.lock().await = None,
            (Route::Watch, _) => self.watch(&cmd).await?,
            (Route::Select, _) => self.select(&cmd).await?,
            (Route::Blocking, _) => {
                let undo = undo_of(&cmd);
                return client.call_dedicated(cmd, client.options().reply_timeout, undo).await;
            }
            _ => return client.call(cmd).await,
        }
        Ok(Value::Simple("OK".into()))
    }

    async fn watch(&self, cmd: &Cmd) -> Result<(), Error> {
        let keys: Vec<_> = cmd.words().skip(1).map(<[u8]>::to_vec).collect();
        let (mut watch, client) = (self.watch.lock().await, self.client());
        match &*watch {
            None => *watch = Some(client.watching(keys).await?),
            Some(watch) => match watch.add(client.database_id(), keys).await {
                // A lost watch aborts its transaction, and the caller then starts over.
                Err(Error::NotSent | Error::ConnectionLost(_)) => {}
                added => added?,
            },
        }
        Ok(())
    }

    /// Reconnects, so that the server checks the database now and each later connection selects it.
    async fn select(&self, cmd: &Cmd) -> Result<(), Error> {
        let (watch, client) = (self.watch.lock().await, self.client());
        if cmd.count() != 2 {
            return Err(Error::Server("ERR wrong number of arguments for 'select' command".into()));
        }
        if watch.is_some() {
            return Err(Error::Usage("send SELECT before WATCH, or after UNWATCH".into()));
        }
        let name = str::from_utf8(cmd.words().nth(1).unwrap_or_default())
            .map_err(|_| Error::Usage("a database name must be UTF-8".into()))?;
        let database = client.database(name).database_id();
        if database != client.database_id() {
            let selected = Client::open(client.options().clone().select(database)).await?;
            self.state().client = selected;
        }
        Ok(())
    }
}

/// Answers MULTI and the commands after it, except the one that ends the transaction.
fn queue(queued: &mut Option<Vec<Cmd>>, route: Route, cmd: &Cmd) -> Option<Value> {
    match (queued.as_mut(), route) {
        (None, Route::Multi) => {
            *queued = Some(Vec::new());
            Some(Value::Simple("OK".into()))
        }
        (None, _) | (_, Route::Exec | Route::Discard) => None,
        (Some(_), Route::Multi | Route::Watch) => {
            Some(Value::Error(format!("ERR '{}' is not allowed inside MULTI", cmd.name())))
        }
        (Some(cmds), _) => {
            cmds.push(cmd.clone());
            Some(Value::Simple("QUEUED".into()))
        }
    }
}

fn pipeline_of(client: &Client, cmds: Vec<Cmd>) -> Pipeline<'_> {
    cmds.into_iter().fold(client.pipeline(), Pipeline::cmd)
}

fn error_as_reply(outcome: Result<Value, Error>) -> Result<Value, Error> {
    match outcome {
        Err(Error::Server(text)) => Ok(Value::Error(text)),
        outcome => outcome,
    }
}
