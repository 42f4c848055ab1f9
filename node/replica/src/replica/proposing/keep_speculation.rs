//! A standalone node whose log is in memory keeps the speculative writes of scripts, so they
//! execute only once.
//!
//! The engine stays locked from the first script until the entry is logged, so no client sees a
//! write that a crash could lose. The entry is an ordinary one and replays like any other.
//!
//! This path saves 30% of the CPU time of a short script (ARCHITECTURE.md, "Special paths").

use cairn_engine::{Engine, EntryApplier};
use cairn_store::GarbageMark;
use parking_lot::RwLockWriteGuard;

use super::encode_payload;
use crate::capacity::RECORD_BYTES;
use crate::replica::Replica;
use crate::replica::applying::{EntryRun, EntrySource, begin_entry};
use crate::replica::in_flight::InFlight;

/// Logs the entry if its speculative writes can be kept. Otherwise has no effect.
pub(super) fn log_speculation(
    replica: &Replica,
    engine: &Engine,
    entry: &mut InFlight,
) -> Option<EntryApplier> {
    let standalone =
        replica.raft.standalone().filter(|standalone| standalone.commits_immediately())?;
    if !engine.may_keep_speculation() || !replica.waiters.is_idle() || replica.pool.is_disk_full() {
        return None;
    }
    let mut count = 0;
    for submission in &entry.submissions {
        let batch = submission.batch();
        if !batch.is_final() || batch.write_bytes() > RECORD_BYTES {
            return None;
        }
        count += batch.write_count();
    }
    let payload = (count > 0).then(|| encode_payload(entry, count))?;
    let id = standalone.commit_now(&[&payload], payload.crc())?;
    begin_entry(replica, id, &entry.header(count)).ok()
}

/// Adopts the speculative writes as the entry's result and replies. `mark` was taken before the
/// speculation.
pub(super) fn adopt_speculation(
    replica: &Replica,
    mut engine: RwLockWriteGuard<'_, Engine>,
    applying: EntryApplier,
    entry: InFlight,
    mark: GarbageMark,
) {
    replica.executor.cover("speculations kept");
    engine.keep_speculation();
    entry.submissions.iter().for_each(|submission| submission.batch().mark_kept());
    let mut run =
        EntryRun { garbage_mark: Some(mark), ..EntryRun::new(applying, EntrySource::own(entry)) };
    // On error the replica has halted and all submissions have been notified.
    let _ = run.apply_or_roll_back(replica, engine);
}
