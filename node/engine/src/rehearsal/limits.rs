//! How the memory limits admit a script, or a transaction that holds scripts ([`admission`](crate::keyspace::admission)).
//!
//! A limit that was full at the beginning refuses the first write that may add data. Nothing else is refused on the
//! way. At the end the whole is refused, if it has overshot a limit by more than the margin.

use cairn_protocol::WireError;
use cairn_protocol::command::Spec;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Argv;
use cairn_store::{Db, Store, StoreError};

use super::{Rehearsal, Stage};
use crate::base::failure::Fatal;
use crate::entry::engine::Engine;
use crate::keyspace::admission::{Adds, Verdict};
use crate::room::trial::{Baseline, Shortage};

/// What the limits have said to a rehearsal so far.
#[derive(Debug, Default)]
pub(super) struct Admission {
    baseline: Baseline,
    /// A full limit has kept a command or a script from beginning.
    refused: Option<Shortage>,
    /// A write has found no room. Before the switch to the fourth engine that happens to any write.
    failed: Option<Shortage>,
    /// Its writes to the hidden database are functions, which last or are refused. A script that finds no room
    /// there is only not kept.
    writes_functions: bool,
    /// The refusal of all that may add data, whatever the limits say.
    barred: Option<WireError>,
    /// Its entry can say that it was admitted.
    pub(super) is_logged: bool,
}

fn damage(source: StoreError) -> Fatal {
    Fatal { command: "script", source }
}

impl Admission {
    /// How the engine is to judge a write that is about to be executed.
    pub(super) fn before_write(
        &mut self,
        engine: &Engine,
        op: &OpRef<'_>,
    ) -> Result<Verdict, Fatal> {
        self.is_logged = engine.store.has_fourth_engine();
        let db = Db(op.db);
        if db == Db::STAGE && !self.writes_functions {
            return Ok(Verdict::Open);
        }
        let adds = Adds::of(op.command.spec(), db, op.argv());
        self.baseline.note(engine, db, adds).map_err(damage)?;
        Ok(Verdict::Admitted)
    }

    pub(super) fn after_write(&mut self, engine: &Engine, reply: &[u8]) {
        if self.failed.is_none() {
            self.failed = Shortage::in_reply(engine, reply);
        }
    }
}

impl Rehearsal {
    /// Has it refuse what a full limit would.
    pub fn bar_growth(&mut self, refusal: WireError) {
        self.admission.barred = Some(refusal);
    }

    /// The refusal of a command by a limit that was full when the rehearsal began.
    ///
    /// # Errors
    /// As [`Stage::make_room`].
    pub fn admit(
        &mut self,
        stage: &mut dyn Stage,
        (spec, db, argv): (&'static Spec, Db, Argv<'_>),
    ) -> Result<Option<WireError>, Fatal> {
        let adds = Adds::of(spec, db, argv);
        if adds == Adds::default() {
            return Ok(None);
        }
        self.admission.baseline.note(stage.engine()?, db, adds).map_err(damage)?;
        self.refusal(stage, adds)
    }

    /// The same for a script that says that it writes, and that it must not when memory is full.
    pub(super) fn admit_script(
        &mut self,
        stage: &mut dyn Stage,
        db: Db,
    ) -> Result<Option<WireError>, Fatal> {
        self.admission.baseline.note(stage.engine()?, db, Adds::default()).map_err(damage)?;
        self.refusal(stage, Adds::under(db))
    }

    /// The same for functions that are to be stored in the hidden database `db`.
    pub(super) fn admit_functions(
        &mut self,
        stage: &mut dyn Stage,
        db: Db,
    ) -> Result<Option<WireError>, Fatal> {
        let adds = Adds { to_shard: true, to_family: Some(db).filter(|db| *db != Db::STAGE) };
        self.admission.writes_functions = true;
        self.admission.baseline.note(stage.engine()?, db, adds).map_err(damage)?;
        self.refusal(stage, adds)
    }

    fn refusal(&mut self, stage: &mut dyn Stage, adds: Adds) -> Result<Option<WireError>, Fatal> {
        let barred = self.admission.barred.clone().map(|refusal| Shortage {
            refusal,
            yields_to_eviction: false,
            spoils_trial: false,
        });
        let Some(shortage) = barred.or_else(|| self.admission.baseline.full(adds)) else {
            return Ok(None);
        };
        if shortage.yields_to_eviction {
            stage.make_room()?;
        }
        Ok(Some(self.admission.refused.insert(shortage).refusal.clone()))
    }

    /// The limit for which all that was rehearsed has to be refused, if there is one. A script may go on behind a
    /// refusal, as in Redis. A transaction has no say in that, and would be done by halves.
    ///
    /// # Errors
    /// The store is damaged.
    pub fn shortage(&self, store: &Store, is_transaction: bool) -> Result<Option<Shortage>, Fatal> {
        let Admission { baseline, refused, failed, .. } = &self.admission;
        match refused.as_ref().filter(|_| is_transaction).or(failed.as_ref()) {
            Some(shortage) => Ok(Some(Shortage { spoils_trial: true, ..shortage.clone() })),
            None => baseline.overshot(store).map_err(damage),
        }
    }
}
