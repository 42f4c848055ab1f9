//! What a leader finds out on trial: whether a transaction or a script is admitted, and how far it overshoots.
//!
//! The leader takes the trial back if it has to refuse. Nothing here is applied by a replica.

use std::collections::BTreeMap;

use cairn_protocol::command::{AnsweredBy, CommandId};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Proto, Writer};
use cairn_protocol::{Cause, WireError, fuel};
use cairn_store::{Db, Store, StoreError};

use crate::base::effects::Effects;
use crate::base::failure::Fatal;
use crate::base::seed::At;
use crate::entry::engine::Engine;
use crate::entry::transaction::Transaction;
use crate::keyspace::admission::{Adds, Gauge, Verdict};

/// A limit that stands in the way of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// What the client is told.
    pub refusal: WireError,
    /// There would be room if the shard evicted keys.
    pub yields_to_eviction: bool,
    /// The trial has writes that must not last: it is to be taken back, and the whole refused.
    pub spoils_trial: bool,
}

impl Shortage {
    /// The one that the reply of a write tells of, if it does.
    pub(crate) fn in_reply(engine: &Engine, reply: &[u8]) -> Option<Shortage> {
        let cause = Cause::of_reply(reply).filter(|cause| cause.lacks_room())?;
        let text = String::from_utf8_lossy(&reply[1..]).trim_end().to_owned();
        // With a margin, a write that is refused below the limit is too large by itself.
        let is_crowded = |shard: Gauge| shard.is_full() || shard.margin_bytes == 0;
        let yields_to_eviction =
            cause == Cause::ShardFull && engine.room.gauge(&engine.store).is_some_and(is_crowded);
        Some(Shortage { refusal: WireError::Custom(text), yields_to_eviction, spoils_trial: true })
    }
}

/// The limits that a transaction or a script has written under, as they stood when it began.
#[derive(Debug, Default)]
pub(crate) struct Baseline {
    shard: Option<Gauge>,
    families: BTreeMap<Db, Gauge>,
    /// Some of its commands add data.
    has_added: bool,
}

impl Baseline {
    /// To be called before each write in `db`.
    pub(crate) fn note(&mut self, engine: &Engine, db: Db, adds: Adds) -> Result<(), StoreError> {
        let store = &engine.store;
        self.has_added |= adds != Adds::default();
        if self.shard.is_none() {
            self.shard = engine.room.gauge(store);
        }
        // Keys that come from another shard were admitted by their family there.
        if engine.puts.is_some() {
            return Ok(());
        }
        for db in [Some(db), adds.to_family.filter(|other| *other != db)].into_iter().flatten() {
            if !self.families.contains_key(&db.family())
                && let Some(family) = Gauge::of_family(store, db)?
            {
                self.families.insert(db.family(), family);
            }
        }
        Ok(())
    }

    /// The first of these limits that was full. They have been [noted](Self::note).
    pub(crate) fn full(&self, adds: Adds) -> Option<Shortage> {
        let family = adds.to_family.and_then(|db| self.families.get(&db.family()));
        let shard = self.shard.as_ref().filter(|_| adds.to_shard);
        family.into_iter().chain(shard).find(|gauge| gauge.is_full()).map(|gauge| Shortage {
            refusal: gauge.refusal(),
            yields_to_eviction: gauge.family.is_none(),
            spoils_trial: false,
        })
    }

    /// The first limit that has been overshot by more than its margin.
    ///
    /// Deadlines and deliveries take room too, and are never refused alone. So without a command that adds data the
    /// content may grow by a margin, wherever it stands.
    pub(crate) fn overshot(&self, store: &Store) -> Result<Option<Shortage>, StoreError> {
        // Families come first: no other database loses a key for what they refuse.
        Baseline::first(self.families.values().chain(&self.shard), store, |before, grown_bytes| {
            let free_bytes = if self.has_added { 0 } else { before.margin_bytes };
            grown_bytes > free_bytes && !before.takes(grown_bytes, 0)
        })
    }

    /// The first limit that could never hold what has been added.
    fn outgrown(&self, store: &Store, db: Db) -> Result<Option<Shortage>, StoreError> {
        let family = self.families.get(&db.family());
        Baseline::first(family.into_iter().chain(&self.shard), store, |before, grown_bytes| {
            grown_bytes > before.ceiling_bytes()
        })
    }

    fn first<'g>(
        gauges: impl Iterator<Item = &'g Gauge>,
        store: &Store,
        is_short: impl Fn(&Gauge, u64) -> bool,
    ) -> Result<Option<Shortage>, StoreError> {
        for before in gauges {
            let now = match before.family {
                Some(family) => Gauge::of_family(store, family)?,
                None => Gauge::of_shard(store),
            };
            let Some(now) = now else { continue };
            let grown_bytes = now.held_bytes.saturating_sub(before.held_bytes);
            // The limit itself may have been changed meanwhile.
            let before = Gauge { held_bytes: before.held_bytes, evicts: before.evicts, ..now };
            if is_short(&before, grown_bytes) {
                let yields_to_eviction = now.family.is_none() && grown_bytes <= now.limit_bytes;
                let refusal = now.refusal();
                return Ok(Some(Shortage { refusal, yields_to_eviction, spoils_trial: true }));
            }
        }
        Ok(None)
    }
}

impl Engine {
    /// Executes a command or a transaction without scripts in the trial that is under way; returns the limit that
    /// stands in its way, if one does.
    ///
    /// # Errors
    /// As [`Engine::apply`].
    pub fn try_out(&mut self, op: &OpRef<'_>, at: &At) -> Result<Option<Shortage>, Fatal> {
        let Some(once) = op.once() else { return self.try_first(op, at) };
        // The trial may have another attempt at the same operation, so it keeps receipts too.
        let mut shortage = None;
        self.once((op, once), at, (&mut Writer::suppressed(), None), |engine, w| {
            if op.command == CommandId::InternalRecall {
                return Ok(engine.recall(op, w));
            }
            shortage = engine.try_first(op, at)?;
            Ok(Effects::default())
        })?;
        Ok(shortage)
    }

    fn try_first(&mut self, op: &OpRef<'_>, at: &At) -> Result<Option<Shortage>, Fatal> {
        if op.command != CommandId::InternalExec {
            return self.try_writes(std::iter::once((*op, *at)), true);
        }
        let parts = Transaction::new(op, at)?;
        if !self.begin_exec(op) {
            return Ok(None);
        }
        let is_refused = matches!(self.room.verdict, Verdict::Refused(_));
        let shortage = self.try_writes(parts, is_refused);
        self.end_exec();
        shortage
    }

    /// `refuses_whole`: where one of the writes is refused, none has changed anything.
    fn try_writes<'o>(
        &mut self,
        ops: impl Iterator<Item = (OpRef<'o>, At)>,
        refuses_whole: bool,
    ) -> Result<Option<Shortage>, Fatal> {
        let damage = |source| Fatal { command: "exec", source };
        let (mut baseline, mut reply) = (Baseline::default(), Vec::new());
        for (op, at) in ops {
            fuel::check()?;
            fuel::keep(reply.len());
            reply.clear();
            if op.command.spec().answered_by == AnsweredBy::Read {
                // A read counts only by its time and its reply.
                if fuel::is_bounded() {
                    self.apply(&op, &at, &mut Writer::new(&mut reply, Proto::Resp2))?;
                }
                continue;
            }
            let (db, adds) = (Db(op.db), Adds::of(op.command.spec(), Db(op.db), op.argv()));
            // A slice of an index has its own bounds. Its trial only tells whether the pool has room.
            if op.command != CommandId::InternalIndex {
                baseline.note(self, db, adds).map_err(damage)?;
            }
            if let Some(shard) = baseline.shard.as_mut().filter(|_| op.has_staged()) {
                // Its long arguments are part of what it adds.
                shard.held_bytes = shard.held_bytes.saturating_sub(self.staged_bytes(&op));
            }
            self.apply(&op, &at, &mut Writer::new(&mut reply, Proto::Resp2))?;
            if let Some(shortage) = Shortage::in_reply(self, &reply) {
                return Ok(Some(Shortage { spoils_trial: !refuses_whole, ..shortage }));
            }
            // A few commands can copy a value again and again until the pool is full.
            let outgrown = baseline.outgrown(&self.store, adds.to_family.unwrap_or(db));
            if let Some(shortage) = outgrown.map_err(damage)? {
                return Ok(Some(shortage));
            }
        }
        fuel::keep(reply.len());
        baseline.overshot(&self.store).map_err(damage)
    }
}
