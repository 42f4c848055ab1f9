//! The limits of a tenant's connection: it waits for its turn, is charged for its commands, and keeps only so much.

use std::cell::Cell;
use std::sync::Arc;

use cairn_protocol::WireError;
use cairn_protocol::command::blocking::may_wait;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;

use super::thread::Scratch;
use super::{Connection, Gone, Requests};
use crate::server::acl::tenant::check_arguments;
use crate::server::clients::account::{Account, Count, KEPT_NAME_BYTES};
use crate::server::clients::pace::TURN_NS;
use crate::server::messages::tracking::Mode;
use crate::shard::batch::Batch;

/// Requests of a tenant's connection in one turn.
pub(super) const TURN_REQUESTS: usize = 64;
/// The charges for work that nobody times: a turn's system calls, a request's decoding, and copies.
const CALLS_NS: u64 = 5000;
const REQUEST_NS: u64 = 300;
const BYTES_PER_NS: usize = 2;
/// The bytes of all patterns of a tenant on one node: each message is matched against them.
const PATTERN_BYTES_MAX: usize = 32 << 10;
/// The bytes of a connection's name, and of its prefixes for tracking, which are compared in pairs.
const NAME_BYTES_MAX: usize = 4 << 10;

/// The processor time of a connection's turn.
#[derive(Debug, Default)]
pub(super) struct Spent {
    ns: Cell<u64>,
    /// The part that counted before it was spent.
    expected_ns: Cell<u64>,
    /// The part since it has last asked for its turn.
    unpaced_ns: Cell<u64>,
}

/// Gives back what a turn has not needed, also if its client goes.
struct Turn<'a>(&'a mut Connection, Arc<Account>);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.1.charge(0, self.0.spent.expected_ns.take());
        self.0.spent.unpaced_ns.set(0);
    }
}

impl Connection {
    /// Runs requests of so many bytes once their tenant has its turn. They are expected to take as long as the last.
    pub(super) async fn run_in_turn(
        &mut self,
        account: Arc<Account>,
        scratch: &mut Scratch,
        (requests, bytes): (Requests<'_>, usize),
    ) -> Result<(), Gone> {
        let (ops, expected_ns) = (requests.len() as u64, self.spent.ns.take());
        account.add(Count::BytesIn, bytes as u64);
        self.await_turn(&account, scratch, ops, expected_ns).await?;
        self.spent.expected_ns.set(expected_ns);
        self.charge(CALLS_NS + ops * REQUEST_NS + (bytes / BYTES_PER_NS) as u64);
        let turn = Turn(self, account);
        turn.0.run_requests(scratch, requests).await
    }

    /// Waits until a tenant may go on. No command may be pending.
    pub(super) async fn await_turn(
        &self,
        account: &Account,
        scratch: &mut Scratch,
        ops: u64,
        expected_ns: u64,
    ) -> Result<(), Gone> {
        self.spent.unpaced_ns.set(0);
        if account.try_begin(ops, expected_ns) {
            return Ok(());
        }
        Box::pin(async {
            self.socket.flush(&mut scratch.out).await?;
            self.socket.attend(account.begin(ops, expected_ns, &self.thread.shared.stop)).await
        })
        .await
    }

    /// Charges processor time to its tenant, if it has one.
    #[inline]
    pub(super) fn charge(&self, nanos: u64) {
        if let Some(account) = self.session.account() {
            let counted_ns = self.spent.expected_ns.get().min(nanos);
            self.spent.expected_ns.update(|ns| ns - counted_ns);
            self.spent.ns.update(|ns| ns + nanos);
            self.spent.unpaced_ns.update(|ns| ns + nanos);
            account.charge(nanos, counted_ns);
        }
    }

    /// Whether its tenant has to let others go first. Commands that may take long ask this behind them.
    #[inline]
    pub(super) fn has_used_turn(&self) -> bool {
        self.spent.unpaced_ns.get() > TURN_NS as u64
    }

    /// Lets others go first between two of the server's commands in a tenant's transaction, whose reply has so many
    /// bytes by now. The connection is closed if those are too many.
    pub(super) async fn pace_transaction(&self, reply_bytes: usize) -> Result<(), Gone> {
        let Some(account) = self.session.account() else { return Ok(()) };
        self.client.note_query(reply_bytes);
        account.recount(&self.client);
        if !self.client.is_killed() && self.has_used_turn() {
            self.spent.unpaced_ns.set(0);
            Box::pin(account.begin(0, 0, &self.thread.shared.stop)).await;
        }
        if self.client.is_killed() { Err(Gone) } else { Ok(()) }
    }

    /// Counts the commands of a batch that a limit of its tenant has refused.
    #[inline]
    pub(super) fn note_refusals(&self, batch: &Batch) {
        let Some(account) = self.session.account() else { return };
        for (_, code) in batch.failed() {
            match code.as_str() {
                "OOM" | "SNAPSHOTLIMIT" => account.refuse("memory"),
                "TIMELIMIT" => account.refuse("time"),
                _ => {}
            }
        }
    }

    /// Notes what the connection keeps between its commands.
    #[inline]
    pub(super) fn note_kept(&self) {
        let awaited: usize = self.waits_for.iter().map(|word| word.len() + KEPT_NAME_BYTES).sum();
        self.client.note_kept(self.session.kept_bytes() + awaited);
        if let Some(account) = self.session.account() {
            account.recount(&self.client);
        }
    }

    /// Refuses a tenant's command that would have the node keep too much.
    pub(super) fn check_limits(
        &self,
        account: &Account,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<(), WireError> {
        use CommandId as Id;
        check_arguments(spec, argv)?;
        let is_queued = self.session.queue.is_some() && spec.timing.is_queued();
        let at_most = |had_bytes: usize, most: usize, what: &str| match had_bytes
            + argv.total_bytes()
            <= most
        {
            true => Ok(()),
            false => Err(WireError::Custom(format!("ERR a tenant has {most} bytes for {what}"))),
        };
        let names = match spec.id {
            // The commands behind a login would be executed for another user than they were judged for.
            Id::Auth | Id::Hello | Id::ConfigSet | Id::PSubscribe if is_queued => {
                return Err(WireError::Static("ERR Command not allowed inside a transaction"));
            }
            Id::PSubscribe => {
                let had_bytes = self.thread.shared.pubsub.pattern_bytes(account.limits().db);
                at_most(had_bytes, PATTERN_BYTES_MAX, "all its patterns on a node")?;
                argv.len()
            }
            Id::ClientSetName | Id::ClientSetInfo | Id::Hello => {
                at_most(0, NAME_BYTES_MAX, "a client's name").map(|()| 0)?
            }
            Id::ClientTracking if argv.len() > 3 => {
                let had_bytes =
                    match self.session.tracked.as_ref().map(|it| &it.tracker.wishes.mode) {
                        Some(Mode::Broadcast(prefixes)) => prefixes.iter().map(|it| it.len()).sum(),
                        _ => 0,
                    };
                let queued_bytes =
                    self.session.queue.as_ref().map_or(0, |queue| queue.server_bytes());
                at_most(had_bytes + queued_bytes, NAME_BYTES_MAX, "a client's prefixes")
                    .map(|()| 0)?
            }
            Id::Subscribe | Id::SSubscribe | Id::Watch => argv.len(),
            _ if may_wait(spec, argv) => argv.len(),
            _ => 0,
        };
        if names == 0 && !is_queued {
            return Ok(());
        }
        self.note_kept();
        account.check_room((argv.total_bytes() + names * KEPT_NAME_BYTES) as u64)
    }
}
