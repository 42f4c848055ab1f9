//! How much work an operation is, at a look: whoever applies operations keeps those that take long
//! apart from what must not wait.

use cairn_protocol::command::Categories;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::Effort;
use cairn_protocol::command::spec::Space;
use cairn_protocol::number::parse_u64;
use cairn_protocol::op::{OpRef, operations};
use cairn_store::{Db, Record, Store, Type};

use crate::apply::Engine;
use crate::commands::geo;
use crate::commands::zsets::RankRange;
use crate::data::zset::{LexRange, ScoreRange, ZSet};
use crate::deliveries::is_newer_trim;
use crate::demand::{bit_pieces_bytes, is_wide_with};
use crate::failure::foresee;
use crate::forecast::renames;
use crate::json_room;

/// Bytes that one of a packed string may stand for.
const UNPACKED_TIMES: u64 = 88;
/// Bytes that one of a document counts as where there are indexes: each of them files its words anew.
const INDEXED_TIMES: u64 = 16;
/// Bytes of a collection that an element, or a short operation, counts as.
const EACH_BYTES: u64 = 100;

impl Engine {
    /// Bytes of data that an operation walks, copies or removes: roughly, and rather too many. It
    /// looks at its keys, not at what they hold.
    pub fn effort(&self, op: &OpRef<'_>) -> u64 {
        foresee(op, || self.effort_by_row(op))
    }

    fn effort_by_row(&self, op: &OpRef<'_>) -> u64 {
        let (spec, argv) = (op.command.spec(), op.argv());
        let number = |at: usize| argv.get(at).and_then(parse_u64);
        let elements = |count: u64| count.saturating_mul(EACH_BYTES);
        let beyond = match spec.effort {
            Effort::Operations => {
                let parts = operations(argv.get(1).unwrap_or_default()).flatten();
                parts.map(|part| self.effort(&part)).fold(0, u64::saturating_add)
            }
            _ if !is_wide_with(spec, argv) => 0,
            Effort::Short if is_newer_trim(spec, argv) => elements(self.trimmed(op).entries),
            Effort::Short | Effort::Lent | Effort::Long => 0,
            Effort::Keys => self.bytes_of_keys(op),
            Effort::Paths => self.bytes_of_keys(op).saturating_mul(json_room::passes(op)),
            Effort::Count => self.bytes_of_keys(op).min(elements(number(2).unwrap_or(0))),
            Effort::LastCount => {
                self.bytes_of_keys(op).min(elements(number(argv.len() - 1).unwrap_or(1)))
            }
            Effort::Ranks | Effort::Scores | Effort::Names => {
                self.bytes_of_keys(op).min(elements(self.span(op).unwrap_or(0)))
            }
            Effort::Area => {
                // What makes no sense the command itself answers.
                let mut reader = self.reader_of(op);
                let members = geo::members_in_reach(&mut reader, op.command, op.argv());
                self.bytes_of_keys(op).min(elements(members.unwrap_or(0)))
            }
            Effort::Deliveries => {
                let keys = keys_of(spec, argv);
                keys.map(|at| elements(self.deliveries(op, at).entries))
                    .fold(0, u64::saturating_add)
            }
            Effort::Documents => self.effort_of_documents(op) * EACH_BYTES,
            Effort::Payload => match self.made(op).content_bytes {
                // It cannot be restored, and may be long before that shows.
                0 => (argv.total_bytes() as u64 + self.staged_bytes(op)) * UNPACKED_TIMES,
                bytes => bytes,
            },
            Effort::Offset => {
                number(2).unwrap_or(0).min(1 << 30).saturating_sub(self.bytes_of_keys(op))
            }
            Effort::Bits => bit_pieces_bytes(op).min(self.bytes_of_keys(op)),
            Effort::Expired => {
                let count = argv.get(1).and_then(|count| count.try_into().ok());
                elements(count.map_or(0, u64::from_le_bytes))
            }
        };
        let own = EACH_BYTES + argv.total_bytes() as u64 + self.staged_bytes(op);
        let is_indexed = !spec.keys.is_empty() && spec.is_write() && self.has_derived();
        let indexed = match is_indexed {
            true if renames(op) => self.bytes_of_keys(op),
            true if spec.categories.contains(Categories::HASH) || spec.space == Space::Document => {
                own
            }
            _ => 0,
        };
        own.saturating_add(beyond).saturating_add(indexed.saturating_mul(INDEXED_TIMES))
    }

    fn bytes_of_keys(&self, op: &OpRef<'_>) -> u64 {
        let (db, argv) = (Db(op.db), op.argv());
        let bytes = |at: usize| {
            let record = self.record(db, &argv[at]);
            record.map_or(0, |record| Store::counted_bytes(&record))
        };
        keys_of(op.command.spec(), argv).map(bytes).fold(0, u64::saturating_add)
    }

    /// How many members a removal of a range finds; what it cannot do it answers itself.
    pub(crate) fn span(&self, op: &OpRef<'_>) -> Option<u64> {
        let argv = op.argv();
        let (key, min, max) = (argv.get(1)?, argv.get(2)?, argv.get(3)?);
        let record: Record<'_> = self.record(Db(op.db), key)?;
        if record.ty() != Type::ZSet {
            return None;
        }
        let set = ZSet::of(&self.store.view(), &record).ok()?;
        let span = match op.command.spec().effort {
            Effort::Ranks => RankRange::parse(min, max).ok()?.span(set.len()),
            Effort::Scores => set.span_by_score(&ScoreRange::parse(min, max).ok()?).ok()?,
            Effort::Names => set.span_by_name(&LexRange::parse(min, max).ok()?, false).ok()?,
            _ => return None,
        };
        Some(span.end.saturating_sub(span.start))
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::resolve;
    use cairn_protocol::op::encode_op;
    use cairn_protocol::resp::Argv;

    use crate::commands::test::Bench;

    use super::*;

    fn effort(bench: &Bench, command: &str) -> u64 {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let argv = Argv::from(&words[..]);
        let mut bytes = Vec::new();
        encode_op(&mut bytes, resolve(argv).expect("a command").id, 0, argv);
        bench.engine.effort(&OpRef::decode(&bytes).expect("as encoded"))
    }

    fn run(bench: &mut Bench, command: &str) {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        assert!(!bench.run(&words).starts_with(b"-"), "{command}");
    }

    #[test]
    fn what_takes_long_is_told_from_what_does_not() {
        let mut bench = Bench::new();
        for start in (0..20_000).step_by(1000) {
            let scores = (start..start + 1000).map(|n| format!(" {n} member-{n}"));
            run(&mut bench, &format!("ZADD z{}", scores.collect::<String>()));
            let elements = (start..start + 1000).map(|n| format!(" element-{n}"));
            run(&mut bench, &format!("RPUSH l{}", elements.collect::<String>()));
        }
        run(&mut bench, "SETRANGE s 500000 x");
        let long = [
            "ZUNIONSTORE d 1 z",
            "ZUNIONSTORE d 3 z none z",
            "ZREMRANGEBYSCORE z -inf +inf",
            "ZREMRANGEBYRANK z 0 -1",
            "ZPOPMIN z 20000",
            "LREM l 0 none",
            "LMPOP 1 l LEFT COUNT 20000",
            "SORT l ALPHA STORE d",
            "COPY z d",
            "SETRANGE s 1000000 x",
            "BITOP NOT d s",
        ];
        for command in long {
            assert!(effort(&bench, command) > 200_000, "{command}: {}", effort(&bench, command));
        }
        let short = [
            "ZADD z 1 member-1",
            "ZREMRANGEBYSCORE z 5 9",
            "ZREMRANGEBYSCORE z five 9",
            "ZREMRANGEBYRANK z -2 -1",
            "ZREMRANGEBYRANK l 0 -1",
            "ZPOPMIN z 10",
            "LPOP l 3",
            "LMPOP 1 l LEFT",
            "ZUNIONSTORE d 1 none",
            "DEL z",
            "SETBIT t 4000000000 1",
            "BITFIELD t GET u8 0 SET u8 #100 1",
        ];
        for command in short {
            assert!(effort(&bench, command) < 2_000, "{command}: {}", effort(&bench, command));
        }
    }
}
