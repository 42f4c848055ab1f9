//! Runs of reads: as many as follow one another are answered under one hold of the shard's lock, the
//! cache misses of their keys overlapping, by a right that is looked at before and after.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_engine::{At, Prefetch, Touch, fetch_among, fetch_members, member_of};
use cairn_protocol::WireError;
use cairn_protocol::command::{AnsweredBy, Spec, resolve};
use cairn_protocol::resp::frame::reply_end;
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::slot_map::Unit;
use cairn_store::{Db, Key};

use super::tally::{note_call, note_failure};
use super::{Connection, Requests};
use crate::ops::clock;
use crate::ops::metrics::{Counter, Hold};
use crate::raft::lease::Lease;
use crate::routing::Table;
use crate::routing::follower_reads::{is_confirmed, reported};
use crate::server::commands::session::Session;
use crate::server::connection::thread::{Scratch, Thread};
use crate::shard::batch::{Batch, Ran, first_key, is_long};
use crate::shard::replica::{DataGuard, Replica};

/// Reads that run under one hold of the shard's lock.
pub(super) struct Reading<'g> {
    pub(super) engine: DataGuard<'g>,
    pub(super) at: At,
    pub(super) start: Instant,
    /// Where their replies begin.
    pub(super) from: usize,
    /// By what right they are answered here.
    pub(super) right: Right,
}

/// By what right a node answers reads by itself.
#[derive(Clone, Copy)]
pub(super) enum Right {
    /// It leads.
    Lease(Lease),
    /// It follows, and has the state that its leader had at this time.
    Index { now_ms: u64 },
    /// The client does with what may be old.
    Readonly,
}

impl Right {
    /// What there is; None: whoever leads is to be asked.
    pub(super) fn of(replica: &Replica, session: &Session) -> Option<Right> {
        match session.takes_stale() && replica.is_filled() {
            true => Some(Right::Readonly),
            false => replica.lease().map(Right::Lease),
        }
    }

    /// The same for the requests at hand, about which the leader may have been asked.
    pub(super) fn at_hand(
        replica: &Replica,
        session: &Session,
        scratch: &Scratch,
    ) -> Option<Right> {
        let by_index = || Some(Right::Index { now_ms: scratch.read_indexes.now_ms(replica)? });
        Right::of(replica, session).or_else(by_index)
    }

    /// The time by which keys expire.
    pub(super) fn now_ms(self, replica: &Replica) -> u64 {
        if let Right::Index { now_ms } = self { now_ms } else { replica.wall_ms() }
    }

    pub(super) fn is_index(self) -> bool {
        matches!(self, Right::Index { .. })
    }

    /// Whether, and where, a read counts as a use.
    pub(super) fn touch(self, session: &Session) -> Touch {
        if self.is_index() { reported(session.touch) } else { session.touch }
    }

    /// Whether what was read meanwhile may be sent.
    pub(super) fn holds(self, replica: &Replica) -> bool {
        match self {
            Right::Lease(lease) => replica.still_holds(lease),
            Right::Index { .. } => is_confirmed(replica),
            Right::Readonly => true,
        }
    }
}

/// A read of a run that has been answered.
#[derive(Debug)]
pub(in crate::server) struct Answered {
    pub(super) spec: &'static Spec,
    pub(super) db: u64,
    /// Its request.
    pub(super) at: usize,
    /// Where its reply lies.
    pub(super) reply: Range<usize>,
}

/// Damage at a follower counts as a miss of that length.
const DAMAGE_COSTS: Duration = Duration::from_secs(1);

/// Requests looked at together, so that the cache misses of their keys overlap.
const AHEAD: usize = 16;

/// The reads that follow one another from some request on: their rows, and their first keys hashed
/// and on their way into the cache.
#[derive(Default)]
pub(super) struct Ahead<'a> {
    pub(super) first: usize,
    pub(super) reads: [Option<(&'static Spec, Option<Key<'a>>)>; AHEAD],
}

impl<'a> Ahead<'a> {
    pub(super) fn get(&self, at: usize) -> Option<&(&'static Spec, Option<Key<'a>>)> {
        self.reads.get(at.wrapping_sub(self.first))?.as_ref()
    }

    /// Has it know of no request: its keys were hashed for another shard.
    pub(super) fn forget(&mut self) {
        self.first = usize::MAX - AHEAD;
    }

    pub(super) fn spec(&self, at: usize) -> Option<&'static Spec> {
        self.get(at).map(|(spec, _)| *spec)
    }

    pub(super) fn key(&self, at: usize) -> Option<Key<'a>> {
        self.get(at)?.1
    }
}

/// Starts fetching the keys of the reads from `first` on, in whichever shards of this node have them. Returns the
/// request behind those that it has looked at.
#[inline(never)]
pub(super) fn fetch_over_shards(table: &Table, requests: Requests<'_>, first: usize) -> usize {
    let held: [_; AHEAD] = std::array::from_fn(|n| {
        let argv = (first + n < requests.len()).then(|| requests.argv(first + n))?;
        let spec = resolve(argv).ok().filter(|spec| spec.answered_by == AnsweredBy::Read)?;
        let key = first_key(spec, argv)?;
        // A thread that holds one engine must not wait for another.
        Some((table.way(table.holder(Unit::of(0, key)))?.replica()?.try_read_beside()?, key))
    });
    let keys = held.iter().flatten();
    fetch_among(
        keys.map(|(engine, key)| (engine.store().view(), &**engine.recency(), engine.hash(key))),
    );
    first + AHEAD
}

/// The run of reads that is open, if any.
pub(super) struct Run<'g> {
    pub(super) thread: &'g Thread,
    /// This node's replica of the shard that is read, if it has one.
    pub(super) replica: Option<&'g Arc<Replica>>,
    pub(super) reading: Option<Reading<'g>>,
}

impl Run<'_> {
    /// Opens it, unless it is; false when this node may not answer reads by itself.
    #[inline]
    pub(super) fn open(&mut self, session: &Session, scratch: &Scratch) -> bool {
        if self.reading.is_some() {
            return true;
        }
        let Some(replica) = self.replica else { return false };
        let Some(right) = Right::at_hand(replica, session, scratch) else { return false };
        let (engine, from) = (replica.read_data(), scratch.out.len());
        // What the shard's clock has seen it never forgets, whatever the machine's says.
        let now_ms = right.now_ms(replica).max(engine.store().clock_ms());
        let at = At { now_ms, seed: self.thread.next_seed() };
        self.reading = Some(Reading { engine, at, start: clock::now(), from, right });
        true
    }

    /// Looks at the reads from `first` on, which has been admitted; what follows it on the same
    /// session is admitted too, since reads change nothing about that.
    pub(super) fn look_ahead<'a>(
        &self,
        session: &Session,
        requests: Requests<'a>,
        first: usize,
    ) -> Ahead<'a> {
        let mut ahead = Ahead { first, ..Ahead::default() };
        let Some(Reading { engine, .. }) = &self.reading else { return ahead };
        let mut keys = Prefetch::default();
        for (slot, at) in ahead.reads.iter_mut().zip(first..requests.len()) {
            let argv = requests.argv(at);
            let Ok(spec) = resolve(argv) else { break };
            if spec.answered_by != AnsweredBy::Read || is_long(spec) || requests.has_prefix(at) {
                break;
            }
            let key = first_key(spec, argv).map(|key| engine.hash(key));
            keys.extend(key.map(|key| (Db(session.db), key)));
            *slot = Some((spec, key));
        }
        keys.fetch(engine.store().view(), engine.recency());
        let reads = ahead.reads.iter().zip(first..).map_while(|(read, at)| Some(((*read)?, at)));
        let member = |((spec, key), at): ((&'static Spec, Option<Key<'a>>), usize)| {
            member_of(spec, requests.argv(at), (Db(session.db), key?))
        };
        fetch_members(engine.store().view(), reads.filter_map(member));
        ahead
    }

    /// Answers a read; false when it would take too long here, and then nothing has happened.
    #[inline(always)]
    pub(super) fn read(
        &self,
        session: &Session,
        spec: &'static Spec,
        argv: Argv<'_>,
        key: Option<Key<'_>>,
        out: &mut Vec<u8>,
    ) -> bool {
        let Some(reading) = &self.reading else { return false };
        let from = out.len();
        let db = Db(session.db);
        let mut writer = Writer::new(out, session.proto);
        let Reading { engine, at, right, .. } = reading;
        match engine.read_or_defer(spec, db, argv, key, right.touch(session), at, &mut writer) {
            Ok(effects) if effects.deferred => return false,
            Ok(effects) if effects.elsewhere > 0 => {
                // Who goes the long way is sent on.
                out.truncate(from);
                return false;
            }
            Ok(effects) => self.thread.stats.count_effects(&effects),
            // The leader's pool may lack this damage.
            Err(_) if right.is_index() => {
                out.truncate(from);
                self.replica.inspect(|replica| replica.note_read_missed(DAMAGE_COSTS));
                return false;
            }
            Err(fatal) => {
                out.truncate(from);
                let text = fatal.to_string();
                Writer::new(out, session.proto).error(&WireError::Corrupt(text));
            }
        }
        note_failure(self.thread, spec, &out[from..]);
        if session.is_silent() {
            out.truncate(from);
        }
        true
    }
}

impl Connection {
    /// Whether this node may answer reads by itself.
    pub(super) fn reads_here(&self) -> bool {
        self.replica().is_some_and(|replica| Right::of(replica, &self.session).is_some())
    }

    /// Ends a run of reads: lets go of the lock, counts and times it.
    pub(super) fn close(&self, run: &mut Run<'_>, scratch: &mut Scratch, requests: Requests<'_>) {
        let Some(reading) = run.reading.take() else { return };
        let Reading { engine, start, from, right, .. } = reading;
        drop(engine);
        let nanos = clock::nanos_since(start);
        self.thread.stats.hold(Hold::Read, nanos);
        if !run.replica.is_some_and(|replica| right.holds(replica)) {
            return self.ask_again(scratch, requests, from);
        }
        self.note_ran(nanos, scratch.out.len() - from, || {
            scratch.run.iter().map(move |read| Ran {
                spec: read.spec,
                argv: requests.argv(read.at),
                reply_bytes: read.reply.len(),
            })
        });
        let count = scratch.run.len();
        if right.is_index() {
            self.thread.stats.count(Counter::follower_reads, count as u64);
        }
        for Answered { spec, .. } in scratch.run.drain(..) {
            note_call(&self.thread, spec, nanos / count as u64);
        }
    }

    /// What a run answered may be old, for this node lost the right to answer it: whoever leads is
    /// asked instead. The run's replies begin at `from`.
    pub(super) fn ask_again(&self, scratch: &mut Scratch, requests: Requests<'_>, mut from: usize) {
        let (begin, run) = (from, std::mem::take(&mut scratch.run));
        let replies = scratch.out.split_off(begin);
        let between = |from: usize, to: usize| &replies[from - begin..to - begin];
        if run.is_empty() {
            return scratch.out.extend_from_slice(&replies);
        }
        let mut batch = self.open_batch(scratch);
        for Answered { spec, db, at, reply } in run {
            push_replies(&mut batch, between(from, reply.start));
            // Every reply has bytes, but one that is not to be sent.
            batch.push_read(spec, db, requests.argv(at), reply.is_empty());
            from = reply.end;
        }
        push_replies(&mut batch, between(from, begin + replies.len()));
    }
}

/// Adds known replies one by one: the steps of a lane are told apart by their replies.
fn push_replies(batch: &mut Batch, mut replies: &[u8]) {
    while !replies.is_empty() {
        let (reply, rest) = replies.split_at(reply_end(replies).unwrap_or(replies.len()));
        batch.push_reply(false, |out| out.extend_from_slice(reply));
        replies = rest;
    }
}
