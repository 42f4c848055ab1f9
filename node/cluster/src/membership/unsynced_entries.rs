//! Decides whether a member still has the entries it acknowledged before syncing (`--durability
//! everysec`).
//!
//! It does unless the machine went down. The kernel's boot id alone cannot show that, because
//! containers (LXC, systemd-nspawn) see a new one at each start. Two marker files help. `stopped`
//! exists after a clean shutdown, which syncs everything. `running` records the machine's boot
//! time, and counts only while it is still in the page cache, as the node's last writes then are
//! too. Nothing is cached after a power loss, however wrong the clocks are. In doubt the member is
//! rejected, as it is by its boot id.
//!
//! Written data need not be in the page cache: ZFS has its own cache, which cannot be queried.
//! Mapped data is there on any file system, so the node maps `running` after writing it. Some
//! sandboxes report every file as cached, so an untouched file serves as a control.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_host::clock;
use cairn_protocol::ids::ShardId;
use cairn_store::log::Log;
use cairn_store::media::{hold_in_cache, is_cached};

/// Exists after a clean shutdown.
const STOPPED: &str = "stopped";
/// Written at startup.
const RUNNING: &str = "running";
/// A temporary control file that is never read or written.
const UNTOUCHED: &str = "untouched";
/// Tolerated shift of the computed boot time, caused by clock adjustments.
const BOOT_TIME_TOLERANCE_MS: u64 = 2000;
/// Minimum uptime: two boots closer than this cannot be distinguished.
const MIN_UPTIME_MS: u64 = 3 * BOOT_TIME_TOLERANCE_MS;

/// A node's `stopped` and `running` marker files.
#[derive(Clone, Debug)]
pub struct RunMarkers {
    dir: PathBuf,
    cache: Arc<dyn PageCache>,
}

/// The kernel's page cache, which survives a process exit but not a reboot.
trait PageCache: Debug + Send + Sync {
    /// Loads the start of the file into the cache.
    fn hold(&self, path: &Path) -> io::Result<()>;

    /// Whether the start of the file is cached.
    fn holds(&self, path: &Path) -> io::Result<bool>;
}

/// The real page cache.
#[derive(Debug)]
struct Kernel;

impl PageCache for Kernel {
    fn hold(&self, path: &Path) -> io::Result<()> {
        hold_in_cache(&File::open(path)?)
    }

    fn holds(&self, path: &Path) -> io::Result<bool> {
        is_cached(&OpenOptions::new().read(true).write(true).open(path)?)
    }
}

/// The machine's boot, according to its clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Boot {
    /// Boot time, as Unix time.
    at_ms: u64,
    /// Uptime.
    up_ms: u64,
}

impl Boot {
    fn now() -> Boot {
        let up_ms = clock::uptime_ms();
        Boot { at_ms: clock::wall_ms().saturating_sub(up_ms), up_ms }
    }

    fn parse(text: &str) -> Option<Boot> {
        let (at, up) = text.trim_end().split_once(' ')?;
        Some(Boot { at_ms: at.parse().ok()?, up_ms: up.parse().ok()? })
    }

    fn show(self) -> String {
        format!("{} {}\n", self.at_ms, self.up_ms)
    }

    /// Whether `later` is a later observation of the same boot.
    fn is_same_boot(self, later: Boot) -> bool {
        self.at_ms.abs_diff(later.at_ms) <= BOOT_TIME_TOLERANCE_MS
            && self.up_ms >= MIN_UPTIME_MS
            && self.up_ms <= later.up_ms
    }
}

/// Returns a fingerprint of the log's position. Any write changes it, even by an older build that
/// ignores the marker files.
fn state(log: &Log) -> String {
    let one = |shard| format!("{:?} {:?}\n", log.last(shard), log.vote(shard));
    // The first shard comes first, to stay compatible with the single-shard format.
    let others = log.shards().into_iter().filter(|shard| *shard != ShardId::FIRST);
    std::iter::once(ShardId::FIRST).chain(others).map(one).collect()
}

impl RunMarkers {
    /// Uses the marker files in `dir`.
    pub fn new(dir: &Path) -> RunMarkers {
        RunMarkers { dir: dir.to_owned(), cache: Arc::new(Kernel) }
    }

    /// Whether all writes of the previous run survived, including those to `log`.
    pub fn has_all_writes(&self, log: &Log) -> bool {
        let stopped = fs::read_to_string(self.dir.join(STOPPED));
        stopped.is_ok_and(|text| text == state(log)) || self.has_stayed_up(Boot::now())
    }

    /// Whether the machine has stayed up since the previous run.
    fn has_stayed_up(&self, now: Boot) -> bool {
        let path = self.dir.join(RUNNING);
        let is_present = self.cache.holds(&path).unwrap_or(false) && self.is_cache_honest();
        // Read only after the check, because reading caches the file.
        let then = || Boot::parse(&fs::read_to_string(&path).ok()?);
        is_present && then().is_some_and(|then| then.is_same_boot(now))
    }

    /// Whether the kernel reports an uncached file as uncached.
    fn is_cache_honest(&self) -> bool {
        let path = self.dir.join(UNTOUCHED);
        let created = File::create(&path).and_then(|file| file.set_len(1));
        let is_held = created.and_then(|()| self.cache.holds(&path));
        let _ = fs::remove_file(path);
        matches!(is_held, Ok(false))
    }

    /// Records the boot time.
    fn record_boot(&self, now: Boot) -> io::Result<()> {
        let path = self.dir.join(RUNNING);
        fs::write(&path, now.show())?;
        // Keep the file in the page cache. If that fails, and the node is killed and restarted
        // under another boot id, it refuses to start and explains how to recover.
        let _ = self.cache.hold(&path);
        Ok(())
    }

    /// Marks the node as running. Call before it acknowledges anything.
    ///
    /// # Errors
    /// The files cannot be changed.
    pub fn begin(&self) -> Result<(), String> {
        let failed = |error| format!("cannot write to {}: {error}", self.dir.display());
        match fs::remove_file(self.dir.join(STOPPED)) {
            Ok(()) => self.sync_dir().map_err(failed)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }
        self.record_boot(Boot::now()).map_err(failed)
    }

    /// Keeps `running` cached, and rewrites it after a clock adjustment.
    pub fn refresh(&self) {
        let (path, now) = (self.dir.join(RUNNING), Boot::now());
        let then = fs::read_to_string(&path).ok().and_then(|text| Boot::parse(&text));
        // A failure can only cause a later restart to be rejected.
        let _ = match then.is_some_and(|then| then.is_same_boot(now)) {
            true => self.cache.hold(&path),
            false => self.record_boot(now),
        };
    }

    /// Records a clean shutdown. `log` must be synced.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn end(&self, log: &Log) -> io::Result<()> {
        let path = self.dir.join(STOPPED);
        fs::write(&path, state(log))?;
        File::open(&path)?.sync_all()?;
        self.sync_dir()
    }

    fn sync_dir(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cairn_store::log::{LogKind, LogOptions};
    use parking_lot::Mutex;

    use super::*;

    const BOOT: Boot = Boot { at_ms: 1_700_000_000_000, up_ms: 50_000 };

    #[test]
    fn boots_are_distinguished_by_time() {
        let later = |moved_ms, up_ms| Boot { at_ms: BOOT.at_ms + moved_ms, up_ms };
        assert!(BOOT.is_same_boot(later(0, 50_000)) && BOOT.is_same_boot(later(1500, 900_000)));
        // Another boot, with a correct clock.
        assert!(
            !BOOT.is_same_boot(later(60_000, 10_000)) && !BOOT.is_same_boot(later(60_000, 90_000))
        );
        // Another boot, with a clock that always starts at the same time.
        assert!(!BOOT.is_same_boot(later(0, 10_000)));
        // Too soon to tell.
        let recent = Boot { up_ms: 1_000, ..BOOT };
        assert!(!recent.is_same_boot(later(1_900, 2_000)));
        assert_eq!(Boot::parse(&BOOT.show()), Some(BOOT));
        assert_eq!(Boot::parse("half writ"), None);
    }

    /// A page cache that writes bypass, as on a file system with its own cache.
    #[derive(Debug, Default)]
    struct BypassedCache(Mutex<BTreeSet<PathBuf>>);

    impl PageCache for BypassedCache {
        fn hold(&self, path: &Path) -> io::Result<()> {
            self.0.lock().insert(path.to_owned());
            Ok(())
        }

        fn holds(&self, path: &Path) -> io::Result<bool> {
            Ok(self.0.lock().contains(path))
        }
    }

    /// A page cache that reports every file as cached.
    #[derive(Debug)]
    struct AlwaysCached;

    impl PageCache for AlwaysCached {
        fn hold(&self, _path: &Path) -> io::Result<()> {
            Ok(())
        }

        fn holds(&self, _path: &Path) -> io::Result<bool> {
            Ok(true)
        }
    }

    // Promise: reference/failure-modes.md#lost-raft-state
    #[test]
    fn writes_survive_without_a_reboot_on_any_file_system() {
        let dir = tempfile::tempdir().expect("a directory");
        let later = Boot { up_ms: BOOT.up_ms + 9, ..BOOT };
        let of = |cache: Arc<dyn PageCache>| RunMarkers { dir: dir.path().to_owned(), cache };
        let cache = Arc::<BypassedCache>::default();
        let kept = of(cache.clone());
        kept.begin().expect("written");
        kept.record_boot(BOOT).expect("written");
        assert!(kept.has_stayed_up(later));
        // A power loss that the machine's clock does not reveal.
        cache.0.lock().clear();
        assert!(!kept.has_stayed_up(later));
        assert!(!of(Arc::new(AlwaysCached)).has_stayed_up(later), "nobody can tell");
        assert!(!dir.path().join(UNTOUCHED).exists());
    }

    // Promise: reference/failure-modes.md#lost-raft-state
    #[test]
    fn writes_survive_a_clean_shutdown_or_a_restart_without_reboot() {
        let dir = tempfile::tempdir().expect("a directory");
        let (kept, later) = (RunMarkers::new(dir.path()), Boot { up_ms: BOOT.up_ms + 9, ..BOOT });
        let (log, _) =
            Log::open(&LogOptions::new(dir.path(), LogKind::FileEverySec)).expect("opens");
        assert!(!kept.has_all_writes(&log), "nothing is known");
        kept.end(&log).expect("written");
        assert!(kept.has_all_writes(&log));
        log.save_vote(ShardId::FIRST, b"an older build votes", Box::new(drop));
        assert!(!kept.has_all_writes(&log), "somebody has run since");
        kept.end(&log).expect("written");
        kept.begin().expect("written");
        assert!(!dir.path().join(STOPPED).exists());

        fs::write(dir.path().join(RUNNING), BOOT.show()).expect("written");
        assert!(kept.has_stayed_up(later));
        assert!(!kept.has_stayed_up(Boot { up_ms: 9, ..BOOT }), "the machine was started anew");
        kept.refresh();
        assert!(kept.has_stayed_up(Boot::now()) || clock::uptime_ms() < MIN_UPTIME_MS);
    }
}
