//! A shared connection that reconnects on demand.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Instant;

use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use crate::connection::Connection;
use crate::error::Error;
use crate::hosts::Hosts;

#[derive(Debug)]
pub(crate) struct Link {
    hosts: Arc<Hosts>,
    current: RwLock<Connection>,
    /// The lock is fair, so callers that wait for a connection keep their order.
    replacement: Mutex<ReconnectState>,
}

#[derive(Debug, Default)]
struct ReconnectState {
    /// The connection attempt in progress. It runs in its own task, so that a caller's short
    /// timeout cannot cancel it before it moves on from an unresponsive host.
    task: Option<JoinHandle<(Instant, Result<Connection, Error>)>>,
    /// The last failure, returned to all callers that were waiting when it occurred.
    failure: Option<(Instant, Error)>,
}

impl Link {
    pub(crate) async fn open(hosts: Arc<Hosts>) -> Result<Self, Error> {
        let current = RwLock::new(Connection::open(&hosts).await?);
        Ok(Self { hosts, current, replacement: Mutex::default() })
    }

    /// Returns the connection, reconnecting if it was lost.
    pub(crate) async fn connection(&self) -> Result<Connection, Error> {
        match self.usable() {
            Some(current) => Ok(current),
            // The box keeps the futures of all requests small.
            None => Box::pin(self.reconnect()).await,
        }
    }

    pub(crate) fn usable(&self) -> Option<Connection> {
        let current = self.current.read().unwrap_or_else(PoisonError::into_inner);
        current.is_usable().then(|| current.clone())
    }

    async fn reconnect(&self) -> Result<Connection, Error> {
        let arrived = Instant::now();
        let mut replacement = self.replacement.lock().await;
        loop {
            if let Some(current) = self.usable() {
                return Ok(current);
            }
            if let Some((_, error)) = replacement.failure.as_ref().filter(|it| it.0 >= arrived) {
                return Err(error.clone());
            }
            let ended = replacement.task.get_or_insert_with(|| self.spawn_connect()).await;
            replacement.task = None;
            let (at, outcome) = ended.map_err(|_| Error::NotSent)?;
            let error = match outcome {
                Ok(fresh) if fresh.is_usable() => {
                    *self.current.write().unwrap_or_else(PoisonError::into_inner) = fresh.clone();
                    return Ok(fresh);
                }
                Ok(_) => Error::NotSent,
                Err(error) => error,
            };
            replacement.failure = Some((at, error));
        }
    }

    fn spawn_connect(&self) -> JoinHandle<(Instant, Result<Connection, Error>)> {
        let hosts = self.hosts.clone();
        tokio::spawn(async move {
            let outcome = Connection::open(&hosts).await;
            (Instant::now(), outcome)
        })
    }
}
