//! Decides whether transactions and indexed writes can be proposed without speculative execution.
//! Replicas cannot stop them partway, so the leader must know in advance that they exceed no memory
//! limit by more than its allowed margin.

use cairn_protocol::command::spec::Space;
use cairn_protocol::command::{AnsweredBy, CommandId};
use cairn_protocol::compat::Rule;
use cairn_protocol::op::{OpRef, Ops, operations};
use cairn_protocol::transaction::Step;
use cairn_store::Db;

use crate::capacity::space_estimate::Estimate;
use crate::entry::engine::Engine;
use crate::keyspace::admission::{ChargedLimits, MemoryGauge};

/// A prediction of whether operations fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Forecast {
    /// The operations stay within the margins.
    Fits,
    /// Only speculative execution can tell.
    Unknown,
    /// The operations exceed a margin.
    Overshoots,
}

/// The leader's knowledge of pending work.
#[derive(Clone, Copy, Debug, Default)]
pub struct ForecastContext {
    /// A precomputed estimate, if there is a single operation.
    pub known: Option<Estimate>,
    /// Bytes of data that earlier pending operations may add.
    pub pending_added_bytes: u64,
    /// Pool space that the pending operations may need. Unlike `pending_added_bytes`, this includes index
    /// growth.
    pub demand_bytes: u64,
    /// Bytes of data that the shard will free before the operations run.
    pub pending_freed_bytes: u64,
    /// Whether the leader will evict keys after the operations.
    pub evicts_afterwards: bool,
}

impl Engine {
    /// Whether some operations have to be [forecast](Self::forecast) even outside of transactions.
    #[inline]
    pub fn forecasts_commands(&self) -> bool {
        self.store.supports(Rule::BoundedIndexing) && self.has_derived()
    }

    /// Predicts whether `ops` can be proposed without speculative execution.
    pub fn forecast(&self, ops: Ops<'_>, outlook: &ForecastContext) -> Forecast {
        let shard =
            MemoryGauge::of_shard(&self.store).map(|it| it.evicting(outlook.evicts_afterwards));
        let (mut pending_added_bytes, mut forecast) = (outlook.pending_added_bytes, Forecast::Fits);
        let mut unapplied_bytes = pending_added_bytes;
        if outlook.demand_bytes > pending_added_bytes && self.forecasts_commands() {
            pending_added_bytes = outlook.demand_bytes;
        }
        for op in ops.flatten() {
            let estimate = outlook.known.unwrap_or_else(|| {
                let mut estimate = Estimate::after_pending(unapplied_bytes);
                estimate.add(self, &op);
                estimate
            });
            let is_indexed = estimate.is_indexed() && !op.command.spec().is_maintenance();
            if is_indexed || op.command == CommandId::InternalExec {
                let of_op = self.forecast_op(
                    &op,
                    &estimate,
                    shard,
                    &ForecastContext { pending_added_bytes, ..*outlook },
                );
                forecast = forecast.max(of_op);
            }
            pending_added_bytes = pending_added_bytes.saturating_add(estimate.added_bytes());
            unapplied_bytes = unapplied_bytes.saturating_add(estimate.requested_bytes);
        }
        forecast
    }

    /// Checks a command or transaction against each limit that applies to it.
    fn forecast_op(
        &self,
        op: &OpRef<'_>,
        estimate: &Estimate,
        shard: Option<MemoryGauge>,
        outlook: &ForecastContext,
    ) -> Forecast {
        let is_import = writes_of(op).next().is_some_and(|first| begins_put(op, &first));
        let is_decided = Step::of(op).is_some_and(|step| !step.kind.is_vote());
        if is_decided || is_import && self.store.supports(Rule::SharedLimit) {
            return Forecast::Fits;
        }
        let under = |gauge: MemoryGauge, staged_bytes: u64, pending_freed_bytes| {
            // A write that starts below the limit may always add up to `margin_bytes`.
            let fits = |bytes: u64| {
                let bytes = bytes.saturating_add(staged_bytes);
                bytes <= gauge.margin_bytes
                    || gauge.fits(
                        bytes.saturating_add(outlook.pending_added_bytes),
                        pending_freed_bytes,
                    )
            };
            match (fits(estimate.requested_bytes), fits(estimate.added_bytes())) {
                (false, _) => Forecast::Overshoots,
                (true, false) => Forecast::Unknown,
                (true, true) => Forecast::Fits,
            }
        };
        let mut forecast =
            shard.map_or(Forecast::Fits, |it| under(it, 0, outlook.pending_freed_bytes));
        let (mut last_db, mut defines, mut staged_bytes) = (None, false, 0);
        // Migrated keys already passed their family's quota on the source shard.
        for part in writes_of(op).take_while(|part| !begins_put(op, part)) {
            let (spec, db) = (part.command.spec(), Db(part.db));
            let brings_indexes = spec.space == Space::Definition
                || matches!(spec.id, CommandId::SwapDb | CommandId::DbMerge)
                    && self.has_derived()
                    && !writes_of(op).any(|part| forks(part.command));
            if std::mem::replace(&mut defines, brings_indexes) && !defines {
                // The previous command may have added an index, whose cost for this write is not in
                // the estimate.
                forecast = forecast.max(Forecast::Unknown);
            }
            // Staged arguments are not yet charged to the family.
            staged_bytes += self.staged_bytes(&part);
            let db = ChargedLimits::of(spec, db, part.argv()).to_family.unwrap_or(db);
            // Ignore corruption here; the command reports it when it runs.
            if (last_db.replace(db) != Some(db) || part.has_staged())
                && let Ok(Some(family)) = MemoryGauge::of_family(&self.store, db)
            {
                forecast = forecast.max(under(family, staged_bytes, 0));
            }
        }
        forecast
    }
}

/// Whether speculative execution can predict the outcome of these operations. It cannot if they
/// change engine state outside the pool, which cannot be rolled back. It also skips [forks], so no
/// write may follow a fork that changes visible data.
pub fn can_speculate(ops: Ops<'_>) -> bool {
    use CommandId::{DbSnapshot, SnapshotCreate, SnapshotDrop};
    let mut is_astray = false;
    ops.flatten().all(|op| {
        writes_of(&op).all(|part| {
            let is_seen = !matches!(part.command, SnapshotCreate | SnapshotDrop | DbSnapshot);
            !std::mem::replace(&mut is_astray, forks(part.command) && is_seen)
                && (!part.command.spec().is_internal()
                    || matches!(part.command, CommandId::InternalPatch | CommandId::InternalImport)
                    || Step::decode(&part).is_some_and(|step| step.kind.is_vote())
                    || begins_put(&op, &part))
        })
    })
}

/// Whether `part` marks its transaction as an import from another shard.
fn begins_put(op: &OpRef<'_>, part: &OpRef<'_>) -> bool {
    op.command == CommandId::InternalExec && part.command == CommandId::InternalUnits
}

/// Whether a command creates, drops or restores a snapshot or branch. Speculative execution rejects
/// these.
#[inline]
pub fn forks(command: CommandId) -> bool {
    use CommandId::*;
    matches!(
        command,
        SnapshotCreate
            | SnapshotDrop
            | SnapshotRollback
            | DbSnapshot
            | DbRollback
            | DbBranch
            | DbAdopt
    )
}

/// Whether a command may add indexes or index fields to a database.
#[inline]
pub fn redefines(command: CommandId) -> bool {
    use CommandId::*;
    matches!(command, FtCreate | FtAlter | SwapDb | DbRollback | DbAdopt)
}

/// Returns a transaction's writes, or `op` itself if it is a single write.
fn writes_of<'a>(op: &OpRef<'a>) -> impl Iterator<Item = OpRef<'a>> + use<'a> {
    let is_transaction = op.command == CommandId::InternalExec;
    let body = op.argv().get(1).filter(|_| is_transaction).unwrap_or_default();
    let all = operations(body).flatten().chain((!is_transaction).then_some(*op));
    all.filter(|op| op.command.spec().answered_by != AnsweredBy::Read)
}

#[cfg(test)]
mod tests {
    use cairn_protocol::op::encode_op;
    use cairn_protocol::resp::Argv;

    use super::*;
    use crate::commands::test::TestEngine;
    use crate::entry::transaction::encode_exec;

    fn encoded(words: &[&[u8]]) -> Vec<u8> {
        let argv = Argv::from(words);
        let mut op = Vec::new();
        encode_op(&mut op, cairn_protocol::command::resolve(argv).unwrap().id, 0, argv);
        op
    }

    #[test]
    fn only_possible_overshoots_need_speculation() {
        let mut fixture = TestEngine::full_at(4 << 20);
        fixture.check(&[("SETRANGE filler 4000000 x", ":4000001"), ("RPUSH l 1", ":1")]);
        for (commands, wanted) in [
            // Exceeds the headroom below the limit, but not the margin.
            ("SETRANGE a 100000 x|SETRANGE b 100000 x", Forecast::Fits),
            ("SETRANGE a 300000 x|SETRANGE b 300000 x", Forecast::Overshoots),
            ("SETRANGE a 200000 x|COPY a b|COPY b c", Forecast::Overshoots),
            ("ZADD z 1 a|ZUNIONSTORE u 1 z|RENAME u v", Forecast::Fits),
            ("SET w_1 v|SORT l GET w_* STORE d", Forecast::Unknown),
            ("JSON.SET j $ [1,2]|JSON.SET j $[0] 3", Forecast::Fits),
            ("JSON.SET j $ [1,2]|JSON.SET j $[*] 3", Forecast::Fits),
            ("JSON.SET filler $[*] 3", Forecast::Unknown),
        ] {
            let each =
                |command: &str| encoded(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            let mut exec = Vec::new();
            encode_exec(&mut exec, &commands.split('|').flat_map(each).collect::<Vec<_>>());
            let forecast = fixture.engine.forecast(operations(&exec), &ForecastContext::default());
            assert_eq!(forecast, wanted, "{commands}");
        }
    }
}
