//! Commands for another database than the selected one: those behind CAIRN.IN, and those in which a user with a home
//! names its relatives.

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec, resolve};
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::Unit;

use super::spread::on_the_move;
use super::{Connection, Gone};
use crate::ops::clock;
use crate::server::connection::thread::Scratch;

impl Connection {
    /// Has the next command be executed in the database that the words `CAIRN.IN db` before it name.
    ///
    /// # Errors
    /// The refusal for the client.
    pub(super) fn enter_database(
        &mut self,
        whole: Argv<'_>,
        command: Argv<'_>,
    ) -> Result<(), WireError> {
        if !self.session.authenticated {
            return Err(WireError::NoAuth);
        }
        let db = self.session.database(&whole[1], &self.thread.settings())?;
        if self.session.is_restricted {
            // A user without SELECT is meant to stay in one database.
            let select = [&b"select"[..], &whole[1]];
            self.check_permission(&self.session.user, CommandId::In.spec(), db, whole)?;
            self.check_permission(
                &self.session.user,
                CommandId::Select.spec(),
                db,
                Argv::from(&select),
            )?;
        }
        let spec = resolve(command)?;
        if changes_session(spec) {
            let name = spec.name.to_ascii_uppercase();
            return Err(WireError::Custom(format!("ERR {name} cannot follow CAIRN.IN")));
        }
        self.session.selected = Some(std::mem::replace(&mut self.session.db, db));
        Ok(())
    }

    /// Has it read the snapshot `name` of that database instead. False when the client was told why not.
    pub(super) async fn enter_snapshot(
        &mut self,
        scratch: &mut Scratch,
        name: &[u8],
    ) -> Result<bool, Gone> {
        let (spec, db, start) = (CommandId::DbNumber.spec(), self.session.db, clock::now());
        let words = [&b"cairn.db"[..], b"number", name];
        let (argv, unit) = (Argv::from(&words), Unit::of_family(db));
        if let Err(refusal) = self.check_version(spec, db, argv) {
            self.refuse(scratch, None, &refusal);
            return Ok(false);
        }
        self.follow_table();
        self.current = self.way_of(unit);
        let reply = loop {
            let asked =
                self.ask(&self.current(), |batch| batch.push_read(spec, db, argv, false)).await?;
            if !asked.is_elsewhere {
                break asked.reply;
            }
            if !self.turn_away(unit, start).await {
                break self.written(|w| w.error(&on_the_move()));
            }
        };
        let number = reply.strip_prefix(b":").and_then(|text| parse_u64(text.trim_ascii_end()));
        match number {
            Some(snapshot) => self.session.db = snapshot,
            None => {
                self.session.queue.iter_mut().for_each(|queue| queue.fail());
                self.place(scratch, |w| w.raw(&reply));
            }
        }
        Ok(number.is_some())
    }
}

/// Whether a command chooses a database or a user, or begins or ends a transaction.
fn changes_session(spec: &Spec) -> bool {
    use CommandId::{Auth, Discard, Exec, Hello, In, Multi, Reset, Select};
    matches!(spec.id, Auth | Discard | Exec | Hello | In | Multi | Reset | Select)
}
