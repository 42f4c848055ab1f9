//! Handles for other databases. Each command names its database, so all handles share the connections.

use std::time::Duration;

use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::compat;
use crate::database_id::DatabaseId;
use crate::error::Error;

/// # Errors
/// All methods: see [`Error`].
impl Client {
    /// Returns a handle for a database, branch or snapshot: `4711`, `"ada"` or `"ada/run1"`. This
    /// is as cheap as a clone.
    ///
    /// Only Cairn supports such handles. With another server, their commands fail with
    /// [`Error::Usage`].
    #[must_use]
    pub fn database(&self, id: impl Into<DatabaseId>) -> Self {
        let (mut handle, id) = (self.clone(), id.into().resolve_relative(|| self.database_id()));
        handle.database = (id != self.options().selected()).then_some(id);
        handle
    }

    /// Returns the number or name of this handle's database.
    #[must_use]
    pub fn database_id(&self) -> DatabaseId {
        self.database.clone().unwrap_or_else(|| self.options().selected())
    }

    /// Returns a handle for reading a snapshot taken with [`Client::db_snapshot`].
    pub async fn open_snapshot(&self, name: impl AsRef<[u8]>) -> Result<Self, Error> {
        Ok(self.database(self.call::<u64>(Cmd::new("CAIRN.DB NUMBER").arg(name)).await?))
    }

    /// Creates a branch of this database and returns its handle. The branch lasts until
    /// [`Client::db_forget`] deletes it, or until it has been unused for `ttl`.
    pub async fn new_branch(&self, ttl: Option<Duration>) -> Result<Self, Error> {
        Ok(self.database(self.db_branch(None, ttl).await?))
    }

    /// Like [`Client::new_branch`], but the branch can be addressed as `database/name`.
    pub async fn new_named_branch(&self, name: &str, ttl: Option<Duration>) -> Result<Self, Error> {
        Ok(self.database(self.db_branch_named(name, None, ttl).await?))
    }

    /// Turns the rejection of the implicit `CAIRN.IN` prefix into a usage error.
    pub(crate) fn check_prefix(&self, reply: &Value) -> Result<(), Error> {
        match (&self.database, reply) {
            (Some(_), Value::Error(text)) if compat::lacks_database_prefix(text) => {
                let why = "Client::database needs Cairn: open a client for each database instead";
                Err(Error::Usage(why.into()))
            }
            _ => Ok(()),
        }
    }
}
