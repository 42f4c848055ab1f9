//! Connects on demand, since a host may start this server before the database.

use std::time::Duration;

use cairn_client::{Action, Client, Error, Options};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

use crate::base::Outcome;

/// Short, because the host is waiting for the handshake.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a tool call waits for a database that is starting.
const RETRY_DURATION: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub struct Connection {
    options: Options,
    /// Once connected, the client reconnects by itself.
    client: OnceCell<Client>,
}

impl Connection {
    /// Fails only if waiting cannot help, as with a wrong password.
    pub async fn open(options: Options) -> Outcome<Connection> {
        let connection = Connection { options, client: OnceCell::new() };
        match timeout(STARTUP_TIMEOUT, connection.attempt()).await {
            Ok(Err(error)) if is_permanent(&error) => Err(error.into()),
            _ => Ok(connection),
        }
    }

    pub async fn client(&self) -> Outcome<&Client> {
        let started = Instant::now();
        loop {
            match self.attempt().await {
                Ok(client) => return Ok(client),
                Err(error) if is_permanent(&error) => return Err(error.into()),
                Err(_) if started.elapsed() < RETRY_DURATION => sleep(RETRY_INTERVAL).await,
                Err(error) => {
                    let advice = "the database is unreachable: start Cairn, then try again";
                    return Err(format!("{advice} ({error})").into());
                }
            }
        }
    }

    async fn attempt(&self) -> Result<&Client, Error> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        // Connect outside the cell, so that calls do not queue behind each other's timeouts.
        let client = Client::open(self.options.clone()).await?;
        Ok(self.client.get_or_init(|| async { client }).await)
    }
}

fn is_permanent(error: &Error) -> bool {
    matches!(error, Error::Server(_) | Error::Usage(_) | Error::Protocol(_))
        && error.action() == Action::GiveUp
}
