//! Snapshot transfers under concurrent writes: the receiver gets the last checkpoint before the
//! export.

use super::*;
use cairn_protocol::compat::Rule;
use cairn_protocol::ids::{LogIndex, Term};
use cairn_store::{Export, Head, Import, TransferError};

/// Options for the receiver's pools.
const TARGET: PoolOptions =
    PoolOptions { capacity_bytes: CAPACITY, new_hash_key: [1, 2], new_uuid: [9; 16] };

fn heap() -> Arc<Mem> {
    Arc::new(Mem::new(Box::new(HeapMedia::new(2 * CAPACITY))))
}

/// A checkpoint's metadata.
#[derive(Debug, Clone, Default, PartialEq)]
struct State {
    applied: (Term, LogIndex),
    clock_ms: u64,
    membership: Vec<u8>,
    limit_bytes: u64,
    fills_limit: bool,
    live_bytes: u64,
    kept_bytes: u64,
}

fn state(store: &Store) -> State {
    State {
        applied: store.applied(),
        clock_ms: store.clock_ms(),
        membership: store.membership().to_vec(),
        limit_bytes: store.limit_bytes(),
        fills_limit: store.supports(Rule::FullLimit),
        live_bytes: store.usage().live_bytes,
        kept_bytes: store.usage().kept_bytes,
    }
}

/// A randomly changing pool, and its content at the last checkpoint.
struct Sender {
    media: Arc<CrashMedia>,
    store: Store,
    checkpointer: Checkpointer,
    model: History,
    committed: History,
    state: State,
    pass: Compaction,
    universe: u64,
    index: u64,
}

impl Sender {
    fn new(seed: u64, rng: &mut Rng) -> Sender {
        let media = Arc::new(CrashMedia::new(CAPACITY, Granularity::Page, seed));
        let mem = Arc::new(Mem::new(Box::new(media.clone())));
        let (store, checkpointer, _) = Store::open(mem, &OPTIONS).unwrap();
        let mut sender = Sender {
            media,
            store,
            checkpointer,
            model: History::default(),
            committed: History::default(),
            state: State::default(),
            pass: Compaction::exhaustive(),
            universe: [10, 100, 1000][rng.below(3) as usize],
            index: 0,
        };
        sender.state = state(&sender.store);
        sender
    }

    fn checkpoint(&mut self, rng: &mut Rng) {
        self.index += 1;
        self.store.set_applied(Term(3), LogIndex(self.index), 100 + self.index);
        self.store.set_membership(&rng.next().to_le_bytes()).unwrap();
        self.store.set_limit_bytes(rng.next());
        if let Some(sealed) = self.store.seal() {
            self.state = state(&self.store);
            self.committed = self.model.clone();
            // The writer continues during the checkpoint.
            step(&mut self.store, &mut self.model.live, rng, self.universe);
            release(&mut self.store, self.checkpointer.checkpoint(sealed).unwrap());
        }
    }

    /// Reopens from a crash image, so that no slabs are loaded.
    fn crash(&mut self, rng: &mut Rng) {
        let image = self.media.crash();
        let crashed = CrashMedia::from_image(&image, CAPACITY, Granularity::Page, rng.next());
        self.media = Arc::new(crashed);
        let mem = Arc::new(Mem::new(Box::new(self.media.clone())));
        (self.store, self.checkpointer, _) = Store::open(mem, &OPTIONS).unwrap();
        self.pass = Compaction::exhaustive();
        self.model = self.committed.clone();
    }

    fn change(&mut self, rng: &mut Rng) {
        match rng.below(100) {
            0..=4 => self.checkpoint(rng),
            5..=10 => step_snapshots(&mut self.store, &mut self.model, rng),
            11..=16 => compact(&mut self.store, &mut self.pass, rng),
            17..=22 => drop(self.store.reclaim(1 + rng.below(200) as usize).unwrap()),
            23 => drop(self.store.pin()),
            _ => step(&mut self.store, &mut self.model.live, rng, self.universe),
        }
    }
}

/// Gathers a chunk, modifying the store between slabs.
fn gather(export: &Export, sender: &mut Sender, number: u64, rng: &mut Rng) -> Vec<u8> {
    let mut chunk = export.begin(number).expect("there are so many");
    while export.gather(&sender.store, &mut chunk).unwrap() {
        if rng.below(4) == 0 {
            sender.change(rng);
        }
    }
    export.seal(chunk).unwrap()
}

/// Sends corrupt, truncated and out-of-order chunks, none of which may have any effect.
fn send_bad_chunks(import: &mut Import, bytes: &[u8], rng: &mut Rng) {
    let wanted = import.next_chunk();
    let mut flipped = bytes.to_vec();
    let bit = rng.below(bytes.len() as u64 * 8);
    flipped[bit as usize / 8] ^= 1 << (bit % 8);
    let cut = &bytes[..rng.below(bytes.len() as u64) as usize];
    for bad in [&flipped, cut, &[][..]] {
        let refused = import.put(wanted, bad).expect_err("it is not what was sent");
        assert!(matches!(refused, TransferError::Corrupt { .. }), "{refused}");
    }
    for number in [wanted + 1, u64::MAX] {
        let refused = import.put(number, bytes).expect_err("it is not its turn");
        assert!(matches!(refused, TransferError::OutOfOrder { .. }), "{refused}");
    }
    if wanted > 0 {
        let refused = import.put(wanted - 1, bytes).expect_err("it is another");
        assert!(matches!(refused, TransferError::Corrupt { .. }), "{refused}");
    }
    assert_eq!(import.next_chunk(), wanted);
}

/// Opens the received pool and compares it with the sender's.
fn assert_arrived(mem: Arc<Mem>, expected: &History, sent: &State) -> (Store, Checkpointer) {
    assert_consistent(&mem);
    let (store, checkpointer, opened) = Store::open(mem, &TARGET).unwrap();
    assert_eq!(opened.note, None);
    assert_eq!(store.uuid(), TARGET.new_uuid);
    assert_eq!(state(&store), *sent);
    assert!(history(&store) == *expected, "what arrives is what was committed");
    (store, checkpointer)
}

#[test]
fn transfer_delivers_the_last_checkpoint() {
    for seed in seeds(12) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let mut rng = Rng(seed ^ 0x7e1e);
        let mut sender = Sender::new(seed, &mut rng);
        for _ in 0..rng.below(600) {
            sender.change(&mut rng);
        }
        if rng.below(2) == 0 {
            sender.crash(&mut rng);
        }
        if rng.below(4) > 0 {
            sender.checkpoint(&mut rng);
        }
        for _ in 0..rng.below(60) {
            // Uncheckpointed writes are not sent.
            step(&mut sender.store, &mut sender.model.live, &mut rng, sender.universe);
        }
        let (expected, sent) = (sender.committed.clone(), sender.state.clone());
        let export = sender.store.export();
        let head = Head::decode(&export.head().encode()).unwrap();
        assert_eq!(&head, export.head());
        let mem = heap();
        let mut import = Import::begin_on(mem.clone(), head.clone(), &TARGET).unwrap();
        let mut last: Option<Vec<u8>> = None;
        while import.next_chunk() < head.chunks() {
            let number = import.next_chunk();
            let bytes = gather(&export, &mut sender, number, &mut rng);
            if rng.below(4) == 0 {
                send_bad_chunks(&mut import, &bytes, &mut rng);
            }
            import.put(number, &bytes).unwrap();
            import.put(number, &bytes).expect("again does no harm");
            if let Some(last) = last.replace(bytes) {
                import.put(number - 1, &last).expect("nor does the one before");
            }
            if rng.below(8) == 0 {
                import = Import::resume_on(mem.clone(), head.clone(), &TARGET).unwrap().unwrap();
                assert_eq!(import.next_chunk(), number + 1, "memory keeps what was put there");
            }
        }
        assert!(export.begin(head.chunks()).is_none());
        drop(export);
        drop(import.finish(&mut |_, _| {}).unwrap());
        let (store, checkpointer) = assert_arrived(mem.clone(), &expected, &sent);
        exercise_pool(mem, store, checkpointer, expected, &mut rng);
        // The transfer must not have affected the sender.
        sender.checkpoint(&mut rng);
        assert!(history(&sender.store) == sender.model);
        sender.checkpoint(&mut rng);
        assert_consistent(&sender.store.mem_arc());
    }
}

/// Runs random operations on a received pool.
fn exercise_pool(
    mem: Arc<Mem>,
    mut store: Store,
    mut checkpointer: Checkpointer,
    mut model: History,
    rng: &mut Rng,
) {
    for _ in 0..rng.below(200) {
        match rng.below(20) {
            0 => checkpoint(&mut store, &mut checkpointer),
            1 => step_snapshots(&mut store, &mut model, rng),
            2 => drop(store.reclaim(50).unwrap()),
            _ => step(&mut store, &mut model.live, rng, 100),
        }
    }
    checkpoint(&mut store, &mut checkpointer);
    assert!(history(&store) == model);
    assert_consistent(&mem);
}

/// Asserts that a crash during an import leaves a complete pool or none, possibly resumable.
/// Returns whether it is complete.
fn assert_none_or_whole(image: &[u8], chunks: &[Vec<u8>], head: &Head, expected: &History) -> bool {
    let reopened = || Arc::new(Mem::new(Box::new(HeapMedia::with_bytes(image, 2 * CAPACITY))));
    let is_whole = Store::open(reopened(), &TARGET).is_ok();
    if is_whole {
        let mem = reopened();
        assert_consistent(&mem);
        let (store, _, _) = Store::open(mem, &TARGET).unwrap();
        assert!(history(&store) == *expected);
    }
    let mem = reopened();
    if let Some(mut import) = Import::resume_on(mem.clone(), head.clone(), &TARGET).unwrap() {
        for number in import.next_chunk()..head.chunks() {
            import.put(number, &chunks[number as usize]).unwrap();
        }
        drop(import.finish(&mut |_, _| {}).unwrap());
        assert_consistent(&mem);
        let (store, _, _) = Store::open(mem, &TARGET).unwrap();
        assert!(history(&store) == *expected);
    }
    is_whole
}

#[test]
fn import_is_atomic_under_crashes() {
    let (mut images, mut whole) = (0, 0);
    for seed in seeds(3) {
        println!("seed {seed}: replay with CAIRN_SEED={seed}");
        let mut rng = Rng(seed ^ 0xc4a5);
        let mut sender = Sender::new(seed, &mut rng);
        for _ in 0..rng.below(150) {
            sender.change(&mut rng);
        }
        sender.checkpoint(&mut rng);
        let (expected, export) = (sender.committed.clone(), sender.store.export());
        let head = export.head().clone();
        let chunks: Vec<_> = (0..head.chunks())
            .map(|number| export.chunk(&sender.store, number).unwrap().unwrap())
            .collect();

        let granularity =
            if seed.is_multiple_of(2) { Granularity::Page } else { Granularity::CacheLine };
        let media = Arc::new(CrashMedia::new(CAPACITY, granularity, seed));
        let mem = Arc::new(Mem::new(Box::new(media.clone())));
        let found = Arc::new(Mutex::new(Images::default()));
        let watch = |into: &Arc<Mutex<Images>>, images_per_point| {
            let into = into.clone();
            media.on_persist(
                images_per_point,
                Box::new(move |image| into.lock().unwrap().push(image.bytes)),
            );
        };
        watch(&found, 1);
        let mut import = Import::begin_on(mem, head.clone(), &TARGET).unwrap();
        for (number, bytes) in chunks.iter().enumerate() {
            import.put(number as u64, bytes).unwrap();
            import.sync().unwrap();
        }
        media.stop();
        let finishing = Arc::new(Mutex::new(Images { stride: 1, ..Images::default() }));
        watch(&finishing, 8);
        drop(import.finish(&mut |_, _| {}).unwrap());
        media.stop();
        for image in std::mem::take(&mut *found.lock().unwrap()).all() {
            images += 1;
            let is_whole = assert_none_or_whole(&image, &chunks, &head, &expected);
            assert!(!is_whole, "nothing is a pool before it is finished");
        }
        for image in std::mem::take(&mut *finishing.lock().unwrap()).all() {
            images += 1;
            whole += u64::from(assert_none_or_whole(&image, &chunks, &head, &expected));
        }
        assert!(assert_none_or_whole(&media.crash(), &chunks, &head, &expected));
    }
    println!("{images} images, {whole} of them whole pools");
    assert!(whole > 0);
}
