//! Requests that are sent together.

use std::{fmt, mem};

use cairn_protocol::resp::Value;
use cairn_protocol::slot_map::Unit;
use tracing::{Instrument, debug_span};

use crate::client::{Client, Request};
use crate::cmd::Cmd;
use crate::connection::Connection;
use crate::error::Error;
use crate::replies::FromReplies;
use crate::reply::read;
use crate::retry::Effect;

/// Collects requests, then sends them in one write and waits for all replies. Requests of others may
/// be executed in between, except with [`Pipeline::execute_atomically`].
#[derive(Clone)]
#[must_use = "a pipeline does nothing until it is executed"]
pub struct Pipeline<'a> {
    pub(crate) client: &'a Client,
    bytes: Vec<u8>,
    count: usize,
    pub(crate) effect: Effect,
    unit: Option<Unit>,
}

impl<'a> Pipeline<'a> {
    pub(crate) fn new(client: &'a Client) -> Self {
        Self { client, bytes: Vec::new(), count: 0, effect: Effect::Read, unit: None }
    }

    /// Adds a request.
    pub fn cmd(mut self, cmd: Cmd) -> Self {
        cmd.encode_in(self.client.database, &mut self.bytes);
        self.count += 1;
        self.unit = self.unit.or_else(|| self.client.unit_of(&cmd));
        self.effect = self.effect.max(Effect::of(&cmd));
        self
    }

    /// How many requests there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Sends the requests. One result each, in order: a request that fails does not fail the others.
    ///
    /// # Errors
    /// When the connection fails, all of them do.
    pub async fn execute(self) -> Result<Vec<Result<Value, Error>>, Error> {
        let replies = self.send(false).await?;
        Ok(replies.into_iter().map(read).collect())
    }

    /// Sends the requests, and reads their replies as a tuple or a `Vec`.
    ///
    /// # Errors
    /// The first error among the replies; the other requests were executed all the same. A tuple of
    /// the wrong length is an [`Error::Usage`], and nothing is sent.
    pub async fn query<T: FromReplies>(self) -> Result<T, Error> {
        T::from_replies(self.fitting::<T>()?.send(false).await?)
    }

    pub(crate) fn fitting<T: FromReplies>(self) -> Result<Self, Error> {
        match T::COUNT.filter(|types| *types != self.count) {
            Some(types) => Err(Error::Usage(format!("{types} types for {} commands", self.count))),
            None => Ok(self),
        }
    }

    /// Sends the requests once, on this connection.
    pub(crate) async fn send_on(self, connection: &Connection) -> Result<Vec<Value>, Error> {
        self.client.send_on(connection, self.bytes, self.count).await
    }

    /// Puts the requests between MULTI and EXEC.
    pub(crate) fn into_transaction(self) -> Self {
        let mut bytes = Vec::with_capacity(self.bytes.len() + 64);
        Cmd::new("MULTI").encode(&mut bytes);
        bytes.extend_from_slice(&self.bytes);
        Cmd::new("EXEC").encode(&mut bytes);
        Self { bytes, count: self.count + 2, ..self }
    }

    pub(crate) async fn send(mut self, is_transaction: bool) -> Result<Vec<Value>, Error> {
        if self.count == 0 {
            return Ok(Vec::new());
        }
        let request =
            Request { replies: self.count, effect: self.effect, unit: self.unit, is_transaction };
        let may_retry = self.client.options().retry_for.is_some();
        let encode = || if may_retry { self.bytes.clone() } else { mem::take(&mut self.bytes) };
        let span = debug_span!("pipeline", commands = self.count, is_transaction);
        self.client.send(request, encode).instrument(span).await
    }
}

impl fmt::Debug for Pipeline<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pipeline").field("len", &self.count).finish_non_exhaustive()
    }
}
