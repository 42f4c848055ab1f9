//! The event trace: a digest of all events for comparing runs, and the latest events as text for
//! debugging.

use std::collections::VecDeque;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use cairn_protocol::ids::{NodeId, ShardId};
use cairn_transport::mem::{Fate, MessageInfo};

/// Number of recent events retained.
const EVENTS_KEPT: usize = 50_000;
/// Number of events printed on failure.
const EVENTS_SHOWN: usize = 300;

/// A trace event.
#[derive(Clone, Debug)]
pub enum Event {
    /// A message was sent, with this fate.
    Sent(MessageInfo, Fate),
    /// A replica's new state: term, leadership, last log index, applied index.
    Stands(NodeId, ShardId, u64, bool, u64, u64),
    /// A client sent a command.
    Asked(u64, String),
    /// A client got an outcome.
    Answered(u64, String),
    /// An action on the cluster, such as a fault.
    Done(String),
}

impl Event {
    fn digest(&self, hasher: &mut impl Hasher) {
        match self {
            Event::Sent(flight, fate) => {
                (flight.from, flight.to, flight.kind as u16, flight.is_reply).hash(hasher);
                (flight.shard, flight.len_bytes).hash(hasher);
                match fate {
                    Fate::Deliver(after) => after.hash(hasher),
                    Fate::Duplicate(first, second) => (first, second).hash(hasher),
                    Fate::Lost => 1.hash(hasher),
                    Fate::Disconnect => 2.hash(hasher),
                }
            }
            Event::Stands(node, shard, term, leads, last, applied) => {
                (node, shard, term, leads, last, applied).hash(hasher);
            }
            Event::Asked(client, text) | Event::Answered(client, text) => {
                (client, text).hash(hasher);
            }
            Event::Done(text) => text.hash(hasher),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Event::Sent(flight, fate) => {
                let (way, kind) = (if flight.is_reply { "reply to" } else { "asks" }, flight.kind);
                let MessageInfo { from, to, shard, .. } = flight;
                write!(f, "{from} {way} {to}: {kind:?} of shard {shard}, {fate:?}")
            }
            Event::Stands(node, shard, term, leads, last, applied) => {
                let leads = if *leads { ", leads" } else { "" };
                write!(
                    f,
                    "{node} in shard {shard}, term {term}{leads}, log to {last}, applied {applied}"
                )
            }
            Event::Asked(client, text) => write!(f, "client {client}: {text}"),
            Event::Answered(client, text) => write!(f, "client {client} hears: {text}"),
            Event::Done(text) => f.write_str(text),
        }
    }
}

/// The event trace of a run.
#[derive(Default)]
pub struct Trace {
    hasher: DefaultHasher,
    count: u64,
    last: VecDeque<(u64, Event)>,
}

impl Trace {
    /// Records an event at time `nanos`.
    pub fn record(&mut self, nanos: u64, event: Event) {
        nanos.hash(&mut self.hasher);
        event.digest(&mut self.hasher);
        self.count += 1;
        if self.last.len() == EVENTS_KEPT {
            self.last.pop_front();
        }
        self.last.push_back((nanos, event));
    }

    /// Returns a hash of all events so far.
    pub fn digest(&self) -> u64 {
        self.hasher.finish()
    }

    /// Returns the retained events, one per line.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = String> + '_ {
        let line =
            |(nanos, event): &(u64, Event)| format!("{:>12.3} ms  {event}", *nanos as f64 / 1e6);
        self.last.iter().map(line)
    }

    /// Returns the total number of events.
    pub fn count(&self) -> u64 {
        self.count
    }
}

/// Prints the last events.
impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let skip = self.last.len().saturating_sub(EVENTS_SHOWN);
        self.lines().skip(skip).try_for_each(|line| writeln!(f, "{line}"))
    }
}
