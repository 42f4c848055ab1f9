//! Injected bugs that test the checkers. None needs a switch in the product.

use std::io;
use std::path::Path;
use std::sync::Arc;

use cairn_protocol::cluster::forward::ForwardedCommands;
use cairn_protocol::cluster::message::{Forwarded, LogId};
use cairn_protocol::cluster::read_index::{ReadIndex, decode_answers, encode_answers};
use cairn_protocol::fence::Fence;
use cairn_protocol::once::DEDUP_ID_BYTES;
use cairn_protocol::op::{OpRef, encode_op, set_dedup_id};
use cairn_protocol::resp::Argv;
use cairn_protocol::transaction::{Step, StepKind};
use cairn_replica::replica::Replica;
use cairn_store::layout::log::{kind, record};
use cairn_store::layout::pool::{SUPERBLOCK, SUPERBLOCK_AT};
use cairn_store::log::medium::{LogFile, LogMedium};
use cairn_store::pool::{Superblock, SuperblockCopy};

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The disk ignores syncs, so entries are acknowledged before they are durable.
    SyncIgnored,
    /// A member replies to a vote request before its vote is durable.
    VoteNotSynced,
    /// A leader checks its lease before a read, but not after.
    LeaseLookedAtBefore,
    /// A restarted member votes immediately, ignoring any lease it granted.
    LeaseForgotten,
    /// Only part of an installed snapshot is durable.
    SnapshotHalf,
    /// After a power loss, a pool reuses the epoch number of the checkpoint that was interrupted.
    EpochReused,
    /// A paused machine cannot detect the pause.
    PauseUnseen,
    /// A leader treats a retried batch as new.
    RepetitionUnseen,
    /// A follower serves a read from state that is older than the leader's.
    FollowerBehind,
    /// A follower's read sees an entry that the leader has not applied yet.
    FollowerAhead,
    /// A shard ignores the fencing tokens on commands from other nodes, so it still obeys a deposed
    /// coordinator.
    FenceIgnored,
    /// A deciding shard tells other nodes "aborted" whatever it has decided, so recovery aborts
    /// parts of committed transactions.
    DecisionIgnored,
    /// A shard acknowledges another node's prepare step without locking or storing the part.
    PrepareWithoutLocks,
    /// Reads across shards are served like stale reads, which skip validation.
    ReadsNotValidated,
    /// A leader reports the positions for a restore point from before its pause, and repeats them
    /// when asked to confirm.
    PointNotConfirmed,
}

impl Bug {
    /// All variants.
    pub const ALL: [Bug; 15] = [
        Bug::SyncIgnored,
        Bug::VoteNotSynced,
        Bug::LeaseLookedAtBefore,
        Bug::LeaseForgotten,
        Bug::SnapshotHalf,
        Bug::EpochReused,
        Bug::PauseUnseen,
        Bug::RepetitionUnseen,
        Bug::FollowerBehind,
        Bug::FollowerAhead,
        Bug::FenceIgnored,
        Bug::DecisionIgnored,
        Bug::PrepareWithoutLocks,
        Bug::ReadsNotValidated,
        Bug::PointNotConfirmed,
    ];
}

/// Injects [`Bug::EpochReused`]: rewrites the superblocks as if no epoch had begun since the last
/// completed checkpoint.
pub fn forget_epochs(pool: &mut [u8]) {
    for at in SUPERBLOCK_AT {
        let Some(bytes) = pool.get_mut(at as usize..at as usize + SUPERBLOCK) else { continue };
        // Leave a torn copy unchanged.
        if let Ok(SuperblockCopy::Good(says)) = Superblock::decode(bytes, Path::new("simulated")) {
            let epoch = says.epoch;
            bytes.copy_from_slice(&Superblock { ceiling: epoch, ..*says }.encode());
        }
    }
}

/// Strips the dedup ids from a forwarded batch.
pub fn without_dedup_ids(commands: ForwardedCommands) -> ForwardedCommands {
    change_each(commands, |op| set_dedup_id(op, 0, None))
}

/// Replaces the fencing tokens in a forwarded batch with the token that every shard accepts.
pub fn without_fences(commands: ForwardedCommands) -> ForwardedCommands {
    change_each(commands, |op| {
        if let Some(read) = OpRef::decode(op).ok().filter(|read| read.fence().is_some()) {
            let end = op.len() - read.dedup_id().map_or(0, |_| DEDUP_ID_BYTES);
            op[end - 8..end].copy_from_slice(&Fence::RESET.to_bytes());
        }
    })
}

/// Injects `bug` into the transaction steps of a forwarded batch.
pub fn with_faulty_steps(commands: ForwardedCommands, bug: Bug) -> ForwardedCommands {
    change_each(commands, |op| {
        if let Some(changed) = faulty_step(op, bug) {
            *op = changed;
        }
    })
}

fn faulty_step(op: &[u8], bug: Bug) -> Option<Vec<u8>> {
    let op = OpRef::decode(op).ok()?;
    let mut step = Step::of(&op)?;
    match (bug, step.kind) {
        (Bug::DecisionIgnored, StepKind::Resolve) => step.id.sender ^= 1,
        (Bug::PrepareWithoutLocks, StepKind::Prepare) => {}
        _ => return None,
    }
    let (without_part, mut changed) = (step.encode(&[], &[], &[]), Vec::new());
    let words = [op.command.spec().name.as_bytes(), without_part.as_slice()];
    encode_op(&mut changed, op.command, op.db, Argv::from(&words));
    set_dedup_id(&mut changed, 0, op.dedup_id());
    Some(changed)
}

fn change_each(commands: ForwardedCommands, change: impl Fn(&mut Vec<u8>)) -> ForwardedCommands {
    let (mut steps, mut rest) = (Vec::new(), &commands.steps[..]);
    while let Some((&[source, len @ ..], tail)) = rest.split_first_chunk::<5>() {
        let mut op = tail[..u32::from_le_bytes(len) as usize].to_vec();
        rest = &tail[op.len()..];
        change(&mut op);
        steps.extend([&[source][..], &(op.len() as u32).to_le_bytes(), &op].concat());
    }
    ForwardedCommands { steps: steps.into(), ..commands }
}

/// Replaces a read index with the follower's own applied index, if `bug` calls for it.
pub fn falsify_read_index(told: Forwarded, bug: Bug, follower: &Replica) -> Forwarded {
    let Forwarded::Done { count, flags, payload } = told else { return told };
    let own = LogId { term: follower.term(), index: follower.applied() };
    let mislead = |answer: ReadIndex| match (bug, own.index < answer.applied.index) {
        (Bug::FollowerBehind, true) | (Bug::FollowerAhead, false) => {
            ReadIndex { applied: own, ..answer }
        }
        _ => answer,
    };
    let answers: Vec<_> = decode_answers(&payload).map(|answer| answer.map(mislead)).collect();
    Forwarded::Done { count, flags, payload: encode_answers(&answers) }
}

/// Log storage that syncs every write immediately, except batches that begin with a vote.
pub struct VoteLoser(Arc<dyn LogMedium>);

impl VoteLoser {
    /// Wraps `medium`.
    pub fn over(medium: Arc<dyn LogMedium>) -> Arc<dyn LogMedium> {
        Arc::new(VoteLoser(medium))
    }

    fn file(file: io::Result<Arc<dyn LogFile>>) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(VoteFile(file?)))
    }
}

impl LogMedium for VoteLoser {
    fn location(&self) -> String {
        self.0.location()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn create(&self, name: &str, bytes: u64, head: &[u8]) -> io::Result<Arc<dyn LogFile>> {
        VoteLoser::file(self.0.create(name, bytes, head))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        VoteLoser::file(self.0.open(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }
}

struct VoteFile(Arc<dyn LogFile>);

impl LogFile for VoteFile {
    fn len_bytes(&self) -> io::Result<u64> {
        self.0.len_bytes()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, into)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)?;
        let is_vote = offset > 0 && bytes.get(record::KIND) == Some(&kind::VOTE);
        if is_vote { Ok(()) } else { self.0.persist() }
    }

    fn write_unsynced(&self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        // A sync marker would expose the lost vote as corruption.
        Ok(())
    }

    fn persist(&self) -> io::Result<()> {
        Ok(())
    }

    fn persist_all(&self) -> io::Result<()> {
        self.0.persist_all()
    }

    fn replace_front(&self, bytes: &[u8]) -> io::Result<()> {
        self.0.replace_front(bytes)
    }
}
