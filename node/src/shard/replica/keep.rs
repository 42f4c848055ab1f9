//! A lone node keeps what scripts wrote on trial, if its log lies in memory. The writes are then done once.
//!
//! The engine stays locked from the first script until the entry is in the log, so nobody sees a write that a crash
//! could take away. The entry is an ordinary one, and a replay applies it like any other.

use cairn_engine::Engine;
use cairn_store::log::LogId;
use parking_lot::RwLockWriteGuard;

use super::Replica;
use super::long_entry::RECORD_BYTES;
use super::propose::InFlight;

impl Replica {
    /// Puts the entry of a trial into the log, if the trial can be kept then. Else nothing has happened.
    pub(super) fn log_to_keep(&self, engine: &Engine, entry: &mut InFlight) -> Option<LogId> {
        let alone = self.alone.get().filter(|alone| alone.agrees_at_once())?;
        if !engine.may_keep_trial() || !self.waiters.is_idle() || self.is_medium_full() {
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
        // A replay must do what the trial did.
        entry.engine_version = self.engine_version();
        (count > 0).then(|| alone.agree_now(&[&self.payload_of(entry, count)]))?
    }

    /// Has the trial count as that entry, and answers it. `dead_bytes` had died in the epoch before the trial.
    pub(super) fn keep(
        &self,
        mut engine: RwLockWriteGuard<'_, Engine>,
        id: LogId,
        entry: &InFlight,
        dead_bytes: u64,
    ) {
        engine.keep_trial();
        entry.submissions.iter().for_each(|submission| submission.batch().note_kept());
        // An error has halted the replica, and has been told to all.
        if self.apply_under(engine, id, entry, dead_bytes).is_ok() {
            self.note_applied(id.term, id.index);
        }
    }
}
