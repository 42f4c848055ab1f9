//! An operation that a command of the server makes for its client, wherever the key lies.

use std::sync::Arc;

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Flags, Spec};
use cairn_protocol::resp::{Argv, Limits, Value, ValueDecoder};
use cairn_protocol::slot_map::Unit;

use crate::ops::clock;
use crate::routing::several::Asker;
use crate::server::connection::spread::on_the_move;
use crate::server::connection::{Connection, Gone};
use crate::shard::batch::Batch;
use crate::shard::replica::Replica;

/// The reason why such a command stops.
pub(super) enum Refusal {
    /// The client is told.
    Told(String),
    /// Its connection is over.
    Gone,
}

impl From<String> for Refusal {
    fn from(text: String) -> Refusal {
        Refusal::Told(text)
    }
}

impl From<Gone> for Refusal {
    fn from(Gone: Gone) -> Refusal {
        Refusal::Gone
    }
}

impl Connection {
    /// The whole reply to a read of one key, unless that is an error.
    pub(super) async fn read_whole(
        &mut self,
        command: CommandId,
        key: &[u8],
    ) -> Result<Value, Refusal> {
        let (spec, db) = (command.spec(), self.session.db);
        let words = [spec.name.as_bytes(), key];
        self.ask_about(spec, key, |batch| batch.push_read(spec, db, Argv::from(&words), false))
            .await
    }

    /// Has the shard that has `key` by now execute one operation; its reply, unless that is an error.
    pub(super) async fn ask_about(
        &mut self,
        operation: &Spec,
        key: &[u8],
        fill: impl Fn(&mut Batch),
    ) -> Result<Value, Refusal> {
        let (command, start) = (self.last_command.spec(), clock::now());
        // A write must not go by old data, also after READONLY.
        let takes_stale = self.session.readonly && !command.flags.contains(Flags::WRITE);
        loop {
            // The last check before the log is only for the fourth engine, and cannot name the client's command.
            let is_too_new =
                |replica: &Arc<Replica>| !replica.takes_version(operation.engine_version);
            if operation.is_write() && self.replica().is_some_and(is_too_new) {
                return Err(WireError::NotUpgraded(command.name).into());
            }
            let asker = Asker { takes_stale, ..self.asker() };
            let asked = asker.ask(&self.current(), &fill).await.map_err(|_| Gone)?;
            if !asked.is_elsewhere {
                return match ValueDecoder::new(Limits::AUTHENTICATED).decode(&asked.reply) {
                    Ok((_, Some(Value::Error(text)))) => Err(text.into()),
                    Ok((_, Some(value))) => Ok(value),
                    Ok((_, None)) => Err(Refusal::Gone),
                    Err(error) => {
                        Err(format!("ERR a value is too long to be sent: {error}").into())
                    }
                };
            }
            if !self.turn_away(Unit::of(self.session.db, key), start).await {
                return Err(on_the_move().into());
            }
        }
    }
}
