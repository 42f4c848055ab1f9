//! Space reservation for new files, and moves between tiers.
//!
//! A new file goes to the highest tier that has space or can free some by demoting its least
//! recently read files. A file that was read twice is promoted, displacing files last read before
//! both reads. A file with readers is not demoted, since that would free no space.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use cairn_host::host;
use cairn_host::units::human_bytes;
use cairn_protocol::artifact::ArtifactId;
use cairn_replica::disk_budget::DiskBudget;

use super::file_store::{FileEntry, FileStore, install_file, make_tier, new_draft_path};

/// Maximum files per node. The list of their ids must fit in one message.
const FILES_MAX: usize = 100_000;
/// Artifacts leave an eighth of a device free for the log and other users, capped at this.
const HEADROOM_BYTES: u64 = 256 << 20;

/// Which files may be demoted to free space.
#[derive(Clone, Copy)]
enum Demotable {
    Any,
    ReadBefore(Instant),
}

impl FileStore {
    /// Reserves `len_bytes` and calls `make` to create the draft at the chosen path. `is_allocated`
    /// means that the file already exists on the hot tier's device: it needs no more space there,
    /// and cannot go to another tier.
    pub(super) fn reserve(
        &self,
        len_bytes: u64,
        is_allocated: bool,
        make: impl FnOnce(&Path) -> Result<(), String>,
    ) -> Result<PathBuf, String> {
        self.remove_abandoned();
        if self.index.lock().files.len() >= FILES_MAX {
            return Err(format!(
                "OOM this node has {FILES_MAX} artifacts, the maximum: delete some"
            ));
        }
        make_tier(&self.tiers[0])
            .map_err(|error| format!("ERR {}: {error}", self.tiers[0].display()))?;
        let new = (len_bytes, is_allocated);
        let path = self.try_reserve(0, new).or_else(|| {
            let _move_guard = self.move_lock.lock();
            let tiers = 0..if is_allocated { 1 } else { self.tiers.len() };
            let mut with_space = tiers.filter(|tier| self.make_space(*tier, new, Demotable::Any));
            with_space.find_map(|tier| self.try_reserve(tier, new))
        });
        let path = path.ok_or_else(|| self.no_space_error(len_bytes, is_allocated))?;
        let created = make(&path);
        let mut index = self.index.lock();
        index.reserved_bytes -= len_bytes;
        if created.is_err() {
            index.drafts.remove(&path);
            index.abandoned.push(path.clone());
        }
        created.map(|()| path)
    }

    /// Records a reservation in `tier` if it has enough free space.
    fn try_reserve(&self, tier: usize, new: (u64, bool)) -> Option<PathBuf> {
        let _reserve_guard = self.reserve_lock.lock();
        if self.shortfall_bytes(tier, new) > 0 {
            return None;
        }
        let (path, mut index) = (new_draft_path(&self.tiers[tier]), self.index.lock());
        index.reserved_bytes = index.reserved_bytes.checked_add(new.0)?;
        index.drafts.insert(path.clone(), (tier, new.0));
        Some(path)
    }

    /// Replaces the draft at `path` with a copy that no other process has opened.
    pub(super) fn replace_with_copy(&self, path: &Path) -> io::Result<()> {
        let (tier, len_bytes) = self.index.lock().drafts.get(path).copied().unwrap_or_default();
        {
            let _reserve_guard = self.reserve_lock.lock();
            if self.spare_bytes(tier) < len_bytes {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "it must be copied to be sealed here",
                ));
            }
            self.index.lock().reserved_bytes += len_bytes;
        }
        let unfinished = new_draft_path(&self.tiers[tier]);
        let copied = create(&unfinished).and_then(|mut copy| {
            io::copy(&mut io::Read::take(File::open(path)?, len_bytes), &mut copy)?;
            std::fs::rename(&unfinished, path)
        });
        let mut index = self.index.lock();
        index.reserved_bytes -= len_bytes;
        index.abandoned.extend(copied.is_err().then_some(unfinished));
        copied
    }

    /// Returns the space on a tier's device that is still available to artifacts.
    fn spare_bytes(&self, tier: usize) -> u64 {
        let Ok(space) = host::disk_space(&self.tiers[tier]) else { return 0 };
        let shares =
            self.tiers[0].parent().filter(|_| tier == 0).and_then(|dir| DiskBudget::of(dir).ok());
        let after_pools = shares
            .map_or(u64::MAX, |shares| shares.usable_bytes.saturating_sub(self.bounds.pools_bytes));
        let kept_bytes = HEADROOM_BYTES
            .min(space.total_bytes / 8)
            .saturating_add(self.index.lock().reserved_bytes);
        space.free_bytes.min(after_pools).saturating_sub(kept_bytes)
    }

    fn no_space_error(&self, len_bytes: u64, is_allocated: bool) -> String {
        let why = match self.bounds.hot_limit_bytes {
            Some(limit) if is_allocated || self.over_limit_bytes(len_bytes) > 0 => format!(
                "the limit on this node is {} (--artifacts-size), and artifacts use {}",
                human_bytes(limit),
                human_bytes(self.used_bytes(0))
            ),
            _ => format!(
                "{} has {} to spare beyond the space reserved for the pool (--memory)",
                self.tiers[0].display(),
                human_bytes(self.spare_bytes(0))
            ),
        };
        format!(
            "OOM no space for an artifact of {}: {why}. Delete some, which frees their space \
             within seconds, or give the node more capacity or another tier (--artifacts-cold)",
            human_bytes(len_bytes)
        )
    }

    fn used_bytes(&self, tier: usize) -> u64 {
        let index = self.index.lock();
        let drafts = index.drafts.values().filter(|(at, _)| *at == tier);
        index.sums[tier].bytes + drafts.map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// Returns how far adding `len_bytes` would put the hot tier over its limit.
    fn over_limit_bytes(&self, len_bytes: u64) -> u64 {
        self.bounds
            .hot_limit_bytes
            .map_or(0, |limit| self.used_bytes(0).saturating_add(len_bytes).saturating_sub(limit))
    }

    /// Returns how many bytes must be freed in a tier for a file to fit.
    fn shortfall_bytes(&self, tier: usize, (len_bytes, is_allocated): (u64, bool)) -> u64 {
        let device_shortfall =
            if is_allocated { 0 } else { len_bytes.saturating_sub(self.spare_bytes(tier)) };
        device_shortfall.max(if tier == 0 { self.over_limit_bytes(len_bytes) } else { 0 })
    }

    /// Demotes files until a new one fits. Returns false if that is impossible.
    fn make_space(&self, tier: usize, new: (u64, bool), demotable: Demotable) -> bool {
        let short_bytes = self.shortfall_bytes(tier, new);
        if short_bytes == 0 {
            return true;
        }
        let lower = tier + 1..self.tiers.len();
        let leaving =
            if lower.is_empty() { None } else { self.least_used(tier, short_bytes, demotable) };
        let move_down = |(id, len_bytes)| {
            let to =
                lower.clone().find(|to| self.make_space(*to, (len_bytes, false), Demotable::Any));
            to.is_some_and(|to| self.move_to(id, to))
        };
        leaving.is_some_and(|leaving| leaving.into_iter().all(move_down))
            && self.shortfall_bytes(tier, new) == 0
    }

    /// Returns the files to demote, with their sizes, or `None` if they would free less than
    /// `bytes`.
    fn least_used(
        &self,
        tier: usize,
        bytes: u64,
        demotable: Demotable,
    ) -> Option<Vec<(ArtifactId, u64)>> {
        let may_go = |entry: &FileEntry| match demotable {
            Demotable::Any => true,
            Demotable::ReadBefore(then) => entry.used[0].is_none_or(|used| used < then),
        };
        let mut files: Vec<_> = {
            let index = self.index.lock();
            let files = index.files.iter().filter(|(_, entry)| entry.tier == tier && may_go(entry));
            files.map(|(id, it)| (it.used[0].unwrap_or(it.wanted), *id, it.len_bytes)).collect()
        };
        files.sort_unstable();
        let (mut leaving, mut freed_bytes) = (Vec::new(), 0);
        for (_, id, len_bytes) in files {
            if self.has_readers(&self.path_lock.lock(), tier, id) {
                continue;
            }
            leaving.push((id, len_bytes));
            freed_bytes += len_bytes;
            if freed_bytes >= bytes {
                return Some(leaving);
            }
        }
        None
    }

    /// Copies a file to another tier and removes the original. Returns whether it moved.
    fn move_to(&self, id: ArtifactId, tier: usize) -> bool {
        let Some((from, checks)) = self.tier_of(id).zip(self.checks_of(id)) else { return false };
        let (unfinished, old, new) =
            (new_draft_path(&self.tiers[tier]), self.path(from, id), self.path(tier, id));
        let copied = create(&unfinished).and_then(|mut copy| {
            io::copy(&mut File::open(&old)?, &mut copy)?;
            install_file(&copy, &unfinished, id)
        });
        if let Err(error) = &copied {
            tracing::warn!(
                "{} cannot be moved to {}: {error}",
                old.display(),
                self.tiers[tier].display()
            );
        }
        let path_lock = self.path_lock.lock();
        // A reader may have opened it meanwhile. After a promotion, that reader keeps the old file.
        let moves = copied.is_ok() && (tier < from || !self.has_readers(&path_lock, from, id));
        let is_same = self.checks_of(id).is_some_and(|now| Arc::ptr_eq(&now, &checks));
        let mut index = self.index.lock();
        let entry = index.files.get(&id).filter(|_| moves && is_same).cloned();
        let is_moved = entry.is_some();
        if let Some(mut entry) = entry {
            (entry.tier, entry.used[1]) = (tier, None);
            index.insert(id, entry);
        }
        index.abandoned.push(unfinished);
        drop(index);
        // Remove the original if the file moved, and otherwise the copy. But keep the copy's path
        // if the artifact was meanwhile refetched into the target tier.
        if is_moved || self.tier_of(id) != Some(tier) {
            self.abandon(&path_lock, if is_moved { &old } else { &new });
        }
        drop(path_lock);
        self.remove_abandoned();
        is_moved
    }

    /// Promotes one file that has been read twice, if space can be found.
    pub(super) fn promote(&self) {
        let _move_guard = self.move_lock.lock();
        let (id, entry, first_use) = {
            let mut index = self.index.lock();
            let read_twice = index.files.iter_mut().filter(|(_, entry)| entry.tier > 0);
            let Some((id, entry)) = read_twice.max_by_key(|(_, entry)| entry.used[1]) else {
                return;
            };
            // Clear the earlier read time, so that a failed promotion is retried only after another
            // read.
            let Some(first_use) = entry.used[1].take() else { return };
            (*id, entry.clone(), first_use)
        };
        let _ = make_tier(&self.tiers[0]);
        // Pin the file so that it is not demoted itself.
        let _reader = self.pin_file(id);
        let fits = |tier: &usize| {
            self.make_space(*tier, (entry.len_bytes, false), Demotable::ReadBefore(first_use))
        };
        if let Some(tier) = (0..entry.tier).find(fits) {
            self.move_to(id, tier);
        }
    }
}

/// Creates an empty file accessible only to its owner.
pub(super) fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::artifacts::Draft;
    use crate::artifacts::file_store::{HotTierLimits, Requester};

    /// Opens a store whose hot tier holds two files of 100 bytes.
    fn open_store(dir: &Path, has_cold: bool) -> Arc<FileStore> {
        let cold: Vec<_> = has_cold.then(|| dir.join("cold")).into_iter().collect();
        Arc::new(
            FileStore::open(
                dir,
                &cold,
                HotTierLimits { hot_limit_bytes: Some(200), pools_bytes: 0 },
            )
            .expect("a file store"),
        )
    }

    fn put(store: &Arc<FileStore>, byte: u8) -> Result<ArtifactId, String> {
        let draft = Draft::create(store, 100)?;
        draft.write(0, &[byte; 100])?;
        draft.seal().map(|artifact| artifact.id)
    }

    fn read(store: &FileStore, id: ArtifactId) -> File {
        store.open_file(id, Requester::Client).expect("it opens").expect("it exists").0
    }

    /// Unlocks explicitly, because a child forked by another test would briefly keep the lock.
    fn read_and_unlock(store: &FileStore, id: ArtifactId) {
        read(store, id).unlock().expect("it was locked");
    }

    #[test]
    fn a_full_hot_tier_rejects_files_without_a_cold_tier() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = open_store(dir.path(), false);
        let draft = Draft::create(&store, 100).expect("enough capacity");
        put(&store, 1).expect("enough capacity");
        assert!(
            put(&store, 2)
                .is_err_and(|why| why.starts_with("OOM") && why.contains("--artifacts-size"))
        );
        drop(draft);
        put(&store, 2).expect("enough capacity");
        assert_eq!(std::fs::read_dir(&store.tiers[0]).expect("the tier").count(), 2);
    }

    #[test]
    fn files_move_by_use_and_never_under_a_reader() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = open_store(dir.path(), true);
        let [first, second] = [1, 2].map(|byte| put(&store, byte).expect("enough capacity"));
        let mapped = read(&store, first);
        read_and_unlock(&store, second);
        let third = put(&store, 3).expect("enough capacity");
        let tiers = |store: &FileStore| {
            [first, second, third].map(|id| store.tier_of(id).expect("it exists"))
        };
        assert_eq!(tiers(&store), [0, 1, 0], "the first was read longest ago, and has a reader");
        mapped.unlock().expect("it was locked");
        read_and_unlock(&store, third);
        store.promote();
        assert_eq!(tiers(&store), [0, 1, 0]);
        read_and_unlock(&store, second);
        store.promote();
        assert_eq!(tiers(&store), [1, 0, 0]);
        for (id, byte) in [(first, 1), (second, 2)] {
            assert_eq!(store.bytes_by_id(id, 0, 200).expect("bytes"), Some(vec![byte; 100]));
        }
    }

    #[test]
    fn a_start_finds_each_file_once_and_misses_no_tier() {
        let dir = tempfile::tempdir().expect("a directory");
        let before = open_store(dir.path(), true);
        let ids = [1, 2, 3].map(|byte| put(&before, byte).expect("enough capacity"));
        // Two interrupted moves, an interrupted draft, and an unrelated file.
        std::fs::write(before.path(0, ids[0]), "cut").expect("a part");
        std::fs::copy(before.path(0, ids[2]), before.path(1, ids[2])).expect("a copy");
        std::fs::write(new_draft_path(&before.tiers[1]), "half").expect("a draft");
        std::fs::write(before.tiers[1].join("notes"), "mine").expect("a file");
        assert!(
            FileStore::open(dir.path(), &[dir.path().join("cold")], HotTierLimits::default())
                .is_err_and(|why| why.contains("a copy of this node"))
        );
        let (cold, usage) = (before.tiers[1].clone(), before.usage());
        before.unlock_cold();
        assert!(
            FileStore::open(dir.path(), &[], HotTierLimits::default())
                .is_err_and(|why| why.contains("--artifacts-cold"))
        );
        let after = open_store(dir.path(), true);
        after.remove_abandoned();
        assert_eq!((after.usage(), std::fs::read_dir(cold).expect("the tier").count()), (usage, 2));
    }

    #[test]
    fn nodes_sharing_a_cold_path_are_isolated() {
        let (dir, other) =
            (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("another"));
        let first = open_store(dir.path(), true);
        (1..=3).for_each(|byte| assert!(put(&first, byte).is_ok()));
        let second =
            FileStore::open(other.path(), &[dir.path().join("cold")], HotTierLimits::default())
                .expect("a file store");
        assert_eq!((first.usage().cold.files, second.usage().cold.files), (1, 0));
    }

    #[test]
    fn an_unreadable_tier_list_is_not_overwritten() {
        let dir = tempfile::tempdir().expect("a directory");
        let note = dir.path().join("artifacts.cold");
        std::fs::write(&note, b"\xff").expect("a damaged note");
        let opened =
            FileStore::open(dir.path(), &[dir.path().join("cold")], HotTierLimits::default());
        assert!(opened.is_err_and(|why| why.contains("artifacts.cold")));
        assert_eq!(std::fs::read(note).expect("the note"), b"\xff");
    }

    #[test]
    fn artifacts_do_not_use_space_reserved_for_pools() {
        let dir = tempfile::tempdir().expect("a directory");
        let bounds = HotTierLimits { hot_limit_bytes: None, pools_bytes: u64::MAX };
        let store = Arc::new(FileStore::open(dir.path(), &[], bounds).expect("a file store"));
        assert!(put(&store, 1).is_err_and(|why| why.contains("--memory")));
    }
}
