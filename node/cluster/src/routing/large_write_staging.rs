//! Stages large arguments in chunks ahead of their command, to keep log records small.
//!
//! A 512 MiB value would otherwise be one record, one copy in memory and one long lock hold. Each
//! chunk is an operation that appends to a hidden database, and the command then references the
//! stage. Clients see one atomic command.
//!
//! For scripts and commands with many small arguments, the whole operation is staged.

use std::sync::Arc;

use cairn_engine::{StageChunk, encode_drop_stages, encode_stage};
use cairn_protocol::WireError;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::once::DedupId;
use cairn_protocol::op::{OpRef, encode_op, encode_op_staged, operations};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_replica::batch::Batch;
use cairn_replica::capacity::{RECORD_BYTES, STAGE_CHUNK_BYTES};
use cairn_replica::replica::Replica;
use cairn_store::layout::pool::CHUNK_BYTES;
use cairn_store::layout::pool::blob::KEY_MAX;
use tokio::task::yield_now;

use super::shard_client::ShardClient;

/// Total argument size at which staging starts.
const STAGE_FROM_BYTES: usize = 1 << 20;
/// Chunks per proposal.
const CHUNKS_PER_PROPOSAL: usize = 4;
/// Chunk size on an in-memory standalone node, which does all the work on the client's thread.
/// Other clients wait for one chunk, and it stays in the CPU cache between its two copies.
const INLINE_CHUNK_BYTES: usize = 15 * CHUNK_BYTES;
/// Maximum overhead of a chunk's operation.
const HEAD_BYTES: usize = 64;
/// Maximum size of the command's own operation after staging.
pub const OPERATION_BYTES: usize = RECORD_BYTES;
/// Size thresholds for staging an argument, tried in order until the operation fits.
const THRESHOLD_BYTES: [usize; 4] = [1 << 20, 64 << 10, 4 << 10, 256];

/// A write that is too large for one operation.
#[derive(Clone, Copy)]
pub struct Write<'a> {
    /// Its command table entry.
    pub spec: &'static Spec,
    /// The database.
    pub db: u64,
    /// The request.
    pub argv: Argv<'a>,
    /// The sender, if this is a script from a restricted user.
    pub user: Option<&'a [u8]>,
    /// The client's session id.
    pub session: u64,
    /// The RESP version of the reply.
    pub proto: Proto,
    /// Whether the reply is discarded.
    pub silent: bool,
    /// The client's dedup id.
    pub once: Option<DedupId>,
}

/// Whether a write must be staged.
#[inline]
pub fn is_needed(argv: Argv<'_>) -> bool {
    argv.total_bytes() >= STAGE_FROM_BYTES
}

/// Whether a write is too large for one operation without staging.
pub fn is_too_long(argv: Argv<'_>) -> bool {
    argv.total_bytes() + argv.len() * 4 > OPERATION_BYTES
}

/// Stages the large arguments of `write`, or all of it, and proposes it. The reply is left in the
/// client's batch, which must start empty.
///
/// # Errors
/// There is no space for the stage. The write has no effect, and the batch is empty.
pub async fn propose(client: &mut ShardClient<'_>, write: Write<'_>) -> Result<(), WireError> {
    let commands = [(write.spec, write.argv)];
    check_fits(client.local(), write.argv.total_bytes(), &commands)?;
    let Some(positions) = positions(&commands) else {
        {
            let mut batch = client.batch();
            batch.set_proto(write.proto);
            batch.set_origin(write.session);
            match write.user {
                Some(user) => {
                    batch.push_script_as(write.spec, write.db, write.argv, user, write.silent);
                }
                None => batch.push_write(write.spec, write.db, write.argv, write.silent),
            }
            batch.set_last_dedup_id(write.once);
        }
        return run_staged(client).await;
    };
    let staged: Vec<(usize, u64)> =
        positions.into_iter().flatten().map(|position| (position, client.new_stage_id())).collect();
    for (position, id) in &staged {
        if let Err(error) = stage(client, *id, &write.argv[*position]).await {
            drop_stages(client, &staged).await;
            return Err(error);
        }
    }
    {
        let mut batch = client.batch();
        batch.set_proto(write.proto);
        batch.set_origin(write.session);
        batch.push_write_staged(write.spec, write.db, write.argv, &staged, write.silent);
        batch.set_last_dedup_id(write.once);
    }
    client.run().await;
    Ok(())
}

/// Stages the batch's single operation as a whole, then executes it.
///
/// # Errors
/// As [`propose`].
pub async fn run_staged(client: &mut ShardClient<'_>) -> Result<(), WireError> {
    let id = client.new_stage_id();
    // The chunks reuse the client's batch, so set the operation aside.
    let mut whole = std::mem::take(&mut *client.batch());
    client.assign_dedup_ids(&mut whole);
    if let Err(error) = stage(client, id, whole.writes()).await {
        drop_stages(client, &[(0, id)]).await;
        return Err(error);
    }
    let has_scripts = whole.has_scripts();
    whole.set_staged(id);
    *client.batch() = whole;
    client.run().await;
    // Drop the stage if nothing consumed it: the batch was rejected, or it was a script, whose
    // effects are logged instead of the staged operation.
    if !client.is_lost() && (has_scripts || client.batch().is_refused()) {
        let answered = std::mem::take(&mut *client.batch());
        drop_stages(client, &[(0, id)]).await;
        *client.batch() = answered;
    }
    Ok(())
}

/// Stages large arguments in `body` until the rest fits one operation. Returns the re-encoded
/// operations and their stages, or `None` if there are too many arguments; use [`run_staged`] then.
///
/// # Errors
/// As [`propose`].
pub async fn stage_transaction(
    client: &mut ShardClient<'_>,
    body: &[u8],
) -> Result<Option<(Vec<u8>, Vec<(usize, u64)>)>, WireError> {
    let ops: Vec<OpRef<'_>> = operations(body).flatten().collect();
    let commands: Vec<_> = ops.iter().map(|op| (op.command.spec(), op.argv())).collect();
    check_fits(client.local(), body.len(), &commands)?;
    let Some(positions) = positions(&commands) else { return Ok(None) };
    let (mut shorter, mut all) = (Vec::new(), Vec::new());
    for (op, positions) in ops.iter().zip(positions) {
        let (argv, from) = (op.argv(), all.len());
        all.extend(positions.into_iter().map(|position| (position, client.new_stage_id())));
        for (position, id) in &all[from..] {
            if let Err(error) = stage(client, *id, &argv[*position]).await {
                drop_stages(client, &all).await;
                return Err(error);
            }
        }
        match &all[from..] {
            [] => encode_op(&mut shorter, op.command, op.db, argv),
            staged => encode_op_staged(&mut shorter, op.command, op.db, argv, staged),
        }
    }
    Ok(Some((shorter, all)))
}

pub(super) fn check_key_lengths(spec: &'static Spec, argv: Argv<'_>) -> Result<(), WireError> {
    match keys_of(spec, argv).map(|at| argv[at].len()).find(|len| *len > KEY_MAX) {
        Some(len) => Err(WireError::Custom(format!(
            "ERR a key of {len} bytes is longer than the {KEY_MAX} allowed"
        ))),
        None => Ok(()),
    }
}

/// Rejects overlong keys, and writes that would not fit an empty shard, before anything is evicted
/// for them.
fn check_fits(
    replica: Option<&Arc<Replica>>,
    len_bytes: usize,
    commands: &[(&'static Spec, Argv<'_>)],
) -> Result<(), WireError> {
    commands.iter().try_for_each(|(spec, argv)| check_key_lengths(spec, *argv))?;
    // Without a local replica, the leader checks the size.
    let Some(replica) = replica else { return Ok(()) };
    let engine = replica.read_data();
    // The logged limit of an idle shard may be out of date.
    let budget = replica.budget();
    let max_bytes = budget.map(|it| it.node_bytes).or(engine.store().content_bytes_max());
    let fits = max_bytes.is_none_or(|max_bytes| len_bytes as u64 <= max_bytes);
    if fits { Ok(()) } else { Err(WireError::OutOfMemory) }
}

/// Chooses the arguments to stage for each command, largest first. Keys and the arguments of reads
/// must stay inline. Returns `None` if the rest is still too large.
fn positions(commands: &[(&'static Spec, Argv<'_>)]) -> Option<Vec<Vec<usize>>> {
    THRESHOLD_BYTES.iter().find_map(|&least| {
        let chosen: Vec<Vec<usize>> =
            commands.iter().map(|(spec, argv)| longest(spec, *argv, least)).collect();
        let kept = |((_, argv), chosen): (&(_, Argv<'_>), &Vec<usize>)| {
            let staged: usize = chosen.iter().map(|&position| argv[position].len()).sum();
            argv.total_bytes() - staged + argv.len() * 4 + chosen.len() * 8
        };
        let kept: usize = commands.iter().zip(&chosen).map(kept).sum();
        (kept <= OPERATION_BYTES).then_some(chosen)
    })
}

/// Returns the positions of a write's non-key arguments of at least `least` bytes.
fn longest(spec: &'static Spec, argv: Argv<'_>, least: usize) -> Vec<usize> {
    if spec.answered_by != AnsweredBy::Write || argv.total_bytes() < least {
        return Vec::new();
    }
    let mut is_key = vec![false; argv.len()];
    keys_of(spec, argv).for_each(|position| is_key[position] = true);
    let long = argv.iter().enumerate().skip(1).filter(|(_, arg)| arg.len() >= least);
    long.map(|(position, _)| position).filter(|&at| !is_key[at]).collect()
}

async fn stage(client: &mut ShardClient<'_>, id: u64, arg: &[u8]) -> Result<(), WireError> {
    let in_place =
        client.local().filter(|replica| replica.is_standalone() && replica.log().is_immediate());
    let bytes_at_once = if in_place.is_some() {
        INLINE_CHUNK_BYTES
    } else {
        STAGE_CHUNK_BYTES * CHUNKS_PER_PROPOSAL
    };
    let mut replies = Vec::new();
    for (bytes, offset) in arg.chunks(bytes_at_once).zip((0..).step_by(bytes_at_once)) {
        let piece = StageChunk { id, offset, bytes };
        replies.clear();
        let mut w = Writer::new(&mut replies, Proto::Resp2);
        if !in_place.is_some_and(|replica| replica.try_stage_directly(piece, &mut w)) {
            push_chunks(&mut client.batch(), piece);
            client.run().await;
            if client.is_lost() {
                // The caller reports the unknown outcome. Further chunks would be discarded.
                break;
            }
            client.batch().take_replies(&mut replies);
        }
        first_error(&replies)?;
        if in_place.is_some() {
            // Nothing above yielded, so let the thread poll its other sockets.
            yield_now().await;
        }
    }
    Ok(())
}

/// Adds the operations that stage these bytes to an empty batch.
fn push_chunks(batch: &mut Batch, StageChunk { id, offset, bytes }: StageChunk<'_>) {
    for (piece, offset) in
        bytes.chunks(STAGE_CHUNK_BYTES).zip((offset..).step_by(STAGE_CHUNK_BYTES))
    {
        batch.push_encoded(CommandId::InternalStage.spec(), |out| {
            // Reserve space for all chunks, to avoid reallocation.
            out.reserve((bytes.len() + CHUNKS_PER_PROPOSAL * HEAD_BYTES).saturating_sub(out.len()));
            encode_stage(out, id, offset, piece);
        });
    }
}

/// Drops stages that no operation will reference.
pub async fn drop_stages(client: &mut ShardClient<'_>, staged: &[(usize, u64)]) {
    if staged.is_empty() {
        return;
    }
    let ids: Vec<u64> = staged.iter().map(|(_, id)| *id).collect();
    let spec = CommandId::InternalDropStages.spec();
    client.batch().push_encoded(spec, |out| encode_drop_stages(out, &ids));
    client.run().await;
    // On failure, the leader drops them later.
    client.batch().take_replies(&mut Vec::new());
}

/// Returns the first error in `replies`, which must contain no bulk strings.
fn first_error(replies: &[u8]) -> Result<(), WireError> {
    let mut lines = replies.split(|byte| *byte == b'\n');
    match lines.find_map(|line| line.strip_prefix(b"-")) {
        Some(text) => Err(WireError::Custom(String::from_utf8_lossy(text).trim_end().to_owned())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn staged(command: CommandId, lens: &[usize]) -> Option<Vec<usize>> {
        let args: Vec<Vec<u8>> = lens.iter().map(|len| vec![b'x'; *len]).collect();
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let mut all = positions(&[(command.spec(), Argv::from(&args[..]))])?;
        all.pop()
    }

    #[test]
    fn the_longest_arguments_are_staged_and_keys_never() {
        const MB: usize = 1 << 20;
        assert_eq!(staged(CommandId::Set, &[3, 9, 5 * MB]), Some(vec![2]));
        assert_eq!(staged(CommandId::Set, &[3, 2 * MB, 3 * MB]), Some(vec![2]));
        assert_eq!(staged(CommandId::Set, &[3, 5 * MB, 3]), None, "a key that long has no place");
        assert_eq!(staged(CommandId::MSet, &[4, 1, 2 * MB, 1, 100]), Some(vec![2]));
        let many = [vec![4], [1, 100_000].repeat(60)].concat();
        assert_eq!(staged(CommandId::MSet, &many).map(|all| all.len()), Some(60));
        let tiny = [vec![4], [100, 100].repeat(30_000)].concat();
        assert_eq!(staged(CommandId::MSet, &tiny), None);
    }

    #[test]
    fn the_first_error_is_found_among_numbers() {
        assert_eq!(first_error(b":1\r\n:2\r\n"), Ok(()));
        let error = first_error(b":1\r\n-OOM full\r\n-ERR x\r\n").expect_err("an error");
        assert_eq!(error.text(), "OOM full");
    }
}
