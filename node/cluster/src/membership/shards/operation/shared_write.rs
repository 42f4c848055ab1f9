//! [`Action::Write`](cairn_protocol::operation::Action::Write): a change of the functions, indexes
//! or policies, of which every shard has a copy. It is checked before any client is blocked. Once it
//! is committed, no shard rejects it.

use cairn_engine::{FunctionRecords, IndexSurvey, check_policy_change, try_index_change};
use cairn_protocol::Cause;
use cairn_protocol::command::{CommandId, Flags};
use cairn_protocol::fence::Fence;
use cairn_protocol::ids::ShardId;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Proto;
use cairn_protocol::resp::{Argv, Value, Writer};
use cairn_replica::batch::Batch;
use futures_util::future::{join_all, try_join_all};

use super::super::ShardManager;

/// The error for a change of the functions that was derived from an earlier state.
pub const FUNCTIONS_CHANGED: &str =
    "TRYAGAIN other clients keep changing the functions; nothing was changed";

/// Decodes the operation of an action.
pub(super) fn decode(op: &[u8]) -> Result<OpRef<'_>, String> {
    OpRef::decode(op).map_err(|_| "ERR the cluster's operation is malformed".to_owned())
}

/// Whether an operation changes the functions or the defaults, rather than one database.
pub(super) fn is_for_all_databases(op: &OpRef<'_>) -> bool {
    matches!(op.command, CommandId::InternalFunctions | CommandId::InternalDatabase)
}

impl ShardManager {
    /// Checks that `shards` can make the change. Only other operations could invalidate that.
    pub(super) async fn check_write(
        &self,
        shards: &[ShardId],
        op: &OpRef<'_>,
    ) -> Result<(), String> {
        let adds = match op.command {
            CommandId::InternalFunctions => {
                let first = self.shards.first().replica();
                let stored = FunctionRecords::of(first.read_data().store().view());
                if stored.digest() != op.argv()[1] {
                    return Err(FUNCTIONS_CHANGED.to_owned());
                }
                // Only a library begins like this.
                op.argv().iter().skip(3).step_by(2).any(|value| value.starts_with(b"#!"))
            }
            CommandId::DbSet | CommandId::InternalDatabase => {
                let first = self.shards.first().replica();
                return check_policy_change(first.read_data().store().view(), op);
            }
            command => {
                self.check_index_change(shards, op).await?;
                command.spec().flags.contains(Flags::DENYOOM)
            }
        };
        // Without arguments, `_functions` only meets the memory limit.
        let (spec, name) = (CommandId::InternalFunctions.spec(), [&b"_functions"[..]]);
        let probe = |batch: &mut Batch| batch.push_write(spec, 0, Argv::from(&name), false);
        let probes =
            shards.iter().filter(|_| adds).map(|shard| self.ask_shard(*shard, None, probe));
        try_join_all(probes).await.map(drop)
    }

    /// Succeeds if a shard with keys of the database accepts the change. They all agree, unless the
    /// previous release has left a change incomplete.
    async fn check_index_change(&self, shards: &[ShardId], op: &OpRef<'_>) -> Result<(), String> {
        let names_two = matches!(op.command, CommandId::FtAliasAdd | CommandId::FtAliasUpdate);
        let names: Vec<&[u8]> = op.argv().iter().skip(1).take(1 + usize::from(names_two)).collect();
        let survey = async |shard: ShardId, name: &[u8]| {
            let words = IndexSurvey::request_args(name);
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let spec = CommandId::InternalSearch.spec();
            let fill =
                |batch: &mut Batch| batch.push_read(spec, op.db, Argv::from(&words[..]), false);
            let (value, mut reply) = (self.ask_shard(shard, None, fill).await?, Vec::new());
            value.encode(&mut Writer::new(&mut reply, Proto::Resp2));
            IndexSurvey::read(&reply)
                .ok_or_else(|| format!("ERR shard {shard} has not described the index"))
        };
        let surveys =
            shards.iter().map(|shard| try_join_all(names.iter().map(|name| survey(*shard, name))));
        let (mut refusal, mut tried) =
            ("TRYAGAIN keys are being migrated between shards".to_owned(), Vec::new());
        for surveys in join_all(surveys).await.into_iter().collect::<Result<Vec<_>, _>>()? {
            let is_same = |other: &Vec<IndexSurvey>| {
                other.iter().zip(&surveys).all(|(a, b)| a.agrees_with(b))
            };
            if !surveys.iter().all(IndexSurvey::has_keys) || tried.iter().any(is_same) {
                continue;
            }
            let named: Vec<_> = names.iter().copied().zip(surveys.iter().cloned()).collect();
            let reply = try_index_change(op, &named).map_err(|fatal| format!("ERR {fatal}"))?;
            let Some(error) = reply.strip_prefix(b"-") else { return Ok(()) };
            refusal = String::from_utf8_lossy(error.trim_ascii_end()).into_owned();
            tried.push(surveys);
        }
        Err(refusal)
    }

    /// Makes a committed change on one shard.
    pub(super) async fn write(
        &self,
        shard: ShardId,
        op: &OpRef<'_>,
        fence: Fence,
    ) -> Result<Value, String> {
        let fill = |batch: &mut Batch| batch.push_write(op.command.spec(), op.db, op.argv(), false);
        loop {
            match self.ask_shard(shard, Some(fence), fill).await {
                Err(why) if Cause::of(&why) == Some(Cause::KeysLeft) => {}
                done => return done,
            }
        }
    }
}
