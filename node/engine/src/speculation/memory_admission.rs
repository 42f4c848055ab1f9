//! Memory [`admission`](crate::keyspace::admission) for scripts and transactions that contain them.
//!
//! A limit that was full at the start rejects the first write that may add data. No other write is
//! rejected midway. At the end, the whole run is rejected if it exceeded a limit by more than the
//! margin.

use cairn_protocol::WireError;
use cairn_protocol::command::Spec;
use cairn_protocol::compat::Rule;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Argv;
use cairn_store::{Db, Store, StoreError};

use super::{ScriptEnv, Speculation};
use crate::base::failure::Fatal;
use crate::capacity::speculation::{Baseline, Shortage};
use crate::entry::engine::Engine;
use crate::keyspace::admission::{AdmissionDecision, ChargedLimits};

/// A speculation's admission state.
#[derive(Debug, Default)]
pub(super) struct Admission {
    baseline: Baseline,
    /// Set if a command or script was rejected before it started, because a memory limit was
    /// already reached.
    refused: Option<Shortage>,
    /// Set if a write ran out of memory while executing. Before engine version 4, that can happen
    /// to any write.
    failed: Option<Shortage>,
    /// Whether the writes to the hidden database store function libraries. A library that does not
    /// fit is an error, whereas a script that does not fit is just not stored.
    writes_functions: bool,
    /// If set, every write that may add data fails with this error, regardless of the limits.
    barred: Option<WireError>,
    /// Whether the run commits a prepared part, which no limit may reject.
    is_prepared: bool,
    /// Whether a full limit would have rejected a script or one of its commands.
    needs_room: bool,
    /// Whether the log entry can be marked as having passed the memory checks, so that replicas
    /// skip them.
    pub(super) is_logged: bool,
}

fn script_fatal(source: StoreError) -> Fatal {
    Fatal { command: "script", source }
}

impl Admission {
    /// Returns the admission decision for the next write.
    pub(super) fn before_write(
        &mut self,
        engine: &Engine,
        op: &OpRef<'_>,
    ) -> Result<AdmissionDecision, Fatal> {
        self.is_logged = engine.store.supports(Rule::WriteAdmission);
        let db = Db(op.db);
        if db == Db::STAGE && !self.writes_functions {
            return Ok(AdmissionDecision::Undecided);
        }
        let adds = ChargedLimits::of(op.command.spec(), db, op.argv());
        self.baseline.capture(engine, db, adds).map_err(script_fatal)?;
        Ok(AdmissionDecision::Admitted)
    }

    pub(super) fn after_write(&mut self, engine: &Engine, reply: &[u8]) {
        if self.failed.is_none() {
            self.failed = Shortage::in_reply(engine, reply);
        }
    }
}

impl Speculation {
    /// Rejects growing writes with `refusal`, as if a limit were full.
    pub fn deny_growth(&mut self, refusal: WireError) {
        self.admission.barred = Some(refusal);
    }

    /// Exempts the commit of a prepared part from the memory limits.
    pub fn admit_as_prepared(&mut self) {
        self.admission.is_prepared = true;
    }

    /// Whether a full limit would have rejected a script or one of its commands.
    pub fn needs_room(&self) -> bool {
        self.admission.needs_room
    }

    /// Returns an error if a limit that applies to the command was full when the speculation began.
    ///
    /// # Errors
    /// As [`ScriptEnv::request_eviction`].
    pub fn admit(
        &mut self,
        stage: &mut dyn ScriptEnv,
        (spec, db, argv): (&'static Spec, Db, Argv<'_>),
    ) -> Result<Option<WireError>, Fatal> {
        let adds = ChargedLimits::of(spec, db, argv);
        if adds == ChargedLimits::default() {
            return Ok(None);
        }
        self.admission.needs_room = true;
        self.admission.baseline.capture(stage.engine()?, db, adds).map_err(script_fatal)?;
        self.refusal(stage, adds)
    }

    /// Checks admission of a script that declares writes without `allow-oom`.
    pub(super) fn admit_script(
        &mut self,
        stage: &mut dyn ScriptEnv,
        db: Db,
    ) -> Result<Option<WireError>, Fatal> {
        self.admission.needs_room = true;
        self.admission
            .baseline
            .capture(stage.engine()?, db, ChargedLimits::default())
            .map_err(script_fatal)?;
        self.refusal(stage, ChargedLimits::under(db))
    }

    /// Checks admission of functions to be stored in the hidden database `db`.
    pub(super) fn admit_functions(
        &mut self,
        stage: &mut dyn ScriptEnv,
        db: Db,
    ) -> Result<Option<WireError>, Fatal> {
        let adds =
            ChargedLimits { to_shard: true, to_family: Some(db).filter(|db| *db != Db::STAGE) };
        self.admission.writes_functions = true;
        self.admission.baseline.capture(stage.engine()?, db, adds).map_err(script_fatal)?;
        self.refusal(stage, adds)
    }

    fn refusal(
        &mut self,
        stage: &mut dyn ScriptEnv,
        adds: ChargedLimits,
    ) -> Result<Option<WireError>, Fatal> {
        if self.admission.is_prepared {
            return Ok(None);
        }
        let barred = self.admission.barred.clone().map(|refusal| Shortage {
            refusal,
            eviction_would_help: false,
            invalidates_speculation: false,
        });
        let Some(shortage) = barred.or_else(|| self.admission.baseline.full(adds)) else {
            return Ok(None);
        };
        if shortage.eviction_would_help {
            stage.request_eviction()?;
        }
        Ok(Some(self.admission.refused.insert(shortage).refusal.clone()))
    }

    /// Returns the memory shortage that rejects the whole speculation, if any. A write that was
    /// rejected up front counts only in a transaction, which would otherwise be applied partially.
    /// A script can handle the error and continue, as in Redis.
    ///
    /// # Errors
    /// The store is corrupt.
    pub fn shortage(&self, store: &Store, is_transaction: bool) -> Result<Option<Shortage>, Fatal> {
        let Admission { baseline, refused, failed, .. } = &self.admission;
        match refused.as_ref().filter(|_| is_transaction).or(failed.as_ref()) {
            _ if self.admission.is_prepared => Ok(None),
            Some(shortage) => {
                Ok(Some(Shortage { invalidates_speculation: true, ..shortage.clone() }))
            }
            None => baseline.overshot(store).map_err(script_fatal),
        }
    }
}
