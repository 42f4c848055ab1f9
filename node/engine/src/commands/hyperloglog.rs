//! Commands on HyperLogLogs.

use cairn_protocol::WireError;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Encoding, Key, Meta, Store, Type};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{ReadContext, Touch, WriteContext};
use crate::values::hyperloglog::{self, DENSE_BYTES, Patch, REGISTERS, Run, Sketch};

/// Cost, in elements, of reading all registers of a sketch: about 10 us.
const SKETCH_COST_ELEMENTS: u64 = 100;

/// A key's metadata before it is rewritten.
#[derive(Clone, Copy, Default)]
struct PreviousMeta {
    /// Bytes of content, as the store counts them.
    bytes: u64,
    deadline_ms: Option<u64>,
    is_raw: bool,
}

/// PFADD key [element ...]
pub(super) fn pfadd(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    let only = argv.get(2).filter(|_| argv.len() == 3);
    let is_changed = edit_sketch(cx, &key, only, |sketch, is_new| {
        if is_new {
            sketch.invalidate_count();
        }
        argv.iter().skip(2).fold(is_new, |is_changed, element| sketch.add(element) || is_changed)
    })?;
    w.int(is_changed.into());
    Ok(())
}

/// PFCOUNT key [key ...]
///
/// Redis caches the cardinality when called with a single key. Here reads bypass the log, so
/// nothing is cached: the reply is the same, and reading the registers takes about 10 us.
pub(super) fn pfcount(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    cx.check_element_budget((argv.len() as u64 - 1) * SKETCH_COST_ELEMENTS)?;
    if argv.len() == 2 {
        let record = cx.find(&argv[1], Touch::Use)?;
        let sketch = record.as_ref().map(Sketch::of).transpose()?;
        w.int(sketch.map_or(0, |sketch| sketch.count()) as i64);
        return Ok(());
    }
    let mut registers = [0; REGISTERS];
    for name in argv.iter().skip(1) {
        if let Some(record) = cx.find(name, Touch::Use)? {
            Sketch::of(&record)?.merge_into(&mut registers);
        }
    }
    w.int(hyperloglog::count_of(&registers) as i64);
    Ok(())
}

/// PFMERGE destkey [sourcekey ...]
pub(super) fn pfmerge(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (mut registers, mut is_dense) = ([0; REGISTERS], false);
    for name in argv.iter().skip(1) {
        let key = cx.key(name);
        cx.read(&key, |record| {
            let sketch = Sketch::of(record)?;
            is_dense |= sketch.is_dense();
            sketch.merge_into(&mut registers);
            Ok(())
        })?;
    }
    let target = cx.key(&argv[1]);
    edit_sketch(cx, &target, None, |sketch, _| {
        if is_dense {
            sketch.make_dense();
        }
        sketch.raise_all(&registers);
        sketch.invalidate_count();
        true
    })?;
    w.simple("OK");
    Ok(())
}

/// PFDEBUG GETREG | DECODE | ENCODING | TODENSE key
pub(super) fn pfdebug(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (word, key) = (&argv[1], cx.key(&argv[2]));
    let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let found = cx.find(&key, |record| Ok(Sketch::of(record)?.is_dense()))?;
    let is_dense = found.ok_or(Failure::reply("ERR The specified key does not exist"))?;
    if is("encoding") {
        w.simple(if is_dense { "dense" } else { "sparse" });
    } else if is("todense") {
        make_dense(cx, &key)?;
        w.int((!is_dense).into());
    } else if is("getreg") {
        make_dense(cx, &key)?;
        w.array(REGISTERS);
        cx.find(&key, |record| {
            Sketch::of(record)?.for_each(|run| w.int(run.value.into()));
            Ok(())
        })?;
    } else if !is("decode") {
        let name = String::from_utf8_lossy(word);
        return Err(WireError::Custom(format!("ERR Unknown PFDEBUG subcommand '{name}'")).into());
    } else if is_dense {
        return Err(Failure::reply("ERR HLL encoding is not sparse"));
    } else {
        let mut runs = Vec::new();
        cx.find(&key, |record| {
            Sketch::of(record)?.for_each(|run| runs.push(format_run(run)));
            Ok(())
        })?;
        w.bulk(runs.join(" ").as_bytes());
    }
    Ok(())
}

/// Formats a run for PFDEBUG DECODE, which distinguishes short and long runs of zeros.
fn format_run(run: Run) -> String {
    match run {
        Run { value: 0, len: len @ ..=64 } => format!("z:{len}"),
        Run { value: 0, len } => format!("Z:{len}"),
        Run { value, len } => format!("v:{value},{len}"),
    }
}

fn make_dense(cx: &mut WriteContext<'_>, key: &Key<'_>) -> Outcome {
    edit_sketch(cx, key, None, |sketch, _| {
        let is_changed = !sketch.is_dense();
        sketch.make_dense();
        is_changed
    })?;
    Ok(())
}

enum Rewrite {
    Part(Patch),
    Whole(Vec<u8>),
}

/// Applies `edit` to a key's sketch, creating it if needed. `edit` returns whether the sketch
/// changed and must be written back; that result is returned. If the edit just adds one element,
/// pass it as `only_adds` to avoid copying a dense sketch's 12 KiB.
fn edit_sketch(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    only_adds: Option<&[u8]>,
    edit: impl Fn(&mut Sketch<'_>, bool) -> bool,
) -> Outcome<bool> {
    let found = cx.find(key, |record| {
        let is_raw = record.encoding() == Encoding::Raw;
        let old = PreviousMeta { bytes: record.bytes(), deadline_ms: record.deadline_ms(), is_raw };
        let mut sketch = Sketch::of(record)?;
        let is_plain =
            is_raw && record.value().as_inline().is_some_and(|bytes| bytes.len() == DENSE_BYTES);
        if let Some(patch) = only_adds.filter(|_| is_plain).and_then(|it| sketch.patch_for(it)) {
            return Ok((old, matches!(patch, Patch::At(..)), Some(Rewrite::Part(patch))));
        }
        let is_changed = edit(&mut sketch, false);
        Ok((old, is_changed, is_changed.then(|| Rewrite::Whole(sketch.into_bytes()))))
    })?;
    let (old, is_changed, rewrite) = found.unwrap_or_else(|| {
        let mut sketch = Sketch::new();
        let is_changed = edit(&mut sketch, true);
        (PreviousMeta::default(), is_changed, Some(Rewrite::Whole(sketch.into_bytes())))
    });
    let growth = |len: usize| Store::cost(key.bytes.len(), len as u64).saturating_sub(old.bytes);
    match rewrite {
        Some(Rewrite::Part(Patch::At(offset, bytes))) => {
            // Reserve space as if rewriting the whole sketch. Older builds do rewrite it, and all
            // replicas must make the same OOM decision.
            cx.reserve(growth(DENSE_BYTES))?;
            cx.edit_string(key, |string| string.write_at(offset, &bytes))?;
        }
        Some(Rewrite::Whole(bytes)) => {
            cx.reserve(growth(bytes.len()))?;
            let (ty, encoding) = (Type::String, Encoding::Raw);
            cx.put(key, Meta { ty, encoding, deadline_ms: old.deadline_ms }, &bytes)?;
        }
        _ if !old.is_raw => cx.make_raw(key)?,
        _ => {}
    }
    Ok(is_changed)
}

/// PFSELFTEST
pub(super) fn pfselftest(_: &mut ReadContext<'_>, _: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    match hyperloglog::check() {
        Ok(()) => w.simple("OK"),
        Err(what) => return Err(WireError::Custom(format!("ERR TESTFAILED {what}")).into()),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;
    use crate::values::hyperloglog::DENSE_BYTES;

    const NOT_HLL: &[u8] = b"-WRONGTYPE Key is not a valid HyperLogLog string value.\r\n";
    const CORRUPT: &[u8] = b"-INVALIDOBJ Corrupted HLL object detected\r\n";
    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn elements_are_counted() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("PFADD k", ":1"),
            ("PFADD k", ":0"),
            ("PFCOUNT k", ":0"),
            ("PFADD k a b c d e f g", ":1"),
            ("PFADD k a b c", ":0"),
            ("PFCOUNT k", ":7"),
            ("TYPE k", "+string"),
            ("OBJECT ENCODING k", "$3|raw"),
            ("PFADD l g h i", ":1"),
            ("PFCOUNT k l none", ":9"),
            ("PFCOUNT none", ":0"),
            ("PFMERGE m k l none", "+OK"),
            ("PFCOUNT m", ":9"),
            ("PFMERGE n", "+OK"),
            ("PFCOUNT n", ":0"),
            ("PEXPIRE m 10000", ":1"),
            ("PFADD m other", ":1"),
            ("PTTL m", ":10000"),
            ("PFMERGE m k", "+OK"),
            ("PTTL m", ":10000"),
        ]);
    }

    #[test]
    fn encoding_matches_redis() {
        // The expected bytes are those that redis-server 7.0 writes.
        let mut fixture = TestEngine::new();
        fixture.run(&[b"PFADD", b"k"]);
        let empty = b"$18\r\nHYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff\r\n";
        assert_eq!(fixture.run(&[b"GET", b"k"]), empty);
        fixture.run(&[b"PFADD", b"k", b"a", b"b", b"c"]);
        let reply = fixture.run(&[b"GET", b"k"]);
        assert_eq!(reply.escape_ascii().to_string(), THREE);
    }

    const THREE: &str = "$27\\r\\nHYLL\\x01\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x80`\\xf3\\x80P\\xb1\\x84K\\xfb\\x80BZ\\r\\n";

    #[test]
    fn cached_count_is_used_until_registers_change() {
        let mut fixture = TestEngine::new();
        fixture.run(&[b"SET", b"k", b"HYLL\x01\0\0\0\x2a\x01\0\0\0\0\0\0\x7f\xff"]);
        fixture.check(&[
            ("PFCOUNT k", ":298"),
            ("PFCOUNT k k", ":0"),
            ("PFADD k a", ":1"),
            ("PFCOUNT k", ":1"),
        ]);
    }

    #[test]
    fn invalid_sketches_are_rejected() {
        let mut fixture = TestEngine::new();
        let header = |encoding: u8| [b"HYLL", &[encoding][..], &[0; 10], b"\x80"].concat();
        let with = |runs: &[u8]| [&header(1), runs].concat();
        let rows: [(Vec<u8>, &[u8]); 14] = [
            (b"".to_vec(), NOT_HLL),
            (b"12345".to_vec(), NOT_HLL),
            (b"HYLL".to_vec(), NOT_HLL),
            (b"hyll\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff".to_vec(), NOT_HLL),
            (header(1)[..15].to_vec(), NOT_HLL),
            (header(0), NOT_HLL),
            (header(2), NOT_HLL),
            ([header(0), vec![0; DENSE_BYTES - 15]].concat(), NOT_HLL),
            (header(1), CORRUPT),
            // Truncated mid-run, then too few, too many and far too many registers.
            (with(&[0x7f]), CORRUPT),
            (with(&[0x7f, 0xfe]), CORRUPT),
            (with(&[0x7f, 0xff, 0x80]), CORRUPT),
            (with(&[0x7f, 0xff].repeat(8000)), CORRUPT),
            (with(&[0x7f, 0xff].repeat(100_000)), CORRUPT),
        ];
        for (number, (value, error)) in rows.iter().enumerate() {
            fixture.run(&[b"SET", b"k", value]);
            let commands: [&[&[u8]]; 8] = [
                &[b"PFADD", b"k", b"a"],
                &[b"PFADD", b"k"],
                &[b"PFCOUNT", b"k"],
                &[b"PFCOUNT", b"none", b"k"],
                &[b"PFMERGE", b"k"],
                &[b"PFMERGE", b"d", b"k"],
                &[b"PFDEBUG", b"GETREG", b"k"],
                &[b"PFDEBUG", b"DECODE", b"k"],
            ];
            for command in commands {
                assert_eq!(fixture.run(command), *error, "{number}: {}", command[0].escape_ascii());
            }
            fixture.check(&[("STRLEN k", &format!(":{}", value.len())), ("EXISTS d", ":0")]);
        }
        fixture.check(&[
            ("RPUSH l x", ":1"),
            ("PFADD l a", WRONG_TYPE),
            ("PFCOUNT l", WRONG_TYPE),
            ("PFMERGE d l", WRONG_TYPE),
        ]);
    }

    #[test]
    fn any_registers_have_a_count() {
        let mut fixture = TestEngine::new();
        for byte in [0xff, 0x55, 0xcf, 0] {
            let mut value = vec![byte; DENSE_BYTES];
            value[..16].copy_from_slice(b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80");
            fixture.run(&[b"SET", b"k", &value]);
            assert!(fixture.run(&[b"PFCOUNT", b"k"]).starts_with(b":"));
            fixture.check(&[("PFMERGE k k", "+OK"), ("STRLEN k", ":12304")]);
        }
    }

    #[test]
    fn debugging() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("PFDEBUG ENCODING k", "-ERR The specified key does not exist"),
            ("PFADD k a", ":1"),
            ("PFDEBUG ENCODING k", "+sparse"),
            ("PFDEBUG nonsense k", "-ERR Unknown PFDEBUG subcommand 'nonsense'"),
            ("PFDEBUG TODENSE k", ":1"),
            ("PFDEBUG TODENSE k", ":0"),
            ("PFDEBUG ENCODING k", "+dense"),
            ("PFDEBUG DECODE k", "-ERR HLL encoding is not sparse"),
            ("PFCOUNT k", ":1"),
            ("PFSELFTEST", "+OK"),
        ]);
        assert!(fixture.run(&[b"PFDEBUG", b"GETREG", b"k"]).starts_with(b"*16384\r\n:0\r\n"));
        assert!(fixture.defers(&format!("PFCOUNT{}", " k".repeat(100))));
        assert!(!fixture.defers("PFCOUNT k k"));
    }

    #[test]
    fn one_element_at_a_time_leaves_the_same_string_as_several() {
        let mut fixture = TestEngine::new();
        for n in 0..6000 {
            let element = n.to_string();
            let element = element.as_bytes();
            let alone = fixture.run(&[b"PFADD", b"alone", element]);
            assert_eq!(alone, fixture.run(&[b"PFADD", b"twice", element, element]), "{n}");
        }
        fixture.check(&[("PFDEBUG ENCODING alone", "+dense")]);
        assert!(fixture.run(&[b"GET", b"alone"]) == fixture.run(&[b"GET", b"twice"]));
    }
}
