//! Writes a read's access to a database with a TTL to the log before the read is answered.
//! Otherwise a new leader would not know of the access, and could expire the database early.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_engine::DatabaseChange;
use cairn_protocol::command::CommandId;
use cairn_replica::batch::Submission;
use cairn_store::Db;

use super::router::Router;

/// How long a read waits for the log. After that its access is logged in the background.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);
/// Databases per proposal: about a millisecond under the lock.
const DATABASES_PER_BATCH: usize = 128;

impl Router {
    /// Logs the accesses that must be recorded before these databases are read. If logging times
    /// out, later reads skip it until the log recovers.
    pub async fn log_accesses(&self, read: &[Db]) {
        if self.late_accesses.lock().as_ref().is_some_and(|late| !late.is_done()) {
            return;
        }
        self.replica.wait_for_data().await;
        let unlogged: BTreeSet<Db> = {
            let (engine, now_ms) = (self.replica.read_data(), self.replica.wall_ms());
            read.iter().flat_map(|db| engine.unlogged_accesses(*db, now_ms)).collect()
        };
        for some in Vec::from_iter(unlogged).chunks(DATABASES_PER_BATCH) {
            let (submission, spec) = (Submission::new(), CommandId::InternalDatabase.spec());
            for db in some {
                submission.batch().push_encoded(spec, |out| DatabaseChange::Touch.encode(out, *db));
            }
            tokio::select! {
                biased;
                () = submission.execute(&self.replica) => {}
                () = self.sleep(LOG_TIMEOUT) => {
                    *self.late_accesses.lock() = Some(Arc::clone(&submission));
                    return;
                }
            }
        }
    }
}
