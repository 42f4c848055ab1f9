//! Balances memory use across nodes.
//!
//! Replicas move from fuller to emptier nodes, measured relative to each node's fair share. Two
//! thresholds give hysteresis: one of the two nodes must be far from its share, and the target must
//! end well below the source's previous fill. So slight growth does not move a replica back.
//! Planning terminates, because each move lexicographically decreases the fills sorted in
//! descending order.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::planning_state::{Ledger, NodeIndex, PlannedMove, ShardIndex};
use super::repair::is_fully_replicated;

/// Thresholds for rebalancing.
#[derive(Clone, Copy)]
struct Thresholds {
    /// Nodes within this fraction of their fair share count as balanced.
    balance_tolerance: f64,
    /// Minimum margin between the target's new fill and the source's old fill.
    gain: f64,
    /// Whether existing replicas may move, as well as planned repairs.
    moves_settled: bool,
}

/// Thresholds for changing the target of a planned repair. They are tight because the change is
/// free before copying starts, whereas a badly placed replica would have to move again.
const REPAIRS: Thresholds =
    Thresholds { balance_tolerance: 0.01, gain: 0.01, moves_settled: false };
const ALL: Thresholds = Thresholds { balance_tolerance: 0.08, gain: 0.03, moves_settled: true };

/// All moves that leave both nodes within this fraction of their shares rank equally.
const MOVE_TOLERANCE: f64 = 0.05;
/// Source nodes examined before settling for the best imperfect candidate.
const MAX_SOURCES: usize = 64;
/// Above this fraction of its capacity, a node sheds replicas regardless of zones.
const NEARLY_FULL: f64 = 0.95;

/// Plans moves until the nodes are as balanced as shard sizes allow, then relieves nearly full
/// nodes. May change the targets of `repairs`, which have not started.
pub(super) fn plan(ledger: &mut Ledger, repairs: &mut [PlannedMove]) -> Vec<PlannedMove> {
    let mut balance = Balance::new(ledger, repairs);
    if !balance.repairs.is_empty() {
        balance.even_out(REPAIRS);
    }
    balance.even_out(ALL);
    balance.relieve();
    balance.planned
}

struct Balance<'a> {
    ledger: &'a mut Ledger,
    repairs: &'a mut [PlannedMove],
    /// By shard: whether it is fully replicated and not changing.
    is_settled: Vec<bool>,
    /// For each node, the indexes of the repairs that add a replica to it.
    arrivals: Vec<Vec<usize>>,
    /// (node, zone) pairs with nothing to move: all the node's shards have replicas in that zone.
    closed: BTreeSet<(NodeIndex, usize)>,
    planned: Vec<PlannedMove>,
}

/// A possible move and its costs.
#[derive(Clone, Copy)]
struct Candidate {
    shard: ShardIndex,
    from: NodeIndex,
    /// The planned repair that would have placed the replica on `from`.
    repair: Option<usize>,
    /// The two nodes' deviation from their fair shares after the move, in excess of the tolerance.
    error: f64,
    /// Whether the move would force a leader change.
    leads: bool,
    weight: f64,
}

impl Candidate {
    /// Whether this move is preferable. Redirecting a planned repair is best, as it copies nothing
    /// extra. Large replicas are also preferred, because fewer have to move.
    fn is_better_than(&self, other: &Candidate) -> bool {
        let order = other.repair.is_some().cmp(&self.repair.is_some());
        let order =
            order.then(self.error.total_cmp(&other.error)).then(self.leads.cmp(&other.leads));
        order.then(other.weight.total_cmp(&self.weight)).is_lt()
    }
}

impl<'a> Balance<'a> {
    fn new(ledger: &'a mut Ledger, repairs: &'a mut [PlannedMove]) -> Balance<'a> {
        let is_whole = |shard: ShardIndex| {
            !ledger.shards[shard].is_changing && is_fully_replicated(ledger, shard)
        };
        let is_settled = (0..ledger.shards.len()).map(is_whole).collect();
        let mut arrivals = vec![Vec::new(); ledger.nodes.len()];
        for (index, repair) in repairs.iter().enumerate() {
            repair.to.into_iter().for_each(|to| arrivals[to].push(index));
        }
        Balance {
            ledger,
            repairs,
            is_settled,
            arrivals,
            closed: BTreeSet::new(),
            planned: Vec::new(),
        }
    }

    /// Repeatedly moves a replica to the emptiest node from the fullest one that has a candidate.
    fn even_out(&mut self, rules: Thresholds) {
        self.closed.clear();
        let eligible = self.ledger.eligible.iter();
        let mut targets: BTreeSet<_> = eligible.map(|node| self.fill_of(*node)).collect();
        let mut sources = targets.clone();
        sources.retain(|(_, node)| rules.moves_settled || !self.arrivals[*node].is_empty());
        while let (Some(&(emptiest, to)), Some(&(fullest, _))) = (targets.first(), sources.last()) {
            let is_far_below = emptiest.0 < 1.0 - rules.balance_tolerance;
            let least =
                if is_far_below { emptiest.0 + rules.gain } else { 1.0 + rules.balance_tolerance };
            if fullest.0 <= least {
                break;
            }
            let fuller =
                sources.range((Fill(least), NodeIndex::MAX)..).rev().map(|(_, node)| *node);
            let Some(chosen) = self.choose(rules, fuller, to) else {
                targets.pop_first();
                continue;
            };
            for node in [chosen.from, to] {
                sources.remove(&self.fill_of(node));
                targets.remove(&self.fill_of(node));
            }
            self.record_move(chosen, to);
            for node in [chosen.from, to] {
                sources.insert(self.fill_of(node));
                targets.insert(self.fill_of(node));
            }
        }
    }

    fn fill_of(&self, node: NodeIndex) -> (Fill, NodeIndex) {
        (Fill(self.ledger.fill(node, 0.0)), node)
    }

    /// Picks the best replica to move to `to`, from the first node in `sources` with a good
    /// candidate.
    fn choose(
        &mut self,
        rules: Thresholds,
        sources: impl Iterator<Item = NodeIndex>,
        to: NodeIndex,
    ) -> Option<Candidate> {
        let mut best: Option<Candidate> = None;
        if !self.ledger.has_capacity(to, 0.0) || self.ledger.nodes[to].fair_weight <= 0.0 {
            return None;
        }
        let zone = self.ledger.nodes[to].zone;
        for (examined, from) in sources.enumerate() {
            if best.is_some_and(|best| best.error == 0.0 || examined >= MAX_SOURCES) {
                break;
            }
            if self.closed.contains(&(from, zone)) {
                continue;
            }
            let found = self.best_of(rules, from, to);
            if found.is_none() && !self.has_shard_for_zone(rules, from, to) {
                self.closed.insert((from, zone));
            }
            if found.is_some_and(|found| best.is_none_or(|best| found.is_better_than(&best))) {
                best = found;
            }
        }
        best
    }

    fn best_of(&self, rules: Thresholds, from: NodeIndex, to: NodeIndex) -> Option<Candidate> {
        let candidates = self.offered(rules, from).filter_map(|(shard, repair)| {
            let candidate = self.candidate(rules, shard, from, to)?;
            Some(Candidate { repair, ..candidate })
        });
        candidates.reduce(|best, other| if other.is_better_than(&best) { other } else { best })
    }

    fn has_shard_for_zone(&self, rules: Thresholds, from: NodeIndex, to: NodeIndex) -> bool {
        self.offered(rules, from).any(|(shard, _)| self.ledger.keeps_zone_spread(shard, from, to))
    }

    /// Returns the shards that could move off `from`, each with the planned repair, if any, that
    /// places it there.
    fn offered(
        &self,
        rules: Thresholds,
        from: NodeIndex,
    ) -> impl Iterator<Item = (ShardIndex, Option<usize>)> {
        let arriving = self.arrivals[from].iter();
        let arriving = arriving.map(|index| (self.repairs[*index].shard, Some(*index)));
        let settled = if rules.moves_settled { &self.ledger.nodes[from].shards[..] } else { &[] };
        let settled = settled.iter().filter(|shard| self.is_settled[**shard]);
        arriving.chain(settled.map(|shard| (*shard, None)))
    }

    /// Evaluates a move. Returns `None` if it is not allowed or gains too little.
    fn candidate(
        &self,
        rules: Thresholds,
        shard: ShardIndex,
        from: NodeIndex,
        to: NodeIndex,
    ) -> Option<Candidate> {
        let ledger = &*self.ledger;
        let entry = &ledger.shards[shard];
        let (given, taken) = (ledger.fill(from, -entry.weight), ledger.fill(to, entry.weight));
        let is_allowed = taken + rules.gain <= ledger.fill(from, 0.0)
            && !entry.members.contains(&to)
            && ledger.has_capacity(to, entry.bytes)
            && ledger.keeps_zone_spread(shard, from, to);
        let error =
            (1.0 - MOVE_TOLERANCE - given).max(0.0) + (taken - 1.0 - MOVE_TOLERANCE).max(0.0);
        let (leads, weight) = (entry.leader == Some(from), entry.weight);
        is_allowed.then_some(Candidate { shard, from, repair: None, error, leads, weight })
    }

    fn record_move(&mut self, chosen: Candidate, to: NodeIndex) {
        let Candidate { shard, from, repair, .. } = chosen;
        let next = PlannedMove { shard, from: Some(from), to: Some(to) };
        self.ledger.apply_move(next);
        self.is_settled[shard] = false;
        let Some(repair) = repair else { return self.planned.push(next) };
        // `to` gains a replica that could be redirected again, so reconsider it as a source for
        // every zone.
        for zone in 0..self.ledger.zone_count {
            self.closed.remove(&(to, zone));
        }
        self.repairs[repair].to = Some(to);
        self.arrivals[from].retain(|index| *index != repair);
        self.arrivals[to].push(repair);
    }

    /// Moves replicas off nearly full nodes, even at the cost of zone spread: a small zone may be
    /// unable to hold its share. They return only once there is capacity, since the fill limit for
    /// moves is lower.
    fn relieve(&mut self) {
        for from in self.ledger.eligible.clone() {
            let shards = self.ledger.nodes[from].shards.iter().copied();
            let mut shards: Vec<_> = shards.filter(|shard| self.is_settled[*shard]).collect();
            let bytes = |shard: &ShardIndex| self.ledger.shards[*shard].bytes;
            shards.sort_by(|a, b| bytes(a).total_cmp(&bytes(b)));
            let is_nearly_full = |ledger: &Ledger| {
                ledger.nodes[from].held_bytes > ledger.nodes[from].capacity_bytes * NEARLY_FULL
            };
            while is_nearly_full(self.ledger)
                && let Some(shard) = shards.pop()
            {
                if let Some(to) = self.ledger.best_target(shard, Some(from)) {
                    let next = PlannedMove { shard, from: Some(from), to: Some(to) };
                    self.ledger.apply_move(next);
                    self.is_settled[shard] = false;
                    self.planned.push(next);
                }
            }
        }
    }
}

/// A fill ratio with a total order.
#[derive(Clone, Copy)]
struct Fill(f64);

impl Ord for Fill {
    fn cmp(&self, other: &Fill) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Fill {
    fn partial_cmp(&self, other: &Fill) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Fill {
    fn eq(&self, other: &Fill) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Fill {}
