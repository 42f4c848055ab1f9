//! `cairn check`: verifies the integrity of a stopped node's files.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use cairn_cluster::artifacts::crc32_of;
use cairn_cluster::artifacts::file_store::tiers_of;
use cairn_cluster::membership::identity;
use cairn_engine::check_indexes;
use cairn_host::lock_file::LockFile;
use cairn_host::units::human_bytes;
use cairn_protocol::artifact::{Artifact, ArtifactId};
use cairn_protocol::ids::{LogIndex, ShardId, Term};
use cairn_replica::recovery::{Pairing, pairing};
use cairn_store::StoreError;
use cairn_store::check::{Report, check_file, with_read_only_file};
use cairn_store::log::{Log, LogError, Recovered};

use super::files::{Files, incoming};
use super::{Verdict, epoch_text, print_line, progress_bar};
use crate::args::CheckArgs;

/// The results of the check.
#[derive(Default)]
struct Findings {
    /// Inconsistencies that the next start repairs.
    repairs: Vec<String>,
    /// The problems found, possibly truncated.
    problems: Vec<String>,
    /// Number of problems not listed.
    unlisted: u64,
    /// The indexes that are inconsistent with their keys.
    wrong_indexes: Vec<String>,
    /// The artifacts referenced by keys.
    artifacts: BTreeMap<ArtifactId, Artifact>,
}

impl Findings {
    fn verdict(&self) -> Verdict {
        match (self.problems.is_empty() && self.wrong_indexes.is_empty(), self.repairs.is_empty()) {
            (true, true) => Verdict::Clean,
            (true, false) => Verdict::Recoverable,
            (false, _) => Verdict::Corrupt,
        }
    }

    fn print(&self) {
        self.repairs
            .iter()
            .for_each(|mend| print_line(&format!("repaired by the next start: {mend}")));
        self.problems.iter().for_each(|problem| print_line(&format!("problem: {problem}")));
        if self.unlisted > 0 {
            print_line(&format!("problem: {} more", self.unlisted));
        }
        self.wrong_indexes.iter().for_each(|wrong| print_line(&format!("problem: {wrong}")));
        match self.verdict() {
            Verdict::Clean => print_line("clean"),
            Verdict::Recoverable => print_line("intact; start the node to repair this"),
            _ if self.problems.is_empty() => print_line(
                "wrong indexes: all keys are intact, but search results do not match them; \
                 recreate each index as its line says, once for the whole cluster",
            ),
            _ => print_line(
                "damaged: keep a copy of the directory, then restore it from a backup or a peer; \
                 a node started on it serves intact data and answers CORRUPT for the rest, unless \
                 its log is damaged: then `cairn repair` shows what can be kept",
            ),
        }
    }
}

/// Verifies the pools and log of a stopped node, and prints the findings.
///
/// # Errors
/// The check could not run.
pub fn check(args: &CheckArgs) -> Result<Verdict, String> {
    let files = Files::find(&args.dir)?;
    let _lock = LockFile::acquire_read_only(&args.dir).map_err(|refusal| refusal.to_string())?;
    let mut findings = Findings::default();
    let mut pools = Vec::new();
    for (shard, pool) in files.pools() {
        if let Some(applied) = check_pool(&pool, args.deep, &mut findings)? {
            pools.push((shard, pool, applied));
        }
    }
    if let Some(log) = check_log(&files, &mut findings)? {
        for (shard, pool, applied) in pools {
            check_pair(&files, (shard, &pool), applied, &log, &mut findings);
        }
    }
    check_artifacts(args, &mut findings);
    for (path, bytes) in files.pools().iter().filter_map(|(_, pool)| incoming(pool)) {
        let size = human_bytes(bytes);
        print_line(&format!(
            "{}: {size} of an incomplete snapshot transfer; the next transfer resumes or restarts \
             it, and does not need this file",
            path.display()
        ));
    }
    findings.print();
    Ok(findings.verdict())
}

/// Checks a pool. Returns its last applied entry, or `None` if it cannot be opened.
fn check_pool(
    pool: &Path,
    deep: bool,
    findings: &mut Findings,
) -> Result<Option<(Term, LogIndex)>, String> {
    let (bar, mut progress) = progress_bar(false, "keys");
    let checked = check_file(pool, deep, &mut progress);
    bar.finish_and_clear();
    let report = match checked {
        Ok(report) => report,
        Err(error @ StoreError::Corrupt(_)) => {
            findings.problems.push(error.to_string());
            return Ok(None);
        }
        Err(error) => return Err(error.to_string()),
    };
    print_line(&format!("pool {}: {}", pool.display(), summary(&report)));
    if with_read_only_file(pool, |store| Ok(store.is_placeholder())).unwrap_or(false) {
        print_line(&placeholder_text(pool));
    }
    if deep && report.problem_count == 0 {
        check_indexes_of(pool, findings)?;
    }
    let named = report.artifacts.iter().filter(|reference| !reference.is_staged);
    findings.artifacts.extend(named.map(|reference| (reference.artifact.id, reference.artifact)));
    findings.repairs.extend(report.note);
    findings.unlisted += report.problem_count - report.problems.len() as u64;
    findings.problems.extend(report.problems);
    if report.leaked_blocks > 0 {
        let blocks = report.leaked_blocks;
        findings.problems.push(format!(
            "{blocks} blocks are marked in use but unreachable: the data is correct, but their \
             space is leaked"
        ));
    }
    Ok(Some(report.applied))
}

/// Explains why an intact pool has no keys.
pub(super) fn placeholder_text(pool: &Path) -> String {
    format!(
        "{} is a placeholder without keys: the pool was discarded for a full sync that has not \
         finished; start this node in its cluster, or use another member's directory",
        pool.display()
    )
}

/// Verifies the indexes of an intact pool against its keys.
fn check_indexes_of(pool: &Path, findings: &mut Findings) -> Result<(), String> {
    match with_read_only_file(pool, check_indexes) {
        Ok(report) if report.indexes == 0 => {}
        Ok(report) => {
            print_line(&format!("indexes: {} checked against their keys", report.indexes));
            let in_pool = |wrong| format!("{}: {wrong}", pool.display());
            findings.wrong_indexes.extend(report.wrong.iter().map(in_pool));
        }
        Err(error @ StoreError::Corrupt(_)) => findings.problems.push(error.to_string()),
        Err(error) => return Err(error.to_string()),
    }
    Ok(())
}

fn summary(report: &Report) -> String {
    format!(
        "epoch {}, {} keys, {} blocks of {} bytes, {}",
        epoch_text(report.epoch),
        report.keys,
        report.blocks,
        report.live_bytes,
        checksums_text(report.deep),
    )
}

/// Checks the file of each referenced artifact.
fn check_artifacts(args: &CheckArgs, findings: &mut Findings) {
    let artifacts = std::mem::take(&mut findings.artifacts);
    let tiers = match tiers_of(&args.dir) {
        Ok(tiers) => tiers,
        Err(why) => return findings.problems.push(why),
    };
    for (id, artifact) in &artifacts {
        let Some(path) =
            tiers.iter().map(|tier| tier.join(id.to_string())).find(|path| path.exists())
        else {
            match identity::is_in(&args.dir) {
                true => findings
                    .repairs
                    .push(format!("the artifact {id} is not here, and is fetched from the others")),
                false => {
                    findings.problems.push(format!("the file of the artifact {id} is missing"))
                }
            }
            continue;
        };
        let is_intact = File::open(&path).and_then(|file| {
            Ok(file.metadata()?.len() == artifact.len_bytes
                && (!args.deep || crc32_of(&file)? == artifact.crc32))
        });
        let why = match is_intact {
            Ok(true) => continue,
            Ok(false) => "its content has changed since it was sealed".to_owned(),
            Err(error) => error.to_string(),
        };
        let shown = path.display();
        findings.problems.push(format!(
            "{shown}: {why}; a member of a cluster fetches it again if you remove it"
        ));
    }
    if !artifacts.is_empty() {
        let bytes = human_bytes(artifacts.values().map(|artifact| artifact.len_bytes).sum());
        print_line(&format!(
            "artifacts: {} of {bytes}, {}",
            artifacts.len(),
            checksums_text(args.deep)
        ));
    }
}

fn checksums_text(deep: bool) -> &'static str {
    if deep { "checksums verified" } else { "checksums not verified (--deep does)" }
}

/// Reads the log and verifies every checksum. Returns `None` if it cannot be opened.
fn check_log(files: &Files, findings: &mut Findings) -> Result<Option<Recovered>, String> {
    let path = files.log.display();
    if !files.has_log {
        // A missing log is a problem only if the pool needs entries from it.
        print_line(&format!("log {path}: missing"));
        return Ok(Some(Recovered::default()));
    }
    match Log::inspect(&files.log) {
        Ok((recovered, segments)) => {
            let needed = segments.iter().filter(|segment| segment.is_needed).count();
            print_line(&format!(
                "log {path}: {needed} of {} segments needed, {} bytes of records, checksums verified",
                segments.len(),
                recovered.scanned_bytes
            ));
            findings.repairs.extend(recovered.cut.as_ref().map(|cut| {
                format!(
                    "{}: an incomplete batch at byte {}, which was never acknowledged",
                    cut.file, cut.offset
                )
            }));
            Ok(Some(recovered))
        }
        Err(error @ LogError::Corrupt { .. }) => {
            findings.problems.push(error.to_string());
            Ok(None)
        }
        Err(error) => Err(error.to_string()),
    }
}

fn check_pair(
    files: &Files,
    (shard, pool): (ShardId, &Path),
    applied: (Term, LogIndex),
    log: &Recovered,
    findings: &mut Findings,
) {
    let (pool, log_dir, applied_index) = (pool.display(), files.log.display(), applied.1);
    match pairing(applied, log, shard) {
        Pairing::Consistent => {}
        Pairing::PoolTooOld { first } => findings.problems.push(format!(
            "the pool {pool} holds entries up to {applied_index}, the log {log_dir} only those from \
             {first}: the pool is older than its log"
        )),
        Pairing::LogTooShort { last } => findings.problems.push(format!(
            "the log {log_dir} ends at entry {last}, the pool {pool} holds entries up to \
             {applied_index}: the log was removed, belongs to another pool, or lost its tail to a \
             power loss under --durability everysec (a start with that option accepts the last)"
        )),
    }
}
