//! Strictly serializable transactions across shards, coordinated by the client's node.
//!
//! Each attempt divides the commands by shard ([`plan`]), runs them with [`two_phase_commit`] or as
//! [`validated_reads`], and merges the replies ([`recipe`]). What no shard can execute alone has an
//! [`execution`] on this node: [`scripts`], and commands with a [`data_flow`], some of which need
//! [`copies`]. [`one_shard`] avoids all that for scripts that turn out to need a single shard.
//! [`steps`] talks to one shard, [`memory`] reserves buffers, and [`exactly_once`] answers retries.

mod copies;
mod data_flow;
mod exactly_once;
mod execution;
mod memory;
mod migrating_keys;
mod node_state;
mod one_shard;
mod plan;
mod predictions;
mod recipe;
mod restrictions;
mod script_homes;
mod scripts;
mod steps;
mod two_phase_commit;
mod validated_reads;
mod waiting;

use std::sync::Arc;
use std::time::Duration;

use cairn_engine::PART_BYTES_MAX;
use cairn_protocol::WireError;
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::Writer;
use cairn_protocol::resp::frame::replies;

use self::execution::Execution;
pub(super) use self::node_state::NodeTransactions;
use self::plan::Plan;
pub use self::restrictions::check_commands;
use cairn_host::backoff::Backoff;
use cairn_host::metrics::Counter;
use cairn_replica::batch::WatchGuard;
use cairn_replica::replica::Replica;

use super::multi_shard::Fanout;
use super::router::UnknownOutcome;

/// How long a transaction is retried while its keys are unavailable, and how long the node tries to
/// learn its outcome.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long shards wait for the first attempt's decision. This doubles when an attempt was too slow.
const PREPARED_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout grows by a millisecond for this many bytes of commands.
const BYTES_PER_MS: usize = 10_000;
/// Attempts to commit without waiting for locks.
const OPTIMISTIC_ATTEMPTS: u32 = 2;
/// From this many commands on there is only one, since some key would conflict again.
const MANY_COMMANDS: usize = 256;
/// For this long, conflicts at the deciding shard do not count. Otherwise each transaction that locks
/// a hot key would drive the next ones to lock it too.
const OPTIMISTIC_PERIOD: Duration = Duration::from_millis(500);
/// Attempts to read without locks.
const READ_ATTEMPTS: u32 = 3;

const UNAVAILABLE: &str = "TRYAGAIN the transaction's keys were migrating or locked for 30 \
                           seconds, so it was not executed: send it again";

const NOT_UPGRADED: WireError = WireError::Static(
    "CROSSSLOT this can run across shards once all nodes of the cluster run this version",
);

/// The keys that a client watches on one shard.
#[derive(Clone, Debug)]
pub struct WatchedKeys<'a> {
    /// The shard.
    pub shard: ShardId,
    /// The watch, if this node leads the shard.
    pub guard: WatchGuard,
    /// Operations that name the keys.
    pub keys: &'a [u8],
}

/// How a transaction ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// It was executed. These are its commands' replies, concatenated.
    Done(Vec<u8>),
    /// The whole reply: an error, a null because a watched key changed, or an earlier attempt's.
    Reply(Vec<u8>),
}

impl TransactionOutcome {
    /// Returns the reply to a single command.
    #[must_use]
    pub fn into_command_reply(self) -> Vec<u8> {
        let (TransactionOutcome::Done(reply) | TransactionOutcome::Reply(reply)) = self;
        reply
    }

    /// Whether the transaction took effect, possibly without all its replies.
    #[must_use]
    pub fn is_committed(&self) -> bool {
        let TransactionOutcome::Reply(reply) = self else { return true };
        String::from_utf8_lossy(reply).contains("the transaction was committed")
    }

    /// Returns the reply to EXEC.
    #[must_use]
    pub fn into_exec_reply(self) -> Vec<u8> {
        match self {
            TransactionOutcome::Done(each) => {
                [format!("*{}\r\n", replies(&each).count()).as_bytes(), &each].concat()
            }
            TransactionOutcome::Reply(reply) => reply,
        }
    }
}

/// Why an attempt or a step did not succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Failure {
    /// Another transaction or a failover interfered.
    Conflict,
    /// Keys are migrating, or a shard has given up waiting for this node.
    Misrouted,
    WatchConflict,
    /// An error for the client.
    Rejected(Vec<u8>),
    Unknown,
}

impl From<UnknownOutcome> for Failure {
    fn from(_: UnknownOutcome) -> Failure {
        Failure::Unknown
    }
}

impl From<WireError> for Failure {
    fn from(error: WireError) -> Failure {
        Failure::Rejected(error_reply(&error))
    }
}

fn error_reply(error: &WireError) -> Vec<u8> {
    let mut reply = Vec::new();
    Writer::new(&mut reply, Default::default()).error(error);
    reply
}

pub(super) fn too_large_error() -> WireError {
    WireError::Custom(format!(
        "ERR a transaction across shards can send {PART_BYTES_MAX} bytes to each shard: split it"
    ))
}

impl Fanout<'_> {
    /// Returns a replica, for its clock.
    fn any_replica(&self) -> &Arc<Replica> {
        self.shards.first().replica()
    }

    fn encode_reply(&self, write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
        let mut reply = Vec::new();
        write(&mut Writer::new(&mut reply, self.proto));
        reply
    }

    /// Executes the concatenated operations `ops` atomically, unless a watched key has changed.
    /// Dropping the future is safe: the shards then commit or abort on their own.
    ///
    /// # Errors
    /// [`UnknownOutcome`]. The transaction is still executed on all shards or on none.
    pub async fn transact(
        &self,
        ops: &[u8],
        watched: &[WatchedKeys<'_>],
    ) -> Result<TransactionOutcome, UnknownOutcome> {
        self.outcome_of(ops, self.attempt_until_timeout(ops, watched, false).await).await
    }

    /// Like [`Self::transact`], for commands that need only their order. A shard rejects them if a
    /// blocked client must be served between two of them.
    ///
    /// # Errors
    /// As [`Self::transact`].
    pub async fn transact_pipeline(
        &self,
        ops: &[u8],
    ) -> Result<TransactionOutcome, UnknownOutcome> {
        self.outcome_of(ops, self.attempt_until_timeout(ops, &[], true).await).await
    }

    async fn outcome_of(
        &self,
        ops: &[u8],
        attempted: Result<Vec<u8>, Failure>,
    ) -> Result<TransactionOutcome, UnknownOutcome> {
        let reply = match attempted {
            Ok(replies) => return Ok(TransactionOutcome::Done(replies)),
            Err(Failure::Unknown) => return Err(UnknownOutcome),
            Err(Failure::Rejected(reply)) => reply,
            Err(Failure::WatchConflict) => self.encode_reply(|w| w.null_array()),
            Err(Failure::Conflict | Failure::Misrouted) => {
                error_reply(&WireError::Static(UNAVAILABLE))
            }
        };
        Box::pin(self.abandon_transaction(ops, reply)).await
    }

    async fn attempt_until_timeout(
        &self,
        ops: &[u8],
        watched: &[WatchedKeys<'_>],
        is_pipeline: bool,
    ) -> Result<Vec<u8>, Failure> {
        let mut reserved = Box::pin(self.reserve_ahead(ops)).await?;
        let (executor, account) = (self.any_replica().executor(), self.memory.account());
        let mut timeout = self.any_replica().timeouts().scale(PREPARED_TIMEOUT, 8)
            + Duration::from_millis((ops.len() / BYTES_PER_MS) as u64);
        let (start, mut backoff, mut conflicts, mut misroutes) =
            (executor.now(), Backoff::fast(), 0, 0);
        let mut execution: Option<Box<Execution>> = None;
        loop {
            let (began, mut plan) = (executor.now(), Plan::new(self, ops, watched)?);
            plan.is_pipeline = is_pipeline;
            let needs_log =
                self.once.is_some() || !watched.is_empty() || conflicts >= READ_ATTEMPTS;
            account.forget_refusal();
            let memory = account.reservation();
            let attempt = Fanout { memory: &memory, ..*self };
            let attempted = async {
                if plan.needs_execution() {
                    let is_first = execution.is_none();
                    let execution = execution.get_or_insert_default();
                    let begun =
                        attempt.begin_execution(&mut plan, execution, ops, (is_first, !needs_log));
                    if let Some(replies) = Box::pin(begun).await? {
                        return Ok(replies);
                    }
                }
                let mut execution = execution.as_deref_mut().filter(|_| plan.needs_execution());
                if !needs_log && plan.can_validate() {
                    return attempt.read_validated(&mut plan, execution).await;
                }
                // A failed attempt would use up the watches.
                let is_optimistic = conflicts < OPTIMISTIC_ATTEMPTS
                    && (conflicts == 0 || plan.commands.len() < MANY_COMMANDS)
                    && watched.is_empty()
                    && !plan.is_exclusive;
                if is_optimistic && conflicts > 0 {
                    Box::pin(self.await_unlocked(&mut plan)).await;
                }
                let replies = attempt
                    .commit(&mut plan, execution.as_deref_mut(), is_optimistic, timeout)
                    .await?;
                if let Some(Execution { run, .. }) = execution.filter(|_| plan.has_scripts()) {
                    run.output.report(self.any_replica());
                    // The names that KEYS or SCAN finds say nothing about what is used together.
                    let keys = run.keys.iter().filter(|_| !plan.is_exclusive);
                    self.shards.note_used_together(&mut keys.map(|(db, key)| (*db, &key[..])));
                }
                Ok(replies)
            };
            let attempted = attempted.await;
            memory.set(attempted.as_ref().map_or(0, Vec::len).min(memory.bytes()));
            self.memory.absorb(memory);
            let took = executor.now() - began - plan.queued_for;
            match attempted {
                Err(Failure::Conflict)
                    if plan.was_prepared && began - start < OPTIMISTIC_PERIOD =>
                {
                    conflicts = conflicts.max(1)
                }
                Err(Failure::Conflict) if conflicts < READ_ATTEMPTS => conflicts += 1,
                Err(Failure::Conflict) => executor.sleep(backoff.next_delay()).await,
                Err(Failure::Misrouted) => {
                    misroutes += 1;
                    if misroutes > 2 {
                        Box::pin(self.delay_migrations(&plan, took)).await;
                    }
                    executor.sleep(backoff.next_delay()).await;
                    Box::pin(self.locate_migrating(&plan)).await;
                }
                // Attempts can block each other by each holding a part of the budget. Wait for all
                // that this one needs, holding none of it.
                Err(Failure::Rejected(_))
                    if watched.is_empty() && account.refused_bytes().is_some() =>
                {
                    let needed = account.refused_bytes().unwrap_or(0);
                    let total = (needed + needed / 2).min(account.budget().limit_bytes());
                    reserved.prepaid = None;
                    reserved.prepaid = Some(account.prepay(total.max(needed)).await?);
                }
                ended => return ended,
            }
            if !watched.is_empty() {
                return Err(Failure::WatchConflict);
            }
            if executor.now() - start > RETRY_TIMEOUT {
                let excess = execution.and_then(|it| it.excess_of_rounds());
                return excess.map_or(attempted, |error| Err(error.into()));
            }
            if took >= timeout / 2 {
                timeout = timeout.max(took) * 2;
            }
            self.stats.count(Counter::cross_shard_retries, 1);
        }
    }
}
