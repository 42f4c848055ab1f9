//! Speculative execution on the leader, to find whether a transaction or script is admitted and how
//! far it overshoots.
//!
//! On rejection the leader rolls it back. Replicas never apply any of this.

use std::collections::BTreeMap;

use cairn_protocol::command::{AnsweredBy, CommandId};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Proto, Writer};
use cairn_protocol::{Cause, WireError, fuel};
use cairn_store::{Db, Store, StoreError};

use crate::base::effects::Effects;
use crate::base::failure::Fatal;
use crate::base::seeded_rng::OpEnv;
use crate::entry::engine::Engine;
use crate::entry::transaction::Transaction;
use crate::keyspace::admission::{AdmissionDecision, ChargedLimits, MemoryGauge};

/// A memory limit that blocks a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The error for the client.
    pub refusal: WireError,
    /// Whether evicting keys from the shard would make the write fit.
    pub eviction_would_help: bool,
    /// Partial writes were made: roll back and reject the whole operation.
    pub invalidates_speculation: bool,
}

impl Shortage {
    /// Extracts a shortage from a write's reply.
    pub(crate) fn in_reply(engine: &Engine, reply: &[u8]) -> Option<Shortage> {
        let cause = Cause::of_reply(reply).filter(|cause| cause.is_out_of_space())?;
        let text = String::from_utf8_lossy(&reply[1..]).trim_end().to_owned();
        // If the limit has a margin and the shard is not full, the write was rejected for its own
        // size, so eviction would not help.
        let is_crowded = |shard: MemoryGauge| shard.is_full() || shard.margin_bytes == 0;
        let eviction_would_help = cause == Cause::ShardFull
            && engine.admission.gauge(&engine.store).is_some_and(is_crowded);
        Some(Shortage {
            refusal: WireError::Custom(text),
            eviction_would_help,
            invalidates_speculation: true,
        })
    }
}

/// The memory usage, before a transaction or script began, of the shard and of each family that it
/// writes to.
#[derive(Debug, Default)]
pub(crate) struct Baseline {
    shard: Option<MemoryGauge>,
    families: BTreeMap<Db, MemoryGauge>,
    /// Whether any command so far adds data.
    has_added: bool,
}

impl Baseline {
    /// Records the initial usage of the limits. Call this before each write to `db`.
    pub(crate) fn capture(
        &mut self,
        engine: &Engine,
        db: Db,
        adds: ChargedLimits,
    ) -> Result<(), StoreError> {
        let store = &engine.store;
        self.has_added |= adds != ChargedLimits::default();
        if self.shard.is_none() && !engine.bypasses_limit() {
            self.shard = engine.admission.gauge(store);
        }
        // Migrated keys already passed their family's quota on the source shard.
        if engine.puts.is_some() {
            return Ok(());
        }
        for db in [Some(db), adds.to_family.filter(|other| *other != db)].into_iter().flatten() {
            if !self.families.contains_key(&db.family())
                && let Some(family) = MemoryGauge::of_family(store, db)?
            {
                self.families.insert(db.family(), family);
            }
        }
        Ok(())
    }

    /// Returns a shortage for the first limit in `adds` that was already reached at the start. The
    /// limits must have been [captured](Self::capture).
    pub(crate) fn full(&self, adds: ChargedLimits) -> Option<Shortage> {
        let family = adds.to_family.and_then(|db| self.families.get(&db.family()));
        let shard = self.shard.as_ref().filter(|_| adds.to_shard);
        family.into_iter().chain(shard).find(|gauge| gauge.is_full()).map(|gauge| Shortage {
            refusal: gauge.oom_error(),
            eviction_would_help: gauge.family.is_none(),
            invalidates_speculation: false,
        })
    }

    /// Returns the first limit that is exceeded by more than its margin.
    ///
    /// Setting TTLs and delivering stream entries use space too, but outside a transaction they are
    /// not rejected for it. So if no command adds data, usage may always grow by the size of the
    /// margin.
    pub(crate) fn overshot(&self, store: &Store) -> Result<Option<Shortage>, StoreError> {
        // Check family quotas first, so that other databases' keys are not evicted for a write that
        // its quota rejects anyway.
        Baseline::first(self.families.values().chain(&self.shard), store, |before, grown_bytes| {
            let free_bytes = if self.has_added { 0 } else { before.margin_bytes };
            grown_bytes > free_bytes && !before.fits(grown_bytes, 0)
        })
    }

    /// Returns the first limit under which the data added so far could not fit, even if everything
    /// else were deleted.
    fn outgrown(&self, store: &Store, db: Db) -> Result<Option<Shortage>, StoreError> {
        let family = self.families.get(&db.family());
        Baseline::first(family.into_iter().chain(&self.shard), store, |before, grown_bytes| {
            grown_bytes > before.ceiling_bytes()
        })
    }

    fn first<'g>(
        gauges: impl Iterator<Item = &'g MemoryGauge>,
        store: &Store,
        is_short: impl Fn(&MemoryGauge, u64) -> bool,
    ) -> Result<Option<Shortage>, StoreError> {
        for before in gauges {
            let now = match before.family {
                Some(family) => MemoryGauge::of_family(store, family)?,
                None => MemoryGauge::of_shard(store),
            };
            let Some(now) = now else { continue };
            let grown_bytes = now.held_bytes.saturating_sub(before.held_bytes);
            // The limit itself may have been changed meanwhile.
            let before =
                MemoryGauge { held_bytes: before.held_bytes, evicts: before.evicts, ..now };
            if is_short(&before, grown_bytes) {
                let eviction_would_help = now.family.is_none() && grown_bytes <= now.limit_bytes;
                let rejection = now.oom_error();
                return Ok(Some(Shortage {
                    refusal: rejection,
                    eviction_would_help,
                    invalidates_speculation: true,
                }));
            }
        }
        Ok(None)
    }
}

impl Engine {
    /// Speculatively executes a command or a transaction without scripts. Returns the limit that
    /// blocks it, if any.
    ///
    /// # Errors
    /// As [`Engine::apply`].
    pub fn speculate(&mut self, op: &OpRef<'_>, at: &OpEnv) -> Result<Option<Shortage>, Fatal> {
        let Some(once) = op.dedup_id() else { return self.speculate_first_attempt(op, at) };
        // A retry of this operation may run in the same speculation, so deduplicate here too.
        let mut shortage = None;
        self.execute_once((op, once), at, (&mut Writer::suppressed(), None), |engine, w| {
            if op.command == CommandId::InternalRecall {
                return Ok(engine.recall(op, w));
            }
            shortage = engine.speculate_first_attempt(op, at)?;
            Ok(Effects::default())
        })?;
        Ok(shortage)
    }

    fn speculate_first_attempt(
        &mut self,
        op: &OpRef<'_>,
        at: &OpEnv,
    ) -> Result<Option<Shortage>, Fatal> {
        if op.command != CommandId::InternalExec {
            return self.speculate_writes(std::iter::once((*op, *at)), true);
        }
        let parts = Transaction::new(op, at)?;
        if !self.begin_exec(op) {
            return Ok(None);
        }
        let is_refused = matches!(self.admission.verdict, AdmissionDecision::Refused(_));
        let shortage = self.speculate_writes(parts, is_refused);
        self.end_exec();
        shortage
    }

    /// Executes `ops` speculatively and returns the limit that blocks them, if any. `refuses_whole`
    /// means that a rejection leaves no partial writes.
    fn speculate_writes<'o>(
        &mut self,
        ops: impl Iterator<Item = (OpRef<'o>, OpEnv)>,
        refuses_whole: bool,
    ) -> Result<Option<Shortage>, Fatal> {
        let corruption = |source| Fatal { command: "exec", source };
        let (mut baseline, mut reply) = (Baseline::default(), Vec::new());
        for (op, at) in ops {
            fuel::check()?;
            fuel::charge_bytes(reply.len());
            reply.clear();
            if op.command.spec().answered_by == AnsweredBy::Read {
                // Reads matter only for their duration and reply size.
                if fuel::is_bounded() {
                    self.apply(&op, &at, &mut Writer::new(&mut reply, Proto::Resp2))?;
                }
                continue;
            }
            let (db, adds) =
                (Db(op.db), ChargedLimits::of(op.command.spec(), Db(op.db), op.argv()));
            // Index backfill has its own bounds; this only checks that the pool has space.
            if op.command != CommandId::InternalIndex {
                baseline.capture(self, db, adds).map_err(corruption)?;
            }
            if let Some(shard) = baseline.shard.as_mut().filter(|_| op.has_staged()) {
                // Staged arguments are already stored. Subtract them from the baseline, so that
                // they count as this operation's growth.
                shard.held_bytes = shard.held_bytes.saturating_sub(self.staged_bytes(&op));
            }
            self.apply(&op, &at, &mut Writer::new(&mut reply, Proto::Resp2))?;
            if let Some(shortage) = Shortage::in_reply(self, &reply) {
                return Ok(Some(Shortage { invalidates_speculation: !refuses_whole, ..shortage }));
            }
            // A short sequence of commands can fill the pool by repeatedly copying a value.
            let outgrown = baseline.outgrown(&self.store, adds.to_family.unwrap_or(db));
            if let Some(shortage) = outgrown.map_err(corruption)? {
                return Ok(Some(shortage));
            }
        }
        fuel::charge_bytes(reply.len());
        baseline.overshot(&self.store).map_err(corruption)
    }
}
