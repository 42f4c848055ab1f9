//! The use of a database with a deadline goes into the log before a read is answered. A leader may end at any moment,
//! and the next one knows only the log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_engine::DatabaseChange;
use cairn_protocol::command::CommandId;
use cairn_store::Db;

use super::router::Router;
use crate::shard::batch::Submission;

/// A read waits so long for the log at most. Its use is then noted in the background.
const LOGGED_WITHIN: Duration = Duration::from_secs(1);
/// Databases of one proposal: about a millisecond under the lock.
const DATABASES_AT_ONCE: usize = 128;

impl Router {
    /// Returns once the log has what it must know before these databases are read here. A log that takes nothing
    /// holds up reads for a moment, and then no more until it goes on.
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
