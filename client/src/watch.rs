//! A transaction that depends on keys. It has a connection to itself, since WATCH belongs to one.

use std::sync::Arc;

use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::commands::transactions::executed;
use crate::dedicated::{Dedicated, take_or_open};
use crate::error::Error;
use crate::pipeline::Pipeline;
use crate::replies::FromReplies;
use crate::reply::{FromValue, read};
use crate::retry::{Attempts, Effect};

/// Watched keys, from [`Client::watching`]. Dropping it closes its connection, which ends the watch.
#[derive(Debug)]
#[must_use = "a watch guards only the transaction that it commits"]
pub struct Watch {
    client: Client,
    dedicated: Dedicated,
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
        let cmd = Cmd::new("WATCH").args(keys);
        let mut attempts = Attempts::new(self.options(), Effect::Read, false);
        loop {
            match Watch::begin(self.clone(), &cmd).await {
                Err(error) if attempts.again(Err(&error)).await => {}
                outcome => return outcome,
            }
        }
    }
}

impl Watch {
    async fn begin(client: Client, cmd: &Cmd) -> Result<Self, Error> {
        let watch = Self { dedicated: take_or_open(&client).await?, client };
        watch.send::<()>(cmd).await?;
        Ok(watch)
    }

    /// Reads at the node that watches the keys.
    ///
    /// # Errors
    /// See [`Error`]. Nothing is retried, since a new connection would watch nothing. A command that is
    /// no read is an [`Error::Usage`].
    pub async fn read<T: FromValue>(&self, cmd: Cmd) -> Result<T, Error> {
        if Effect::of(&cmd) != Effect::Read {
            return Err(Error::Usage("Watch::read takes only commands that read".into()));
        }
        self.send(&cmd).await
    }

    /// Executes the pipeline as a transaction. `None` means that nothing was done, because a key has
    /// changed or the watch was lost: begin again.
    ///
    /// # Errors
    /// As [`Pipeline::query_atomically`].
    pub async fn commit<T: FromReplies>(self, pipeline: Pipeline<'_>) -> Result<Option<T>, Error> {
        // Either would send commands to another database than the caller means.
        if !Arc::ptr_eq(self.client.hosts(), pipeline.client.hosts())
            || pipeline.effect == Effect::Session
        {
            let why =
                "Watch::commit takes a pipeline of its own client, without SELECT and the like";
            return Err(Error::Usage(why.into()));
        }
        let transaction = pipeline.fitting::<T>()?.into_transaction();
        let replies = match transaction.send_on(&self.dedicated.connection).await {
            Err(Error::NotSent) => return Ok(None),
            replies => executed(replies?)?,
        };
        self.client.idle().put(self.dedicated);
        replies.map(T::from_replies).transpose()
    }

    async fn send<T: FromValue>(&self, cmd: &Cmd) -> Result<T, Error> {
        let bytes = cmd.to_bytes(self.client.database);
        let mut replies = self.client.send_on(&self.dedicated.connection, bytes, 1).await?;
        read(replies.pop().unwrap_or(Value::Null))
    }
}
