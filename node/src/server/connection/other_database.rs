//! Commands for a database other than the selected one: those with a CAIRN.IN prefix, and those in
//! which a user with a home names another database of its family.

use cairn_protocol::command::blocking::may_block;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec, resolve};
use cairn_protocol::database_name::DatabaseName;
use cairn_protocol::resp::Argv;
use cairn_protocol::resp::encode::push_request;
use cairn_protocol::slot_map::Unit;
use cairn_protocol::{WireError, database};

use super::classify::NameLookup;
use super::{Connection, Disconnected, Requests};
use crate::routing::multi_shard::integer_in;
use crate::server::connection::thread::Scratch;

impl Connection {
    /// Switches to the database of a `CAIRN.IN db` prefix for the next command. Does not switch if
    /// the name cannot be resolved locally.
    ///
    /// # Errors
    /// The reply for the client.
    pub(super) fn enter_database(
        &mut self,
        whole: Argv<'_>,
        (requests, at): (Requests<'_>, usize),
    ) -> Result<(), WireError> {
        if !self.session.authenticated {
            return Err(WireError::NoAuth);
        }
        let number = self.session.database(&whole[1], &self.thread.settings());
        let name = || DatabaseName::parse(&whole[1]);
        if number.is_err() && name().is_none() {
            return number.map(drop);
        }
        if self.session.is_restricted {
            // A user without permission for SELECT must stay in one database.
            let (select, db) = ([&b"select"[..], &whole[1]], self.session.db_of_command());
            self.check_permission(&self.session.user, CommandId::In.spec(), db, whole)?;
            self.check_permission(
                &self.session.user,
                CommandId::Select.spec(),
                db,
                Argv::from(&select),
            )?;
        }
        let spec = resolve(requests.argv(at))?;
        if changes_session(spec) {
            let name = spec.name.to_ascii_uppercase();
            return Err(WireError::Custom(format!("ERR {name} cannot follow CAIRN.IN")));
        }
        if let Ok(db) = number {
            self.enter(db);
        } else if let Some(db) = name().and_then(|name| self.known_database(name, (requests, at))) {
            self.enter_named(db, spec, requests.argv(at));
        }
        Ok(())
    }

    fn enter(&mut self, db: u64) {
        self.session.selected = Some(std::mem::replace(&mut self.session.db, db));
    }

    /// Runs a restricted user's command about the running script from another database of its
    /// family, since databases 0 to 15 can see every script.
    pub(super) fn confine_to_family(&mut self) {
        let db = self.session.db_of_command();
        if db < database::CLASSIC
            && self.session.user.is_db_restricted()
            && self.thread.shared.first_replica().accepts_version(database::ENGINE_VERSION)
        {
            self.session.selected.get_or_insert(self.session.db);
            self.session.db = database::relative(db, 1);
        }
    }

    /// Enters a named database. The name must keep its number while the client is blocked or
    /// watching keys there.
    fn enter_named(&mut self, db: u64, spec: &Spec, argv: Argv<'_>) {
        if spec.answered_by == AnsweredBy::Server || may_block(spec, argv) {
            self.client
                .note_awaited(db, self.session.watching.is_some() || self.session.draft.is_some());
        }
        self.enter(db);
    }

    /// Resolves the current request's database names. Returns true if the request has been
    /// answered.
    pub(super) async fn find_names(
        &mut self,
        scratch: &mut Scratch,
        sought: NameLookup,
        (requests, at): (Requests<'_>, usize),
    ) -> Result<bool, Disconnected> {
        let found = match sought {
            NameLookup::User => self.resolve_user_databases().await,
            NameLookup::Prefix => self.enter_by_names(requests, at).await?,
            NameLookup::Arguments(spec) => {
                match self.resolve_argument_names(spec, requests.argv(at)).await {
                    Ok(words) => return self.run_instead(scratch, &words).await.map(|()| true),
                    Err(refusal) => Err(refusal),
                }
            }
        };
        let Err(refusal) = found else { return Ok(false) };
        let refusal = self.fail_transaction(refusal);
        self.refuse(scratch, None, &refusal);
        self.session.end_command();
        Ok(true)
    }

    /// Runs `words` instead of the current request.
    pub(super) async fn run_instead(
        &mut self,
        scratch: &mut Scratch,
        words: &[Vec<u8>],
    ) -> Result<(), Disconnected> {
        let mut request = Vec::new();
        push_request(&mut request, words.iter().map(Vec::as_slice));
        self.run_rewritten(scratch, &request).await
    }

    /// Enters the database of `CAIRN.IN db [AT snapshot]`, if not already entered, and then the
    /// snapshot.
    async fn enter_by_names(
        &mut self,
        requests: Requests<'_>,
        at: usize,
    ) -> Result<Result<(), WireError>, Disconnected> {
        let (words, argv) = (requests.in_database(at).ok_or(Disconnected)?, requests.argv(at));
        if let (None, Some(name), Ok(spec)) =
            (self.session.selected, DatabaseName::parse(&words[1]), resolve(argv))
        {
            match self.find_database(name, (requests, at)).await {
                Ok(db) => self.enter_named(db, spec, argv),
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        if words.len() - argv.len() == 2 {
            return Ok(Ok(()));
        }
        let (spec, db) = (CommandId::DbNumber.spec(), self.session.db);
        let question = [&b"cairn.db"[..], b"number", &words[3]];
        let (argv, unit) = (Argv::from(&question), Unit::of_family(db));
        if let Err(refusal) = self.check_version(spec, db, argv) {
            return Ok(Err(refusal));
        }
        let reply =
            self.execute_on_owner(unit, |batch| batch.push_read(spec, db, argv, false)).await?;
        Ok(integer_in(&reply).map(|snapshot| self.session.db = snapshot.cast_unsigned()))
    }
}

/// Whether a command chooses a database or a user, or begins or ends a transaction.
fn changes_session(spec: &Spec) -> bool {
    use CommandId::{Auth, Discard, Exec, Hello, In, Multi, Reset, Select};
    matches!(spec.id, Auth | Discard | Exec | Hello | In | CommandId::Once | Multi | Reset | Select)
}
