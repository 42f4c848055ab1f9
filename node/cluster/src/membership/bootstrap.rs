//! Cluster bootstrap, exactly once from identical command lines, and joining an existing cluster.
//!
//! A node without a cluster repeatedly introduces itself to every `--join` address and to the nodes
//! that contacted it. A peer counts as discovered once it answers, with its own id, at its
//! advertised address. A node that finds a cluster asks to join it. When `--expect` nodes without a
//! cluster have all discovered the same set, the lowest id becomes the founder. It asks the others
//! to be founding members, and the cluster exists only once all have agreed.
//!
//! No node can found two clusters. A node persists its promise, and makes none to another founder
//! until it knows that the attempt failed; a founder makes none during its own attempt. The founder
//! persists the result before revealing it, and the others poll until they learn it. A founder that
//! restarts, or proposes another cluster, has abandoned its earlier attempt.
//!
//! The parts of a restore found a cluster in the same way, but only with each other, and never join
//! another. Part 1 already holds the first shard, so the others then ask it to add them.

mod restored_parts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use cairn_config::PEER_PORT_OFFSET;
use cairn_protocol::cluster::message::{
    BootstrapReply, BootstrapRequest, Introduce, Join, Joined, Member, RefusedCode,
};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::{ClusterId, NodeId};
use cairn_raft::timeouts::Timeouts;
use cairn_transport::{CallError, SharedTransport};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::restored_parts::{founding_tag, mismatch};
use super::identity::{Identity, IdentityFile, new_cluster};

/// Interval between rounds of introductions.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between join requests, until this node is a voter.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between identical log lines while waiting for other nodes.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// A peer is forgotten after this much silence: it may have restarted with other options.
const PEER_EXPIRY: Duration = Duration::from_secs(5);
/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);
/// Timeout of a request that the peer must persist first, possibly behind other disk writes.
const PERSIST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for probing a node's advertised address. Shorter, because a join request waits for it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Round trips for a request on a new connection: handshake with possible address validation,
/// Hello, and the request.
const DIAL_ROUND_TRIPS: u32 = 5;
/// Maximum length of `own_nonces`: enough for all introductions that this node can have in flight
/// to itself.
const MAX_OWN_NONCES: usize = 64;

/// Error for a node that rejoins under its old id without its data.
const DATA_LOST_ERROR: &str = "a cluster member already has the ID in this node's certificate, and its data \
                    is not in --dir: restore the data, or issue a certificate with another ID; if \
                    you do not use your own certificates, start with an empty --dir";

/// This node's bootstrap settings.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    /// The HOST:PORT advertised to peers.
    pub advertise: String,
    /// The `--join` addresses, which may include this node's own.
    pub join: Vec<String>,
    /// Number of nodes that a new cluster waits for. With 0 this node only joins.
    pub expect: u32,
    /// This node's capacity.
    pub capacity_bytes: u64,
    /// Timeouts scaled to the peer round-trip time.
    pub timeouts: Timeouts,
}

/// This node's identity and any bootstrap attempt in progress.
#[derive(Debug)]
struct LocalState {
    file: IdentityFile,
    /// The cluster that this node is proposing, while undecided.
    founding: Option<ClusterId>,
    /// A different node now answers at the founder's address. This node may promise another
    /// founder, but still joins the first cluster if that turns out to exist.
    is_orphan: bool,
}

impl LocalState {
    /// Returns the cluster that this node belongs to, is founding, or has promised to found.
    fn intended_cluster(&self) -> ClusterId {
        let Identity { cluster, promised, .. } = &self.file.identity;
        let promised = promised.as_ref().map(|found| found.cluster);
        if cluster.is_none() {
            return self.founding.or(promised).unwrap_or(ClusterId::NONE);
        }
        *cluster
    }

    /// Returns the cluster proposal that this node has accepted, if it still prevents the node from
    /// accepting another.
    fn binding_promise(&self) -> Option<&BootstrapRequest> {
        self.file.identity.promised.as_ref().filter(|_| !self.is_orphan)
    }

    /// Persists membership in the newly founded cluster.
    fn persist_founding(&mut self, found: BootstrapRequest) -> Result<(), String> {
        let BootstrapRequest { cluster, members, .. } = found;
        let identity = self.file.identity.clone();
        // A restored first shard must not be initialized again.
        let first = if identity.restored.is_some() { Vec::new() } else { members };
        self.file.persist(Identity { cluster, first, promised: None, restored: None, ..identity })
    }

    /// Withdraws the promise to `cluster`, unless it was superseded.
    fn withdraw_promise(&mut self, cluster: ClusterId) -> Result<(), String> {
        let identity = self.file.identity.clone();
        if !self.has_agreed_to(cluster) {
            return Ok(());
        }
        self.is_orphan = false;
        self.file.persist(Identity { promised: None, ..identity })
    }

    fn has_agreed_to(&self, cluster: ClusterId) -> bool {
        let promised = self.file.identity.promised.as_ref();
        promised.is_some_and(|found| found.cluster == cluster)
    }
}

/// A node without a cluster that answered at its advertised address.
#[derive(Clone, Debug)]
struct DiscoveredNode {
    address: String,
    expect: u32,
    /// The nodes that it has discovered.
    met: Vec<NodeId>,
    at: Instant,
}

/// Recent discovery results.
#[derive(Debug, Default)]
struct Discovery {
    met: BTreeMap<NodeId, DiscoveredNode>,
    /// Advertised addresses to probe.
    advertised: BTreeMap<NodeId, (String, Instant)>,
    /// Why discovery failed in the last round, by address.
    failures: BTreeMap<String, String>,
    /// Whether a cluster or a peer refused this node in the last round.
    is_refused: bool,
}

/// A node's bootstrap state.
pub struct Bootstrap {
    config: BootstrapConfig,
    own: Mutex<LocalState>,
    discovery: Mutex<Discovery>,
    /// Nonces of the latest introductions received from this node's own id.
    own_nonces: Mutex<VecDeque<NodeId>>,
}

impl Bootstrap {
    /// Creates the state for the node identified by `file`.
    pub fn new(mut config: BootstrapConfig, file: IdentityFile) -> Bootstrap {
        if let Some(restored) = file.identity.restored {
            config.expect = restored.count.into();
        }
        let own = Mutex::new(LocalState { file, founding: None, is_orphan: false });
        Bootstrap { config, own, discovery: Mutex::default(), own_nonces: Mutex::default() }
    }

    /// Returns this node's current identity.
    pub fn identity(&self) -> Identity {
        self.own.lock().file.identity.clone()
    }

    /// Returns this node's id and advertised address.
    pub fn me(&self) -> Member {
        Member { node: self.identity().node, address: self.config.advertise.clone() }
    }

    /// Returns the request timeout, which allows for the peer dialing back first.
    pub(super) fn request_timeout(&self) -> Duration {
        self.config.timeouts.scale(REQUEST_TIMEOUT, 2 * DIAL_ROUND_TRIPS)
    }

    /// Like [`Self::request_timeout`], with `least` as the timeout for nearby peers.
    pub(super) fn scaled_timeout(&self, least: Duration) -> Duration {
        self.config.timeouts.scale(least, 2 * DIAL_ROUND_TRIPS)
    }

    /// Returns the `--join` addresses.
    pub fn join(&self) -> &[String] {
        &self.config.join
    }

    /// Checks that `node` answers at `address`.
    ///
    /// # Errors
    /// No node answers, or a different one does.
    pub async fn probe(
        &self,
        transport: &SharedTransport,
        node: NodeId,
        address: &str,
    ) -> Result<(), String> {
        let request = Request::Introduce(self.introduction());
        let within = self.config.timeouts.scale(PROBE_TIMEOUT, DIAL_ROUND_TRIPS);
        match transport.call_address(address, request, within).await {
            Ok((found, _)) if found == node => Ok(()),
            Ok((found, _)) => Err(format!("node {found} answers there")),
            Err(error) => Err(describe_error(error)),
        }
    }

    /// Builds this node's introduction.
    pub(super) fn introduction(&self) -> Introduce {
        let me = self.me();
        let (expect, cluster) = (self.config.expect, self.identity().cluster);
        let discovered = self.first_members();
        let shards = founding_tag(&self.identity());
        Introduce { member: me, expect, shards, cluster, met: discovered }
    }

    /// Handles a peer's introduction and returns this node's own.
    pub fn introduce(&self, from: NodeId, other: &Introduce) -> Introduce {
        if from == self.me().node {
            let mut nonces = self.own_nonces.lock();
            nonces.extend(other.met.first().map(|mark| mark.node));
            let too_many = nonces.len().saturating_sub(MAX_OWN_NONCES);
            nonces.drain(..too_many);
        } else if other.member.node == from {
            self.record_address(from, other);
        }
        self.introduction()
    }

    /// Whether this process received its own introduction with the nonce `mark`.
    pub(super) fn has_received_nonce(&self, mark: NodeId) -> bool {
        self.own_nonces.lock().contains(&mark)
    }

    /// Records a node's advertised address, if it can be a founding member.
    fn record_address(&self, node: NodeId, other: &Introduce) {
        if node != self.identity().node && other.cluster.is_none() && other.expect > 0 {
            let address = other.member.address.clone();
            let mut discovery = self.discovery.lock();
            // The peer may have restarted with a different --advertise.
            discovery.met.retain(|id, peer| *id != node || peer.address == address);
            discovery.advertised.insert(node, (address, Instant::now()));
        }
    }

    /// Handles a founder's proposal, or a member's poll about the proposal it accepted.
    ///
    /// # Errors
    /// The promise cannot be persisted.
    pub fn handle_founding(
        &self,
        from: NodeId,
        found: &BootstrapRequest,
    ) -> Result<BootstrapReply, String> {
        let mut own = self.own.lock();
        let identity = own.file.identity.clone();
        let is_founder =
            |found: &BootstrapRequest| founder(found).is_some_and(|first| first.node == from);
        let is_free = identity.cluster.is_none()
            && own.founding.is_none()
            && own.binding_promise().is_none_or(is_founder);
        let is_for_this_node = from != identity.node
            && is_founder(found)
            && mismatch(&identity, found.shards).is_none()
            && found.members.iter().any(|member| member.node == identity.node)
            && self.config.expect as usize == found.members.len();
        if is_free && is_for_this_node {
            own.file.persist(Identity { promised: Some(found.clone()), ..identity })?;
            own.is_orphan = false;
        }
        Ok(BootstrapReply { cluster: own.intended_cluster() })
    }

    /// Runs discovery until this node belongs to a cluster.
    ///
    /// # Errors
    /// The identity cannot be persisted, or belongs to a member that lost its data, or to a
    /// restored part that has found another cluster, or the peers run an incompatible release.
    pub async fn discover(&self, transport: &SharedTransport) -> Result<Identity, String> {
        let (mut logged, mut logged_at) = (self.progress(), Instant::now());
        tracing::info!("{logged}");
        let mut has_logged_refusal = false;
        loop {
            self.run_round(transport).await?;
            let identity = self.identity();
            if !identity.cluster.is_none() {
                transport.set_cluster(identity.cluster);
                return Ok(identity);
            }
            let progress = self.progress();
            // Unlike a peer that is still starting, a refusal usually needs the operator.
            let is_first_refusal = !has_logged_refusal && self.discovery.lock().is_refused;
            if progress != logged {
                tracing::info!("{progress}");
                (logged, logged_at) = (progress, Instant::now());
            } else if is_first_refusal || logged_at.elapsed() > LOG_INTERVAL {
                has_logged_refusal |= is_first_refusal;
                tracing::warn!("{logged}{}", self.failure_details());
                logged_at = Instant::now();
            }
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
    }

    /// Runs one round of introductions and acts on the replies.
    async fn run_round(&self, transport: &SharedTransport) -> Result<(), String> {
        for address in self.introduce_to_all(transport).await? {
            restored_parts::check_may_join(&self.identity(), &address)?;
            self.join_at(transport, &address, 3).await?;
            if !self.identity().cluster.is_none() {
                return Ok(());
            }
        }
        if let Some(found) = self.identity().promised {
            self.ask_founder(transport, found).await?;
        }
        self.found_if_all_agree(transport).await
    }

    /// Introduces this node at every known address. Returns those with a cluster to join.
    async fn introduce_to_all(&self, transport: &SharedTransport) -> Result<Vec<String>, String> {
        let request = Request::Introduce(self.introduction());
        let calls = self.addresses().into_iter().map(|address| {
            let answer = transport.call_address(&address, request.clone(), self.request_timeout());
            async move { (address, answer.await) }
        });
        let answers = join_all(calls).await;
        // Long enough for several rounds with an unresponsive peer.
        let silent = self.config.timeouts.scale(PEER_EXPIRY, 6 * DIAL_ROUND_TRIPS);
        self.discovery.lock().begin_round(silent);
        let (mut clusters, mut incompatible) = (Vec::new(), None);
        for (address, answer) in answers {
            match answer {
                Ok((node, Reply::Introduce(other))) => {
                    if self.on_introduction(&address, node, &other)? {
                        clusters.push(address);
                    }
                }
                Ok((_, other)) => {
                    tracing::debug!("{address} answered {:?} to an introduction", other.kind());
                }
                Err(CallError::Refused { refused, .. }) if refused.code == RefusedCode::Version => {
                    incompatible = Some(refused.text);
                }
                Err(error) => self.record_failure(&address, describe_error(error)),
            }
        }
        incompatible.filter(|_| clusters.is_empty()).map_or(Ok(clusters), Err)
    }

    /// Returns all candidate peer addresses.
    fn addresses(&self) -> BTreeSet<String> {
        let promised = self.identity().promised.map_or_else(Vec::new, |found| found.members);
        let discovery = self.discovery.lock();
        let advertised = discovery.advertised.values().map(|(address, _)| address.clone());
        let promised = promised.into_iter().map(|member| member.address);
        let all = self.config.join.iter().cloned().chain(advertised).chain(promised);
        all.filter(|address| *address != self.config.advertise).collect()
    }

    /// Handles the introduction of the node at `address`. Returns true if its cluster may be
    /// joined.
    fn on_introduction(
        &self,
        address: &str,
        node: NodeId,
        other: &Introduce,
    ) -> Result<bool, String> {
        if node == self.identity().node || other.member.node != node {
            return Ok(false);
        }
        if !other.cluster.is_none() {
            self.discovery.lock().met.remove(&node);
            return self.on_cluster_discovered(node, other.cluster);
        }
        if let Some(why) = mismatch(&self.identity(), other.shards) {
            self.record_failure(address, why.to_owned());
            let mut discovery = self.discovery.lock();
            discovery.met.retain(|_, peer| peer.address != address);
            discovery.is_refused = true;
            return Ok(false);
        }
        if other.expect == 0 && self.config.expect > 0 {
            let why = "that node was started without --expect, so it cannot bootstrap a cluster: \
                       give it the same --expect as this one";
            self.record_failure(address, why.to_owned());
        }
        self.record_address(node, other);
        if other.expect > 0 && other.member.address == address {
            let discovered = other.met.iter().map(|member| member.node).collect();
            let (address, at) = (address.to_owned(), Instant::now());
            let discovered = DiscoveredNode { address, expect: other.expect, met: discovered, at };
            self.discovery.lock().met.insert(node, discovered);
        }
        Ok(false)
    }

    /// Handles finding that `node` belongs to `cluster`. Returns whether this node should ask to
    /// join. If it had promised to found that cluster, it records its membership instead.
    fn on_cluster_discovered(&self, node: NodeId, cluster: ClusterId) -> Result<bool, String> {
        let mut own = self.own.lock();
        let Some(found) = own.file.identity.promised.clone() else { return Ok(true) };
        if found.cluster == cluster {
            own.persist_founding(found)?;
            return Ok(false);
        }
        // The promised cluster cannot form once one of its founding members belongs to another.
        let is_over = own.is_orphan || found.members.iter().any(|member| member.node == node);
        if is_over {
            own.withdraw_promise(found.cluster)?;
        }
        Ok(is_over)
    }

    /// Asks the founder whether the promised cluster is still being formed.
    async fn ask_founder(
        &self,
        transport: &SharedTransport,
        found: BootstrapRequest,
    ) -> Result<(), String> {
        let cluster = found.cluster;
        let Some(founder) = founder(&found).cloned() else {
            return self.own.lock().withdraw_promise(cluster);
        };
        let calls =
            transport.call_address(&founder.address, Request::Found(found), self.request_timeout());
        match calls.await {
            // Accept the answer only from the founder. A different node at that address may itself
            // be waiting for the outcome.
            Ok((node, answer)) if node == founder.node => match answer {
                Reply::Found(founded) if founded.cluster == cluster => Ok(()),
                _ => self.own.lock().withdraw_promise(cluster),
            },
            Ok(_) => {
                let mut own = self.own.lock();
                own.is_orphan = own.has_agreed_to(cluster);
                Ok(())
            }
            Err(error) => {
                let Member { node, address } = founder;
                self.record_failure(
                    &address,
                    format!(
                        "{}; node {node}, which this one has agreed to bootstrap a cluster with, \
                         was there: start it, or, if it is permanently lost, remove node.json \
                         from the --dir of the waiting nodes",
                        describe_error(error)
                    ),
                );
                Ok(())
            }
        }
    }

    fn record_failure(&self, address: &str, why: String) {
        self.discovery.lock().failures.insert(address.to_owned(), why);
    }

    /// Describes the progress, and any misconfiguration that waiting cannot fix.
    fn progress(&self) -> String {
        if let Some(restored) = self.identity().restored {
            return restored_parts::progress(restored, &self.first_members());
        }
        let (discovery, expect) = (self.discovery.lock(), self.config.expect);
        let tried = self.config.join.join(", ");
        if expect == 0 {
            return format!(
                "looking for a cluster to join at {tried}; to bootstrap a new one, set --expect \
                 to the node count on every node"
            );
        }
        let discovered = discovery.met.len() + 1;
        let mut text =
            format!("waiting for the others: {discovered} of {expect} nodes have met at {tried}");
        if discovered > expect as usize {
            text +=
                &format!("; more than --expect {expect}: set it to the node count on every node");
        }
        for other in discovery.met.values().filter(|other| other.expect != expect) {
            text += &format!(
                "; {} was started with --expect {}, this node with {expect}: use the same value \
                 on all nodes",
                other.address, other.expect
            );
        }
        text
    }

    /// Returns a log suffix that explains why peers were not discovered.
    fn failure_details(&self) -> String {
        let (me, discovery) = (self.me(), self.discovery.lock());
        let mut text = String::new();
        for (address, why) in &discovery.failures {
            text += &format!("; {address}: {why}");
            let mut advertised = discovery.advertised.iter();
            if let Some((node, _)) = advertised.find(|(_, (advertised, _))| advertised == address) {
                text +=
                    &format!(" (node {node} advertises that address: give it another --advertise)");
            }
        }
        let is_counted = self.config.expect > 0;
        for other in
            discovery.met.values().filter(|other| !other.met.contains(&me.node) && is_counted)
        {
            text += &format!(
                "; {} cannot reach this node at {}: give this one another --advertise",
                other.address, me.address
            );
        }
        if !discovery.failures.is_empty() {
            text += &format!(
                "; peers listen on UDP, by default {PEER_PORT_OFFSET} above the port for clients"
            );
        }
        text
    }

    /// Asks to join the cluster at `address`.
    async fn join_at(
        &self,
        transport: &SharedTransport,
        address: &str,
        hops: u32,
    ) -> Result<(), String> {
        let mut address = address.to_owned();
        for _ in 0..hops {
            match self.ask_to_join(transport, &address).await {
                Some(Joined::Accepted { cluster, .. }) => {
                    let mut own = self.own.lock();
                    let identity = own.file.identity.clone();
                    return match own.binding_promise() {
                        // This node has meanwhile promised to found another cluster.
                        Some(_) => Ok(()),
                        None => own.file.persist(Identity { cluster, promised: None, ..identity }),
                    };
                }
                Some(Joined::Elsewhere { leader: Some(leader) }) => address = leader.address,
                Some(Joined::Lost) => return Err(DATA_LOST_ERROR.to_owned()),
                _ => return Ok(()),
            }
        }
        Ok(())
    }

    async fn ask_to_join(&self, transport: &SharedTransport, address: &str) -> Option<Joined> {
        let join = Join {
            member: self.me(),
            capacity_bytes: self.config.capacity_bytes,
            zone: String::new(),
            kept: !self.identity().cluster.is_none(),
        };
        match transport.call_address(address, Request::Join(join), self.request_timeout()).await {
            Ok((_, Reply::Join(joined))) => Some(joined),
            Ok(_) => None,
            Err(error) => {
                self.discovery.lock().is_refused |= matches!(error, CallError::Refused { .. });
                self.record_failure(
                    address,
                    format!("it refused to add this node: {}", describe_error(error)),
                );
                None
            }
        }
    }

    /// Returns this node and the discovered ones, sorted by id.
    fn first_members(&self) -> Vec<Member> {
        let me = self.me();
        let discovery = self.discovery.lock();
        let discovered = discovery.met.iter();
        let discovered = discovered
            .map(|(node, discovered)| Member { node: *node, address: discovered.address.clone() });
        let mut members: Vec<Member> = discovered.chain([me]).collect();
        members.sort_by_key(|member| member.node);
        members
    }

    /// Returns the founding members if all expected nodes have discovered the same set and this
    /// node has the lowest id.
    fn agreed(&self) -> Option<Vec<Member>> {
        let members = self.first_members();
        let ids: Vec<NodeId> = members.iter().map(|member| member.node).collect();
        // The set of parts is fixed, so they need not have discovered each other.
        let is_restored = self.identity().restored.is_some();
        let agrees = |other: &DiscoveredNode| {
            let mut discovered = other.met.clone();
            discovered.sort();
            (is_restored || discovered == ids) && other.expect == self.config.expect
        };
        let is_founder = self.config.expect as usize == ids.len() && ids[0] == self.identity().node;
        (is_founder && self.discovery.lock().met.values().all(agrees)).then_some(members)
    }

    /// If this node is the founder, proposes a cluster and persists it once all members agree.
    /// Otherwise the attempt is abandoned, and the next round may retry.
    async fn found_if_all_agree(&self, transport: &SharedTransport) -> Result<(), String> {
        let Some(members) = self.agreed() else { return Ok(()) };
        let shards = founding_tag(&self.identity());
        let found = BootstrapRequest { cluster: new_cluster(), shards, members };
        {
            let mut own = self.own.lock();
            if !own.file.identity.cluster.is_none() || own.binding_promise().is_some() {
                return Ok(());
            }
            own.founding = Some(found.cluster);
        }
        let own = self.identity().node;
        let others = found.members.iter().filter(|member| member.node != own);
        let within = self.config.timeouts.scale(PERSIST_TIMEOUT, DIAL_ROUND_TRIPS);
        let calls = others.map(|member| agrees_to(transport, member, &found, within));
        let agree = join_all(calls).await.into_iter().all(|agrees| agrees);
        let mut own = self.own.lock();
        own.founding = None;
        if agree {
            tracing::info!(
                "bootstrapped a cluster of {} nodes: {}",
                found.members.len(),
                found.cluster
            );
            own.persist_founding(found)?;
        }
        Ok(())
    }

    /// Sends join requests until `is_member` returns true.
    pub async fn announce(&self, transport: &SharedTransport, is_member: impl Fn() -> bool) {
        while !self.identity().has_voted {
            if is_member() {
                let (node, cluster) = (self.identity().node, self.identity().cluster);
                tracing::info!(
                    "this node is now a voter of cluster {cluster}, and counts towards its quorum \
                     even when down: if this was unintended, remove it with CAIRN.RAFT REMOVE \
                     {node}"
                );
                self.persist_has_voted();
            } else if self.identity().first.is_empty() {
                for address in self.config.join.iter().filter(|at| **at != self.config.advertise) {
                    let _ = self.join_at(transport, address, 3).await;
                }
            }
            tokio::time::sleep(ANNOUNCE_INTERVAL).await;
        }
    }

    fn persist_has_voted(&self) {
        let mut own = self.own.lock();
        let identity = Identity { has_voted: true, ..own.file.identity.clone() };
        if let Err(error) = own.file.persist(identity) {
            tracing::warn!("{error}; retrying");
        }
    }
}

impl Discovery {
    /// Forgets silent peers and the last round's failures.
    fn begin_round(&mut self, silent: Duration) {
        self.met.retain(|_, peer| peer.at.elapsed() < silent);
        self.advertised.retain(|_, (_, at)| at.elapsed() < silent);
        self.failures.clear();
        self.is_refused = false;
    }
}

/// Returns the founder: the member with the lowest id.
fn founder(found: &BootstrapRequest) -> Option<&Member> {
    found.members.iter().min_by_key(|member| member.node)
}

/// Asks a node to be a founding member and returns whether it agrees.
async fn agrees_to(
    transport: &SharedTransport,
    member: &Member,
    found: &BootstrapRequest,
    within: Duration,
) -> bool {
    let request = Request::Found(found.clone());
    match transport.call_address(&member.address, request, within).await {
        Ok((node, Reply::Found(founded))) => {
            node == member.node && founded.cluster == found.cluster
        }
        _ => false,
    }
}

/// Describes a failed call to an address, whose node id is unknown.
fn describe_error(error: CallError) -> String {
    match error {
        CallError::Unreachable { why, .. } => why,
        CallError::Refused { refused, .. } => refused.text,
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests;
