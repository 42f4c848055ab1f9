//! Allocation tests. Once buffers are warm, a GET of a small value allocates nothing from decoding
//! to reply, whether pipelined or not. A query rejected for its memory use does not allocate that
//! memory first.
//!
//! This is a separate binary because the counting allocator is global.

use std::sync::Arc;

use allocation_counter::measure;
use cairn_engine::{Engine, OpEnv, Touch};
use cairn_protocol::command::{CommandId, resolve};
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::encode::push_request;
use cairn_protocol::resp::{Argv, Frames, Limits, Proto, RequestDecoder, Writer};
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{Db, Key, PoolOptions, Store};

const AT: OpEnv = OpEnv { now_ms: 1_700_000_000_000, seed: 0 };
const KEYS: usize = 1000;
/// Values have varying lengths up to this, covering inline, out-of-line and integer values.
const VALUE_LEN_BYTES_MAX: usize = 1000;
/// Requests per batch. A batch's keys are prefetched together, as in the server.
const BATCH: usize = 16;

/// Buffers that a connection reuses across requests.
struct Connection {
    decoder: RequestDecoder,
    frames: Frames,
    reply: Vec<u8>,
}

impl Connection {
    fn new() -> Connection {
        let decoder = RequestDecoder::new(Limits::default());
        Connection { decoder, frames: Frames::new(), reply: Vec::new() }
    }

    /// Answers every request of `received`, up to [`BATCH`] at a time, into `self.reply`.
    fn serve(&mut self, engine: &Engine, mut received: &[u8]) {
        self.reply.clear();
        while !received.is_empty() {
            self.frames.clear();
            let taken = self.decoder.decode(received, &mut self.frames, BATCH).expect("RESP");
            self.answer(engine, received);
            received = &received[taken..];
        }
    }

    fn answer(&mut self, engine: &Engine, buf: &[u8]) {
        let argv = |i| self.frames.argv(i, buf);
        let key = |i| (Db(0), engine.hash(argv(i).get(1).expect("GET has a key")));
        let count = self.frames.len();
        let keys: [(Db, Key<'_>); BATCH] = std::array::from_fn(|i| key(i.min(count - 1)));
        if count > 1 {
            engine.prefetch(&keys[..count]);
        }
        for (i, (db, key)) in keys.into_iter().enumerate().take(count) {
            let spec = resolve(argv(i)).expect("a known command");
            let mut w = Writer::new(&mut self.reply, Proto::Resp2);
            let read = engine.read_or_defer(spec, db, argv(i), Some(key), Touch::Use, &AT, &mut w);
            assert!(!read.expect("a sound store").deferred, "a GET of a short value waits");
        }
    }
}

fn value(n: usize) -> Vec<u8> {
    if n.is_multiple_of(7) {
        n.to_string().into_bytes()
    } else {
        vec![b'v'; n % VALUE_LEN_BYTES_MAX]
    }
}

fn engine() -> Engine {
    let options = PoolOptions { capacity_bytes: 16 << 20, new_hash_key: [1, 2], new_uuid: [1; 16] };
    let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(options.capacity_bytes))));
    let (store, _, _) = Store::open(mem, &options).expect("an empty pool opens");
    let mut engine = Engine::new(store);
    for n in 0..KEYS {
        let (name, value, mut op) = (format!("key:{n}"), value(n), Vec::new());
        let argv = [&b"SET"[..], name.as_bytes(), &value];
        encode_op(&mut op, CommandId::Set, 0, Argv::from(&argv));
        let op = OpRef::decode(&op).expect("an operation of ours");
        engine.apply(&op, &AT, &mut Writer::suppressed()).expect("room");
    }
    engine
}

/// Returns a GET for each key with this prefix, and the expected replies.
fn requests(prefix: &str, answer: impl Fn(usize, &mut Writer<'_>)) -> (Vec<Vec<u8>>, Vec<u8>) {
    let mut wanted = Vec::new();
    let requests = (0..KEYS).map(|n| {
        answer(n, &mut Writer::new(&mut wanted, Proto::Resp2));
        let (name, mut request) = (format!("{prefix}:{n}"), Vec::new());
        push_request(&mut request, [&b"GET"[..], name.as_bytes()].into_iter());
        request
    });
    (requests.collect(), wanted)
}

/// Serves all requests twice: once to warm the buffers, then asserting that nothing is allocated.
fn assert_no_allocation(what: &str, engine: &Engine, received: &[Vec<u8>], wanted: &[u8]) {
    let mut connection = Connection::new();
    let mut answered = Vec::with_capacity(wanted.len());
    for turn in ["first", "steady"] {
        answered.clear();
        let counted = measure(|| {
            for bytes in received {
                connection.serve(engine, bytes);
                answered.extend_from_slice(&connection.reply);
            }
        });
        assert!(answered == wanted, "{what}: other answers than the values that were set");
        // Buffer growth in the first pass proves that the counter works.
        assert_eq!(
            counted.count_total > 0,
            turn == "first",
            "{what}, {turn} turn: {} allocations, {} bytes, in {KEYS} GETs",
            counted.count_total,
            counted.bytes_total
        );
    }
}

#[test]
fn a_get_allocates_nothing() {
    let engine = engine();
    let hits = requests("key", |n, w| w.bulk(&value(n)));
    let misses = requests("none", |_, w| w.null());
    for (what, (requests, wanted)) in [("hits", hits), ("misses", misses)] {
        assert_no_allocation(what, &engine, &requests, &wanted);
        let pipeline = [requests.concat()];
        assert_no_allocation(&format!("{what}, pipelined"), &engine, &pipeline, &wanted);
    }
}

// Promise: reference/search.md#limits
#[test]
fn a_query_is_refused_before_its_memory_is_taken() {
    let mut engine = engine();
    let (text, list) = ("x".repeat(4 << 20), "1,".repeat(2000));
    for (command, words) in [
        (CommandId::FtCreate, vec!["FT.CREATE", "i", "PREFIX", "1", "h", "SCHEMA", "n", "NUMERIC"]),
        (CommandId::HSet, vec!["HSET", "h", "n", "1", "t", &text, "list", &list]),
    ] {
        let (words, mut op) = (words.iter().map(|word| word.as_bytes()), Vec::new());
        encode_op(&mut op, command, 0, Argv::from(&words.collect::<Vec<_>>()[..]));
        let op = OpRef::decode(&op).expect("an operation of ours");
        engine.apply(&op, &AT, &mut Writer::suppressed()).expect("room");
    }
    let many = |part: &str| part.repeat(900);
    let format = format!("format('{}'{})", many("%s"), many(",@t"));
    let refused = "-ERR the rows of this query take more than 1 GiB";
    for (steps, wanted) in [
        (format!("APPLY {format} AS x"), refused),
        (format!("FILTER strlen({format})>0"), refused),
        (format!("GROUPBY 900{}", many(" @t")), refused),
        ("APPLY split(@list) AS l GROUPBY 4 @l @l @l @l".to_owned(), refused),
        // These queries copy no values, so they succeed.
        (format!("FILTER max(0{})>0", many(",@t")), "*1\r\n:0"),
        (format!("SORTBY 900{} GROUPBY 0", many(" @t")), "*2\r\n:1"),
    ] {
        let command = format!("FT.AGGREGATE i * LOAD 2 t list {steps}");
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let (argv, mut reply) = (Argv::from(&words[..]), Vec::new());
        let counted = measure(|| {
            let (spec, mut w) = (resolve(argv).unwrap(), Writer::new(&mut reply, Proto::Resp2));
            engine.read(spec, Db(0), argv, &AT, &mut w).expect("a sound store");
        });
        assert!(
            reply.starts_with(wanted.as_bytes()),
            "{steps:.40}: {:.200}",
            reply.escape_ascii().to_string()
        );
        assert!(counted.bytes_max < 16 << 20, "{steps:.40}: {} bytes", counted.bytes_max);
    }
}
