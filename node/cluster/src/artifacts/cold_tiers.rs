//! The directories of a node's cold tiers.
//!
//! A node removes every unreferenced file in its tiers. It therefore uses a private subdirectory of
//! each configured path, with a random name that it persists. A node with other data never sees
//! these files.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use cairn_host::{atomic_file, entropy};
use cairn_store::media::try_lock;

use super::file_store::{DIR, list, make_tier, new_draft_path};

/// The file in the data directory that lists the cold tiers, one per line.
const TIER_LIST_FILE: &str = "artifacts.cold";
/// Name prefix of a node's private subdirectory.
const DIR_PREFIX: &str = "cairn-artifacts-";

/// Returns the cold tiers last recorded by the node in `dir`.
pub(super) fn recorded_tiers(dir: &Path) -> Result<Vec<PathBuf>, String> {
    match fs::read_to_string(dir.join(TIER_LIST_FILE)) {
        Ok(note) => Ok(note.lines().map(PathBuf::from).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(format!(
            "cannot read {}: {error}; make it readable, or write the node's directories below \
             --artifacts-cold into it, one per line",
            dir.join(TIER_LIST_FILE).display()
        )),
    }
}

/// Creates, locks and records the node's subdirectory in each `given` path.
pub(super) fn claim(dir: &Path, given: &[PathBuf]) -> Result<Vec<(PathBuf, File)>, String> {
    let before = recorded_tiers(dir)?;
    let own = before.first().and_then(|tier| tier.file_name()).map(PathBuf::from);
    let own = own.unwrap_or_else(|| format!("{DIR_PREFIX}{:016x}", entropy::random_u64()).into());
    let claimed: Vec<_> =
        given.iter().map(|path| claim_one(path, &own)).collect::<Result<_, _>>()?;
    let tiers: Vec<PathBuf> = claimed.iter().map(|(tier, _)| tier.clone()).collect();
    let has_files =
        |tier: &&PathBuf| list(tier).is_ok_and(|files| files.iter().any(|(_, id, _)| id.is_some()));
    if let Some(left) = before.iter().filter(|tier| !tiers.contains(tier)).find(has_files) {
        return Err(format!(
            "{} has artifacts of this node: name the directory above it with --artifacts-cold, or move its files into \
             {} first",
            left.display(),
            dir.join(DIR).display()
        ));
    }
    if tiers != before {
        let lines: Vec<_> = tiers.iter().map(|tier| format!("{}\n", tier.display())).collect();
        atomic_file::write(&dir.join(TIER_LIST_FILE), &lines.concat())
            .map_err(|error| format!("{}: {error}", dir.join(TIER_LIST_FILE).display()))?;
    }
    Ok(claimed)
}

fn claim_one(path: &Path, own: &Path) -> Result<(PathBuf, File), String> {
    let result = make_tier(&path.join(own)).and_then(|()| {
        let tier = fs::canonicalize(path.join(own))?;
        let probe = new_draft_path(&tier);
        // Check that the directory is writable. Tolerate a full device, which must not prevent
        // startup.
        match File::create_new(&probe) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
            created => created.and_then(|_| fs::remove_file(&probe))?,
        }
        Ok((File::open(&tier)?, tier))
    });
    let (lock, tier) = result.map_err(|error| {
        format!(
            "cannot write in {}: {error}; choose another --artifacts-cold, or name it in ReadWritePaths= of the service",
            path.display()
        )
    })?;
    try_lock(&lock).map_err(|_| {
        format!("{} is named twice, or a copy of this node uses it", tier.display())
    })?;
    let others = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_left = |other: &PathBuf| {
        other
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(DIR_PREFIX.as_bytes()))
            && File::open(other).is_ok_and(|other| try_lock(&other).is_ok())
    };
    for other in others.filter(is_left) {
        tracing::warn!(
            "{} belongs to no running node: remove it if its node is permanently lost",
            other.display()
        );
    }
    Ok((tier, lock))
}
