//! A lone node keeps what scripts wrote on trial, if its log lies in memory. The writes are then done once.
//!
//! The engine stays locked from the first script until the entry is in the log, so nobody sees a write that a crash
//! could take away. The entry is an ordinary one, and a replay applies it like any other.
//!
//! This path saves 30 % of the processor time of a short script (ARCHITECTURE.md, "Special paths").

use cairn_engine::{Applying, Engine};
use parking_lot::RwLockWriteGuard;

use super::payload_of;
use crate::shard::replica::Replica;
use crate::shard::replica::applying::{Run, Source, begin_entry};
use crate::shard::replica::in_flight::InFlight;
use crate::shard::room::RECORD_BYTES;

/// Puts the entry of a trial into the log, if the trial can be kept then. Else nothing has happened.
pub(super) fn log_to_keep(
    replica: &Replica,
    engine: &Engine,
    entry: &mut InFlight,
) -> Option<Applying> {
    let alone = replica.alone.get().filter(|alone| alone.agrees_at_once())?;
    // From the switch on a trial and a replay follow the same rules, whatever version the entry names.
    let may_keep = engine.may_keep_trial() && engine.store().has_fourth_engine();
    if !may_keep || !replica.waiters.is_idle() || replica.is_medium_full() {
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
    let payload = (count > 0).then(|| payload_of(replica, entry, count))?;
    let id = alone.agree_now(&[&payload], payload.crc())?;
    begin_entry(replica, id, &entry.header(count)).ok()
}

/// Has the trial count as that entry, and answers it. `dead_bytes` had died in the epoch before the trial.
pub(super) fn keep(
    replica: &Replica,
    mut engine: RwLockWriteGuard<'_, Engine>,
    applying: Applying,
    entry: InFlight,
    dead_bytes: u64,
) {
    replica.executor.cover("trials kept");
    engine.keep_trial();
    entry.submissions.iter().for_each(|submission| submission.batch().note_kept());
    let mut run = Run { dead_before: Some(dead_bytes), ..Run::new(applying, Source::own(entry)) };
    // An error has halted the replica, and has been told to all.
    let _ = run.apply_or_go_back(replica, engine);
}
