//! How much operations may add to the content: what they will ask the limit for, told before they are
//! proposed, so that as much is given up for them where keys may be, and no more.

use cairn_protocol::command::Flags;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::Space;
use cairn_protocol::op::{OpRef, Ops, operations};
use cairn_store::{Db, Store, Type};

use crate::added::{Added, stays_packed};
use crate::apply::Engine;
use crate::failure::foresee;

/// What an argument costs beside its bytes, at most.
const ARGUMENT_BYTES: u64 = 128;

impl Engine {
    /// The content that operations may add, with their indexes: an estimate from above for nearly all of them. One
    /// that asks for more than could ever be given counts nothing.
    pub fn room_needed(&self, ops: Ops<'_>) -> u64 {
        let whole = self.store.admitted_bytes(self.store.limit_bytes());
        let need = |op: OpRef<'_>| match self.room_for_one(&op) {
            asked if asked == 0 || asked > whole => 0,
            asked if op.command.spec().space == Space::Operations => asked,
            // The bound of its indexes must not make it count as one that can never fit.
            asked => {
                let indexed_bytes = foresee(&op, || self.growth_of_derived(&op));
                Some(asked.saturating_add(indexed_bytes))
                    .filter(|all| *all <= whole)
                    .unwrap_or(asked)
            }
        };
        ops.flatten().map(need).fold(0, u64::saturating_add)
    }

    /// What one operation may ask for. It is never 0 for one that a full shard refuses. Indexes grow without asking.
    pub(crate) fn room_for_one(&self, op: &OpRef<'_>) -> u64 {
        foresee(op, || self.room_by_row(op))
    }

    fn room_by_row(&self, op: &OpRef<'_>) -> u64 {
        let (spec, argv) = (op.command.spec(), op.argv());
        match spec.space {
            Space::Operations => {
                return self.room_needed(operations(argv.get(1).unwrap_or_default()));
            }
            // Deliveries are never refused, and take room all the same.
            Space::Stage | Space::Groups => {}
            _ if spec.flags.contains(Flags::DENYOOM) => {}
            _ => return 0,
        }
        let bytes = argv.total_bytes() as u64;
        let own = if spec.space == Space::Number || spec.space.adopts_values() {
            // Of several keys each has a value, and a number is short.
            bytes + bytes / 16 + (argv.len() as u64 / 2) * (Store::cost(0, 0) + 32)
        } else if spec.space == Space::Groups {
            let keys = keys_of(spec, argv);
            let rooms = keys.map(|at| (at, self.deliveries(op, at).as_added()));
            rooms.map(|(at, added)| self.room_in_collection(op, at, &added)).sum()
        } else if matches!(spec.space, Space::Restored | Space::Document) {
            // Its payload or text is unpacked, and what comes of that is counted.
            0
        } else if let Some(added) = self.added(op) {
            self.room_in_collection(op, Engine::added_to(op.command), &added)
        } else {
            let staged = if op.has_staged() { self.staged_bytes(op) } else { 0 };
            // FT.ALTER writes all of the definition again.
            let kept = if spec.space == Space::Definition { self.definition_bytes(op) } else { 0 };
            let bytes = bytes + kept;
            bytes + bytes / 4 + argv.len() as u64 * ARGUMENT_BYTES + staged
        };
        own.saturating_add(self.made(op).content_bytes).max(1)
    }

    /// What elements add to the collection that they are put into.
    fn room_in_collection(&self, op: &OpRef<'_>, at: usize, added: &Added) -> u64 {
        let name = op.argv().get(at).unwrap_or_default();
        let record = self.record(Db(op.db), name);
        let (packed_bytes, counted, unpacked) = match &record {
            Some(record) if self.store.view().tree(record).is_some() => return added.content_bytes,
            Some(record) => (record.value().len(), record.bytes(), Engine::unpacked_bytes(record)),
            None => (2, 0, 0),
        };
        let packed_bytes = packed_bytes + added.packed_bytes;
        if stays_packed(packed_bytes) {
            return Store::cost(name.len(), packed_bytes).saturating_sub(counted);
        }
        let is_listed = matches!(added.ty, Type::List | Type::Stream);
        let list = if is_listed { Store::list_cost() } else { 0 };
        added.content_bytes.saturating_add(Store::cost(name.len(), 0) + list + unpacked)
    }

    /// The content bytes of a key and what it holds; 0 where there is none, or none that can be read.
    pub fn content_bytes(&self, db: Db, name: &[u8]) -> u64 {
        self.record(db, name).map_or(0, |record| Store::counted_bytes(&record))
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::CommandId;
    use cairn_protocol::op::encode_op;
    use cairn_protocol::resp::Argv;

    use super::*;
    use crate::commands::test::Bench;

    fn encoded(words: &[&[u8]]) -> Vec<u8> {
        let argv = Argv::from(words);
        let mut op = Vec::new();
        encode_op(&mut op, cairn_protocol::command::resolve(argv).unwrap().id, 0, argv);
        op
    }

    #[test]
    fn the_room_that_operations_need_covers_what_they_ask_for() {
        let large = vec![b'x'; 50_000];
        let rows: [&[&[u8]]; 18] = [
            &[b"SETBIT", b"k", b"700000", b"1"],
            &[b"BITFIELD", b"k", b"GET", b"u8", b"0", b"SET", b"u8", b"#70000", b"1"],
            &[b"BITOP", b"NOT", b"k", b"source"],
            &[b"PFADD", b"k", b"a", b"b"],
            &[b"PFMERGE", b"k", b"sketch"],
            &[b"PFDEBUG", b"TODENSE", b"sketch"],
            &[b"INCR", b"n"],
            &[b"INCRBY", b"n", b"-9223372036854775807"],
            &[b"SET", b"k", b"v", b"EX", b"100"],
            &[b"SET", b"k", &large],
            &[b"SETRANGE", b"k", b"70000", b"x"],
            &[b"HSET", b"h", b"a", b"1", b"b", b"2", b"c", &large[..1000]],
            &[b"SADD", b"s", b"a", b"b", b"c", &large[..900]],
            &[b"ZADD", b"z", b"1", b"a", b"2", &large[..900]],
            &[b"RPUSH", b"l", b"a", b"b", &large],
            &[b"HINCRBYFLOAT", b"h", b"f", b"1.5"],
            &[b"COPY", b"source", b"k"],
            &[b"SUNIONSTORE", b"k", b"members"],
        ];
        for words in rows {
            let mut bench = Bench::new();
            bench.run(&[b"SET", b"source", &large]);
            bench.run(&[b"PFADD", b"sketch", b"a"]);
            for n in 0..200 {
                bench.run(&[b"SADD", b"members", format!("member:{n}").as_bytes()]);
            }
            bench.engine.store_mut().set_limit_bytes(30 << 20);
            let (id, mut op) =
                (cairn_protocol::command::resolve(Argv::from(words)).unwrap().id, vec![]);
            encode_op(&mut op, id, 0, Argv::from(words));
            let need = bench.engine.room_needed(operations(&op));
            bench.admit_no_more_than(need);
            let before = bench.engine.store.content_bytes();
            let reply = bench.run(words);
            assert!(
                !reply.starts_with(b"-"),
                "{}: {}",
                words[0].escape_ascii(),
                reply.escape_ascii()
            );
            let grown = bench.engine.store.content_bytes() - before;
            assert!(grown <= need, "{}: {grown} of {need}", words[0].escape_ascii());
        }
    }

    #[test]
    fn what_will_be_refused_needs_none() {
        let mut bench = Bench::new();
        bench.engine.store_mut().set_limit_bytes(2 << 30);
        let words: &[&[u8]] = &[b"SETBIT", b"k", b"4294967296", b"1"];
        assert!(bench.engine.room_needed(operations(&encoded(words))) < 1000);
        for (offset, is_possible) in [(500 << 20, true), (600 << 20, false), (i64::MAX, false)] {
            let offset = i64::to_string(&offset);
            let words: &[&[u8]] = &[b"SETRANGE", b"k", offset.as_bytes(), b"x"];
            let mut op = Vec::new();
            encode_op(&mut op, CommandId::SetRange, 0, Argv::from(words));
            let need = bench.engine.room_needed(operations(&op));
            assert_eq!(need > 500 << 20, is_possible, "{offset}: {need}");
        }
    }

    #[test]
    fn reads_and_deletes_need_none() {
        let mut op = Vec::new();
        encode_op(&mut op, CommandId::Del, 0, Argv::from(&[&b"DEL"[..], b"k"]));
        assert_eq!(Bench::new().engine.room_needed(operations(&op)), 0);
    }

    #[test]
    fn many_short_elements_count_as_little_as_they_add() {
        for (command, each, most) in [
            ("RPUSH", vec!["v"], 16),
            ("SADD", vec!["member"], 60),
            ("ZADD", vec!["1", "member"], 90),
        ] {
            let mut bench = Bench::new();
            bench.engine.store_mut().set_limit_bytes(32 << 20);
            let mut words = vec![command.as_bytes(), b"key"];
            (0..10_000).for_each(|_| words.extend(each.iter().map(|word| word.as_bytes())));
            let need = bench.engine.room_needed(operations(&encoded(&words)));
            let limit = 10_000 * most + (8 << 10);
            assert!(need < limit, "{command}: {need}");
        }
    }
}
