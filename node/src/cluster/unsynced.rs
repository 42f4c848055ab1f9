//! Whether a member has all that it acknowledged before its medium had it (`--durability everysec`).
//!
//! It has unless the machine went down. That cannot be told by the kernel's boot id alone: a container
//! (LXC, systemd-nspawn) is shown another one at each of its starts. So two files say more. `stopped` is
//! there after a stop in order, which syncs everything. `running` says when the machine was started, as
//! the node saw it; it counts only where the kernel still holds it in memory, as it then holds what the
//! node wrote last. After a power loss nothing does, however wrong the clocks are. In doubt the member is
//! refused, as it is by its boot id.
//!
//! What is written need not lie in the kernel's page cache: ZFS has a cache of its own, that nobody can ask. What is
//! mapped lies there on any file system, so the node maps `running` once it is written. And some sandboxes say of
//! every file that it lies there. So a file is asked about, too, that nobody has ever touched.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_protocol::ids::ShardId;
use cairn_store::log::Log;
use cairn_store::media::{hold_in_cache, is_cached};

use crate::ops::clock;

/// There after a stop in order.
const STOPPED: &str = "stopped";
/// There since a start.
const RUNNING: &str = "running";
/// There for a moment: it holds nothing, and nobody looks into it.
const UNTOUCHED: &str = "untouched";
/// By how much the moment of a boot may seem to have moved: by what clocks are set.
const MOVED_MS: u64 = 2000;
/// Two boots that near each other cannot be told apart: a machine must have been up for longer.
const UP_MS: u64 = 3 * MOVED_MS;

/// The two files of a node.
#[derive(Clone, Debug)]
pub struct Kept {
    dir: PathBuf,
    cache: Arc<dyn PageCache>,
}

/// The kernel's memory of files: it lasts longer than a process lives, and no longer than the machine runs.
trait PageCache: Debug + Send + Sync {
    /// Has it hold the front of the file at `path`.
    fn hold(&self, path: &Path) -> io::Result<()>;

    /// Whether it holds that.
    fn holds(&self, path: &Path) -> io::Result<bool>;
}

/// This machine's.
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

/// What a machine's clocks say of its boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Boot {
    /// When it was, after 1970.
    at_ms: u64,
    /// How long ago that is.
    up_ms: u64,
}

impl Boot {
    fn now() -> Boot {
        let up_ms = clock::up_ms();
        Boot { at_ms: clock::wall_ms().saturating_sub(up_ms), up_ms }
    }

    fn parse(text: &str) -> Option<Boot> {
        let (at, up) = text.trim_end().split_once(' ')?;
        Some(Boot { at_ms: at.parse().ok()?, up_ms: up.parse().ok()? })
    }

    fn show(self) -> String {
        format!("{} {}\n", self.at_ms, self.up_ms)
    }

    /// Whether `later` is the same one, seen later.
    fn is(self, later: Boot) -> bool {
        self.at_ms.abs_diff(later.at_ms) <= MOVED_MS
            && self.up_ms >= UP_MS
            && self.up_ms <= later.up_ms
    }
}

/// How far a log has come: whoever has written to it since, an older build that knows nothing of these
/// files perhaps, has changed that.
fn state(log: &Log) -> String {
    let one = |shard| format!("{:?} {:?}\n", log.last(shard), log.vote(shard));
    // What the first shard's line says is all that there was while it was the only one.
    let others = log.shards().into_iter().filter(|shard| *shard != ShardId::FIRST);
    std::iter::once(ShardId::FIRST).chain(others).map(one).collect()
}

impl Kept {
    /// Those in `dir`.
    pub fn new(dir: &Path) -> Kept {
        Kept { dir: dir.to_owned(), cache: Arc::new(Kernel) }
    }

    /// Whether all is here that the last run wrote, to `log` among others.
    pub fn has_all(&self, log: &Log) -> bool {
        let stopped = fs::read_to_string(self.dir.join(STOPPED));
        stopped.is_ok_and(|text| text == state(log)) || self.has_run_on(Boot::now())
    }

    /// Whether the machine has run on since the node last did.
    fn has_run_on(&self, now: Boot) -> bool {
        let path = self.dir.join(RUNNING);
        let is_here = self.cache.holds(&path).unwrap_or(false) && self.is_cache_honest();
        // Not before: whoever reads it has the kernel hold it.
        let then = || Boot::parse(&fs::read_to_string(&path).ok()?);
        is_here && then().is_some_and(|then| then.is(now))
    }

    /// Whether it can be told here what the kernel does not hold.
    fn is_cache_honest(&self) -> bool {
        let path = self.dir.join(UNTOUCHED);
        let asked = File::create(&path).and_then(|file| file.set_len(1));
        let is_held = asked.and_then(|()| self.cache.holds(&path));
        let _ = fs::remove_file(path);
        matches!(is_held, Ok(false))
    }

    /// Writes down when the machine was started.
    fn note(&self, now: Boot) -> io::Result<()> {
        let path = self.dir.join(RUNNING);
        fs::write(&path, now.show())?;
        // Should the kernel not hold it, the node is refused after a kill under another boot id, which says what to
        // do.
        let _ = self.cache.hold(&path);
        Ok(())
    }

    /// Takes note that the node runs, before anybody counts on it.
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
        self.note(Boot::now()).map_err(failed)
    }

    /// Has the kernel go on holding what `begin` wrote, and puts it right when the clock was set.
    pub fn keep_up(&self) {
        let (path, now) = (self.dir.join(RUNNING), Boot::now());
        let then = fs::read_to_string(&path).ok().and_then(|text| Boot::parse(&text));
        // Without it the same holds.
        let _ = match then.is_some_and(|then| then.is(now)) {
            true => self.cache.hold(&path),
            false => self.note(now),
        };
    }

    /// Takes note that the node has stopped in order, and `log` is synced.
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
    fn a_boot_is_known_by_its_moment_and_not_taken_for_a_later_one() {
        let later = |moved_ms, up_ms| Boot { at_ms: BOOT.at_ms + moved_ms, up_ms };
        assert!(BOOT.is(later(0, 50_000)) && BOOT.is(later(1500, 900_000)));
        // Another boot, by a right clock.
        assert!(!BOOT.is(later(60_000, 10_000)) && !BOOT.is(later(60_000, 90_000)));
        // By a clock that begins at the same moment each time.
        assert!(!BOOT.is(later(0, 10_000)));
        // Too soon to tell.
        let young = Boot { up_ms: 1_000, ..BOOT };
        assert!(!young.is(later(1_900, 2_000)));
        assert_eq!(Boot::parse(&BOOT.show()), Some(BOOT));
        assert_eq!(Boot::parse("half writ"), None);
    }

    /// The page cache beside a file system that has its own: what was written is not in there.
    #[derive(Debug, Default)]
    struct Beside(Mutex<BTreeSet<PathBuf>>);

    impl PageCache for Beside {
        fn hold(&self, path: &Path) -> io::Result<()> {
            self.0.lock().insert(path.to_owned());
            Ok(())
        }

        fn holds(&self, path: &Path) -> io::Result<bool> {
            Ok(self.0.lock().contains(path))
        }
    }

    /// One that is said to hold everything.
    #[derive(Debug)]
    struct Boastful;

    impl PageCache for Boastful {
        fn hold(&self, _path: &Path) -> io::Result<()> {
            Ok(())
        }

        fn holds(&self, _path: &Path) -> io::Result<bool> {
            Ok(true)
        }
    }

    // Promise: failures.md#a-member-that-has-lost-what-it-promised
    #[test]
    fn a_member_has_all_while_the_machine_runs_on_whatever_cache_its_file_system_has() {
        let dir = tempfile::tempdir().expect("a directory");
        let later = Boot { up_ms: BOOT.up_ms + 9, ..BOOT };
        let of = |cache: Arc<dyn PageCache>| Kept { dir: dir.path().to_owned(), cache };
        let cache = Arc::<Beside>::default();
        let kept = of(cache.clone());
        kept.begin().expect("written");
        kept.note(BOOT).expect("written");
        assert!(kept.has_run_on(later));
        // The power is gone, and comes back to a machine whose clock says nothing of it.
        cache.0.lock().clear();
        assert!(!kept.has_run_on(later));
        assert!(!of(Arc::new(Boastful)).has_run_on(later), "nobody can tell");
        assert!(!dir.path().join(UNTOUCHED).exists());
    }

    // Promise: failures.md#a-member-that-has-lost-what-it-promised
    #[test]
    fn a_member_has_all_after_a_stop_in_order_or_while_the_machine_runs_on() {
        let dir = tempfile::tempdir().expect("a directory");
        let (kept, later) = (Kept::new(dir.path()), Boot { up_ms: BOOT.up_ms + 9, ..BOOT });
        let (log, _) =
            Log::open(&LogOptions::new(dir.path(), LogKind::FileEverySec)).expect("opens");
        assert!(!kept.has_all(&log), "nothing is known");
        kept.end(&log).expect("written");
        assert!(kept.has_all(&log));
        log.save_vote(ShardId::FIRST, b"an older build votes", Box::new(drop));
        assert!(!kept.has_all(&log), "somebody has run since");
        kept.end(&log).expect("written");
        kept.begin().expect("written");
        assert!(!dir.path().join(STOPPED).exists());

        fs::write(dir.path().join(RUNNING), BOOT.show()).expect("written");
        assert!(kept.has_run_on(later));
        assert!(!kept.has_run_on(Boot { up_ms: 9, ..BOOT }), "the machine was started anew");
        kept.keep_up();
        assert!(kept.has_run_on(Boot::now()) || clock::up_ms() < UP_MS);
    }
}
