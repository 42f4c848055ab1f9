//! Checks and dispatches the commands that a script calls.
//!
//! Errors match Redis 7, without its script location suffix. Blocking commands either succeed
//! immediately or reply as if they had timed out.

use cairn_protocol::command::blocking::{self, BlockingRequest, ReplyShape, may_block};
use cairn_protocol::command::databases;
use cairn_protocol::command::{AnsweredBy, CommandId, Flags, Spec, resolve};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::{WireError, database, event};
use cairn_store::Db;

use super::scripts::ReadHook;
use super::{ScriptEnv, Speculation, database_names};
use crate::base::failure::Fatal;
use crate::commands::sort;
use crate::entry::ownership::may_span_shards;
use crate::values::rdb::downgrade::downgrade_payload;

/// A script's permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScriptPermissions {
    /// Whether the script may write.
    pub writes: bool,
    /// Whether the script's first write skips the memory check, because the script passed it up
    /// front or has the `allow-oom` flag.
    pub is_admitted: bool,
    /// Number of databases.
    pub databases: u64,
    /// The newest engine version that all members support. Writes that need a newer one are
    /// rejected.
    pub engine_version: u16,
}

/// Dispatches one script's commands and tracks its selected database.
pub(super) struct CallDispatcher<'s> {
    rights: ScriptPermissions,
    pub(super) db: Db,
    /// The user, unless it is an unrestricted `default`.
    pub(super) user: Option<Vec<u8>>,
    /// The user's home database, as of the last command.
    home: Option<u64>,
    /// Called before each read.
    pub(super) note_read: Option<ReadHook<'s>>,
}

impl CallDispatcher<'_> {
    /// Creates a dispatcher for a client that has selected `db`.
    pub(super) fn new(db: Db, rights: ScriptPermissions, user: Option<&[u8]>) -> Self {
        CallDispatcher { rights, db, user: user.map(<[u8]>::to_vec), home: None, note_read: None }
    }

    /// Whether the script's user may execute a command; None if the command is invalid.
    pub(super) fn permits(&self, stage: &mut dyn ScriptEnv, argv: Argv<'_>) -> Option<bool> {
        let spec = resolve(argv).ok()?;
        let denied = |user: &Vec<u8>| stage.permit(user, (spec, self.db, argv), false).is_err();
        Some(!self.user.as_ref().is_some_and(denied))
    }

    /// Executes one command and writes its reply or rejection to `w`.
    ///
    /// # Errors
    /// As [`Speculation::execute`].
    pub(super) fn call(
        &mut self,
        speculation: &mut Speculation,
        stage: &mut dyn ScriptEnv,
        argv: Argv<'_>,
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        let mut instead = None;
        let admitted = self.admit(argv).and_then(|spec| {
            if let Some(user) = &self.user {
                self.home = stage.permit(user, (spec, self.db, argv), true)?;
            }
            instead = self.resolve_databases(stage, spec, argv)?;
            Ok(spec)
        });
        if let Some(words) = instead {
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            return self.call(speculation, stage, Argv::from(&words[..]), w);
        }
        match admitted {
            Err(ref rejection) => w.error(rejection),
            Ok(spec) if matches!(spec.id, CommandId::Publish | CommandId::SPublish) => {
                speculation.publish(spec, self.db, argv)?;
                let receivers = stage.receivers(self.db, spec.id == CommandId::SPublish, &argv[1]);
                w.int(i64::try_from(receivers).unwrap_or(i64::MAX));
            }
            Ok(spec) if spec.answered_by == AnsweredBy::Server => {
                if !self.answer(spec, speculation.now_us(), argv, w)
                    && !stage.call_server((spec, self.db, argv), self.user.as_deref(), w)?
                {
                    w.error(&NOT_ALLOWED);
                }
            }
            Ok(spec) if may_block(spec, argv) => {
                self.attempt(speculation, stage, (spec, argv), w)?
            }
            Ok(spec) => self.execute(speculation, stage, (spec, argv), w)?,
        }
        if let Ok(spec) = admitted {
            stage.trace((spec, self.db, argv));
        }
        Ok(())
    }

    /// Rewrites database arguments to absolute numbers. None if nothing needs rewriting.
    fn resolve_databases(
        &self,
        stage: &mut dyn ScriptEnv,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Option<Vec<Vec<u8>>>, WireError> {
        let mut words = Ok(None);
        if databases::has_names(spec.id, argv) {
            stage.with_view(&mut |view| {
                words = database_names::with_numbers(&view, (self.home, self.db), spec.id, argv)
            });
            if let (Ok(Some(words)), None, Ok(engine)) = (&words, self.home, stage.engine()) {
                let words = Vec::from_iter(words.iter().map(Vec::as_slice));
                let mut named = databases::numeric_args(spec.id, Argv::from(&words[..]));
                if named.any(|(_, db)| Db(db).family() != self.db.family()) {
                    engine.command_samples.offer_suspect(spec, self.db.0, argv);
                }
            }
        }
        Ok(words?.or_else(|| databases::rewrite_for_home(self.home?, spec.id, argv)))
    }

    /// Executes the non-blocking form of a blocking command.
    fn attempt(
        &mut self,
        speculation: &mut Speculation,
        stage: &mut dyn ScriptEnv,
        (spec, argv): (&'static Spec, Argv<'_>),
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        let BlockingRequest { op, shape, .. } =
            match blocking::parse_blocking(spec, self.db.0, argv) {
                Some(Ok(attempt)) => attempt,
                Some(Err(rejection)) => {
                    w.error(&rejection);
                    return Ok(());
                }
                None => return self.execute(speculation, stage, (spec, argv), w),
            };
        let op = OpRef::decode(&op).expect("`parse_blocking` has just encoded it");
        let start = w.position();
        self.execute(speculation, stage, (op.command.spec(), op.argv()), w)?;
        if shape != ReplyShape::Same {
            let mut shaped = Vec::new();
            shape.write(w.since(start), &mut shaped);
            w.truncate_to(start);
            w.raw(&shaped);
        }
        Ok(())
    }

    /// Executes an engine command, if the shard owns its keys.
    fn execute(
        &mut self,
        speculation: &mut Speculation,
        stage: &mut dyn ScriptEnv,
        (spec, argv): (&'static Spec, Argv<'_>),
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        if spec.keys.is_empty() {
            stage.engine()?.command_samples.offer_suspect(spec, self.db.0, argv);
        }
        if stage.is_misrouted((spec, self.db, argv))
            || may_span_shards(spec) && stage.engine()?.units().spans_shards(spec, self.db)
        {
            speculation.leave_shard(stage)?;
            w.error(&NOT_LOCAL);
        } else if spec.data_flow.is_some()
            && let Some(rejection) = stage.engine()?.check_cross_shard(spec, self.db, argv)
        {
            speculation.leave_shard(stage)?;
            w.error(&rejection);
        } else if !self.rights.is_admitted
            && let Some(rejection) = speculation.admit(stage, (spec, self.db, argv))?
        {
            w.error(&rejection);
        } else {
            // As in Redis, a script is exempt from memory checks after its first write, even a
            // failed one.
            self.rights.is_admitted |= spec.is_write();
            if let Some(note) = self.note_read.filter(|_| spec.answered_by == AnsweredBy::Read) {
                note(spec, argv);
            }
            if event::is_recorded(spec.id) {
                let user = self.user.as_deref().unwrap_or(b"default");
                return event::sign(argv, user, |it| {
                    stage.execute(speculation, (spec, self.db, it), w)
                });
            }
            if spec.id == CommandId::Restore
                && let Some(known) = downgrade_payload(&argv[3])
            {
                let mut words: Vec<&[u8]> = argv.iter().collect();
                words[3] = &known;
                return stage.execute(speculation, (spec, self.db, Argv::from(&words[..])), w);
            }
            let by_name = match sort::rewrite_nosort_as_alpha(spec, argv) {
                Some(by_name) if self.is_set(speculation, stage, &argv[1])? => by_name,
                _ => return stage.execute(speculation, (spec, self.db, argv), w),
            };
            stage.execute(speculation, (spec, self.db, Argv::from(&by_name[..])), w)?;
        }
        Ok(())
    }

    fn is_set(
        &self,
        speculation: &mut Speculation,
        stage: &mut dyn ScriptEnv,
        key: &[u8],
    ) -> Result<bool, Fatal> {
        let (spec, mut type_reply) = (CommandId::Type.spec(), Vec::new());
        let words = [&b"TYPE"[..], key];
        let mut w = Writer::new(&mut type_reply, Proto::Resp2);
        stage.execute(speculation, (spec, self.db, Argv::from(&words)), &mut w)?;
        Ok(type_reply == b"+set\r\n")
    }

    /// Resolves a command and checks that this script may call it.
    fn admit(&self, argv: Argv<'_>) -> Result<&'static Spec, WireError> {
        let spec = resolve(argv).map_err(|error| match error {
            WireError::WrongArity(_) => {
                WireError::Static("ERR Wrong number of args calling Redis command from script")
            }
            _ => WireError::Static("ERR Unknown Redis command called from script"),
        })?;
        if spec.flags.contains(Flags::NOSCRIPT) {
            return Err(NOT_ALLOWED);
        }
        if spec.may_replicate() && !self.rights.writes {
            return Err(WireError::Static(
                "ERR Write commands are not allowed from read-only scripts.",
            ));
        }
        if spec.may_replicate() && spec.engine_version > self.rights.engine_version {
            return Err(WireError::NotUpgraded(spec.name));
        }
        Ok(spec)
    }

    /// Handles the server commands that need only script-local state. Returns false for others.
    fn answer(&mut self, spec: &Spec, now_us: u64, argv: Argv<'_>, w: &mut Writer<'_>) -> bool {
        match spec.id {
            CommandId::Ping if argv.len() > 2 => w.error(&WireError::WrongArity(spec.name)),
            CommandId::Ping => match argv.get(1) {
                Some(text) => w.bulk(text),
                None => w.simple("PONG"),
            },
            CommandId::Echo => w.bulk(&argv[1]),
            CommandId::Time => {
                // Time is frozen while a script runs.
                w.array(2);
                w.bulk((now_us / 1_000_000).to_string().as_bytes());
                w.bulk((now_us % 1_000_000).to_string().as_bytes());
            }
            CommandId::Select => match database::parse(&argv[1], self.rights.databases) {
                Ok(db) => {
                    self.db = Db(database::resolve_in_home(self.home, db));
                    w.ok();
                }
                Err(error) => w.error(&error),
            },
            _ => return false,
        }
        true
    }
}

/// The error for a script that must stay on one shard.
pub const NOT_LOCAL: WireError = WireError::Static(
    "ERR Script attempted to access a key that is not on the shard of its declared keys: give them \
     a common {tag}, or use the client port",
);
const NOT_ALLOWED: WireError =
    WireError::Static("ERR This Redis command is not allowed from script");
