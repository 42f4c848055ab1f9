//! WATCH across nodes: the shard's leader must know the watched keys, since it executes EXEC.

use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::Argv;
use tokio::task::JoinHandle;

use super::caller::Caller;
use super::routes::Routes;
use super::scratch_buffers::Scratch;
use crate::routing::ShardRoute;
use crate::server::commands::{self, FollowUp};

/// Where a connection's keys are watched.
#[derive(Debug, Default)]
pub(super) struct LeaderWatch {
    /// The shard of the watched keys.
    route: Option<ShardRoute>,
    /// The version of the table that routed the first WATCH.
    table_version: u64,
    /// Another node may hold WATCH state for this client.
    is_remote: bool,
    /// The task that clears the WATCH state on that node.
    unwatch_task: Option<JoinHandle<()>>,
}

impl LeaderWatch {
    pub(super) fn route(&self) -> Option<&ShardRoute> {
        self.route.as_ref()
    }

    /// Whether the watched keys may have moved to another shard, and changed there unnoticed.
    pub(super) fn may_have_migrated(&self, routes: &Routes) -> bool {
        routes.table_version() != self.table_version
            || routes.table().is_some_and(|table| table.is_moving)
    }

    pub(super) fn has_unwatch_task(&self) -> bool {
        self.unwatch_task.as_ref().is_some_and(|task| !task.is_finished())
    }

    /// Records that the leader has cleared the watches itself.
    pub(super) fn mark_cleared(&mut self) {
        self.is_remote = false;
    }

    /// Runs WATCH locally and on the shard's leader.
    pub(super) async fn add(
        &mut self,
        caller: &mut Caller,
        routes: &Routes,
        scratch: &mut Scratch,
        argv: Argv<'_>,
    ) -> FollowUp {
        let (shard, spec) = (routes.current_route(), CommandId::Watch.spec());
        if let (Some(watched), Some(watching)) = (&self.route, &mut caller.session.watching)
            && watched.shard() != shard.shard()
        {
            if self.may_have_migrated(routes) {
                watching.is_broken = true;
                caller.writer(&mut scratch.out).ok();
            } else {
                caller.writer(&mut scratch.out).error(&WireError::CrossSlot);
            }
            return FollowUp::Continue;
        }
        let first = caller.session.watching.is_none();
        if let Some(task) = self.unwatch_task.take() {
            // An earlier unwatch must not arrive after this watch.
            let _ = task.await;
        }
        let after =
            commands::execute(&mut caller.context(routes.current()), spec, argv, &mut scratch.out);
        let (session_id, db) = (caller.session_id(), caller.session.db);
        if let Some(watching) = &mut caller.session.watching
            && !shard.replica().is_some_and(|replica| replica.leads())
        {
            self.is_remote = true;
            watching.is_broken |= !shard.watch(session_id, db, argv, first).await;
        }
        self.route = Some(shard);
        if first {
            self.table_version = routes.table_version();
        }
        after
    }

    /// Clears this client's watches on the remote leader in the background. Only the next WATCH
    /// waits for that.
    #[inline]
    pub(super) fn clear_remote(&mut self, caller: &Caller) {
        if std::mem::take(&mut self.is_remote) {
            let (watched, session_id) = (self.route.take(), caller.session_id());
            let unwatch = async move {
                if let Some(route) = watched {
                    route.unwatch(session_id).await;
                }
            };
            self.unwatch_task = Some(tokio::task::spawn_local(unwatch));
        }
    }
}
