//! The simulated network: message loss, delay and duplication.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_protocol::cluster::Kind;
use cairn_protocol::ids::NodeId;
use cairn_tests::rng::Rng;
use cairn_transport::mem::{Fate, MessageInfo};

/// Loss, duplication and latency of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkQuality {
    /// Lost messages, per thousand.
    pub lost: u64,
    /// Messages that fail with a connection error, per thousand.
    pub cut: u64,
    /// Duplicated messages, per thousand.
    pub twice: u64,
    /// Minimum latency, in microseconds.
    pub least_us: u64,
    /// Maximum latency of messages that are not late. The jitter reorders messages.
    pub most_us: u64,
    /// Messages delayed up to a hundredfold, per thousand.
    pub late: u64,
}

impl LinkQuality {
    /// Returns a fast, lossless network.
    pub fn reliable() -> LinkQuality {
        LinkQuality { least_us: 50, most_us: 500, ..LinkQuality::default() }
    }

    /// Draws random conditions.
    pub fn draw(rng: &mut Rng) -> LinkQuality {
        let least_us = *rng.pick(&[20, 100, 1000, 10_000]);
        LinkQuality {
            lost: *rng.pick(&[0, 0, 10, 50, 200]),
            cut: *rng.pick(&[0, 0, 10, 50]),
            twice: *rng.pick(&[0, 0, 20, 200]),
            least_us,
            most_us: least_us * rng.pick(&[1, 3, 10]),
            late: *rng.pick(&[0, 0, 10, 50]),
        }
    }

    fn delay(&self, rng: &mut Rng) -> Duration {
        let us = self.least_us + rng.below(self.most_us - self.least_us + 1);
        let factor = if rng.below(1000) < self.late { 1 + rng.below(100) } else { 1 };
        Duration::from_micros(us * factor)
    }
}

/// All links between the nodes.
#[derive(Debug)]
pub struct Links {
    weather: LinkQuality,
    /// Cut links, as (from, to).
    closed: BTreeSet<(NodeId, NodeId)>,
    /// Links that carry only votes and pre-votes.
    muted: BTreeSet<(NodeId, NodeId)>,
    /// Whether cut links report an error to the sender.
    refuses: bool,
    counts: BTreeMap<&'static str, u64>,
}

impl Default for Links {
    fn default() -> Links {
        let (closed, muted, counts) = Default::default();
        Links { weather: LinkQuality::reliable(), closed, muted, refuses: false, counts }
    }
}

impl Links {
    /// Restores all links.
    pub fn heal(&mut self) {
        self.closed.clear();
        self.muted.clear();
    }

    /// Whether any link is cut.
    pub fn is_cut(&self) -> bool {
        !self.closed.is_empty()
    }

    /// Sets the quality of all links.
    pub fn set_quality(&mut self, weather: LinkQuality) {
        self.weather = weather;
    }

    /// Cuts a link in one direction. With `refuses`, senders get an error.
    pub fn close(&mut self, from: NodeId, to: NodeId, refuses: bool) {
        self.refuses = refuses;
        self.closed.insert((from, to));
    }

    /// Drops all messages from `from` to `to` except votes and pre-votes.
    pub fn mute(&mut self, from: NodeId, to: NodeId) {
        self.muted.insert((from, to));
    }

    /// Decides the fate of a message between two running nodes.
    pub fn fate(&mut self, flight: &MessageInfo, rng: &mut Rng) -> Fate {
        let fate = self.draw(flight, rng);
        let what = match fate {
            Fate::Deliver(_) => "delivered",
            Fate::Duplicate(..) => "delivered twice",
            Fate::Lost => "lost",
            Fate::Disconnect => "cut",
        };
        *self.counts.entry(what).or_default() += 1;
        if flight.kind == Kind::Append && !flight.is_reply {
            *self.counts.entry("appends").or_default() += 1;
        }
        fate
    }

    fn draw(&self, flight: &MessageInfo, rng: &mut Rng) -> Fate {
        if self.closed.contains(&(flight.from, flight.to)) {
            return if self.refuses { Fate::Disconnect } else { Fate::Lost };
        }
        let is_vote = matches!(flight.kind, Kind::Vote | Kind::PreVote);
        if !is_vote && self.muted.contains(&(flight.from, flight.to)) {
            return Fate::Lost;
        }
        let LinkQuality { lost, cut, twice, .. } = self.weather;
        let drawn = rng.below(1000);
        if drawn < lost {
            return Fate::Lost;
        }
        if drawn < lost + cut {
            return Fate::Disconnect;
        }
        let delay = self.weather.delay(rng);
        // Raft messages tolerate duplication. Forwarded requests are not duplicated: a stream
        // delivers them once, and only their sender retries.
        if drawn < lost + cut + twice && flight.kind != Kind::Forward {
            return Fate::Duplicate(delay, self.weather.delay(rng));
        }
        Fate::Deliver(delay)
    }

    /// Returns message counts by fate.
    pub fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }
}
