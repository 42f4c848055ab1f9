//! Bootstrap tests on an in-process network with virtual time and injected faults. `CAIRN_SEED=n`
//! repeats one run; `CAIRN_SEEDS=n` sets the number of runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_host::metrics::Metrics;
use cairn_protocol::cluster::Kind;
use cairn_protocol::seeds::seeds;
use cairn_store::log::crash_disk::Rng;
use cairn_transport::BoxFuture;
use cairn_transport::mem::{Fate, MemNetwork, MessageInfo, Scheduler};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::*;
use crate::membership::identity::RestoredParts;
use crate::membership::peer_service::Service;

/// Default number of seeds, and the duration of each fault phase.
const DEFAULT_SEEDS: u64 = 60;
const FAULT_PHASE: Duration = Duration::from_secs(20);
/// Long enough for discovery to finish without faults.
const SETTLE_TIME: Duration = Duration::from_secs(60);

/// A seeded random generator (splitmix64).
struct SharedRng(Mutex<Rng>);

impl SharedRng {
    fn below(&self, n: u64) -> u64 {
        self.0.lock().below(n)
    }
}

/// Network faults: can drop all founding requests, and drops random messages in the fault phase.
struct NetworkFaults {
    rng: SharedRng,
    is_lossy: AtomicBool,
    holds_founders: AtomicBool,
    has_held: AtomicBool,
}

impl NetworkFaults {
    fn new(seed: u64, is_lossy: bool) -> Arc<NetworkFaults> {
        Arc::new(NetworkFaults {
            rng: SharedRng(Mutex::new(Rng(seed))),
            is_lossy: is_lossy.into(),
            holds_founders: false.into(),
            has_held: false.into(),
        })
    }
}

impl Scheduler for NetworkFaults {
    fn fate(&self, flight: &MessageInfo) -> Fate {
        if flight.kind == Kind::Found && self.holds_founders.load(Ordering::Relaxed) {
            self.has_held.store(true, Ordering::Relaxed);
            return Fate::Lost;
        }
        let delay = Duration::from_millis(1 + self.rng.below(40));
        match self.is_lossy.load(Ordering::Relaxed) && self.rng.below(6) == 0 {
            true => Fate::Lost,
            false => Fate::Deliver(delay),
        }
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        Box::pin(sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<()>) {
        tokio::spawn(task);
    }
}

/// A bootstrapping node.
struct TestNode {
    id: u64,
    dir: PathBuf,
    bootstrap: Arc<Bootstrap>,
    network: MemNetwork,
    discovery_task: JoinHandle<()>,
}

impl TestNode {
    /// Starts node `at` of `count` with identical options, using `id` if it has none yet.
    fn start(
        network: &MemNetwork,
        dir: &Path,
        at: u64,
        id: u64,
        count: u64,
        expect: u32,
    ) -> TestNode {
        let dir = dir.join(at.to_string());
        std::fs::create_dir_all(&dir).expect("a directory");
        let file = IdentityFile::load_or_create(&dir, Some(NodeId(id))).expect("an identity");
        let (id, cluster) = (file.identity.node, file.identity.cluster);
        let address = |at: u64| format!("node:{at}");
        let join = (0..count).map(address).collect();
        let config = BootstrapConfig {
            advertise: address(at),
            join,
            expect,
            capacity_bytes: 0,
            timeouts: Timeouts::default(),
        };
        let bootstrap = Arc::new(Bootstrap::new(config, file));
        let transport: SharedTransport = Arc::new(network.join(id, &address(at), cluster));
        let stats = vec![Metrics::new(0).register_thread()];
        transport.serve(Service::new(Arc::clone(&bootstrap), Arc::clone(&transport), stats));
        let discoverer = Arc::clone(&bootstrap);
        let discovery_task = tokio::spawn(async move {
            if discoverer.identity().cluster.is_none() {
                discoverer.discover(&transport).await.expect("discovery ends with a cluster");
            }
        });
        TestNode { id: id.0, dir, bootstrap, network: network.clone(), discovery_task }
    }

    /// Simulates a crash.
    fn crash(&self) {
        self.discovery_task.abort();
        self.network.leave(NodeId(self.id));
    }

    fn cluster(&self) -> ClusterId {
        self.bootstrap.identity().cluster
    }
}

/// Runs a test with virtual time, which advances whenever all tasks are idle.
fn with_virtual_time<F: Future>(test: F) -> F::Output {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).build().expect("a runtime").block_on(test)
}

/// Returns the ids of the clusters that formed.
fn clusters(nodes: &[TestNode]) -> BTreeSet<[u8; 16]> {
    nodes.iter().map(TestNode::cluster).filter(|id| !id.is_none()).map(|id| id.0).collect()
}

/// The lowest of four nodes proposes a cluster to two others and crashes before they receive it.
/// The other three form a cluster. Its restart must not create a second one.
#[test]
fn a_founder_that_crashes_mid_proposal_founds_nothing() {
    with_virtual_time(async {
        let scratch = tempfile::tempdir().expect("a directory");
        let faults = NetworkFaults::new(7, false);
        faults.holds_founders.store(true, Ordering::Relaxed);
        let network = MemNetwork::new(Arc::clone(&faults) as _);
        let start = |at: u64| TestNode::start(&network, scratch.path(), at, at + 1, 4, 3);
        let mut nodes: Vec<TestNode> = (0..3).map(start).collect();
        while !faults.has_held.load(Ordering::Relaxed) {
            sleep(ROUND_INTERVAL).await;
        }
        nodes[0].crash();
        faults.holds_founders.store(false, Ordering::Relaxed);
        nodes.push(start(3));
        sleep(SETTLE_TIME).await;
        assert!(nodes[1..].iter().all(|node| !node.cluster().is_none()), "three have met");
        nodes[0] = start(0);
        sleep(SETTLE_TIME).await;
        assert_eq!(clusters(&nodes).len(), 1);
    });
}

#[test]
fn restored_parts_found_a_cluster_only_with_each_other_and_only_once() {
    with_virtual_time(async {
        let scratch = tempfile::tempdir().expect("a directory");
        let network = MemNetwork::new(NetworkFaults::new(7, false) as _);
        let restore = |part: u64, checksum| {
            let dir = scratch.path().join(part.to_string());
            std::fs::create_dir_all(&dir).expect("a directory");
            let restored = RestoredParts { count: 2, checksum };
            let mut file = IdentityFile::for_restored_part(&dir, NodeId(part), restored);
            file.persist(file.identity.clone()).expect("written");
            TestNode::start(&network, scratch.path(), part, part, 3, 0)
        };
        let empty = TestNode::start(&network, scratch.path(), 0, 9, 3, 2);
        let mut nodes = [empty, restore(1, 5), restore(2, 6)];
        sleep(SETTLE_TIME).await;
        assert!(clusters(&nodes).is_empty());
        nodes[2].crash();
        nodes[2] = restore(2, 5);
        sleep(SETTLE_TIME).await;
        assert!(!nodes[1].cluster().is_none() && nodes[1].cluster() == nodes[2].cluster());
        assert!(nodes[2].bootstrap.identity().first.is_empty());
        nodes[2].crash();
        nodes[2] = restore(2, 5);
        sleep(SETTLE_TIME).await;
        assert!(nodes[2].cluster().is_none() && nodes[2].discovery_task.is_finished());
    });
}

/// Runs a bootstrap with message loss, random crashes and restarts, and optionally one lost disk.
fn run_with_faults(
    seed: u64,
    count: u64,
    may_wipe: bool,
) -> (Vec<TestNode>, tempfile::TempDir, bool) {
    with_virtual_time(async {
        let scratch = tempfile::tempdir().expect("a directory");
        let faults = NetworkFaults::new(seed, true);
        let network = MemNetwork::new(Arc::clone(&faults) as _);
        let start = |at, id| TestNode::start(&network, scratch.path(), at, id, count, 3);
        // Vary the order of the node ids.
        let mut ids: Vec<u64> = (1..=count).collect();
        ids.rotate_left(faults.rng.below(count) as usize);
        let mut nodes: Vec<TestNode> = (0..count).map(|at| start(at, ids[at as usize])).collect();
        let (begin, mut is_wiped) = (Instant::now(), !may_wipe);
        while begin.elapsed() < FAULT_PHASE {
            sleep(Duration::from_millis(faults.rng.below(1500))).await;
            let at = faults.rng.below(count);
            let gone = &nodes[at as usize];
            gone.crash();
            let mut id = gone.id;
            if !is_wiped && faults.rng.below(4) == 0 {
                std::fs::remove_dir_all(&gone.dir).expect("removed");
                (id, is_wiped) = (faults.rng.below(1000) + 100, true);
            }
            sleep(Duration::from_millis(faults.rng.below(700))).await;
            nodes[at as usize] = start(at, id);
            assert!(clusters(&nodes).len() <= 1 || may_wipe, "seed {seed}: two clusters");
        }
        faults.is_lossy.store(false, Ordering::Relaxed);
        sleep(SETTLE_TIME).await;
        (nodes, scratch, is_wiped)
    })
}

/// Seeded bootstraps with lost messages and crashing nodes.
// Promise: reference/failure-modes.md#bootstrap-and-addresses
#[test]
fn three_identical_nodes_form_one_cluster_despite_faults() {
    for seed in seeds(DEFAULT_SEEDS) {
        let (nodes, _scratch, _) = run_with_faults(seed, 3, false);
        let all = nodes.iter().all(|node| !node.cluster().is_none());
        assert!(all && clusters(&nodes).len() == 1, "seed {seed}");
    }
}

/// A node must reject a second proposal, because the first cluster that it agreed to found may
/// already exist.
#[test]
fn a_node_promises_only_one_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = || {
        let file = IdentityFile::load_or_create(dir.path(), Some(NodeId(3))).expect("an identity");
        let config = BootstrapConfig {
            advertise: "node:3".into(),
            join: Vec::new(),
            expect: 3,
            capacity_bytes: 0,
            timeouts: Timeouts::default(),
        };
        Bootstrap::new(config, file)
    };
    let found = |id: u8, members: [u64; 3]| {
        let member = |node| Member { node: NodeId(node), address: format!("node:{node}") };
        BootstrapRequest {
            cluster: ClusterId([id; 16]),
            shards: 1,
            members: members.map(member).into(),
        }
    };
    let request = |bootstrap: &Bootstrap, from, found: BootstrapRequest| {
        bootstrap.handle_founding(NodeId(from), &found).expect("kept").cluster.0[0]
    };
    let bootstrap = node();
    assert_eq!(request(&bootstrap, 2, found(1, [1, 2, 3])), 0, "the least founds, not any");
    assert_eq!(request(&bootstrap, 1, found(1, [1, 2, 4])), 0, "it is none of them");
    assert_eq!(request(&bootstrap, 1, found(1, [1, 2, 3])), 1);
    assert_eq!(request(&bootstrap, 2, found(2, [2, 3, 4])), 1);
    let bootstrap = node();
    assert_eq!(request(&bootstrap, 2, found(2, [2, 3, 4])), 1, "it forgot at its restart");
    assert_eq!(
        request(&bootstrap, 1, found(3, [1, 3, 4])),
        3,
        "its founder has given up the earlier one"
    );
    assert!(bootstrap.identity().cluster.is_none(), "nothing is born yet");
}

/// If the disk is replaced after the cluster formed, that node must join, which needs a Raft group
/// that this test lacks.
#[test]
fn a_lost_disk_does_not_block_bootstrap() {
    for seed in seeds(DEFAULT_SEEDS) {
        let (nodes, _scratch, _) = run_with_faults(seed, 3, true);
        let bootstrapped = nodes.iter().filter(|node| !node.cluster().is_none()).count();
        assert!(
            bootstrapped >= 2 && clusters(&nodes).len() == 1,
            "seed {seed}: {bootstrapped} nodes are in one"
        );
    }
}

// Promise: reference/failure-modes.md#bootstrap-and-addresses
#[test]
fn four_nodes_that_expect_three_never_make_two_clusters() {
    for seed in seeds(DEFAULT_SEEDS) {
        let (nodes, _scratch, _) = run_with_faults(seed, 4, false);
        assert!(clusters(&nodes).len() <= 1, "seed {seed}");
    }
}

#[test]
fn a_waiting_node_reports_progress_and_obstacles() {
    let dir = tempfile::tempdir().expect("a directory");
    let bootstrap = |expect| {
        let file = IdentityFile::load_or_create(dir.path(), None).expect("an identity");
        let join = vec!["a:1".to_owned(), "b:2".to_owned()];
        Bootstrap::new(
            BootstrapConfig {
                advertise: "a:1".into(),
                join,
                expect,
                capacity_bytes: 0,
                timeouts: Timeouts::default(),
            },
            file,
        )
    };
    // A node that answers at one address and advertises another.
    let receive = |bootstrap: &Bootstrap, node, at: &str, advertised: &str, expect| {
        let member = Member { node: NodeId(node), address: advertised.into() };
        let cluster = ClusterId::NONE;
        let other = Introduce { member, expect, shards: 1, cluster, met: Vec::new() };
        bootstrap.on_introduction(at, NodeId(node), &other).expect("heard");
    };
    assert!(bootstrap(0).progress().contains("--expect"));
    let two = bootstrap(2);
    assert_eq!(two.progress(), "waiting for the others: 1 of 2 nodes have met at a:1, b:2");
    receive(&two, 2, "b:2", "b:3", 2);
    receive(&two, 3, "c:3", "c:3", 0);
    assert_eq!(two.progress(), "waiting for the others: 1 of 2 nodes have met at a:1, b:2");
    assert!(two.addresses().contains("b:3"), "it is asked where it says that it is");
    two.record_failure("b:3", "nobody answers".to_owned());
    let details = two.failure_details();
    assert!(details.contains("b:3: nobody answers (node 2 advertises that address"), "{details}");
    assert!(details.contains("--advertise") && details.contains("10000 above"), "{details}");
    receive(&two, 2, "b:2", "b:2", 2);
    assert_eq!(two.progress(), "waiting for the others: 2 of 2 nodes have met at a:1, b:2");
    receive(&two, 4, "c:3", "c:3", 3);
    let details = two.progress();
    assert!(details.contains("3 of 2") && details.contains("more than --expect 2"), "{details}");
    assert!(details.contains("c:3 was started with --expect 3, this node with 2"), "{details}");
    two.discovery.lock().begin_round(PEER_EXPIRY);
    let details = two.failure_details();
    assert!(details.contains("b:2 cannot reach this node at a:1"), "{details}");
}
