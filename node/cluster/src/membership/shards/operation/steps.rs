//! Sends one step of an operation to one shard. Errors are client replies, including the error
//! code.

use std::time::Duration;

use cairn_engine::{UnitsChange, encode_units, encode_units_under};
use cairn_host::backoff::Backoff;
use cairn_protocol::Cause;
use cairn_protocol::command::CommandId;
use cairn_protocol::error::code_of;
use cairn_protocol::fence::Fence;
use cairn_protocol::ids::ShardId;
use cairn_protocol::operation::Action;
use cairn_protocol::resp::{Argv, Limits, Value, ValueDecoder};
use cairn_protocol::slot_map::{KeyGroups, UnitRange};
use cairn_raft::runtime::PausePoint;
use cairn_replica::batch::{Batch, Submission};
use cairn_replica::effects::count_effects;

use super::super::ShardManager;
use super::shared_write::decode;

/// How long a step is retried. Blocked clients wait twice as long.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

impl ShardManager {
    /// Returns the names of a shard's snapshots, newest first.
    pub(super) async fn snapshots_of(&self, shard: ShardId) -> Result<Vec<Vec<u8>>, String> {
        let words = [&b"CAIRN.SNAPSHOT"[..], b"LIST"];
        let spec = CommandId::SnapshotList.spec();
        let fill = |batch: &mut Batch| batch.push_read(spec, 0, Argv::from(&words), false);
        let Value::Array(list) = self.ask_shard(shard, None, fill).await? else {
            return Err(format!("ERR shard {shard} has not listed its snapshots"));
        };
        // Each description begins with the field `name`.
        let name = |fields: &Value| match fields {
            Value::Array(fields) => fields.get(1)?.as_bytes().map(<[u8]>::to_vec),
            _ => None,
        };
        Ok(list.iter().filter_map(name).collect())
    }

    /// Blocks a shard's clients.
    pub(super) async fn hold(&self, shard: ShardId, fence: Fence) -> Result<(), String> {
        self.change_units(shard, UnitsChange::Pause, Some(fence)).await.map(drop)
    }

    /// Unblocks a shard's clients.
    pub(super) async fn release(&self, shard: ShardId, fence: Fence) -> Result<(), String> {
        self.change_units(shard, UnitsChange::Resume, Some(fence)).await.map(drop)
    }

    /// Asks the owner of a whole database whether it can be sharded.
    pub(super) async fn is_shardable_at(&self, shard: ShardId, db: u64) -> Result<bool, String> {
        Ok(self.change_units(shard, UnitsChange::CheckShardable(db), None).await? == Value::Int(1))
    }

    async fn change_units(
        &self,
        shard: ShardId,
        change: UnitsChange,
        fence: Option<Fence>,
    ) -> Result<Value, String> {
        let spec = CommandId::InternalUnits.spec();
        let fill = |batch: &mut Batch| {
            batch.push_encoded(spec, |out| encode_units(out, change, UnitRange::ALL, 0));
        };
        self.ask_shard(shard, fence, fill).await
    }

    /// Executes a shard's part of an action.
    pub(super) async fn execute(
        &self,
        shard: ShardId,
        (action, user): (&Action, &[u8]),
        groups: &KeyGroups,
        fence: Fence,
    ) -> Result<(), String> {
        let (command, words): (_, &[&[u8]]) = match action {
            Action::Create(name) => {
                (CommandId::SnapshotCreate, &[b"CAIRN.SNAPSHOT", b"CREATE", name])
            }
            Action::Drop(name) => (CommandId::SnapshotDrop, &[b"CAIRN.SNAPSHOT", b"DROP", name]),
            // The check for later snapshots preceded the commit. No shard may reject the rollback
            // now.
            Action::Rollback { name, .. } => {
                (CommandId::SnapshotRollback, &[b"CAIRN.SNAPSHOT", b"ROLLBACK", name, b"DROPLATER"])
            }
            Action::ShardDatabase(db) | Action::UnshardDatabase(db) => {
                // The groups say which databases have become whole, and overrule this.
                let change = UnitsChange::ShardDatabases([u64::from(*db)].into_iter().collect());
                let encode =
                    |out: &mut _| encode_units_under(out, groups, (change, UnitRange::ALL), 0);
                let fill =
                    |batch: &mut Batch| batch.push_encoded(CommandId::InternalUnits.spec(), encode);
                return self.ask_shard(shard, Some(fence), fill).await.map(drop);
            }
            Action::Write(op) => return self.write(shard, &decode(op)?, fence).await.map(drop),
            Action::FlushDb(_) => (CommandId::FlushDb, &[b"FLUSHDB"]),
            Action::FlushAll => (CommandId::FlushAll, &[b"FLUSHALL"]),
        };
        let db = if let Action::FlushDb(db) = action { u64::from(*db) } else { 0 };
        let fill = |batch: &mut Batch| {
            batch.push_write_as(command.spec(), db, Argv::from(words), user, false)
        };
        match self.ask_shard(shard, Some(fence), fill).await {
            Err(why)
                if command == CommandId::SnapshotDrop
                    && Cause::of(&why) == Some(Cause::NoSnapshot) =>
            {
                Ok(())
            }
            done => done.map(drop),
        }
    }

    /// Runs the command that `fill` adds and returns the shard's reply, retrying for up to
    /// [`STEP_TIMEOUT`].
    pub(super) async fn ask_shard(
        &self,
        shard: ShardId,
        fence: Option<Fence>,
        fill: impl Fn(&mut Batch),
    ) -> Result<Value, String> {
        self.shards.first().replica().executor().may_pause(PausePoint::BeforeStep).await;
        let mut last_error = None;
        let attempts = async {
            let mut backoff = Backoff::fast();
            loop {
                match self.ask_once(shard, fence, &fill).await {
                    Some(Value::Error(why)) if is_final(&why) => return Err(why),
                    Some(Value::Error(why)) => last_error = Some(why),
                    Some(reply) => return Ok(reply),
                    None => {}
                }
                self.sleep(backoff.next_delay()).await;
            }
        };
        tokio::select! {
            biased;
            reply = attempts => return reply,
            () = self.sleep(STEP_TIMEOUT) => {}
        }
        Err(match last_error.as_deref().and_then(|why| why.split_once(' ')) {
            Some((code @ ("TRYAGAIN" | "MISCONF"), why)) => {
                format!("{code} shard {shard}: {why}")
            }
            _ => format!("CLUSTERDOWN shard {shard} does not answer"),
        })
    }

    async fn ask_once(
        &self,
        shard: ShardId,
        fence: Option<Fence>,
        fill: &impl Fn(&mut Batch),
    ) -> Option<Value> {
        let route = self.shards.table().route(shard)?.clone();
        let (mut submission, mut reply) = (Submission::new(), Vec::new());
        fill(&mut submission.batch());
        fence.inspect(|fence| submission.batch().fence_last(*fence));
        route.run(&mut submission, 0, &self.stats).await.ok()?;
        count_effects(&self.stats, &submission.batch().take_replies(&mut reply));
        ValueDecoder::new(Limits::AUTHENTICATED).decode(&reply).ok()?.1
    }
}

/// Whether an immediate retry would fail with the same error.
fn is_final(error: &str) -> bool {
    use Cause::{Busy, KeysLeft, NoSnapshot, NoSpace, ShardFull, Superseded};
    matches!(
        Cause::of(error),
        Some(Busy | KeysLeft | NoSpace | NoSnapshot | ShardFull | Superseded)
    ) || code_of(error).starts_with("SNAPSHOT")
}
