//! WATCH state of other nodes' clients, kept at the leader that executes their transactions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use cairn_engine::{Watch, Watches};
use cairn_protocol::cluster::message::{Refused, RefusedCode};
use cairn_protocol::ids::{NodeId, Term};
use cairn_protocol::op::operations;
use cairn_replica::batch::WatchGuard;
use cairn_replica::replica::Replica;
use cairn_replica::waiters::INCARNATION_SHIFT;
use cairn_store::Db;
use cairn_transport::refused;
use parking_lot::Mutex;

/// Maximum number of remote sessions with a WATCH.
const SESSIONS_MAX: usize = 100_000;

/// The watches of remote clients. Valid for one term, since changes under another leader are not
/// tracked.
#[derive(Debug, Default)]
pub struct RemoteWatches(Mutex<Watchers>);

#[derive(Debug, Default)]
struct Watchers {
    term: Term,
    sessions: HashMap<(NodeId, u64), Session>,
    /// The latest incarnation of each node.
    incarnations: BTreeMap<NodeId, u64>,
}

/// Returns a session id that is unique across the incarnations of a node.
pub fn session_of(incarnation: u32, client: u64) -> u64 {
    u64::from(incarnation) << INCARNATION_SHIFT | client & ((1 << INCARNATION_SHIFT) - 1)
}

impl Watchers {
    /// Prepares to add a session in `term`. Drops the sessions of other terms, and those from other
    /// runs of the same node.
    ///
    /// # Errors
    /// There are too many sessions.
    fn admit_session(&mut self, (node, number): (NodeId, u64), term: Term) -> Result<(), Refused> {
        if self.term != term {
            self.term = term;
            self.sessions.clear();
        }
        let incarnation = number >> INCARNATION_SHIFT;
        if self.incarnations.insert(node, incarnation) != Some(incarnation) {
            self.sessions.retain(|(of, number), _| {
                *of != node || number >> INCARNATION_SHIFT == incarnation
            });
        }
        if self.sessions.len() < SESSIONS_MAX || self.sessions.contains_key(&(node, number)) {
            return Ok(());
        }
        Err(refused(RefusedCode::Busy, "too many clients watch keys"))
    }
}

/// One client's watch, which ends on drop.
#[derive(Debug)]
pub struct Session {
    watches: Arc<Watches>,
    /// The precondition for proposing its transaction.
    pub guard: WatchGuard,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.watches.remove(&self.guard.watch);
    }
}

impl RemoteWatches {
    /// Returns the number of remote clients that watch keys here.
    pub fn len(&self) -> usize {
        self.0.lock().sessions.len()
    }

    /// Removes and returns a client's watch.
    pub fn take(&self, client: (NodeId, u64)) -> Option<Session> {
        self.0.lock().sessions.remove(&client)
    }

    /// Watches the keys in `ops` for a client. `is_first` starts a new watch instead of extending
    /// one.
    ///
    /// # Errors
    /// Too many clients watch keys, or the client's earlier watch is unknown here.
    pub fn watch(
        &self,
        replica: &Replica,
        client: (NodeId, u64),
        ops: &[u8],
        is_first: bool,
    ) -> Result<(), Refused> {
        let mut watchers = self.0.lock();
        let engine = replica.read();
        let term = replica.term();
        watchers.admit_session(client, term)?;
        if is_first {
            let watches = Arc::clone(engine.watches());
            let guard = WatchGuard { watch: Arc::<Watch>::default(), term };
            watchers.sessions.insert(client, Session { watches, guard });
        }
        // Keys watched under another leader may have changed unnoticed.
        let not_known =
            || refused(RefusedCode::Malformed, "its watched keys are unknown on this node");
        let session = watchers.sessions.get(&client).ok_or_else(not_known)?;
        let now_ms = replica.wall_ms().max(engine.store().clock_ms());
        for op in operations(ops) {
            let op = op.map_err(|error| refused(RefusedCode::Malformed, error.to_string()))?;
            for name in op.argv().iter().skip(1) {
                let watched = engine.watch(&session.guard.watch, Db(op.db), name, now_ms);
                watched.map_err(|error| refused(RefusedCode::Failed, error.to_string()))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watches(watchers: &mut Watchers, node: u64, session: u64, term: u64) -> bool {
        let place = (NodeId(node), session);
        let is_placed = watchers.admit_session(place, Term(term)).is_ok();
        if is_placed {
            let guard = WatchGuard { watch: Arc::default(), term: Term(term) };
            watchers.sessions.insert(place, Session { watches: Arc::default(), guard });
        }
        is_placed
    }

    #[test]
    fn sessions_end_with_their_nodes_incarnation_and_the_term() {
        let mut watchers = Watchers::default();
        let session = session_of;
        assert!(watches(&mut watchers, 1, session(7, 1), 3));
        assert!(watches(&mut watchers, 1, session(7, 2), 3));
        assert!(watches(&mut watchers, 2, session(7, 1), 3));
        assert_eq!(watchers.sessions.len(), 3);
        // The first node restarted, and its client ids start over.
        assert!(watches(&mut watchers, 1, session(9, 1), 3));
        let mut left: Vec<_> = watchers.sessions.keys().copied().collect();
        left.sort();
        assert_eq!(left, [(NodeId(1), session(9, 1)), (NodeId(2), session(7, 1))]);
        assert!(watches(&mut watchers, 2, session(7, 2), 4));
        assert_eq!(watchers.sessions.len(), 1, "what was seen before the term is not known");
    }

    #[test]
    fn an_existing_session_can_extend_its_watch_at_the_limit() {
        let mut watchers = Watchers::default();
        for client in 0..SESSIONS_MAX as u64 {
            assert!(watches(&mut watchers, 1, session_of(5, client), 1));
        }
        assert!(!watches(&mut watchers, 1, session_of(5, SESSIONS_MAX as u64), 1));
        assert!(watches(&mut watchers, 1, session_of(5, 17), 1));
    }
}
