//! Handles for other databases. Each command names its database, so all handles share the connections.

use std::time::Duration;

use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;

/// # Errors
/// All methods: see [`Error`].
impl Client {
    /// A handle for the database, branch or snapshot of this number. It costs as much as a clone.
    ///
    /// Only Cairn supports it. With another server the handle's commands fail with [`Error::Usage`].
    #[must_use]
    pub fn database(&self, number: u64) -> Self {
        let mut handle = self.clone();
        handle.database = (number != self.options().selected()).then_some(number);
        handle
    }

    /// The number of this handle's database.
    #[must_use]
    pub fn database_number(&self) -> u64 {
        self.database.unwrap_or_else(|| self.options().selected())
    }

    /// A handle that reads a snapshot which [`Client::db_snapshot`] has taken.
    pub async fn open_snapshot(&self, name: impl AsRef<[u8]>) -> Result<Self, Error> {
        Ok(self.database(self.call(Cmd::new("CAIRN.DB NUMBER").arg(name)).await?))
    }

    /// A handle for a new branch of this database. The branch stays until [`Client::db_forget`], or
    /// until it has been unused for `ttl`.
    pub async fn new_branch(&self, ttl: Option<Duration>) -> Result<Self, Error> {
        Ok(self.database(self.db_branch(None, ttl).await?))
    }

    /// Explains the refusal of a prefix that the caller never wrote.
    pub(crate) fn check_prefix(&self, reply: &Value) -> Result<(), Error> {
        match (self.database, reply) {
            (Some(_), Value::Error(text)) if text.starts_with("ERR unknown command 'CAIRN.IN'") => {
                let why = "Client::database needs Cairn: open a client for each database instead";
                Err(Error::Usage(why.into()))
            }
            _ => Ok(()),
        }
    }
}
