//! Whether a leader may propose transactions and indexed writes without a trial. A replica runs them to their end, so
//! the leader has to know that they stay within the margin of their limits ([`admission`](crate::admission)).

use std::collections::{BTreeMap, BTreeSet};

use cairn_protocol::command::keys::{keys_and_flags, keys_of};
use cairn_protocol::command::spec::{KeyFlags, Space};
use cairn_protocol::command::{AnsweredBy, CommandId, databases};
use cairn_protocol::op::{OpRef, Ops, operations};
use cairn_store::{Db, Record, Store, Type};

use crate::admission::{Adds, Gauge};
use crate::apply::Engine;
use crate::demand::{begins_anew, is_wide};
use crate::failure::unless_panic;

/// What a single operation may ask for beyond what it adds: a number is taken for as long as one can
/// be, and a string that grows moves to a block of the next size.
const ASKED_BEYOND_BYTES: u64 = 8 << 10;
/// A value that is made of others may count as so many times their bytes: packed members come into trees.
const MADE_TIMES: u64 = 4;
/// The indexes of a single write are not looked at if so many times its bytes lie within the margin, or if it is short.
const INDEXED_TIMES: u64 = 256;
const SHORT_WRITE_BYTES: u64 = 1 << 10;

/// What is known of operations before they are executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Forecast {
    /// They stay within the margins.
    Fits,
    /// Only a trial can tell.
    Unknown,
    /// What they ask for is too much.
    Overshoots,
}

/// What a leader knows beside the data.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outlook {
    /// The most that the operations may add, where their lengths tell that.
    pub most_bytes: Option<u64>,
    /// What others may add before them, ...
    pub coming_bytes: u64,
    /// ... and what the shard gives up before them.
    pub going_bytes: u64,
    /// Keys are evicted behind them.
    pub evicts_behind: bool,
}

impl Engine {
    /// Whether some operations have to be [forecast](Self::forecast) even outside of transactions.
    #[inline]
    pub fn forecasts_commands(&self) -> bool {
        self.store.has_fourth_engine() && self.has_derived()
    }

    /// Whether `ops` may be proposed as they are.
    pub fn forecast(&self, ops: Ops<'_>, outlook: &Outlook) -> Forecast {
        // A command that panics here has its failure when it is applied.
        unless_panic(|| self.weigh_against_limits(ops, outlook)).unwrap_or(Forecast::Fits)
    }

    fn weigh_against_limits(&self, ops: Ops<'_>, outlook: &Outlook) -> Forecast {
        let shard = Gauge::of_shard(&self.store).map(|it| it.evicting(outlook.evicts_behind));
        let is_far = outlook.most_bytes.is_some_and(|most_bytes| {
            shard
                .is_none_or(|shard| shard.takes(most_bytes.saturating_add(outlook.coming_bytes), 0))
        });
        let is_doubtful = |op: &OpRef<'_>| match op.command {
            CommandId::InternalExec => !is_far || self.has_doubtful_parts(op),
            _ => self.may_swell_indexes(op, shard),
        };
        if !ops.clone().flatten().any(|op| is_doubtful(&op)) {
            return Forecast::Fits;
        }
        let (mut balance, mut forecast) = (Balance::default(), Forecast::Fits);
        for op in ops.flatten() {
            let is_judged = is_doubtful(&op);
            let mut room = Tightest::default();
            room.meet(shard, outlook.going_bytes);
            balance.begin();
            // Keys that come from another shard were admitted by their family there.
            let is_arriving = writes_of(&op).next().is_some_and(|first| begins_put(&op, &first));
            for part in writes_of(&op) {
                if !is_arriving {
                    room.meet_family(&self.store, &part);
                }
                balance.add(self, &part, outlook.coming_bytes);
                if !is_judged {
                    continue;
                }
                forecast = forecast.max(balance.judge(&room, outlook.coming_bytes));
                if forecast == Forecast::Overshoots {
                    return forecast;
                }
            }
        }
        forecast
    }

    /// Whether the lengths of a transaction's operations, held against the shard's limit, do not tell enough.
    fn has_doubtful_parts(&self, op: &OpRef<'_>) -> bool {
        let (mut room, has_derived) = (Tightest::default(), self.has_derived());
        writes_of(op).any(|part| {
            room.meet_family(&self.store, &part);
            room.bounds.is_some() || is_wide(&part) || has_derived && renames(&part)
        })
    }

    /// Whether indexes may grow by more than a margin for a single command. They do not ask for room.
    fn may_swell_indexes(&self, op: &OpRef<'_>, shard: Option<Gauge>) -> bool {
        let (spec, bytes) = (op.command.spec(), op.argv().total_bytes() as u64);
        if !self.forecasts_commands() || spec.is_upkeep() {
            return false;
        }
        if renames(op) || matches!(spec.space, Space::Copy | Space::Restored) || op.has_staged() {
            return self.growth_of_derived(op) > 0;
        }
        if bytes <= SHORT_WRITE_BYTES || !Adds::of(spec, Db(op.db), op.argv()).to_shard {
            return false;
        }
        let mut room = Tightest::default();
        room.meet(shard, 0);
        room.meet_family(&self.store, op);
        room.bounds.is_some_and(|(margin_bytes, _)| bytes * INDEXED_TIMES > margin_bytes)
            && self.growth_of_derived(op) > 0
    }
}

/// Whether a trial can take back all that operations do. Some change what the engine keeps beside the pool.
pub fn can_be_tried(ops: Ops<'_>) -> bool {
    let is_plain = |part: &OpRef<'_>| !part.command.spec().is_internal() && !forks(part.command);
    ops.flatten().all(|op| writes_of(&op).all(|part| is_plain(&part) || begins_put(&op, &part)))
}

/// Whether `part` says that its transaction brings keys from another shard.
fn begins_put(op: &OpRef<'_>, part: &OpRef<'_>) -> bool {
    op.command == CommandId::InternalExec && part.command == CommandId::InternalUnits
}

/// Whether a command makes, drops or goes back to a snapshot or a branch. A trial cannot, so it refuses the command.
#[inline]
pub fn forks(command: CommandId) -> bool {
    use CommandId::*;
    matches!(
        command,
        SnapshotCreate
            | SnapshotDrop
            | SnapshotRollback
            | DbSnapshot
            | DbRollback
            | DbBranch
            | DbAdopt
    )
}

/// The writes of a transaction, or the operation itself.
fn writes_of<'a>(op: &OpRef<'a>) -> impl Iterator<Item = OpRef<'a>> + use<'a> {
    let is_transaction = op.command == CommandId::InternalExec;
    let body = op.argv().get(1).filter(|_| is_transaction).unwrap_or_default();
    let all = operations(body).flatten().chain((!is_transaction).then_some(*op));
    all.filter(|op| op.command.spec().answered_by != AnsweredBy::Read)
}

/// Whether an operation gives its first key another name or another database.
pub(crate) fn renames(op: &OpRef<'_>) -> bool {
    matches!(op.command, CommandId::Rename | CommandId::RenameNx | CommandId::Move)
}

/// Whether an operation makes a value of the keys that it reads.
fn makes_of_others(op: &OpRef<'_>) -> bool {
    use Space::*;
    match op.command.spec().space {
        Sorted | Nearby => keys_of(op.command.spec(), op.argv()).nth(1).is_some(),
        Copy | LongestString | SetOfAll | SetOfLeast | SetOfFirst => true,
        ZSetOfAll | ZSetOfLeast | ZSetOfFirst => true,
        _ => false,
    }
}

/// Whether an operation may put its value at many places of a document.
fn has_plural_path(op: &OpRef<'_>) -> bool {
    let is_plural = |path: &[u8]| {
        path.iter().any(|byte| b"*?:,".contains(byte)) || path.windows(2).any(|two| two == b"..")
    };
    let most = if op.command == CommandId::JsonMSet { usize::MAX } else { 1 };
    op.command.spec().space == Space::Document
        && op.argv().iter().skip(2).step_by(3).take(most).any(is_plural)
}

/// Whether an index follows one of an operation's keys, in a database that it may write to.
fn is_indexed(engine: &Engine, op: &OpRef<'_>) -> bool {
    let (spec, argv, view) = (op.command.spec(), op.argv(), engine.store.view());
    let db = databases::named(spec.id, argv).last().map_or(Db(op.db), |(_, named)| Db(named));
    keys_of(spec, argv).any(|at| !engine.derived.of(&view, db, &argv[at]).is_empty())
}

/// The tightest of the limits that a command or a transaction writes under.
#[derive(Default)]
struct Tightest {
    /// The least margin, and the least that may be added; None without a limit.
    bounds: Option<(u64, u64)>,
    last_db: Option<Db>,
}

impl Tightest {
    fn meet(&mut self, gauge: Option<Gauge>, going_bytes: u64) {
        let Some(gauge) = gauge else { return };
        let (margin_bytes, left_bytes) = self.bounds.unwrap_or((u64::MAX, u64::MAX));
        let own_bytes = gauge.left_bytes(going_bytes).unwrap_or(0);
        self.bounds = Some((margin_bytes.min(gauge.margin_bytes), left_bytes.min(own_bytes)));
    }

    fn meet_family(&mut self, store: &Store, op: &OpRef<'_>) {
        let db = Adds::of(op.command.spec(), Db(op.db), op.argv()).to_family.unwrap_or(Db(op.db));
        if self.last_db.replace(db) != Some(db) {
            // Damage is told by the command itself.
            self.meet(Gauge::of_family(store, db).ok().flatten(), 0);
        }
    }
}

/// What operations one after the other come to.
#[derive(Default)]
struct Balance<'a> {
    /// Content that is there more than before; less when it is negative.
    more: i64,
    /// What that was when the last command or transaction began, and the most that it has been since.
    began: i64,
    most: i64,
    /// What may come on top since then, though nobody asks for it.
    doubted_bytes: u64,
    /// Indexes were defined since then.
    has_new_indexes: bool,
    given_back: i64,
    /// Keys that were met: what they hold now is not known.
    met: BTreeSet<(u64, &'a [u8])>,
    /// Bytes that were put into keys of a name. No look at the data shows them.
    written: BTreeMap<&'a [u8], u64>,
    /// Databases hold something else than they did.
    is_lost: bool,
}

impl<'a> Balance<'a> {
    fn begin(&mut self) {
        (self.began, self.most) = (self.more, self.more);
        (self.doubted_bytes, self.has_new_indexes) = (0, false);
    }

    /// What has [begun](Self::begin) below a limit may add a margin, wherever it began.
    fn judge(&self, room: &Tightest, coming_bytes: u64) -> Forecast {
        let Some((margin_bytes, left_bytes)) = room.bounds else { return Forecast::Fits };
        let fits = |on_top: i64| {
            let most = self.most.saturating_add(on_top);
            most.saturating_sub(self.began) <= signed(margin_bytes)
                || most.saturating_add(signed(coming_bytes)) <= signed(left_bytes)
        };
        match (fits(0), fits(signed(self.doubted_bytes))) {
            (false, _) => Forecast::Overshoots,
            (true, false) => Forecast::Unknown,
            (true, true) => Forecast::Fits,
        }
    }

    fn add(&mut self, engine: &Engine, op: &OpRef<'a>, coming_bytes: u64) {
        let (spec, argv) = (op.command.spec(), op.argv());
        let unseen_bytes = self.unseen_bytes(op);
        let renamed_bytes = match argv.get(1).filter(|_| renames(op)) {
            Some(name) => engine.content_bytes(Db(op.db), name).saturating_add(unseen_bytes),
            None => 0,
        };
        let need_bytes = match spec.space {
            Space::OtherDatabase => renamed_bytes,
            _ if renames(op) => 0,
            _ => engine.room_for_one(op).saturating_add(unseen_bytes),
        };
        let doubted_bytes = self.doubted(engine, op, unseen_bytes, coming_bytes);
        self.doubted_bytes = self.doubted_bytes.saturating_add(doubted_bytes);
        let need = signed(need_bytes);
        if need > 0 {
            let asked = need.saturating_add(signed(ASKED_BEYOND_BYTES));
            self.most = self.most.max(self.more.saturating_add(asked));
        }
        let stays = need.min(signed(lasting_bytes(op)));
        let given_back = self.given_back_by(engine, op, stays);
        self.given_back = self.given_back.saturating_add(given_back);
        self.more = self.more.saturating_add(stays).saturating_sub(given_back);
        self.is_lost |= begins_anew(op.command);
        self.has_new_indexes |= spec.space == Space::Definition;
        for (at, flags) in keys_and_flags(spec, argv) {
            let Some(name) = argv.get(at) else { continue };
            self.met.insert((op.db, name));
            let bytes = match (spec.space, argv.get(at + 1)) {
                // Each of several keys has its own value.
                (Space::Values, Some(value)) if !op.has_staged() => value.len() as u64,
                _ => need_bytes.max(renamed_bytes),
            };
            if bytes > 0 && !flags.contains(KeyFlags::RO) {
                let written = self.written.entry(name).or_default();
                *written = written.saturating_add(bytes);
            }
        }
    }

    /// Bytes that earlier operations have put into the keys which this one makes a value of.
    fn unseen_bytes(&self, op: &OpRef<'a>) -> u64 {
        let (argv, is_renamed) = (op.argv(), renames(op));
        if !is_renamed && !makes_of_others(op) {
            return 0;
        }
        let sources = keys_and_flags(op.command.spec(), argv)
            .filter(|(at, flags)| if is_renamed { *at == 1 } else { flags.contains(KeyFlags::RO) });
        let written = sources.filter_map(|(at, _)| self.written.get(argv.get(at)?).copied());
        written.fold(0, u64::saturating_add)
    }

    /// What an operation may add beyond what it is seen to ask for; `u64::MAX` where that has no bound.
    fn doubted(
        &self,
        engine: &Engine,
        op: &OpRef<'a>,
        unseen_bytes: u64,
        coming_bytes: u64,
    ) -> u64 {
        let (spec, makes) = (op.command.spec(), makes_of_others(op));
        let adds = renames(op) || Adds::of(spec, Db(op.db), op.argv()).to_shard;
        let follows_writes = !self.written.is_empty();
        let is_unbounded = (makes || renames(op)) && self.is_lost
            || makes && spec.space == Space::Sorted && follows_writes
            || follows_writes && has_plural_path(op)
            || adds && self.has_new_indexes && spec.space != Space::Definition
            || unseen_bytes > 0 && engine.has_derived() && is_indexed(engine, op);
        if is_unbounded {
            return u64::MAX;
        }
        let made_of_bytes = if makes { unseen_bytes.saturating_add(coming_bytes) } else { 0 };
        let indexed_bytes = if adds { engine.growth_of_derived(op) } else { 0 };
        made_of_bytes.saturating_mul(MADE_TIMES).saturating_add(indexed_bytes)
    }

    /// The content that goes for sure, where an operation leaves `stays` bytes.
    fn given_back_by(&self, engine: &Engine, op: &OpRef<'a>, stays: i64) -> i64 {
        match op.command.spec().space {
            _ if self.is_lost => 0,
            Space::Deleted | Space::DeletedString => self.held(engine, op),
            // One that replaces nothing after all adds nothing either.
            Space::Value | Space::Values | Space::ExpiringValues => {
                self.held(engine, op).min(stays)
            }
            Space::All => self.left(engine, Db::classic()),
            Space::Database => self.left(engine, std::iter::once(Db(op.db))),
            _ => 0,
        }
    }

    /// What databases hold for sure of what they held before.
    fn left(&self, engine: &Engine, databases: impl Iterator<Item = Db>) -> i64 {
        let held = databases.map(|db| engine.store.content_bytes_of(db)).sum();
        signed(held).saturating_sub(self.given_back).max(0)
    }

    /// What the keys of an operation hold for sure when it comes to them.
    fn held(&self, engine: &Engine, op: &OpRef<'a>) -> i64 {
        let keys = keys_of(op.command.spec(), op.argv()).filter_map(|at| op.argv().get(at));
        let unmet: BTreeSet<&[u8]> =
            keys.filter(|name| !self.met.contains(&(op.db, *name))).collect();
        let records = unmet.into_iter().filter_map(|name| engine.record(Db(op.db), name));
        let only_strings = op.command.spec().space == Space::DeletedString;
        let goes = |record: &Record<'_>| !only_strings || record.ty() == Type::String;
        signed(records.filter(goes).map(|record| Store::counted_bytes(&record)).sum())
    }
}

/// What is left of what an operation asks for once it is done, where that is known.
fn lasting_bytes(op: &OpRef<'_>) -> u64 {
    let argv = op.argv();
    match op.command.spec().space {
        _ if op.has_staged() => u64::MAX,
        // Its options may keep it from being written.
        Space::Value if argv.len() > 3 => u64::MAX,
        Space::Value | Space::Values => {
            let pairs = (1..argv.len()).step_by(2);
            let len = |at: usize| argv.get(at).map_or(0, <[u8]>::len);
            pairs.map(|at| Store::lasting_cost(len(at), len(at + 1) as u64)).sum()
        }
        _ => u64::MAX,
    }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use cairn_protocol::op::encode_op;
    use cairn_protocol::resp::Argv;

    use super::*;
    use crate::commands::test::Bench;
    use crate::transaction::encode_exec;

    fn encoded(words: &[&[u8]]) -> Vec<u8> {
        let argv = Argv::from(words);
        let mut op = Vec::new();
        encode_op(&mut op, cairn_protocol::command::resolve(argv).unwrap().id, 0, argv);
        op
    }

    #[test]
    fn only_what_may_pass_the_margin_needs_a_trial() {
        let mut bench = Bench::full_at(4 << 20);
        bench.check(&[("SETRANGE filler 4000000 x", ":4000001"), ("RPUSH l 1", ":1")]);
        for (commands, wanted) in [
            // More than is left below the limit, and less than the margin.
            ("SETRANGE a 100000 x|SETRANGE b 100000 x", Forecast::Fits),
            ("SETRANGE a 300000 x|SETRANGE b 300000 x", Forecast::Overshoots),
            ("DEL filler|SETRANGE a 300000 x|SETRANGE b 300000 x", Forecast::Fits),
            ("SETRANGE a 200000 x|COPY a b|COPY b c", Forecast::Overshoots),
            ("ZADD z 1 a|ZUNIONSTORE u 1 z|RENAME u v", Forecast::Fits),
            ("SET w_1 v|SORT l GET w_* STORE d", Forecast::Unknown),
            ("JSON.SET j $ [1,2]|JSON.SET j $[0] 3", Forecast::Fits),
            ("JSON.SET j $ [1,2]|JSON.SET j $[*] 3", Forecast::Unknown),
        ] {
            let each =
                |command: &str| encoded(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            let mut exec = Vec::new();
            encode_exec(&mut exec, &commands.split('|').flat_map(each).collect::<Vec<_>>());
            let forecast = bench.engine.forecast(operations(&exec), &Outlook::default());
            assert_eq!(forecast, wanted, "{commands}");
        }
    }

    #[test]
    fn a_transaction_is_given_back_what_it_replaces() {
        let (mut bench, value) = (Bench::new(), vec![b'v'; 100_000]);
        for name in ["a", "b", "c"] {
            bench.run(&[b"SET", name.as_bytes(), &value]);
        }
        bench.run(&[b"RPUSH", b"list", &value]);
        let set = |name: &[u8]| encoded(&[b"SET", name, &value]);
        let del = |name: &[u8]| encoded(&[b"DEL", name]);
        let rows = [
            // One after the other takes the place of what it replaces, and each is there twice a while.
            (vec![set(b"a"), set(b"b"), set(b"c")], 1),
            (vec![set(b"a"), set(b"a"), set(b"a")], 2),
            (vec![del(b"a"), set(b"new")], 0),
            (vec![set(b"new"), del(b"a")], 1),
            (vec![del(b"a"), del(b"a"), set(b"new"), set(b"other")], 1),
            (vec![encoded(&[b"GETDEL", b"list"]), set(b"new")], 1),
            (vec![encoded(&[b"RENAME", b"a", b"x"]), set(b"a"), set(b"y")], 2),
            (vec![encoded(&[b"SWAPDB", b"0", b"1"]), set(b"a"), set(b"b")], 2),
            (vec![encoded(&[b"FLUSHDB"]), set(b"a"), set(b"b"), set(b"c"), set(b"d")], 0),
            (vec![set(b"a"), encoded(&[b"FLUSHALL"]), set(b"b")], 1),
            // A copy is as large as what the transaction itself has written.
            (vec![set(b"x"), encoded(&[b"COPY", b"x", b"y"]), encoded(&[b"COPY", b"y", b"z"])], 3),
            (vec![encoded(&[b"RENAME", b"a", b"x"]), encoded(&[b"COPY", b"x", b"y"])], 1),
        ];
        for (number, (ops, values)) in rows.into_iter().enumerate() {
            let mut exec = Vec::new();
            encode_exec(&mut exec, &ops.concat());
            let mut balance = Balance::default();
            let exec = OpRef::decode(&exec).unwrap();
            writes_of(&exec).for_each(|part| balance.add(&bench.engine, &part, 0));
            let most = balance.most;
            let range = values * 100_000..values * 110_000 + 20_000;
            assert!(range.contains(&most), "row {number}: {most}");
        }
    }
}
