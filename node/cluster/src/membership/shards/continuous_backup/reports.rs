//! The uploaders' reports. Every node keeps them, to tell the backup's age and to retain the log.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use cairn_host::units::rfc3339;
use cairn_host::{atomic_file, host};
use cairn_protocol::ids::LogIndex;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::ShardManager;
use super::messages::{MemberRequest, Report, from_json, to_json};

/// Keeps the age across restarts, so that a dead uploader is still noticed.
const FILE: &str = "backup-status.json";
const SAVE_INTERVAL_MS: u64 = 10_000;
/// Another uploader may take over from one that has been silent this long.
const LEASE_MS: u64 = 3000;
/// How long the log is retained for a silent uploader.
const RETENTION_MS: u64 = 600_000;
/// How long the file of a deleted artifact may wait for an uploader.
const ARTIFACT_DELAY_MS_MAX: u64 = 60_000;
/// An uploader that is silent for longer counts as failed.
const SILENCE_MS_MAX: u64 = 60_000;
/// RAM that retention leaves for the next segments and for clients.
const RAM_MARGIN_BYTES: u64 = 32 << 20;
/// This much log, and the two epochs that can follow it until a purge, needs no further segment.
const FREE_LOG_BYTES: u64 = 4 << 20;
const DESTINATIONS_MAX: usize = 16;
const ERROR_CHARS_MAX: usize = 400;

/// The state of the cluster's backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// The newest moment that can be restored.
    pub restorable_ms: Option<u64>,
    /// Its age, or else the time since a continuous backup was first attempted.
    pub age_ms: Option<u64>,
    /// Whether a continuous backup is expected.
    pub is_continuous: bool,
    /// An uploader's current problem, in one line.
    pub error: Option<String>,
}

/// The reports that this node has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Received {
    restorable_ms: Option<u64>,
    continuous_since_ms: Option<u64>,
    /// The latest report for each destination, with its time.
    latest: BTreeMap<u32, (u64, Report)>,
}

/// The reports, and their copy on disk.
#[derive(Debug, Default)]
pub(in crate::membership::shards) struct Reports {
    received: Received,
    saved: Received,
    saved_ms: u64,
    /// The log that the node's free space allows it to retain.
    spare_bytes: u64,
}

impl Received {
    fn record(&mut self, mut report: Report, now_ms: u64) -> bool {
        let is_excluded = self.latest.get(&report.destination).is_some_and(|(at_ms, holder)| {
            let has_lease =
                !holder.is_last && !holder.is_stuck && now_ms.abs_diff(*at_ms) < LEASE_MS;
            let takes_over = report.has_lease && report.run > holder.run;
            has_lease && holder.run != report.run && !takes_over
        });
        if is_excluded {
            return false;
        }
        self.restorable_ms = self.restorable_ms.max(report.restorable_ms);
        if report.is_continuous {
            self.continuous_since_ms.get_or_insert(now_ms);
        } else if report.is_last {
            self.latest.remove(&report.destination);
            return true;
        }
        report.error = report.error.map(|error| {
            error.replace(char::is_control, " ").chars().take(ERROR_CHARS_MAX).collect()
        });
        self.latest.insert(report.destination, (now_ms, report));
        if self.latest.len() > DESTINATIONS_MAX {
            let oldest_ms = self.latest.values().map(|(at_ms, _)| *at_ms).min();
            self.latest.retain(|_, (at_ms, _)| Some(*at_ms) != oldest_ms);
        }
        true
    }

    fn status(&self, now_ms: u64) -> BackupStatus {
        let since_ms = self.restorable_ms.or(self.continuous_since_ms);
        BackupStatus {
            restorable_ms: self.restorable_ms,
            // A time in the future must not hide a backup that has stopped.
            age_ms: since_ms.map(|since_ms| now_ms.abs_diff(since_ms)),
            is_continuous: self.continuous_since_ms.is_some(),
            error: self.latest.values().find_map(|(at_ms, report)| {
                // The age alone would hide this while another destination works.
                let is_dead = report.is_expected() && now_ms.abs_diff(*at_ms) >= SILENCE_MS_MAX;
                let silence = || {
                    format!(
                        "an uploader has been silent since {}: restart it, or run \
                         CAIRN.BACKUP FORGET",
                        rfc3339(*at_ms)
                    )
                };
                is_dead.then(silence).or_else(|| report.error.clone())
            }),
        }
    }

    /// Returns the reports for which the log is retained.
    fn recent(&self, now_ms: u64) -> impl Iterator<Item = &Report> {
        self.latest
            .values()
            .filter_map(move |(at_ms, it)| (now_ms.abs_diff(*at_ms) < RETENTION_MS).then_some(it))
    }
}

impl Report {
    /// Whether more reports should follow.
    fn is_expected(&self) -> bool {
        self.is_continuous && !self.is_last
    }
}

impl ShardManager {
    fn wall_ms(&self) -> u64 {
        self.shards.first().replica().wall_ms()
    }

    /// Returns the state of the cluster's backups.
    pub fn backup_status(&self) -> BackupStatus {
        self.backup_reports.lock().received.status(self.wall_ms())
    }

    /// Records a report on all nodes. Returns false if another uploader has the lease.
    pub async fn report_backup(&self, report: Report) -> bool {
        self.record_report(report.clone()) && {
            let report = Report { has_lease: true, ..report };
            !self.tell_members(|| MemberRequest::Report(report.clone())).await.contains(&Ok(false))
        }
    }

    /// Makes all nodes forget about past backups.
    ///
    /// # Errors
    /// A node does not answer.
    pub async fn forget_backups(&self) -> Result<(), String> {
        self.forget_reports();
        let failure =
            self.tell_members(|| MemberRequest::Forget).await.into_iter().find_map(Result::err);
        failure
            .map_or(Ok(()), |why| Err(format!("{why}: repeat the command when all nodes are up")))
    }

    async fn tell_members(&self, request: impl Fn() -> MemberRequest) -> Vec<Result<bool, String>> {
        let members = self.shards.first().replica().members();
        let others = members.iter().filter(|member| member.node != self.shards.node());
        let calls: Vec<_> = others.map(|member| self.ask_member(member.node, request())).collect();
        join_all(calls).await.into_iter().map(|reply| Ok(reply?.0)).collect()
    }

    pub(super) fn record_report(&self, report: Report) -> bool {
        let mut reports = self.backup_reports.lock();
        if report.is_last {
            reports.saved_ms = 0;
        }
        let is_accepted = reports.received.record(report, self.wall_ms());
        self.retain_logs(&reports);
        is_accepted
    }

    pub(super) fn forget_reports(&self) {
        let mut reports = self.backup_reports.lock();
        (reports.received, reports.saved_ms) = Default::default();
    }

    fn retain_logs(&self, reports: &Reports) {
        for router in self.shards.local() {
            let shard = router.replica().shard().0;
            let latest = reports.received.recent(self.wall_ms());
            let from = latest.map(|it| it.uploaded.get(&shard).copied().unwrap_or(0)).min();
            router.replica().retain_for_backup(from.map(LogIndex), reports.spare_bytes);
        }
    }

    /// Loads the reports that an earlier run has saved in `dir`.
    pub fn load_backup_reports(&self, dir: &Path) {
        let saved = std::fs::read(dir.join(FILE)).ok().and_then(|json| from_json(&json).ok());
        let saved: Received = saved.unwrap_or_default();
        let spare_bytes = self.spare_log_bytes(dir);
        let reports = Reports { received: saved.clone(), saved, saved_ms: 0, spare_bytes };
        self.retain_logs(&reports);
        *self.backup_reports.lock() = reports;
    }

    /// Expires reports and saves them in `dir`, at once if `is_final`. Blocks; call it every second.
    pub fn maintain_backup_reports(&self, dir: &Path, is_final: bool) {
        let (now_ms, spare_bytes) = (self.wall_ms(), self.spare_log_bytes(dir));
        let mut reports = self.backup_reports.lock();
        reports.spare_bytes = spare_bytes;
        reports
            .received
            .latest
            .retain(|_, (at_ms, it)| it.is_expected() || now_ms.abs_diff(*at_ms) < RETENTION_MS);
        self.retain_logs(&reports);
        let is_due = is_final || now_ms.abs_diff(reports.saved_ms) >= SAVE_INTERVAL_MS;
        if is_due && reports.saved != reports.received {
            (reports.saved, reports.saved_ms) = (reports.received.clone(), now_ms);
            let json = to_json(&reports.saved);
            drop(reports);
            if let Err(error) = atomic_file::write(&dir.join(FILE), &String::from_utf8_lossy(&json))
            {
                tracing::warn!("cannot save the backup's age in {}: {error}", dir.display());
            }
        }
    }

    /// Returns the age up to which an artifact may not have been uploaded yet.
    pub fn backup_lag(&self) -> Duration {
        let (now_ms, reports) = (self.wall_ms(), self.backup_reports.lock());
        let oldest_ms = reports.received.recent(now_ms).map(|it| it.restorable_ms).min();
        let lag_ms = oldest_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms.unwrap_or(0)));
        Duration::from_millis(lag_ms.min(ARTIFACT_DELAY_MS_MAX))
    }

    /// Returns half of the free space. The log grows by whole segments, and on all nodes at once, so
    /// without ample RAM it must stay within those that it has.
    fn spare_log_bytes(&self, dir: &Path) -> u64 {
        let ram_bytes = self.shards.first().replica().free_ram_bytes().unwrap_or(u64::MAX);
        let in_ram_bytes = (ram_bytes.saturating_sub(RAM_MARGIN_BYTES) / 2).max(FREE_LOG_BYTES);
        in_ram_bytes.min(host::free_bytes(dir).unwrap_or(u64::MAX) / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_passes_on_after_silence_and_does_not_return() {
        let report =
            |run, has_lease| Report { run, has_lease, is_continuous: true, ..Report::default() };
        let mut received = Received::default();
        assert!(received.record(report(1, false), 0));
        assert!(!received.record(report(2, false), LEASE_MS - 1));
        assert!(received.record(report(2, false), LEASE_MS));
        assert!(!received.record(report(1, true), LEASE_MS));
        assert!(received.record(Report { is_last: true, ..report(2, true) }, LEASE_MS));
        assert!(received.record(report(3, false), LEASE_MS));
        assert_eq!(received.status(5000).age_ms, Some(5000), "nothing was ever uploaded");
    }

    #[test]
    fn a_working_destination_does_not_hide_a_dead_one() {
        let report = |destination| Report { destination, is_continuous: true, ..Report::default() };
        let mut received = Received::default();
        received.record(report(1), 0);
        received.record(report(2), SILENCE_MS_MAX);
        assert!(received.status(SILENCE_MS_MAX).error.is_some_and(|it| it.contains("silent")));
        received.record(Report { is_stuck: true, ..report(1) }, SILENCE_MS_MAX);
        assert!(received.record(Report { run: 1, ..report(1) }, SILENCE_MS_MAX));
        assert_eq!(received.status(SILENCE_MS_MAX).error, None);
    }
}
