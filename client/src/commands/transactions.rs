//! Transactions: [`Pipeline::execute_atomically`] and WATCH.
//!
//! MULTI, EXEC and DISCARD have no methods, because commands from other users of the shared
//! connection would be queued too.

use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::pipeline::Pipeline;
use crate::pipeline_replies::FromReplies;
use crate::reply::{read, unexpected};

impl Client {
    /// WATCH: aborts the connection's next transaction if any of these keys changes. Use it only on
    /// an unshared client, since it applies to the next transaction from any caller. A client with
    /// failover rejects it. [`Client::watching`] has neither restriction.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn watch<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<(), Error> {
        self.call(Cmd::new("WATCH").args(keys)).await
    }

    /// UNWATCH: cancels every [`Client::watch`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn unwatch(&self) -> Result<(), Error> {
        self.call(Cmd::new("UNWATCH")).await
    }
}

impl Pipeline<'_> {
    /// Sends the requests as one transaction, which is isolated from other clients and atomic
    /// across crashes. Returns one result per request, in order; a failing request does not stop
    /// the others. Returns `None`, with nothing executed, if a watched key changed.
    ///
    /// # Errors
    /// An invalid command aborts the transaction, and its error is returned. A connection failure
    /// fails the whole call.
    pub async fn execute_atomically(self) -> Result<Option<Vec<Result<Value, Error>>>, Error> {
        let replies = exec_results(self.send(true).await?)?;
        Ok(replies.map(|replies| replies.into_iter().map(read).collect()))
    }

    /// Sends the requests as one transaction, and reads their replies as a tuple or a `Vec`.
    ///
    /// # Errors
    /// As [`Pipeline::query`] and [`Pipeline::execute_atomically`].
    pub async fn query_atomically<T: FromReplies>(self) -> Result<T, Error> {
        match exec_results(self.check_reply_count::<T>()?.send(true).await?)? {
            Some(replies) => T::from_replies(replies),
            None => unexpected("a transaction that watches no key", &Value::Null),
        }
    }
}

/// Extracts the commands' results from the replies to MULTI ... EXEC. Returns `None` if a watched
/// key changed.
pub(crate) fn exec_results(mut replies: Vec<Value>) -> Result<Option<Vec<Value>>, Error> {
    let outcome = replies.pop().unwrap_or(Value::Null);
    match outcome {
        Value::Array(replies) => Ok(Some(replies)),
        Value::Null => Ok(None),
        outcome => {
            // The command's own error is more informative than EXECABORT.
            let refused = replies.into_iter().find(|reply| matches!(reply, Value::Error(_)));
            match refused.unwrap_or(outcome) {
                Value::Error(text) => Err(Error::Server(text)),
                other => unexpected("a transaction's replies", &other),
            }
        }
    }
}
