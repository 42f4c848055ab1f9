//! Single-key operations that server commands issue on a client's behalf, on whichever shard owns
//! the key.

use cairn_protocol::command::CommandId;
use cairn_protocol::resp::{Argv, Limits, Value, ValueDecoder};
use cairn_protocol::slot_map::Unit;

use crate::server::connection::{Connection, Disconnected};
use crate::shard::batch::Batch;

const INCOMPLETE_READ: &str = "ERR a value could not be read completely: send the command again";

/// Why such a command failed.
pub(super) enum KeyOpError {
    /// An error reply for the client.
    Told(String),
    /// The connection must close.
    Gone,
}

impl From<String> for KeyOpError {
    fn from(text: String) -> KeyOpError {
        KeyOpError::Told(text)
    }
}

impl From<Disconnected> for KeyOpError {
    fn from(Disconnected: Disconnected) -> KeyOpError {
        KeyOpError::Gone
    }
}

impl Connection {
    /// Reads one key and returns the complete decoded reply.
    pub(super) async fn read_key_value(
        &mut self,
        command: CommandId,
        key: &[u8],
    ) -> Result<Value, KeyOpError> {
        let (spec, db) = (command.spec(), self.session.db);
        let words = [spec.name.as_bytes(), key];
        let read = |batch: &mut Batch| batch.push_read(spec, db, Argv::from(&words), false);
        match self.execute_on_key(key, read).await {
            // A failed read has no side effects, so the connection can stay open.
            Err(KeyOpError::Gone) => Err(INCOMPLETE_READ.to_owned().into()),
            reply => reply,
        }
    }

    /// Executes one operation on the shard that owns `key` and decodes its reply.
    pub(super) async fn execute_on_key(
        &mut self,
        key: &[u8],
        fill: impl Fn(&mut Batch),
    ) -> Result<Value, KeyOpError> {
        let reply = self.execute_on_owner(Unit::of(self.session.db, key), fill).await?;
        match ValueDecoder::new(Limits::AUTHENTICATED).decode(&reply) {
            Ok((_, Some(Value::Error(text)))) => Err(text.into()),
            Ok((_, Some(value))) => Ok(value),
            Ok((_, None)) => Err(KeyOpError::Gone),
            Err(error) => Err(format!("ERR a value is too long to be sent: {error}").into()),
        }
    }
}
