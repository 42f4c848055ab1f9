//! RESTORE: creates a key from a DUMP payload of Cairn or of Redis up to 8.0.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::compat::Rule;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::list::listpack_len;
use cairn_store::{Edit, Encoding, Key, Meta, Store, Type};

use crate::base::expiry::ExpiryFormat;
use crate::base::failure::{Failure, Outcome};
use crate::commands::streams::cost_of_name;
use crate::keyspace::WriteContext;
use crate::values::encoding_limits::Limits;
use crate::values::hash::check_name;
use crate::values::hashes_and_sets::EditError;
use crate::values::integer_table::TableBuf;
use crate::values::json::{self, DocumentChange};
use crate::values::list::LISTPACK_EMPTY_BYTES;
use crate::values::packed::{PACKED_BYTES_MAX, PackedBuf, entry_bytes};
use crate::values::rdb::{
    self, Part, RdbError, StreamPart, hash_field_ttls, modules, payload, read_value,
    vector_sets_and_suggestions,
};
use crate::values::stream::idempotent_producers::cost_of_id;
use crate::values::stream::rdb_format::StreamBuilder;
use crate::values::stream::{self, STREAM_META_BYTES, StreamEdit, entry};
use crate::values::zset::{self, stored_score};
use crate::values::{set, string};

const BAD_FORMAT: &str = "ERR Bad data format";

/// RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
pub(crate) fn restore(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let options = Options::parse(argv)?;
    let key = cx.key(&argv[1]);
    if cx.exists(&key)? && !options.replace {
        return Err(Failure::reply("BUSYKEY Target key name already exists."));
    }
    let deadline_ms = options.deadline_ms(&argv[2], cx.now_ms)?;
    let content = open(&argv[3], cx.store.supports(Rule::RestoreFieldTtls))?;
    // Replicas on older builds reject module values, or their newer encodings.
    if let [modules::KIND, value @ ..] = content
        && !cx.supports(
            match modules::is_cbor(value) || vector_sets_and_suggestions::are_entries(value) {
                true => Rule::RestoreModuleTypes,
                false => Rule::RestoreJson,
            },
        )
    {
        return Err(RdbError::Unknown("a module's type").into());
    }
    let survey = PayloadSummary::of(content, cx.limits, &cx.store)?;
    if cx.expires_immediately(deadline_ms) {
        cx.remove(&key)?;
    } else {
        let hash = crate::observe::recency::db_scoped_hash(cx.db, key.hash);
        put(cx, &key, content, &survey, deadline_ms)?;
        cx.recency.backdate(hash, cx.now_ms, options.idle_seconds, options.uses);
    }
    w.ok();
    Ok(())
}

/// Verifies a payload and returns its content. Older builds reject the formats of Redis 7.4 and
/// later. `all_know` means that all replicas accept them, which holds once `_FILLLIMIT` is
/// committed.
fn open(given: &[u8], all_know: bool) -> Outcome<&[u8]> {
    let version_max = if all_know { hash_field_ttls::VERSION } else { payload::VERSION_MAX };
    let content = payload::open_up_to(given, version_max)
        .ok_or(Failure::reply("ERR DUMP payload version or checksum are wrong"))?;
    match content.first() {
        Some(kind) if hash_field_ttls::is_kind(*kind) && !all_know => {
            Err(RdbError::Malformed.into())
        }
        _ => Ok(content),
    }
}

#[derive(Default)]
struct Options {
    replace: bool,
    /// ABSTTL: the time is a Unix timestamp.
    is_absolute: bool,
    idle_seconds: Option<u64>,
    uses: Option<u8>,
}

impl Options {
    fn parse(argv: Argv<'_>) -> Outcome<Options> {
        let (mut args, mut options) = (Args::new(argv, 4), Options::default());
        while !args.is_empty() {
            if args.keyword("REPLACE") {
                options.replace = true;
            } else if args.keyword("ABSTTL") {
                options.is_absolute = true;
            } else if args.left() > 1 && options.uses.is_none() && args.keyword("IDLETIME") {
                let seconds = u64::try_from(args.int()?);
                let error = Failure::reply("ERR Invalid IDLETIME value, must be >= 0");
                options.idle_seconds = Some(seconds.map_err(|_| error)?);
            } else if args.left() > 1 && options.idle_seconds.is_none() && args.keyword("FREQ") {
                let uses = u8::try_from(args.int()?);
                let error = Failure::reply("ERR Invalid FREQ value, must be >= 0 and <= 255");
                options.uses = Some(uses.map_err(|_| error)?);
            } else {
                return Err(WireError::Syntax.into());
            }
        }
        Ok(options)
    }

    fn deadline_ms(&self, ttl: &[u8], now_ms: u64) -> Outcome<Option<u64>> {
        let time = if self.is_absolute {
            ExpiryFormat::UNIX_MILLISECONDS
        } else {
            ExpiryFormat::MILLISECONDS
        };
        match parse_i64(ttl) {
            None => Err(WireError::NotInteger.into()),
            Some(0) => Ok(None),
            Some(..0) => Err(Failure::reply("ERR Invalid TTL value, must be >= 0")),
            // Overflow is an error here. In Redis the time wraps around and the key expires
            // immediately.
            Some(_) => time.parse_positive(ttl, now_ms, "restore").map(Some),
        }
    }
}

impl From<RdbError> for Failure {
    fn from(refused: RdbError) -> Failure {
        match refused {
            RdbError::Malformed => Failure::reply(BAD_FORMAT),
            RdbError::Unknown(what) => {
                // Do not change the ending "cannot be restored yet": `cairn import` matches it.
                let text = format!("ERR the payload holds {what}, which cannot be restored yet");
                WireError::Custom(text).into()
            }
        }
    }
}

/// The type and size of a payload's value, which are needed before it is stored.
pub(crate) struct PayloadSummary {
    pub(crate) ty: Type,
    /// Number of elements.
    pub(crate) len: u64,
    /// Size of the elements in a packed collection.
    packed_bytes: usize,
    /// Accounted size of the elements in a tree; for a string or document, its length.
    bytes: u64,
    encoding: Encoding,
}

impl PayloadSummary {
    /// Scans a payload's content. It may decompress to many times its length, so the scan fails as
    /// soon as it exceeds the memory limit.
    pub(crate) fn of(content: &[u8], limits: &Limits, store: &Store) -> Outcome<PayloadSummary> {
        let max = store.content_bytes_max().unwrap_or(u64::MAX);
        let mut survey = PayloadSummary {
            ty: Type::String,
            len: 0,
            packed_bytes: 2,
            bytes: 0,
            encoding: Encoding::Listpack,
        };
        let mut listpack_bytes = LISTPACK_EMPTY_BYTES;
        let has_appendix = store.supports(Rule::FullStreamState);
        read_with_appendix(content, has_appendix, &mut |part| {
            if let Part::Element(element) = part {
                listpack_bytes += listpack_len(element);
            }
            survey.add(part, limits, store)?;
            if survey.bytes > max { Err(WireError::OutOfMemory.into()) } else { Ok(()) }
        })?;
        let limit = limits.list();
        let is_long = survey.len > limit.elements || listpack_bytes > limit.bytes;
        if survey.ty == Type::List && is_long {
            survey.encoding = Encoding::Quicklist;
        }
        Ok(survey)
    }

    fn add(&mut self, part: Part<'_>, limits: &Limits, store: &Store) -> Outcome {
        self.len += 1;
        let (ty, name, beside, cost) = match part {
            Part::Stream(part) => return self.add_to_stream(part),
            Part::String(value) => {
                (self.bytes, self.encoding) = (value.len() as u64, string::encoding_of(value));
                return Ok(());
            }
            Part::Json(text) => {
                (self.ty, self.encoding) = (Type::Json, Encoding::Raw);
                self.bytes = json::parse_restored(text)?.bytes.len() as u64;
                self.packed_bytes = self.bytes as usize;
                return Ok(());
            }
            Part::Entry(shape, name, body) => {
                shape.check(name, body)?;
                (self.ty, self.encoding, self.packed_bytes) =
                    (Type::Module, shape.encoding(), usize::MAX);
                self.bytes = self
                    .bytes
                    .max(shape.key_cost(0))
                    .saturating_add(shape.cost_in(store, name, body));
                return Ok(());
            }
            Part::Element(element) => {
                (Type::List, element, None, Store::element_cost(element.len() as u64))
            }
            Part::Member(member) => (Type::Set, member, None, Store::member_cost(member.len(), 0)),
            Part::Field(field, value) => {
                let cost = Store::member_cost(field.len(), value.len() as u64);
                (Type::Hash, field, Some(value.len()), cost)
            }
            Part::Expiring(field, value, _) => {
                let cost = Store::expiring_cost(field.len(), value.len() as u64);
                // Fields with TTLs are always stored in trees.
                self.packed_bytes = PACKED_BYTES_MAX + 1;
                (Type::Hash, field, Some(value.len()), cost)
            }
            Part::Scored(member, _) => {
                (Type::ZSet, member, Some(size_of::<f64>()), zset::member_cost(member))
            }
        };
        self.ty = ty;
        self.bytes = self.bytes.saturating_add(cost);
        let packed_bytes = entry_bytes(name.len()) + beside.map_or(0, entry_bytes);
        self.packed_bytes = self.packed_bytes.saturating_add(packed_bytes);
        match part {
            Part::Member(member) => {
                check_name("a member", member)?;
                let first = self.len == 1;
                let before = if first { Encoding::Intset } else { self.encoding };
                self.encoding = set::encoding_with(limits.set(), before, member, self.len);
            }
            Part::Field(field, value) | Part::Expiring(field, value, _) => {
                check_name("a field", field)?;
                let limit = limits.hash();
                if self.len > limit.entries || limit.is_long(field) || limit.is_long(value) {
                    self.encoding = Encoding::Hashtable;
                } else if self.encoding == Encoding::Listpack && matches!(part, Part::Expiring(..))
                {
                    self.encoding = Encoding::ListpackEx;
                }
            }
            Part::Scored(member, _) => {
                check_name("a member", member)?;
                let limit = limits.zset();
                if self.len > limit.entries || limit.is_long(member) {
                    self.encoding = Encoding::Skiplist;
                }
            }
            Part::String(_)
            | Part::Element(_)
            | Part::Stream(_)
            | Part::Json(_)
            | Part::Entry(..) => {}
        }
        Ok(())
    }

    /// Accounts for one part of a stream. Consumer groups and their state are stored in trees.
    fn add_to_stream(&mut self, part: StreamPart<'_>) -> Outcome {
        (self.ty, self.encoding) = (Type::Stream, Encoding::Stream);
        let (packed_bytes, cost) = match part {
            StreamPart::Entry(_, strings) => {
                let lengths = strings.iter().map(|string| string.len() as u64);
                let len = entry::max_encoded_len(lengths);
                (entry_bytes(len as usize), Store::element_cost(len))
            }
            StreamPart::Totals { .. } => (entry_bytes(STREAM_META_BYTES as usize), 0),
            StreamPart::Group { name, .. } | StreamPart::Consumer { name, .. } => {
                Store::check_name(name)?;
                (usize::MAX, cost_of_name(name))
            }
            StreamPart::Pending { .. } => (usize::MAX, cost_of_name(b"")),
            StreamPart::ProducerLimits { .. } => (usize::MAX, cost_of_id()),
            StreamPart::ProducerId { .. } => (usize::MAX, cost_of_id() - Store::list_cost()),
            StreamPart::ProducerTotals { .. } | StreamPart::ActiveTime { .. } => (usize::MAX, 0),
        };
        self.packed_bytes = self.packed_bytes.saturating_add(packed_bytes);
        self.bytes = self.bytes.saturating_add(cost);
        Ok(())
    }

    /// Whether the value is stored as a tree rather than packed.
    pub(crate) fn is_tree(&self) -> bool {
        self.ty != Type::String && self.packed_bytes > PACKED_BYTES_MAX
    }

    /// Returns the key's accounted size.
    pub(crate) fn content_bytes(&self, key_len: usize) -> u64 {
        match (self.ty, self.is_tree()) {
            (Type::String, _) => Store::cost(key_len, self.bytes),
            (Type::Json, _) => DocumentChange::cost_of_whole(key_len, self.bytes),
            (_, false) => Store::cost(key_len, self.packed_bytes as u64),
            (ty, true) => {
                let is_listed = matches!(ty, Type::List | Type::Stream);
                let list = if is_listed { Store::list_cost() } else { 0 };
                Store::cost(key_len, 0).saturating_add(self.bytes).saturating_add(list)
            }
        }
    }
}

fn read(content: &[u8], each: &mut rdb::PartVisitor<'_, Failure>) -> Outcome {
    read_with_appendix(content, false, each)
}

/// If `has_appendix`, also reads what follows a stream.
fn read_with_appendix(
    content: &[u8],
    has_appendix: bool,
    each: &mut rdb::PartVisitor<'_, Failure>,
) -> Outcome {
    let (kind, mut rest) = content.split_first().ok_or(RdbError::Malformed)?;
    read_value(*kind, &mut rest, each)?;
    match has_appendix && rdb::stream::is_kind(*kind) {
        true => rdb::stream::read_appendix(rest, each),
        false => Ok(()),
    }
}

/// Stores the payload's value at `key`, replacing any old one. Fails without a change if a member
/// is duplicated.
fn put(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    content: &[u8],
    survey: &PayloadSummary,
    deadline_ms: Option<u64>,
) -> Outcome {
    let PayloadSummary { ty, encoding, .. } = *survey;
    if ty == Type::String {
        return read(content, &mut |part| match part {
            Part::String(value) => cx.put_string(key, value, encoding, deadline_ms),
            _ => Err(Failure::reply(BAD_FORMAT)),
        });
    }
    if ty == Type::Json {
        cx.reserve(survey.content_bytes(key.bytes.len()))?;
        return read(content, &mut |part| match part {
            Part::Json(text) => cx.write_document(
                key,
                &DocumentChange::Whole(json::parse_restored(text)?.bytes),
                deadline_ms,
            ),
            _ => Err(Failure::reply(BAD_FORMAT)),
        });
    }
    let meta = Meta { ty, encoding, deadline_ms };
    if ty == Type::Stream {
        return put_stream(cx, key, content, survey, meta);
    }
    if (encoding == Encoding::Intset || ty == Type::ZSet) && cx.may_store_table(key) {
        let mut table = TableBuf::new(ty);
        if fill_table(&mut table, content, encoding) {
            return cx.put_table(key, meta, &table, true);
        }
    }
    if survey.is_tree() {
        cx.reserve(survey.content_bytes(key.bytes.len()))?;
        return cx
            .build(key, meta, |edit| read(content, &mut |part| add_to_tree(edit, part, encoding)));
    }
    let packed = pack(content, ty, encoding)?;
    cx.reserve(Store::cost(key.bytes.len(), packed.as_bytes().len() as u64))?;
    cx.put(key, meta, packed.as_bytes())
}

fn put_stream(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    content: &[u8],
    survey: &PayloadSummary,
    meta: Meta,
) -> Outcome {
    let (version, has_appendix) = (cx.version, cx.supports(Rule::FullStreamState));
    let fill = |edit: &mut StreamEdit<'_, '_>| {
        let mut maker = StreamBuilder::new(version);
        read_with_appendix(content, has_appendix, &mut |part| match part {
            Part::Stream(part) => maker.add(edit, part).map_err(EditError::into_failure),
            _ => Err(Failure::reply(BAD_FORMAT)),
        })?;
        maker.end(edit).map_err(EditError::into_failure)
    };
    cx.reserve(survey.content_bytes(key.bytes.len()))?;
    if survey.is_tree() {
        return cx.build(key, meta, |edit| fill(&mut StreamEdit::Tree(edit)));
    }
    let mut packed = stream::empty();
    fill(&mut StreamEdit::Packed(&mut packed))?;
    cx.put(key, meta, packed.as_bytes())
}

/// Reads a set or sorted set into an empty table. Returns false if a table cannot hold it, or if it
/// is malformed, which the other forms then report.
fn fill_table(table: &mut TableBuf, content: &[u8], encoding: Encoding) -> bool {
    let filled = read(content, &mut |part| {
        let is_added = match part {
            Part::Member(member) => table.add(member) == Some(true),
            Part::Scored(member, score) => {
                table.view().find(member).is_none()
                    && table.add_scored(member, stored_score(score, encoding))
            }
            _ => false,
        };
        if is_added { Ok(()) } else { Err(Failure::reply(BAD_FORMAT)) }
    });
    filled.is_ok()
}

fn add_to_tree(edit: &mut Edit<'_>, part: Part<'_>, encoding: Encoding) -> Outcome {
    let is_new = match part {
        Part::String(_) | Part::Stream(_) | Part::Json(_) => false,
        Part::Element(element) => {
            edit.list_push_back(element)?;
            true
        }
        Part::Entry(shape, name, body) => shape.put(edit, name, body)?,
        Part::Member(member) => edit.put(member, b"")?,
        Part::Field(field, value) => edit.put(field, value)?,
        Part::Expiring(field, value, deadline_ms) => {
            edit.put_with_expiry(field, value, Some(deadline_ms))?
        }
        Part::Scored(member, score) => {
            edit.zset_put(member, stored_score(score, encoding))?.is_none()
        }
    };
    if is_new { Ok(()) } else { Err(Failure::reply(BAD_FORMAT)) }
}

fn pack(content: &[u8], ty: Type, encoding: Encoding) -> Outcome<PackedBuf> {
    let (mut packed, mut scored) = (PackedBuf::new(), Vec::new());
    read(content, &mut |part| {
        let fits = match part {
            Part::String(_)
            | Part::Expiring(..)
            | Part::Stream(_)
            | Part::Json(_)
            | Part::Entry(..) => false,
            Part::Element(name) | Part::Member(name) => packed.push(name),
            Part::Field(field, value) => packed.push(field) && packed.push(value),
            Part::Scored(member, score) => {
                scored.push((member.to_vec(), stored_score(score, encoding)));
                true
            }
        };
        if fits { Ok(()) } else { Err(Failure::reply(BAD_FORMAT)) }
    })?;
    zset::sort(&mut scored);
    for (member, score) in &scored {
        if !(packed.push(member) && packed.push(&score.to_le_bytes())) {
            return Err(Failure::reply(BAD_FORMAT));
        }
    }
    let width = if matches!(ty, Type::Hash | Type::ZSet) { 2 } else { 1 };
    let mut names = Vec::new();
    if ty != Type::List {
        for name in packed.view().iter().step_by(width) {
            names.push(name?);
        }
    }
    names.sort_unstable();
    if names.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(Failure::reply(BAD_FORMAT));
    }
    Ok(packed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::seeded_rng::SeededRng;
    use crate::commands::test::TestEngine;
    use crate::values::rdb::tests::{CONTENTS, PAYLOADS, mutated};
    use crate::values::rdb::write;

    fn bulk(reply: &[u8]) -> Vec<u8> {
        let start = reply.iter().position(|&byte| byte == b'\n').expect("a line") + 1;
        reply[start..reply.len() - 2].to_vec()
    }

    fn sealed(content: &[u8]) -> Vec<u8> {
        payload::seal(content.to_vec(), payload::VERSION)
    }

    /// Returns an engine with small and large keys of every type, and the keys' names.
    fn filled() -> (TestEngine, Vec<String>) {
        let mut fixture = TestEngine::new();
        let mut keys = Vec::new();
        for (len, size) in [(1, 1), (5, 40), (100, 8), (600, 3), (3000, 10), (20, 500)] {
            for command in ["SET", "RPUSH", "SADD", "HSET", "ZADD"] {
                let key = format!("{command}:{len}:{size}");
                for n in 0..len {
                    let (number, text) = (n.to_string(), format!("{n}").repeat(size));
                    let [number, text] = [&number, &text].map(|text| text.as_bytes());
                    let words: &[&[u8]] = match command {
                        "HSET" => &[b"HSET", key.as_bytes(), text, number],
                        "ZADD" => &[b"ZADD", key.as_bytes(), number, text],
                        _ => &[command.as_bytes(), key.as_bytes(), text],
                    };
                    assert!(!fixture.run(words).starts_with(b"-"));
                }
                keys.push(key);
            }
        }
        for n in 0..600 {
            fixture.run(&[b"SADD", b"numbers", n.to_string().as_bytes()]);
            fixture.run(&[b"SADD", b"few", (n % 300).to_string().as_bytes()]);
        }
        fixture.run(&[b"SET", b"long", &vec![b'v'; 2 << 20]]);
        keys.extend(["numbers", "few", "long"].map(str::to_owned));
        for (len, size) in [(1, 1), (5, 40), (250, 10), (20, 500), (2, 20_000)] {
            let key = format!("XADD:{len}:{size}");
            for n in 0..len {
                let (id, value) = (format!("{}-{n}", n / 7 + 1), format!("{n}").repeat(size));
                // Every third entry uses a different field name.
                let field = if n % 3 == 2 { "other" } else { "field" };
                let mut words = vec!["XADD", &key, &id, field, &value];
                words.extend(if n % 5 == 4 { &["more", "-5"][..] } else { &[] });
                let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
                assert!(fixture.run(&words).starts_with(b"$"));
            }
            keys.push(key);
        }
        fixture.check(&[
            ("XDEL XADD:5:40 1-1", ":1"),
            ("XGROUP CREATE XADD:250:10 g 0", "+OK"),
            ("XGROUP CREATE XADD:250:10 idle 5 ENTRIESREAD 3", "+OK"),
            ("XGROUP CREATECONSUMER XADD:250:10 idle nobody", ":1"),
            ("XGROUP CREATE none g $ MKSTREAM", "+OK"),
        ]);
        for consumer in ["a", "b", "a"] {
            let words = format!("XREADGROUP GROUP g {consumer} COUNT 40 STREAMS XADD:250:10 >");
            assert!(fixture.run_line(&words).starts_with(b"*1"));
        }
        fixture.check(&[("XACK XADD:250:10 g 1-0 1-3", ":2"), ("XDEL XADD:250:10 1-4", ":1")]);
        keys.push("none".to_owned());
        (fixture, keys)
    }

    #[test]
    fn dump_and_restore_round_trip() {
        let (mut fixture, keys) = filled();
        for key in &keys {
            let key = key.as_bytes();
            let payload = bulk(&fixture.run(&[b"DUMP", key]));
            assert_eq!(fixture.run(&[b"RESTORE", b"copy", b"0", &payload]), b"+OK\r\n");
            let read: &[&[&[u8]]] = &[
                &[b"TYPE"],
                &[b"OBJECT", b"ENCODING"],
                &[b"DUMP"],
                &[b"SORT_RO"],
                &[b"XLEN"],
                &[b"XINFO", b"GROUPS"],
            ];
            for words in read {
                let [original, copy] =
                    [key, b"copy"].map(|key| fixture.run(&[*words, &[key]].concat()));
                let is_same =
                    original == copy || words[0] == b"DUMP" && original.len() == copy.len();
                assert!(is_same, "{} {}", key.escape_ascii(), words[0].escape_ascii());
            }
            fixture.run(&[b"DEL", b"copy"]);
        }
    }

    #[test]
    fn restores_redis_payloads() {
        let mut fixture = TestEngine::new();
        for (payload, _) in PAYLOADS {
            assert_eq!(fixture.run(&[b"RESTORE", b"k", b"0", payload, b"replace"]), b"+OK\r\n");
        }
        fixture.check(&[("LRANGE k 0 -1", "*3|$1|1|$1|2|$1|3")]);
        for (content, wanted) in CONTENTS {
            let reply = fixture.run(&[b"RESTORE", b"k", b"0", &sealed(content), b"REPLACE"]);
            let wanted = if wanted.is_empty() { "-ERR Bad data format\r\n" } else { "+OK\r\n" };
            assert_eq!(reply, wanted.as_bytes(), "{}", content.escape_ascii());
        }
    }

    #[test]
    fn restores_redis_stream_state() {
        let mut fixture = TestEngine::new();
        let (stream, _) = PAYLOADS.iter().find(|(_, shown)| shown.starts_with("5-1")).expect("one");
        assert_eq!(fixture.run(&[b"RESTORE", b"s", b"0", stream]), b"+OK\r\n");
        fixture.check(&[
            ("XRANGE s - +", "*3|*2|$3|5-1|*4|$1|a|$1|1|$1|b|$1|x|*2|$3|6-0|*2|$1|c|$5|hello|*2|$3|7-0|*4|$1|a|$1|1|$1|b|$2|zz"),
            ("XPENDING s g", "*4|:2|$3|6-0|$3|7-0|*2|*2|$2|me|$1|1|*2|$3|you|$1|1"),
            ("XACK s g 7-0", ":1"),
            ("XPENDING s g", "*4|:1|$3|6-0|$3|6-0|*1|*2|$2|me|$1|1"),
            ("XADD s 7-0 a b", "-ERR The ID specified in XADD is equal or smaller than the target stream top item"),
            ("XADD s 8-0 a b", "$3|8-0"),
            ("XREADGROUP GROUP g me COUNT 1 STREAMS s >", "*1|*2|$1|s|*1|*2|$3|8-0|*2|$1|a|$1|b"),
            ("XGROUP DELCONSUMER s g me", ":2"),
            ("XINFO GROUPS s", "*2|*12|$4|name|$1|g|$9|consumers|:1|$7|pending|:0|$17|last-delivered-id|$3|8-0|$12|entries-read|:5|$3|lag|:0|*12|$4|name|$4|idle|$9|consumers|:0|$7|pending|:0|$17|last-delivered-id|$3|6-0|$12|entries-read|$-1|$3|lag|$-1"),
        ]);
    }

    #[test]
    fn options() {
        let mut fixture = TestEngine::new();
        let payload = PAYLOADS[0].0;
        let restore = |fixture: &mut TestEngine, key: &str, ttl: &str, options: &str| {
            let mut words = vec![&b"RESTORE"[..], key.as_bytes(), ttl.as_bytes(), payload];
            words.extend(options.split(' ').filter(|word| !word.is_empty()).map(str::as_bytes));
            String::from_utf8(fixture.run(&words)).expect("text").trim_end().to_owned()
        };
        let later = (fixture.now_ms() + 5000).to_string();
        let rows = [
            ("a", "0", "", "+OK"),
            ("a", "0", "", "-BUSYKEY Target key name already exists."),
            ("a", "x", "", "-BUSYKEY Target key name already exists."),
            ("a", "1000", "REPLACE", "+OK"),
            ("b", &later, "ABSTTL IDLETIME 500", "+OK"),
            ("c", "-1", "", "-ERR Invalid TTL value, must be >= 0"),
            ("c", "x", "", "-ERR value is not an integer or out of range"),
            ("c", "9223372036854775807", "", "-ERR invalid expire time in 'restore' command"),
            ("c", "0", "IDLETIME -1", "-ERR Invalid IDLETIME value, must be >= 0"),
            ("c", "0", "FREQ 256", "-ERR Invalid FREQ value, must be >= 0 and <= 255"),
            ("c", "0", "FREQ 1 IDLETIME 1", "-ERR syntax error"),
            ("c", "0", "IDLETIME", "-ERR syntax error"),
            ("c", "0", "WHAT", "-ERR syntax error"),
            // Already expired: no key is created, and an existing one is deleted.
            ("c", "1", "ABSTTL", "+OK"),
        ];
        for (key, ttl, options, wanted) in rows {
            assert_eq!(restore(&mut fixture, key, ttl, options), wanted, "{key} {ttl} {options}");
        }
        fixture.check(&[
            ("PTTL a", ":1000"),
            ("PTTL b", ":5000"),
            ("OBJECT IDLETIME b", ":500"),
            ("OBJECT IDLETIME a", ":0"),
            ("EXISTS c", ":0"),
        ]);
        assert_eq!(restore(&mut fixture, "a", "1", "ABSTTL REPLACE"), "+OK");
        fixture.check(&[("EXISTS a", ":0")]);
    }

    #[test]
    fn invalid_payloads_change_nothing() {
        let mut fixture = TestEngine::new();
        let member = vec![b'm'; 4_000_001];
        let mut long = vec![2, 1, 0x80, 0x00, 0x3d, 0x09, 0x01];
        long.extend_from_slice(&member);
        let many: Vec<u8> =
            (0..3000u16).flat_map(|n| [2, b'a' + (n % 26) as u8, (n / 26) as u8]).collect();
        let twice = |kind: u8, rest: &[u8]| [&[kind, 0x4b, 0xb9][..], &many, rest].concat();
        let bad = "-ERR Bad data format\r\n";
        let rows: [(Vec<u8>, &str); 8] = [
            (b"\x02\x02\x01a\x01a".to_vec(), bad),
            (b"\x04\x02\x01a\x01v\x01a\x01w".to_vec(), bad),
            (b"\x05\x02\x01a\x00\x00\x00\x00\x00\x00\x00\x00\x01a\x00\x00\x00\x00\x00\x00\xf0\x3f".to_vec(), bad),
            (twice(2, b"\x02a\x00"), bad),
            (long, "-ERR a member of 4000001 bytes is longer than the 4000000 allowed\r\n"),
            (b"\x07\x01".to_vec(), "-ERR the payload holds a module's type, which cannot be restored yet\r\n"),
            (b"\x01\x00".to_vec(), bad),
            (Vec::new(), bad),
        ];
        fixture.check(&[("SET k v", "+OK")]);
        for (content, wanted) in rows {
            let reply = fixture.run(&[b"RESTORE", b"k", b"0", &sealed(&content), b"REPLACE"]);
            assert_eq!(String::from_utf8_lossy(&reply), wanted);
            assert_eq!(fixture.effects.changed, 0);
        }
        let checksum = b"-ERR DUMP payload version or checksum are wrong\r\n";
        for payload in [&b""[..], b"abc", b"0123456789", &payload::seal(b"\x00\x01a".to_vec(), 80)]
        {
            assert_eq!(fixture.run(&[b"RESTORE", b"k", b"0", payload, b"REPLACE"]), checksum);
        }
        fixture.check(&[("GET k", "$1|v")]);
        // The same payload without the duplicate.
        assert_eq!(
            fixture.run(&[b"RESTORE", b"k", b"0", &sealed(&twice(2, b"\x01a")), b"REPLACE"]),
            b"+OK\r\n"
        );
        fixture.check(&[("SCARD k", ":3001")]);
    }

    #[test]
    fn decompression_stops_at_the_memory_limit() {
        let mut fixture = TestEngine::full_at(1 << 20);
        // A hundred compressed elements, each a megabyte of one repeated byte.
        let piece = 2 + 1 + (1 << 20) / 264 * 264;
        let mut element = vec![0x01, b'a', b'a', 0x00, b'a'];
        element.extend([0xe0, 0xff, 0x00].repeat((1 << 20) / 264));
        let mut content = vec![write::LIST];
        content.extend_from_slice(write::length(100).as_bytes());
        for _ in 0..100 {
            content.push(0xc3);
            content.extend_from_slice(write::length(element.len() as u64).as_bytes());
            content.extend_from_slice(write::length(piece).as_bytes());
            content.extend_from_slice(&element);
        }
        let reply = fixture.run(&[b"RESTORE", b"k", b"0", &sealed(&content)]);
        assert_eq!(reply, b"-OOM command not allowed when used memory > 'maxmemory'.\r\n");
    }

    #[test]
    #[ignore = "slow"]
    fn corrupt_payloads_leave_the_engine_consistent() {
        let (mut fixture, keys) = filled();
        let mut contents: Vec<Vec<u8>> =
            CONTENTS.iter().map(|(content, _)| content.to_vec()).collect();
        contents.extend(PAYLOADS.iter().map(|(sealed, _)| payload::open(sealed).unwrap().to_vec()));
        for key in keys.iter().filter(|key| !key.starts_with("long")) {
            let payload = bulk(&fixture.run(&[b"DUMP", key.as_bytes()]));
            contents.push(payload::open(&payload).unwrap().to_vec());
        }
        let mut fixture = TestEngine::new();
        let (mut restored, mut refused) = (0, 0);
        for seed in 0..6000 {
            if seed % 100 == 0 {
                // Without checkpoints, replaced values are never freed.
                fixture = TestEngine::new();
            }
            let mut draws = SeededRng::new(seed);
            let content = &contents[draws.below(contents.len() as u64) as usize];
            let payload = sealed(&mutated(&mut draws, content));
            let key = [b'0' + draws.below(5) as u8];
            if fixture.run(&[b"RESTORE", &key, b"0", &payload, b"REPLACE"]).starts_with(b"-") {
                refused += 1;
                continue;
            }
            restored += 1;
            let dumped = fixture.run(&[b"DUMP", &key]);
            if dumped == b"$-1\r\n" {
                // A hash whose fields have all expired does not exist.
                assert!(hash_field_ttls::is_kind(payload[0]), "{}", payload.escape_ascii());
                continue;
            }
            // The restored value must round-trip.
            let again = bulk(&dumped);
            assert_eq!(fixture.run(&[b"RESTORE", b"again", b"0", &again, b"REPLACE"]), b"+OK\r\n");
        }
        assert!(restored > 500 && refused > 500, "{restored} {refused}");
    }
}
