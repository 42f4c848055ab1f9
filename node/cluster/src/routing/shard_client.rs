//! A handle through which a connection, or the node itself, executes batches on a shard in
//! sequence.

use std::sync::Arc;

use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::{Argv, Limits, Value, ValueDecoder};
use cairn_replica::batch::oversized::stage_id;
use cairn_replica::batch::{Batch, Submission};
use cairn_replica::replica::Replica;
use cairn_store::Db;
use parking_lot::MutexGuard;

use super::leader_locator::Locator;
use super::router::{Router, UnknownOutcome};
use super::shards::ShardRoute;

/// A reusable submission and the route to its shard's leader.
pub struct ShardClient<'a> {
    to: Locator<'a>,
    /// The client's session id.
    session: u64,
    /// The calling thread's counters.
    stats: &'a Stats,
    submission: &'a mut Arc<Submission>,
    lost: bool,
}

impl<'a> ShardClient<'a> {
    /// Creates a client of a local shard. `session` 0 is the node itself.
    pub fn new(
        router: &'a Arc<Router>,
        session: u64,
        stats: &'a Stats,
        submission: &'a mut Arc<Submission>,
    ) -> ShardClient<'a> {
        ShardClient { to: Locator::Raft(router), session, stats, submission, lost: false }
    }

    /// Creates a client of a local or remote shard.
    pub fn to(
        route: &'a ShardRoute,
        session: u64,
        stats: &'a Stats,
        submission: &'a mut Arc<Submission>,
    ) -> ShardClient<'a> {
        ShardClient { to: route.locator(), session, stats, submission, lost: false }
    }

    /// This node's own replica of the shard, if it has one.
    pub fn local(&self) -> Option<&'a Arc<Replica>> {
        match self.to {
            Locator::Raft(router) => Some(router.replica()),
            Locator::Hints(_) => None,
        }
    }

    /// Returns the local replica, which background work always has.
    pub fn replica(&self) -> &'a Arc<Replica> {
        self.local().expect("background work runs on local replicas")
    }

    /// Locks the batch, to fill it or take its replies.
    pub fn batch(&self) -> MutexGuard<'_, Batch> {
        self.submission.batch()
    }

    /// Assigns dedup ids to a batch before it is staged, after which it cannot change.
    pub(super) fn assign_dedup_ids(&self, batch: &mut Batch) {
        self.any_local_replica().assign_dedup_ids(batch, true);
    }

    pub(super) fn new_stage_id(&self) -> u64 {
        stage_id(|| self.any_local_replica().executor().seed())
    }

    /// Returns this node's replica of the shard, falling back to its replica of another shard.
    fn any_local_replica(&self) -> &'a Arc<Replica> {
        self.to.forwarder().any_replica
    }

    /// Executes the batch. After an unknown outcome, later batches are discarded, so that their
    /// commands do not run for the submission's next user.
    pub async fn run(&mut self) {
        if self.lost {
            *self.submission = Submission::new();
            return;
        }
        let ran: Result<(), UnknownOutcome> = match self.to {
            Locator::Raft(router) => router.run(self.submission, self.session, self.stats).await,
            Locator::Hints(remote) => remote.run(self.submission, self.session, self.stats).await,
        };
        self.lost = ran.is_err();
    }

    /// Reads the hidden database at the leader, with one `command` per argument list.
    pub async fn read_hidden(
        &mut self,
        command: CommandId,
        arguments: &[&[&[u8]]],
    ) -> Option<Vec<Value>> {
        let spec = command.spec();
        for words in arguments {
            let argv = [&[spec.name.as_bytes()], *words].concat();
            self.batch().push_read(spec, Db::STAGE.0, Argv::from(&argv[..]), false);
        }
        if !arguments.is_empty() {
            self.run().await;
        }
        let (mut reply, mut values, mut at) = (Vec::new(), Vec::new(), 0);
        self.batch().take_replies(&mut reply);
        while at < reply.len() {
            let (len, value) =
                ValueDecoder::new(Limits::AUTHENTICATED).decode(&reply[at..]).ok()?;
            values.push(value.filter(|value| !matches!(value, Value::Error(_)))?);
            at += len;
        }
        (values.len() == arguments.len()).then_some(values)
    }

    /// Whether a batch's outcome is unknown.
    pub fn is_lost(&self) -> bool {
        self.lost
    }
}
