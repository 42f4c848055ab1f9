//! Optimistic transactions. WATCH is connection state, so each uses a dedicated connection.

use std::sync::Arc;

use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::commands::transactions::exec_results;
use crate::database_id::DatabaseId;
use crate::dedicated_connections::DedicatedConnection;
use crate::error::Error;
use crate::exactly_once::{NextAction, Outcome};
use crate::pipeline::Pipeline;
use crate::pipeline_replies::FromReplies;
use crate::reply::FromValue;
use crate::retry::Effect;

/// Watched keys, from [`Client::watching`]. Dropping it closes its connection, which ends the watch.
#[derive(Debug)]
#[must_use = "a watch guards only the transaction that it commits"]
pub struct Watch {
    client: Client,
    dedicated: DedicatedConnection,
}

impl Client {
    /// Watches keys for one transaction. Any number of tasks may do so at once.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn watching(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Watch, Error> {
        let dedicated = self.begin_dedicated(Cmd::new("WATCH").args(keys)).await?;
        Ok(Watch { client: self.clone(), dedicated })
    }
}

impl Watch {
    /// Watches more keys, which on Cairn may be those of another database, such as a branch.
    ///
    /// # Errors
    /// See [`Error`]. Nothing is retried.
    pub async fn add(
        &self,
        database: impl Into<DatabaseId>,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<(), Error> {
        let (handle, cmd) = (self.client.database(database), Cmd::new("WATCH").args(keys));
        handle.call_on(&self.dedicated.connection, cmd).await
    }

    /// Runs a read on the watching connection.
    ///
    /// # Errors
    /// See [`Error`]. Nothing is retried, since a new connection would watch nothing. Any command
    /// other than a read is an [`Error::Usage`].
    pub async fn read<T: FromValue>(&self, cmd: Cmd) -> Result<T, Error> {
        if Effect::of(&cmd) != Effect::Read {
            return Err(Error::Usage("Watch::read takes only commands that read".into()));
        }
        self.client.call_on(&self.dedicated.connection, cmd).await
    }

    /// Executes the pipeline as a transaction. Returns `None` if it was aborted because a key
    /// changed or the watch was lost; the caller should then start over.
    ///
    /// # Errors
    /// See [`Pipeline::query_atomically`].
    pub async fn commit<T: FromReplies>(self, pipeline: Pipeline<'_>) -> Result<Option<T>, Error> {
        let replies = self.send(pipeline.check_reply_count::<T>()?).await?;
        exec_results(replies)?.map(T::from_replies).transpose()
    }

    /// Returns the replies from MULTI to EXEC, or a single null if the watch was lost.
    pub(crate) async fn send(self, pipeline: Pipeline<'_>) -> Outcome {
        let Self { client, dedicated } = self;
        let is_own = Arc::ptr_eq(client.hosts(), pipeline.client.hosts());
        let request = pipeline.into_transaction();
        // Reject another client's pipeline, and commands such as SELECT: either could send commands
        // to the wrong database.
        if !is_own || request.effect == Effect::Session {
            let why =
                "Watch::commit takes a pipeline of its own client, without SELECT and the like";
            return Err(Error::Usage(why.into()));
        }
        let attempt = client.attempt(&dedicated.connection, &request).await;
        let replies = match (attempt.next, &attempt.outcome) {
            (NextAction::DropStamp, _) | (_, Err(Error::NotSent)) => vec![Value::Null],
            // Reconnecting loses the WATCH, so EXEC must not run again. Resend with DISCARD to
            // fetch the first attempt's recorded reply.
            (NextAction::Repeat, Err(_)) => client.retry(request.discarded(), attempt).await?,
            _ => attempt.outcome?,
        };
        // After an error, the connection may still be watching.
        if !matches!(replies.last(), Some(Value::Error(_))) {
            client.idle_connections().put(dedicated);
        }
        Ok(replies)
    }
}
