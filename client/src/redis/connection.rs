//! The implementation of redis-rs's connection trait.

use std::sync::Arc;

use ::redis::aio::ConnectionLike;
use ::redis::{Cmd, Pipeline, RedisFuture, RedisResult, Value};

use super::convert;
use super::session::Session;
use crate::client::Client;
use crate::database_id::DatabaseId;

/// A connection for redis-rs's commands, pipelines and scripts. It is cheap to clone. As in
/// redis-rs, clones share the state of SELECT, WATCH and MULTI.
#[derive(Clone, Debug)]
pub struct MultiplexedConnection {
    session: Arc<Session>,
}

/// Uses the handle's sockets, database and protocol version, with its own WATCH and MULTI state.
impl From<Client> for MultiplexedConnection {
    fn from(client: Client) -> Self {
        Self { session: Session::new(client) }
    }
}

impl MultiplexedConnection {
    /// Returns the native client on the same sockets, for branches, artifacts and Cairn's other
    /// features.
    #[must_use]
    pub fn native(&self) -> Client {
        self.session.client()
    }

    /// Sends a command and returns its reply unconverted.
    ///
    /// # Errors
    /// A connection failure or an unsupported command. An error reply is a [`Value::ServerError`].
    pub async fn send_packed_command(&mut self, cmd: &Cmd) -> RedisResult<Value> {
        let reply = self.session.call(convert::command(cmd)?).await?;
        if cmd.is_no_response() { Ok(Value::Nil) } else { convert::reply(reply) }
    }
}

impl ConnectionLike for MultiplexedConnection {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(self.send_packed_command(cmd))
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move {
            let cmds = pipeline.cmd_iter().map(convert::command).collect::<Result<_, _>>()?;
            if pipeline.is_transaction() {
                return Ok(vec![convert::reply(self.session.transaction(cmds).await?)?]);
            }
            let replies = self.session.pipeline(cmds).await?;
            replies.into_iter().skip(offset).take(count).map(convert::reply).collect()
        })
    }

    /// Returns -1 for a database that has a name, or too large a number.
    fn get_db(&self) -> i64 {
        match self.native().database_id() {
            DatabaseId::Number(number) => number.try_into().unwrap_or(-1),
            DatabaseId::Name(_) => -1,
        }
    }
}
