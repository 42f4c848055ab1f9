//! Logs the access to a database with a TTL before a read is answered. A leader may fail at any
//! time, and its successor knows only the log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_engine::DatabaseChange;
use cairn_protocol::command::CommandId;
use cairn_store::Db;

use super::router::Router;
use crate::shard::batch::Submission;

/// How long a read waits for the log. After that its access is logged in the background.
const LOGGED_WITHIN: Duration = Duration::from_secs(1);
/// Databases per proposal: about a millisecond under the lock.
const DATABASES_AT_ONCE: usize = 128;

impl Router {
    /// Logs the accesses that must precede reads of these databases. A stalled log delays reads
    /// only once, until it recovers.
    pub async fn log_uses(&self, read: &[Db]) {
        if self.late_uses.lock().as_ref().is_some_and(|late| !late.is_done()) {
            return;
        }
        self.replica.stand_by_for_data().await;
        let unlogged: BTreeSet<Db> = {
            let (engine, now_ms) = (self.replica.read_data(), self.replica.wall_ms());
            read.iter().flat_map(|db| engine.unlogged_uses(*db, now_ms)).collect()
        };
        for some in Vec::from_iter(unlogged).chunks(DATABASES_AT_ONCE) {
            let (submission, spec) = (Submission::new(), CommandId::InternalDatabase.spec());
            for db in some {
                submission.batch().push_encoded(spec, |out| DatabaseChange::Use.encode(out, *db));
            }
            tokio::select! {
                biased;
                () = submission.execute(&self.replica) => {}
                () = self.rest(LOGGED_WITHIN) => {
                    *self.late_uses.lock() = Some(Arc::clone(&submission));
                    return;
                }
            }
        }
    }
}
