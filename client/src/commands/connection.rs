//! Connection and server commands.

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;

impl Client {
    /// PING: checks that the server responds.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn ping(&self) -> Result<(), Error> {
        self.call(Cmd::new("PING")).await
    }

    /// INFO: returns server information, optionally of one section.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn info(&self, section: Option<&str>) -> Result<String, Error> {
        self.call(Cmd::new("INFO").args(section)).await
    }
}
