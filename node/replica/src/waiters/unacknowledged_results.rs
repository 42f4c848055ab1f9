//! Results for blocked clients, retained until their nodes acknowledge them.
//!
//! All replicas retain the same results in log order. So a client's node can ask any leader, and a
//! leader crash loses nothing. No I/O or clock.

use std::collections::{BTreeMap, VecDeque};

use cairn_protocol::cluster::deliveries::{DeliveryAck, DeliveryResult};
use cairn_protocol::ids::{LogIndex, NodeId};

use super::INCARNATION_SHIFT;
use super::delivery_attempt::Recipient;

/// Limit on unacknowledged results. Beyond it the oldest are dropped.
const MAX_RETAINED_BYTES: usize = 64 << 20;
/// Overhead per delivery, excluding the result.
const DELIVERY_BYTES: usize = 64;
/// Soft size limit of a page of deliveries.
const PAGE_BYTES: usize = 1 << 20;

/// All retained results.
#[derive(Debug, Default)]
pub struct Deliveries {
    /// Results of the entry being applied.
    begun: Vec<PendingDelivery>,
    nodes: BTreeMap<NodeId, NodeDeliveries>,
    bytes: usize,
    /// Results of entries up to this index are unknown here.
    since: LogIndex,
}

/// The results retained for one node.
#[derive(Debug, Default)]
struct NodeDeliveries {
    kept: VecDeque<Delivery>,
    received: DeliveryAck,
    /// The last entry from which an unacknowledged result was dropped.
    dropped: LogIndex,
}

#[derive(Debug)]
struct PendingDelivery {
    to: Recipient,
    found: DeliveryResult,
    is_answered: bool,
}

#[derive(Debug)]
struct Delivery {
    wait: u64,
    index: LogIndex,
    found: DeliveryResult,
    /// The result was sent as a direct reply. The node asks for it if the reply is lost.
    is_answered: bool,
}

impl Delivery {
    fn len_bytes(&self) -> usize {
        DELIVERY_BYTES + self.found.len_bytes()
    }
}

impl Deliveries {
    /// Creates an empty set that covers the entries after `since`.
    pub fn starting_after(since: LogIndex) -> Deliveries {
        Deliveries { since, ..Deliveries::default() }
    }

    /// Adds a result of the entry being applied.
    pub fn add(&mut self, to: Recipient, found: DeliveryResult) {
        self.begun.push(PendingDelivery { to, found, is_answered: false });
    }

    /// Publishes the results of entry `index`, which has been applied.
    pub fn publish(&mut self, index: LogIndex) {
        let begun = std::mem::take(&mut self.begun);
        for PendingDelivery { to, found, is_answered } in begun {
            self.drop_stale_incarnation(to.node, to.wait);
            let delivery = Delivery { wait: to.wait, index, found, is_answered };
            self.bytes += delivery.len_bytes();
            self.nodes.entry(to.node).or_default().kept.push_back(delivery);
        }
        while self.bytes > MAX_RETAINED_BYTES && self.drop_oldest() {}
    }

    /// Drops a node's results if they belong to a different incarnation than `wait`.
    fn drop_stale_incarnation(&mut self, node: NodeId, wait: u64) {
        let Some(known) = self.nodes.get(&node) else { return };
        if known
            .kept
            .front()
            .is_some_and(|first| first.wait >> INCARNATION_SHIFT != wait >> INCARNATION_SHIFT)
        {
            self.bytes -= known.kept.iter().map(Delivery::len_bytes).sum::<usize>();
            self.nodes.remove(&node);
        }
    }

    /// Drops the oldest result. Returns false instead if it is the only result retained for its
    /// node.
    fn drop_oldest(&mut self) -> bool {
        let first = |node: &NodeDeliveries| node.kept.front().map(|first| first.index);
        let oldest = self
            .nodes
            .values_mut()
            .filter(|node| !node.kept.is_empty())
            .min_by_key(|node| first(node));
        let Some(node) = oldest.filter(|node| node.kept.len() > 1) else { return false };
        let Some(gone) = node.kept.pop_front() else { return false };
        node.dropped = gone.index;
        self.bytes -= gone.len_bytes();
        true
    }

    /// Records a node's acknowledgement. `wait` identifies its incarnation.
    pub fn acknowledge(&mut self, node: NodeId, wait: u64, received: DeliveryAck) {
        self.drop_stale_incarnation(node, wait);
        let Some(known) = self.nodes.get_mut(&node) else { return };
        known.received = received;
        while let Some(first) =
            known.kept.front().filter(|first| received.covers(first.wait, first.index))
        {
            self.bytes -= first.len_bytes();
            known.kept.pop_front();
        }
    }

    /// Returns a node's latest acknowledgement.
    pub fn received(&self, node: NodeId) -> DeliveryAck {
        self.nodes.get(&node).map_or(DeliveryAck::default(), |known| known.received)
    }

    /// Marks a client's result as sent in a direct reply.
    pub fn mark_answered(&mut self, to: Recipient) {
        let known = self.nodes.get_mut(&to.node);
        let own = known.into_iter().flat_map(|known| &mut known.kept);
        own.filter(|delivery| delivery.wait == to.wait).for_each(|own| own.is_answered = true);
        let begun = self.begun.iter_mut().filter(|begun| begun.to == to);
        begun.for_each(|begun| begun.is_answered = true);
    }

    /// Returns a client's latest result.
    pub fn latest_for(&self, to: Recipient) -> Option<DeliveryResult> {
        if let Some(begun) = self.begun.iter().rev().find(|begun| begun.to == to) {
            return Some(begun.found.clone());
        }
        let kept = &self.nodes.get(&to.node)?.kept;
        kept.iter().rev().find(|delivery| delivery.wait == to.wait).map(|own| own.found.clone())
    }

    /// Returns the index after which all results for `node` are known.
    pub fn since(&self, node: NodeId) -> LogIndex {
        let dropped = self.nodes.get(&node).map_or(LogIndex(0), |known| known.dropped);
        self.since.max(dropped)
    }

    /// Returns a page of results after `upto`, and the last index it covers. That is at most
    /// `applied`, since another leader may have been further ahead.
    pub fn page(
        &self,
        node: NodeId,
        upto: LogIndex,
        applied: LogIndex,
    ) -> (Vec<(u64, DeliveryResult)>, LogIndex) {
        let upto = upto.min(applied);
        let (mut page, mut bytes, mut told) = (Vec::new(), 0, upto);
        let kept = self.nodes.get(&node).into_iter().flat_map(|known| &known.kept);
        for next in
            kept.filter(|next| next.index > upto && next.index <= applied && !next.is_answered)
        {
            if bytes >= PAGE_BYTES && next.index > told {
                return (page, told);
            }
            told = next.index;
            bytes += next.len_bytes();
            page.push((next.wait, next.found.clone()));
        }
        (page, applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId(1);
    const INCARNATION: u64 = 7 << INCARNATION_SHIFT;

    fn file(kept: &mut Deliveries, index: u64, waits: &[u64], len: usize) {
        for wait in waits {
            kept.add(
                Recipient { node: ONE, wait: *wait },
                DeliveryResult::Reply(vec![b'x'; len].into()),
            );
        }
        kept.publish(LogIndex(index));
    }

    fn page_of(kept: &Deliveries, upto: u64, applied: u64) -> (Vec<u64>, u64) {
        let (page, upto) = kept.page(ONE, LogIndex(upto), LogIndex(applied));
        (page.into_iter().map(|(wait, _)| wait & 0xff).collect(), upto.0)
    }

    #[test]
    fn results_are_retained_until_acknowledged() {
        let mut kept = Deliveries::starting_after(LogIndex(3));
        file(&mut kept, 5, &[INCARNATION + 1, INCARNATION + 2], 1);
        file(&mut kept, 7, &[INCARNATION + 3], 1);
        assert_eq!(page_of(&kept, 0, 9), (vec![1, 2, 3], 9));
        assert_eq!(page_of(&kept, 5, 6), (vec![], 6), "the seventh has yet to be applied");
        assert_eq!(page_of(&kept, 12, 9), (vec![], 9), "another leader was further");
        kept.mark_answered(Recipient { node: ONE, wait: INCARNATION + 1 });
        assert_eq!(page_of(&kept, 0, 9), (vec![2, 3], 9));
        kept.acknowledge(
            ONE,
            INCARNATION + 9,
            DeliveryAck { upto: LogIndex(7), below: INCARNATION + 1 },
        );
        assert!(
            kept.latest_for(Recipient { node: ONE, wait: INCARNATION + 1 }).is_some(),
            "its answer is on its way"
        );
        kept.acknowledge(
            ONE,
            INCARNATION + 9,
            DeliveryAck { upto: LogIndex(5), below: INCARNATION + 9 },
        );
        assert_eq!(page_of(&kept, 0, 9), (vec![3], 9));
        assert_eq!(kept.since(ONE), LogIndex(3));
        // The node has restarted, so no client is waiting for the earlier results.
        file(&mut kept, 8, &[(8 << INCARNATION_SHIFT) + 4], 1);
        assert_eq!(page_of(&kept, 0, 9), (vec![4], 9));
        kept.acknowledge(ONE, 8 << INCARNATION_SHIFT, DeliveryAck::ALL);
        assert_eq!(kept.bytes, 0);
    }

    #[test]
    fn unacknowledged_results_are_dropped_and_the_gap_is_reported() {
        let mut kept = Deliveries::default();
        for index in 1..=5 {
            file(&mut kept, index, &[INCARNATION + index], MAX_RETAINED_BYTES / 4);
        }
        assert_eq!((kept.since(ONE), kept.since(NodeId(2))), (LogIndex(2), LogIndex(0)));
        assert_eq!(page_of(&kept, 0, 5), (vec![3], 3), "a page is bounded");
        assert_eq!(page_of(&kept, 3, 5), (vec![4], 4));
        file(&mut kept, 6, &[INCARNATION + 6], 2 * MAX_RETAINED_BYTES);
        assert_eq!((kept.nodes[&ONE].kept.len(), kept.since(ONE)), (1, LogIndex(5)));
        assert!(
            kept.latest_for(Recipient { node: ONE, wait: INCARNATION + 6 }).is_some(),
            "the last always stays"
        );
    }
}
