//! The connection over which diffs and merges run: a [`Client`], or one of the console's.

use cairn_client::{Client, Cmd, Error, FromValue, Value};

use crate::base::Outcome;

pub const ABORTED: &str = "the node aborted the transaction: try again";

/// A command's name and arguments.
pub type Command = Vec<Vec<u8>>;

/// Builds a [`Command`] from strings and byte strings.
macro_rules! command {
    ($($word:expr),* $(,)?) => { vec![$(AsRef::<[u8]>::as_ref(&$word).to_vec()),*] };
}
pub(crate) use command;

pub trait Connection {
    /// Executes commands in a database. A rejected command has a [`Value::Error`] as its reply.
    async fn send(
        &mut self,
        db: &str,
        commands: Vec<Command>,
        is_atomic: bool,
    ) -> Outcome<Vec<Value>>;

    async fn query<T: FromValue>(&mut self, db: &str, command: Command) -> Outcome<T> {
        let reply = self.send(db, vec![command], false).await?.pop();
        Ok(parse(reply.ok_or("the node sent no reply")?)?)
    }
}

pub fn parse<T: FromValue>(reply: Value) -> Result<T, Error> {
    match reply {
        Value::Error(why) => Err(Error::Server(why)),
        reply => T::from_value(reply),
    }
}

/// Whether the server rejected a command with this error code.
pub fn has_code<T>(outcome: &Outcome<T>, code: &str) -> bool {
    outcome.as_ref().err().and_then(|error| error.downcast_ref::<Error>()?.code()) == Some(code)
}

impl Connection for Client {
    async fn send(
        &mut self,
        db: &str,
        commands: Vec<Command>,
        is_atomic: bool,
    ) -> Outcome<Vec<Value>> {
        let client = self.database(db);
        let mut pipeline = client.pipeline();
        for (name, args) in commands.iter().filter_map(|words| words.split_first()) {
            pipeline = pipeline.cmd(Cmd::new(&String::from_utf8_lossy(name)).args(args));
        }
        let replies = match is_atomic {
            true => pipeline.execute_atomically().await?.ok_or(ABORTED)?,
            false => pipeline.execute().await?,
        };
        let replies = replies.into_iter().map(|reply| match reply {
            Err(Error::Server(why)) => Ok(Value::Error(why)),
            reply => Ok(reply?),
        });
        replies.collect()
    }
}
