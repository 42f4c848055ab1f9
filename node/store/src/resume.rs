//! Going on where the process before has ended, on whatever line of code that was.
//!
//! What a process has stored in a mapped file outlives it: the kernel keeps the pages. So the pool's bytes are
//! all there after a kill. What is missing is what the writer knows in memory alone: which root counts, and
//! which blocks were allocated and freed since the last commit. All of that goes into a file beside the pool
//! at each *savepoint*, which is the end of a log entry; and what is written over in between is noted in an
//! undo log first. The next process takes the last, half done entry back and goes on from the savepoint, where it
//! would else replay all entries since the last commit.
//!
//! It does so in memory alone (tmpfs), on the same boot of the machine, with the very files, and if nobody has
//! opened the pool in between. In any other case, and whenever something was not kept whole, it replays: the
//! committed root and the log stay what they are without this. What lies on a disk may be put back to an earlier
//! state while the machine runs, and no file could tell.
//!
//! In memory a copy of any of the files may have been put in its place too, and may have been made while the
//! process was writing. Each tells in its own way:
//! - The resume file: the system notes when it was last changed by a call, or by the first store into a page.
//!   The process makes both only where it gives the file more space, and writes the time down.
//! - The pool: each savepoint puts its sequence there. One that has the last was read from there on, when
//!   nothing changed but what the undo log takes back.
//! - The log: it must reach to the savepoint's entry, in its term or a later one.

use crate::alloc::record::{self, Record};
use crate::alloc::{Leaked, event, slab_of};
use crate::error::Result;
use crate::heap::Offset;
use crate::keyspace::check_root;
use crate::layout::pool::{CLASS_BYTES, OFFSET_MASK, PAGE, SLABS_PER_EXTENT, file_bytes};
use crate::layout::resume::{self as layout, header, state};
use crate::media::map::{Map, Sharing};
use crate::media::{Medium, allocate};
use crate::persist::Mem;
use crate::pool::Store;
use cairn_protocol::ids::{LogIndex, Term};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, compiler_fence};

/// Space is given to the file in steps of this.
const BACKED_BYTES: u64 = 256 << 10;

/// The file beside the pool at `path`.
pub fn resume_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".resume");
    name.into()
}

/// The resume file, mapped.
struct Area {
    map: Map,
    file: File,
}

impl Area {
    fn new(file: File) -> io::Result<Area> {
        let map = Map::reserve(layout::FILE_BYTES as usize, 1)?;
        map.map(&file, 0, layout::FILE_BYTES, Sharing::Shared)?;
        Ok(Area { map, file })
    }

    /// The word at `at`. It must have been given its space.
    #[inline]
    fn word(&self, at: u64) -> &AtomicU64 {
        assert!(at + 8 <= layout::FILE_BYTES && at.is_multiple_of(8), "a word beyond the file");
        // SAFETY: inside the mapping and aligned (asserted); it is read and written as an atomic alone while
        // anybody else may look, and lives as long as `self`.
        unsafe { AtomicU64::from_ptr(self.map.base().add(at as usize).cast()) }
    }

    #[inline]
    fn get(&self, at: u64) -> u64 {
        self.word(at).load(Ordering::Relaxed)
    }

    /// What was stored before is there before this.
    #[inline]
    fn set(&self, at: u64, word: u64) {
        #[cfg(debug_assertions)]
        crate::moments::pass();
        compiler_fence(Ordering::SeqCst);
        self.word(at).store(word, Ordering::Release);
        compiler_fence(Ordering::SeqCst);
    }

    /// Writes bytes or words that nobody looks at before another word says that they are there.
    #[inline]
    fn write<T: Copy>(&self, at: u64, items: &[T]) {
        #[cfg(debug_assertions)]
        crate::moments::pass();
        let len = size_of_val(items);
        assert!(at + len as u64 <= layout::FILE_BYTES, "bytes beyond the file");
        // SAFETY: inside the mapping (asserted), which is no part of the pool that the items may lie in.
        unsafe {
            let to = self.map.base().add(at as usize);
            std::ptr::copy_nonoverlapping(items.as_ptr().cast(), to, len);
        }
    }

    /// Gives a part of the file its space, and touches its pages: the first store into one counts as a change
    /// of the file.
    fn give_space(&self, at: u64, len: u64) -> io::Result<()> {
        allocate(&self.file, at, len)?;
        (at..at + len).step_by(PAGE as usize).for_each(|page| self.write(page, &[0u64]));
        Ok(())
    }

    /// Writes down when the file was last changed.
    fn note_changed(&self) -> io::Result<()> {
        self.set(header::CHANGED, changed(&self.file)?);
        Ok(())
    }

    fn bytes(&self, at: u64, len: usize) -> &[u8] {
        assert!(at + len as u64 <= layout::FILE_BYTES, "bytes beyond the file");
        // SAFETY: inside the mapping (asserted); to be called before anybody writes there.
        unsafe { std::slice::from_raw_parts(self.map.base().add(at as usize), len) }
    }

    fn words(&self, at: u64, count: u64) -> &[u64] {
        assert!(at + 8 * count <= layout::FILE_BYTES && at.is_multiple_of(8), "no such words");
        // SAFETY: inside the mapping and aligned (asserted); to be called before anybody writes there.
        unsafe {
            std::slice::from_raw_parts(self.map.base().add(at as usize).cast(), count as usize)
        }
    }
}

/// The savepoint that counts, for whoever makes going back to it impossible.
pub(crate) struct Savepoints(Area);

impl Savepoints {
    /// Nobody can go back to the last one any more.
    pub(crate) fn lose(&self) {
        self.0.set(header::LOST, self.0.get(header::SEQUENCE));
    }
}

/// What this process leaves to the next.
pub(crate) struct Resume {
    file: Arc<Savepoints>,
    sequence: u64,
    undo_bytes: u64,
    undo_backed: u64,
    events: [Written; 2],
    /// The area that events go to.
    area: usize,
    /// The generation whose events stand last there, and how many of them do.
    generation: (u64, usize),
    /// Events up to this epoch are not all there.
    lost_upto: u64,
    /// The last time it wanted more space there was none.
    is_short: bool,
    /// What either state says of the group's members.
    memberships: [Vec<u8>; 2],
}

/// How much of an area of events is written.
#[derive(Clone, Copy, Default)]
struct Written {
    words: u64,
    backed_bytes: u64,
    /// The last generation in it.
    epoch: u64,
}

impl Resume {
    /// A new file beside the pool, with nothing in it yet.
    fn create(path: &Path) -> io::Result<Resume> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        file.set_len(layout::FILE_BYTES)?;
        let area = Area::new(file)?;
        area.give_space(0, layout::UNDO_AT)?;
        // No other process that had the pool has left the same.
        let sequence = changed(&area.file)?;
        Ok(Resume {
            file: Arc::new(Savepoints(area)),
            sequence,
            undo_bytes: 0,
            undo_backed: 0,
            events: [Written::default(); 2],
            area: 0,
            generation: (0, 0),
            lost_upto: 0,
            is_short: false,
            memberships: Default::default(),
        })
    }

    fn file(&self) -> &Area {
        &self.file.0
    }

    /// Notes what lies at `at`, before it is written over.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when that is outside of the pool.
    #[inline]
    pub(crate) fn save(&mut self, mem: &Mem, at: Offset, len: usize) -> Result<()> {
        let needs = 8 + (len as u64).next_multiple_of(8);
        if self.undo_bytes + needs > self.undo_backed && !self.back_undo(needs) {
            return Ok(());
        }
        let old = mem.bytes(at, len)?;
        let to = layout::UNDO_AT + self.undo_bytes;
        let file = &self.file.0;
        file.write(to, &[at | (len as u64) << 48]);
        file.write(to + 8, old);
        self.undo_bytes += needs;
        file.set(header::UNDO_BYTES, self.undo_bytes);
        Ok(())
    }

    /// Room for more of the undo log; false when there is none, and then nobody can go back.
    #[cold]
    fn back_undo(&mut self, needs: u64) -> bool {
        let is_lost = self.file().get(header::LOST) == self.sequence;
        let wanted = (self.undo_bytes + needs).next_multiple_of(BACKED_BYTES);
        let backed = self.undo_backed;
        if !is_lost && self.back(layout::UNDO_AT, backed, wanted, layout::UNDO_BYTES_MAX) {
            self.undo_backed = wanted;
            return true;
        }
        self.file.lose();
        false
    }

    /// Gives the file space at `at`, from `backed` bytes up to `len` and `most` at most; false when there is
    /// none.
    fn back(&mut self, at: u64, backed: u64, len: u64, most: u64) -> bool {
        if len > most {
            return false;
        }
        let given = self.file().give_space(at + backed, len - backed);
        self.is_short = given.and_then(|()| self.file().note_changed()).is_err();
        !self.is_short
    }

    /// The events up to generation `epoch` are no longer true, so the next process goes by the log until a commit
    /// has that generation.
    pub(crate) fn lose_upto(&mut self, epoch: u64) {
        self.file.lose();
        (self.lost_upto, self.generation) = (epoch, (0, 0));
    }

    /// Writes down what became of blocks in generation `epoch`, as far as it is not there yet.
    fn note(&mut self, epoch: u64, events: &[u64]) {
        if self.generation.0 != epoch {
            if events.is_empty() {
                return;
            }
            self.generation = (epoch, 0);
            self.push(epoch, &[layout::GENERATION | epoch]);
        }
        self.push(epoch, &events[self.generation.1..]);
        self.generation.1 = events.len();
    }

    fn push(&mut self, epoch: u64, words: &[u64]) {
        let area = self.area;
        let Written { words: before, backed_bytes, .. } = self.events[area];
        let end = 8 * (before + words.len() as u64);
        if self.lost_upto == epoch {
            return;
        }
        if end > backed_bytes {
            let wanted = end.next_multiple_of(BACKED_BYTES);
            let at = layout::EVENTS_AT[area];
            if !self.back(at, backed_bytes, wanted, layout::EVENTS_BYTES_MAX) {
                self.lost_upto = epoch;
                return;
            }
            self.events[area].backed_bytes = wanted;
        }
        let at = layout::EVENTS_AT[area] + 8 * before;
        self.file().write(at, words);
        self.events[area].words = end / 8;
        self.events[area].epoch = epoch;
    }

    /// Writes the next state, and makes it the one that counts.
    fn set_savepoint(&mut self, mem: &Mem, mut words: [u64; state::WORDS], membership: &[u8]) {
        words[state::AREA] = self.area as u64;
        for (area, word) in state::EVENTS.into_iter().enumerate() {
            words[word] = self.events[area].words;
        }
        words[state::LOST_UPTO] = self.lost_upto;
        words[state::MEMBERSHIP_LEN] = membership.len() as u64;
        let sequence = self.sequence + 1;
        let slot = (sequence % 2) as usize;
        let at = layout::STATE_AT[slot];
        self.file().write(at, &words);
        if self.memberships[slot] != membership {
            self.file().write(at + 8 * state::WORDS as u64, membership);
            self.memberships[slot] = membership.to_vec();
        }
        compiler_fence(Ordering::SeqCst);
        if mem.store_word(layout::MARK_AT, sequence).is_err() {
            return self.file.lose();
        }
        self.file().set(header::SEQUENCE, sequence);
        // Until here the undo log leads back to the savepoint before, and from here on nowhere.
        self.file().set(header::UNDO_BYTES, 0);
        self.file().set(header::UNDO_SEQUENCE, sequence);
        (self.sequence, self.undo_bytes) = (sequence, 0);
    }

    /// Begins another area once what the one before it holds is committed.
    fn turn(&mut self, committed_epoch: u64) -> bool {
        let next = 1 - self.area;
        if self.events[next].epoch > committed_epoch {
            return false;
        }
        self.area = next;
        self.events[next].words = 0;
        // What comes next begins with its generation.
        self.generation = (0, 0);
        true
    }
}

/// Slabs as a process has left them, by number; None of those that are as they were committed.
pub(crate) type Slabs = Vec<Option<Record>>;

/// So many extents may have come and gone between two savepoints.
const EXTENTS_CUT: u64 = 64;

/// What a process has left, read.
struct Left {
    words: [u64; state::WORDS],
    membership: Vec<u8>,
    /// What was written since, last first: where, and what was there.
    undo: Vec<(Offset, Vec<u8>)>,
    /// What became of blocks since the last commit, by generation.
    generations: Vec<(u64, Vec<u64>)>,
}

/// When a file was last changed, in ns.
fn changed(file: &File) -> io::Result<u64> {
    let about = file.metadata()?;
    Ok((about.ctime() as u64).wrapping_mul(1_000_000_000).wrapping_add(about.ctime_nsec() as u64))
}

/// Which files a pool and its resume file are.
fn files(pool: &Path, own: &File) -> io::Result<[u64; 3]> {
    let (pool, own) = (std::fs::metadata(pool)?, own.metadata()?);
    Ok([pool.dev(), pool.ino(), own.ino()])
}

/// Has copies of a pool and of its resume file pass for what a process has left: for tests of what one leaves
/// that is killed between two stores.
///
/// # Errors
/// The system's.
#[cfg(debug_assertions)]
#[doc(hidden)]
pub fn pass_off(pool: &Path) -> io::Result<()> {
    let area = Area::new(OpenOptions::new().read(true).write(true).open(resume_path(pool))?)?;
    header::FILES
        .into_iter()
        .zip(files(pool, &area.file)?)
        .for_each(|(at, word)| area.set(at, word));
    area.note_changed()
}

impl Store {
    /// Has the next process go on where this one ends, should that be on the same boot of the machine. Says whether
    /// it can: the pool must lie in memory. To be called behind an entry.
    pub fn keep_resumable(&mut self, boot_id: [u8; 16]) -> bool {
        self.leave_nothing();
        let Some(pool) = self.heap.mem.media().path().map(Path::to_path_buf) else { return false };
        if boot_id == [0; 16] || !self.is_in_memory() {
            return false;
        }
        // It takes the place of what the process before has left once it is whole.
        let (path, new) = (resume_path(&pool), resume_path(&pool).with_extension("resume-new"));
        let begun =
            Resume::create(&new).and_then(|resume| self.begin_resumable(resume, &pool, boot_id));
        let begun = begun.and_then(|()| {
            std::fs::rename(&new, &path)?;
            // Its name has changed.
            self.heap.resume.as_ref().map_or(Ok(()), |resume| resume.file().note_changed())
        });
        if begun.is_err() {
            self.leave_nothing();
            let _ = std::fs::remove_file(new);
        }
        begun.is_ok()
    }

    fn leave_nothing(&mut self) {
        self.heap.resume = None;
        self.heap.alloc.hold_freed(None);
    }

    fn begin_resumable(
        &mut self,
        mut resume: Resume,
        pool: &Path,
        boot_id: [u8; 16],
    ) -> io::Result<()> {
        allocate(&OpenOptions::new().write(true).open(pool)?, layout::MARK_AT, PAGE)?;
        for (epoch, events) in &self.sealed {
            resume.note(*epoch, events);
        }
        let file = resume.file();
        for (at, word) in header::FILES.into_iter().zip(files(pool, &file.file)?) {
            file.set(at, word);
        }
        file.write(header::UUID, &self.uuid());
        file.write(header::BOOT_ID, &boot_id);
        file.set(header::CEILING, self.ceiling);
        file.set(header::VERSION, layout::VERSION);
        file.set(header::MAGIC, layout::MAGIC);
        self.heap.alloc.hold_freed(Some(Arc::clone(&resume.file)));
        self.heap.resume = Some(resume);
        self.savepoint();
        Ok(())
    }

    /// Whether the pool is a file in memory.
    pub fn is_in_memory(&self) -> bool {
        self.heap.mem.medium() == Medium::Tmpfs
    }

    /// Whether the next process could go on where this one ends.
    pub fn is_resumable(&self) -> bool {
        self.heap.resume.as_ref().is_some_and(|resume| !resume.is_short)
    }

    /// Says that an entry has begun: until its end there is no savepoint.
    #[inline]
    pub fn begin_entry(&mut self) {
        self.is_amid_entry = !self.is_on_trial();
    }

    /// Says that it has ended.
    #[inline]
    pub fn end_entry(&mut self) {
        self.is_amid_entry = false;
        self.savepoint();
    }

    /// All that was written so far belongs together: whoever comes next goes on from here.
    #[inline]
    fn savepoint(&mut self) {
        if self.heap.resume.is_some() && !self.is_amid_entry && !self.is_on_trial() {
            self.set_savepoint();
        }
    }

    fn set_savepoint(&mut self) {
        if !self.heap.kept.is_empty() {
            // What finds no room is tried again.
            let _ = self.enter_kept();
        }
        self.note_events();
        let words = self.resume_words();
        let version = match (self.has_fifth_engine(), self.has_fourth_engine()) {
            (true, _) => layout::VERSION_WITH_FIFTH_ENGINE,
            (_, true) => layout::VERSION_WITH_FOURTH_ENGINE,
            _ => layout::VERSION_WITH_MORE,
        };
        let Some(resume) = &mut self.heap.resume else { return };
        if self.features & !layout::FEATURES != 0 {
            // Before an older build could go on from here.
            resume.file().set(header::VERSION, version);
        }
        resume.set_savepoint(&self.heap.mem, words, &self.membership);
        if !self.heap.kept.is_empty() {
            // Nobody else would know of these.
            resume.file.lose();
        }
        self.heap.alloc.release_freed();
    }

    /// Writes down what became of blocks since the last time.
    pub(crate) fn note_events(&mut self) {
        if let Some(resume) = &mut self.heap.resume
            && !self.heap.alloc.is_on_branch
        {
            resume.note(self.heap.epoch, self.heap.alloc.events());
        }
    }

    /// An epoch has ended. What is written from now on goes into the other area of events, if what that holds is
    /// committed.
    pub(crate) fn turn_events(&mut self) {
        self.savepoint();
        let (words, committed) = (self.resume_words(), self.committed_epoch().0);
        if let Some(resume) = &mut self.heap.resume
            && resume.turn(committed)
        {
            // Before anything is written over.
            resume.set_savepoint(&self.heap.mem, words, &self.membership);
        }
    }

    /// The last epoch that this run may use is another one.
    pub(crate) fn follow_ceiling(&mut self, ceiling: u64) {
        self.ceiling = ceiling;
        if let Some(resume) = &self.heap.resume
            && resume.file().get(header::CEILING) != ceiling
        {
            resume.file().set(header::CEILING, ceiling);
        }
    }

    fn resume_words(&self) -> [u64; state::WORDS] {
        let mut words = [0; state::WORDS];
        let (usage, (term, index)) = (self.usage(), self.applied());
        let Leaked { pieces, first_at } = self.heap.alloc.leaked;
        for (word, value) in [
            (state::EPOCH, self.heap.epoch),
            (state::ROOT, self.root),
            (state::CATALOGUE, self.catalogue),
            (state::TERM, term.0),
            (state::INDEX, index.0),
            (state::CLOCK_MS, self.clock_ms()),
            (state::LIMIT_BYTES, self.limit_bytes),
            (state::FEATURES, u64::from(self.features)),
            (state::LIVE_BYTES, usage.live_bytes),
            (state::KEPT_BYTES, usage.kept_bytes),
            (state::EXTENTS, self.heap.alloc.extents()),
            (state::LEAKED[0], pieces),
            (state::LEAKED[1], first_at.unwrap_or(0)),
            (state::COMMITTED, self.committed_epoch().0),
        ] {
            words[word] = value;
        }
        words
    }

    /// Goes on where the process before has ended, if it has left that whole, on boot `boot_id` of the machine,
    /// and the log reaches to the entry `last`. To be called before anything is changed. False: as the last commit
    /// left it.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the pool's own bytes say otherwise.
    pub fn resume(&mut self, boot_id: [u8; 16], last: (Term, LogIndex)) -> Result<bool> {
        let Some(pool) = self.heap.mem.media().path().map(Path::to_path_buf) else {
            return Ok(false);
        };
        let left = self.is_in_memory().then(|| self.read_left(&pool, boot_id));
        let Some(left) = left.flatten() else { return Ok(false) };
        let (term, index) = (left.words[state::TERM], left.words[state::INDEX]);
        if term > last.0.0 || index > last.1.0 || index < self.applied().1.0 {
            // A member may have applied what its own log was still about to take.
            return Ok(false);
        }
        let slabs = self.slabs_after(&left).ok().flatten();
        let root = check_root(&self.heap.mem, left.words[state::ROOT]);
        let (Some((slabs, dead_bytes)), Ok(())) = (slabs, root) else { return Ok(false) };
        // Should what was left bring this process down too, the next one goes by the log.
        if std::fs::remove_file(resume_path(&pool)).is_err() {
            return Ok(false);
        }
        for (at, bytes) in &left.undo {
            self.heap.mem.store(*at, bytes)?;
        }
        self.take_over(left, slabs, dead_bytes)?;
        Ok(true)
    }

    /// What the process before has left, if that is whole and of this very pool.
    fn read_left(&self, pool: &Path, boot_id: [u8; 16]) -> Option<Left> {
        let file = OpenOptions::new().read(true).write(true).open(resume_path(pool)).ok()?;
        if file.metadata().ok()?.len() != layout::FILE_BYTES {
            return None;
        }
        let (own, changed) = (files(pool, &file).ok()?, changed(&file).ok()?);
        let file = Area::new(file).ok()?;
        let mark = self.heap.mem.word(layout::MARK_AT).ok()?;
        let sequence = file.get(header::SEQUENCE);
        let fits = file.get(header::MAGIC) == layout::MAGIC
            && (layout::VERSION..=layout::VERSION_WITH_FIFTH_ENGINE)
                .contains(&file.get(header::VERSION))
            && file.bytes(header::UUID, 16) == self.uuid()
            && file.bytes(header::BOOT_ID, 16) == boot_id
            && boot_id != [0; 16]
            && header::FILES.map(|at| file.get(at)) == own
            && file.get(header::CHANGED) == changed
            // A process may end when the next sequence is in the pool and does not count yet.
            && mark.wrapping_sub(sequence) <= 1
            // Whoever opened the pool since has raised it.
            && file.get(header::CEILING) == self.committed_ceiling()
            && file.get(header::LOST) != sequence;
        if !fits {
            return None;
        }
        let at = layout::STATE_AT[(sequence % 2) as usize];
        let mut words = [0; state::WORDS];
        words.copy_from_slice(file.words(at, state::WORDS as u64));
        let committed = self.committed_epoch().0;
        let extents = words[state::EXTENTS];
        if words[state::LOST_UPTO] > committed
            || words[state::COMMITTED] > committed
            || words[state::EPOCH] > self.committed_ceiling()
            || self.heap.mem.media().len() < file_bytes(extents)
        {
            return None;
        }
        let len = words[state::MEMBERSHIP_LEN] as usize;
        let room = (layout::STATE_AT[1] - layout::STATE_AT[0]) as usize - 8 * state::WORDS;
        let membership = file.bytes(at + 8 * state::WORDS as u64, len.min(room)).to_vec();
        let generations = generations(&file, &words, committed)?;
        Some(Left { words, membership, undo: undo(&file, sequence)?, generations })
    }

    /// The slabs that have changed since the last commit, as they were left, and the bytes of what has died in
    /// them; None when what was left does not fit what was committed.
    fn slabs_after(&self, left: &Left) -> Result<Option<(Slabs, u64)>> {
        // Some may have been behind what was the end of the pool at last.
        let extents = left.words[state::EXTENTS].max(self.heap.alloc.extents()) + EXTENTS_CUT;
        let mut slabs: Slabs = vec![None; (extents * SLABS_PER_EXTENT) as usize];
        let mut dead_bytes = 0;
        for (_, events) in &left.generations {
            for (number, &what) in events.iter().enumerate() {
                record::fetch_ahead(&self.heap.mem, &slabs, events, number);
                let Some((slab, within)) = slab_of(what & OFFSET_MASK) else { return Ok(None) };
                let Some(place) = slabs.get_mut(slab as usize) else { return Ok(None) };
                if place.is_none() {
                    let found = record::read(&self.heap.mem, slab, self.heap.alloc.committed())?;
                    let nothing = || Record { class: 0, bits: record::no_bits(0), copy: 0 };
                    *place = Some(found.unwrap_or_else(nothing));
                }
                let died = place.as_mut().and_then(|slab| change(slab, what, within));
                let Some(died) = died else { return Ok(None) };
                dead_bytes += died;
            }
        }
        let end = (left.words[state::EXTENTS] * SLABS_PER_EXTENT) as usize;
        let holds_some = |slab: &Record| slab.bits.iter().any(|&word| word != 0);
        if slabs.drain(end..).flatten().any(|slab| holds_some(&slab)) {
            return Ok(None);
        }
        Ok(Some((slabs, dead_bytes)))
    }

    fn take_over(&mut self, left: Left, slabs: Slabs, dead_bytes: u64) -> Result<()> {
        let Left { words, membership, generations, .. } = left;
        let word = |word: usize| words[word];
        (self.root, self.catalogue) = (word(state::ROOT), word(state::CATALOGUE));
        self.heap.alloc.resume(word(state::EXTENTS), [word(state::LIVE_BYTES), dead_bytes], slabs);
        self.find_newest_snapshot()?;
        self.heap.alloc.set_kept_bytes(word(state::KEPT_BYTES));
        let [pieces, first_at] = state::LEAKED.map(word);
        self.heap.alloc.leaked = Leaked { pieces, first_at: (first_at != 0).then_some(first_at) };
        self.features = word(state::FEATURES) as u32;
        self.limit_bytes = word(state::LIMIT_BYTES);
        self.set_applied(Term(word(state::TERM)), LogIndex(word(state::INDEX)), 0);
        self.set_clock_ms(word(state::CLOCK_MS));
        self.membership = membership;
        self.sealed = generations;
        Ok(())
    }
}

/// Brings the record of a slab past the event `what`, which is about the block `within` it. Returns the bytes that
/// have died; None when there cannot have been such an event.
fn change(slab: &mut Record, what: u64, within: u64) -> Option<u64> {
    if what & event::TAG == event::FORMAT {
        slab.class = (what >> 48) as u8;
        if slab.class as usize >= CLASS_BYTES.len() {
            return None;
        }
        slab.bits = record::no_bits(slab.class);
        return Some(0);
    }
    let index = record::index_of(slab.class, within)?;
    let (word, bit) = (&mut slab.bits[index / 64], 1 << (index % 64));
    let is_taken = *word & bit != 0;
    if is_taken == (what & event::TAG == event::ALLOC) {
        return None;
    }
    match what & event::TAG {
        event::ALLOC => *word |= bit,
        event::FREE => *word &= !bit,
        // Its place is free once that is committed.
        event::DEAD => return Some(CLASS_BYTES[slab.class as usize].into()),
        _ => return None,
    }
    Some(0)
}

/// What was written over since the savepoint `sequence`, last first.
fn undo(file: &Area, sequence: u64) -> Option<Vec<(Offset, Vec<u8>)>> {
    let mut undo = Vec::new();
    if file.get(header::UNDO_SEQUENCE) != sequence {
        // That savepoint was set a moment before the end.
        return Some(undo);
    }
    let (mut at, end) = (layout::UNDO_AT, layout::UNDO_AT + file.get(header::UNDO_BYTES));
    while at < end {
        let word = file.get(at);
        let len = (word >> 48) as usize;
        if at + 8 + len as u64 > end {
            return None;
        }
        undo.push((word & OFFSET_MASK, file.bytes(at + 8, len).to_vec()));
        at += 8 + (len as u64).next_multiple_of(8);
    }
    undo.reverse();
    Some(undo)
}

/// What became of blocks in generations after `committed`.
fn generations(
    file: &Area,
    words: &[u64; state::WORDS],
    committed: u64,
) -> Option<Vec<(u64, Vec<u64>)>> {
    let area = words[state::AREA] as usize;
    let mut all: Vec<(u64, Vec<u64>)> = Vec::new();
    for area in [1 - area.min(1), area.min(1)] {
        let count = words[state::EVENTS[area]];
        if 8 * count > layout::EVENTS_BYTES_MAX {
            return None;
        }
        let mut rest = file.words(layout::EVENTS_AT[area], count);
        while let [first, events @ ..] = rest {
            if first & event::TAG != layout::GENERATION {
                return None;
            }
            let is_next = |word: &u64| word & event::TAG == layout::GENERATION;
            let (events, next) =
                events.split_at(events.iter().position(is_next).unwrap_or(events.len()));
            let epoch = first & OFFSET_MASK;
            if epoch > committed && !events.is_empty() {
                all.push((epoch, events.iter().copied().map(unsealed).collect()));
            }
            rest = next;
        }
    }
    all.is_sorted_by_key(|(epoch, _)| *epoch).then_some(all)
}

/// An event as if its block had no checksum: one by the writer may be of what was taken back since.
fn unsealed(what: u64) -> u64 {
    match what & event::TAG {
        event::ALLOC_SEALED => event::ALLOC | what & OFFSET_MASK,
        _ => what,
    }
}
