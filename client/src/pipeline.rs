//! Pipelining.

use std::fmt;
use std::sync::Arc;

use cairn_protocol::resp::Value;
use tracing::{Instrument, debug_span};

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::pipeline_replies::FromReplies;
use crate::reply::read;
use crate::request::Request;

/// Collects requests, then sends them in one write and waits for all replies. Other clients'
/// requests may be interleaved, except with [`Pipeline::execute_atomically`].
#[derive(Clone)]
#[must_use = "a pipeline does nothing until it is executed"]
pub struct Pipeline<'a> {
    pub(crate) client: &'a Client,
    cmds: Vec<Cmd>,
}

impl<'a> Pipeline<'a> {
    pub(crate) fn new(client: &'a Client) -> Self {
        Self { client, cmds: Vec::new() }
    }

    /// Adds a request.
    pub fn cmd(mut self, cmd: Cmd) -> Self {
        self.cmds.push(cmd);
        self
    }

    /// Returns the number of requests.
    #[must_use]
    pub fn len(&self) -> usize {
        self.cmds.len()
    }

    /// Whether the pipeline has no requests.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cmds.is_empty()
    }

    /// Sends the requests and returns one result per request, in order. A failed request does not
    /// affect the others.
    ///
    /// # Errors
    /// A connection failure fails the whole pipeline.
    pub async fn execute(self) -> Result<Vec<Result<Value, Error>>, Error> {
        let replies = self.send(false).await?;
        Ok(replies.into_iter().map(read).collect())
    }

    /// Sends the requests and converts their replies to a tuple or a `Vec`.
    ///
    /// # Errors
    /// Returns the first error among the replies; the other requests were still executed. A tuple
    /// of the wrong length is an [`Error::Usage`], and nothing is sent.
    pub async fn query<T: FromReplies>(self) -> Result<T, Error> {
        T::from_replies(self.check_reply_count::<T>()?.send(false).await?)
    }

    pub(crate) fn check_reply_count<T: FromReplies>(self) -> Result<Self, Error> {
        match T::COUNT.filter(|types| *types != self.len()) {
            Some(types) => Err(Error::Usage(format!("{types} types for {} commands", self.len()))),
            None => Ok(self),
        }
    }

    /// Wraps the requests in MULTI and EXEC.
    pub(crate) fn into_transaction(self) -> Arc<Request> {
        Request::transaction(self.client.database.clone(), self.cmds)
    }

    pub(crate) async fn send(self, is_transaction: bool) -> Result<Vec<Value>, Error> {
        let (client, commands) = (self.client, self.len());
        let request = match commands {
            _ if is_transaction => self.into_transaction(),
            0 => return Ok(Vec::new()),
            _ => Request::pipeline(client.database.clone(), self.cmds),
        };
        client.send(request).instrument(debug_span!("pipeline", commands, is_transaction)).await
    }
}

impl fmt::Debug for Pipeline<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pipeline").field("len", &self.len()).finish_non_exhaustive()
    }
}
