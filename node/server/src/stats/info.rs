//! INFO: data is gathered once into a [`Snapshot`] and rendered from that alone.
//!
//! Redis's fields keep their names, and are printed only where they are meaningful for Cairn.
//! Cairn's own fields are in the sections `Artifacts` and `Cairn`.

use std::fmt::Write;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use cairn_acl::user::User;
use cairn_cluster::artifacts::file_store::Usage;
use cairn_cluster::membership::shards::{BackupStatus, UnhealthyShards};
use cairn_cluster::routing::router::Router;
use cairn_engine::{KeyCounts, cached_scripts};
use cairn_host::buffer_budget::BUFFERS;
use cairn_host::metrics::{CommandTotals, Counter, Instantaneous, Totals};
use cairn_host::units::human_bytes;
use cairn_host::{clock, host};
pub use cairn_lua::REDIS_VERSION;
use cairn_protocol::cluster::envelope;
use cairn_protocol::command::TABLE;
use cairn_replica::replica::{GroupMember, GroupStatus, Replica, Role, Unready};
use cairn_store::log::LogUsage;
use cairn_store::media::Dax;
use cairn_store::{CompactionStats, Db, TableSums, View};
use cairn_transport::{Class, LinkState, PeerStatus, RefusedCounts};

use super::readiness;
use crate::clients::registry::ClientNames;
use crate::clients::reported_role::is_master;
use crate::clients::tenant_account::Account;
use crate::messages::tracking::TrackingCounts;
use crate::net::certificate::Certificate;
use crate::{Shared, rdb};

/// Minimum data size for reporting fragmentation.
const RATIO_FROM_BYTES: u64 = 1 << 20;

/// Key counts of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// All keys.
    pub keys: u64,
    /// Keys with a TTL.
    pub expires: u64,
    /// Their mean remaining TTL.
    pub mean_ttl_ms: u64,
}

/// The status of one local replica, when the data is sharded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalShardInfo {
    /// The shard's number.
    pub shard: u32,
    /// Whether this node is the shard's leader.
    pub leads: bool,
    /// Number of keys in all databases.
    pub keys: u64,
    /// The data size.
    pub bytes: u64,
    /// The shard's memory limit.
    pub limit_bytes: u64,
    /// Whether the replica has halted.
    pub is_halted: bool,
    /// Corrupt blocks in its pool.
    pub corrupt_blocks: u64,
    /// On the leader, the number of entries by which the slowest member lags.
    pub lag_entries: u64,
}

/// The data that INFO reports.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)] // Named as the fields they end up in.
pub struct Snapshot {
    pub run_id: String,
    pub replication_id: String,
    pub os: String,
    pub executable: String,
    pub config_file: String,
    pub dir: String,
    pub process_id: u32,
    pub tcp_port: u16,
    pub tls_port: u16,
    pub direct_port: u16,
    pub sentinel_port: u16,
    pub zone: String,
    pub unixsocket: String,
    /// The caller is a Redis Cluster client.
    pub is_direct: bool,
    pub tls_certificate_until: String,
    pub tls_certificate_days: Option<u64>,
    pub server_time_usec: u64,
    pub uptime_seconds: u64,
    pub io_threads: usize,
    pub configured_hz: String,
    pub latency_percentiles: Vec<f64>,
    pub connected_clients: u64,
    pub maxclients: u64,
    /// The largest tenants. Gathered only for HTTP requests.
    pub tenants: Vec<Arc<Account>>,
    pub blocked_clients: u64,
    /// Prepared parts of cross-shard transactions in the local replicas.
    pub prepared_transactions: u64,
    /// Number of keys with blocked clients on this node's shards, and how many of those keys have
    /// blocked consumer group readers.
    pub blocking_keys: [usize; 2],
    pub watching_clients: u64,
    /// Clients of other nodes that watch keys here.
    pub watching_clients_of_peers: u64,
    pub watched_keys: u64,
    /// Per database: the number of indexes, and how many are being built.
    pub indexes: [[usize; 2]; Db::CLASSIC as usize],
    pub index_bytes: u64,
    /// Counts of the channels, patterns and shard channels with local subscribers.
    pub subscriptions: [usize; 3],
    pub tracking: TrackingCounts,
    /// The data size in bytes, excluding the copies mapped by clients.
    pub used_memory: u64,
    pub mapped_bytes: u64,
    pub artifacts: Usage,
    pub artifacts_missing: u64,
    pub used_memory_peak: u64,
    pub used_memory_rss: u64,
    pub anonymous_bytes: u64,
    pub system_memory: u64,
    pub maxmemory: u64,
    pub maxmemory_policy: &'static str,
    pub keyspace: Vec<Keys>,
    /// The local replicas, if the data is sharded.
    pub shards: Vec<LocalShardInfo>,
    /// A key migration is in progress.
    pub is_moving: bool,
    /// The cluster's unhealthy shards.
    pub unhealthy_shards: UnhealthyShards,
    /// This node is a voter in a shard other than the first that has no reachable leader.
    pub misses_shard_leader: bool,
    pub totals: Totals,
    pub rates: Instantaneous,
    pub cpu: (f64, f64),
    pub medium: &'static str,
    pub log_medium: &'static str,
    pub dax: Option<Dax>,
    pub durability: &'static str,
    pub epoch: u64,
    pub committed_epoch: u64,
    pub lazyfree: bool,
    /// Trees detached for lazy freeing.
    pub dropped_trees: u64,
    pub cached_scripts: u64,
    pub applied_term: u64,
    pub applied_index: u64,
    pub clock_ms: u64,
    /// Whether all local replicas have switched to the latest engine version.
    pub has_switched: bool,
    pub pool_bytes: u64,
    pub dead_bytes: u64,
    pub leaked_pieces: u64,
    pub snapshots: u64,
    pub snapshots_kept_bytes: u64,
    /// Bytes of dedup records.
    pub receipts_bytes: u64,
    /// Totals for branches and databases 16 and above, over the local replicas.
    pub databases: TableSums,
    /// In some shard, snapshots occupy space that data could use.
    pub filled_by_snapshots: bool,
    pub pool_used_bytes: u64,
    pub compacting: bool,
    pub compacted: CompactionStats,
    pub log: LogUsage,
    pub committed_index: u64,
    /// Entries that a restart would replay, in all shards.
    pub entries_since_checkpoint: u64,
    pub commits: u64,
    /// The end of the last checkpoint, or else the node's start.
    pub checkpointed_at_ms: u64,
    /// The state of the RDB file, if the node keeps one.
    pub rdb: Option<rdb::Status>,
    pub checkpoint_us_last: u64,
    pub checkpoint_us_max: u64,
    pub scrub_passes: u64,
    pub scrub_extents: [u64; 2],
    pub scrub_corrupt: u64,
    pub scrub_corrupt_at: u64,
    pub scrub_trusted: bool,
    pub recovered_entries: u64,
    pub recovered_scanned_bytes: u64,
    pub recovered_epoch: u64,
    pub ready_us: u64,
    pub stopped: String,
    pub backup: BackupStatus,
    /// The last aborted operation and its cause, from the first shard that has one.
    pub last_voided: String,
    /// The scripts and slow writes that are blocking other writes.
    pub long_work: Vec<cairn_replica::replica::LongWork>,
    /// Why the node is not ready; `None` if it is.
    pub unready: Option<Unready>,
    /// The data is in several shards.
    pub is_sharded: bool,
    /// The age of the oldest pending write.
    pub write_wait_ms: u64,
    pub role: Role,
    /// The node reports itself as a master.
    pub is_master: bool,
    pub raft: GroupStatus,
    /// The node is a member of its group, as far as it knows.
    pub is_member: bool,
    /// The node was removed from its group.
    pub was_removed: bool,
    /// The node is a voter in the committed membership.
    pub is_voter: bool,
    /// Clients must authenticate.
    pub requires_password: bool,
    pub members: Vec<GroupMember>,
    pub peers: Vec<PeerStatus>,
    pub peers_refused: RefusedCounts,
    pub peer_certificate_days: Option<u64>,
}

/// Collects the data from all subsystems. `names` identify the client, which affects the reported
/// role.
pub fn gather(shared: &Shared, names: &ClientNames) -> Snapshot {
    let settings = shared.config.get();
    let (identity, raft) = (&shared.identity, shared.first_replica().status());
    let certificate = shared.certificate.as_deref();
    // Reading these each time would be half of the cost.
    static MACHINE: LazyLock<(String, String, u64)> =
        LazyLock::new(|| (host::os(), executable(), host::memory_bytes().unwrap_or(0)));
    let (os, executable, system_memory) = MACHINE.clone();
    let (used_memory_rss, anonymous_bytes) = host::resident_bytes();
    let mut snapshot = Snapshot {
        run_id: identity.run_id.clone(),
        replication_id: identity.replication_id.clone(),
        os,
        executable,
        config_file: settings
            .config_file
            .as_ref()
            .map_or_else(String::new, |path| path.display().to_string()),
        dir: identity.dir.display().to_string(),
        process_id: std::process::id(),
        tcp_port: identity.port,
        tls_port: identity.tls_port,
        direct_port: identity.direct_port,
        sentinel_port: identity.sentinel_port,
        zone: settings.zone.clone(),
        unixsocket: settings.unixsocket.clone().unwrap_or_default().display().to_string(),
        mapped_bytes: shared.mapped.usage().bytes,
        artifacts: shared.artifacts.artifact_store.usage(),
        artifacts_missing: shared.artifacts.missing(),
        tls_certificate_until: certificate.map(Certificate::expires_at).unwrap_or_default(),
        tls_certificate_days: certificate.and_then(Certificate::days_left),
        server_time_usec: clock::wall_us(),
        uptime_seconds: identity.started.elapsed().as_secs(),
        io_threads: shared.io_threads.serving(),
        configured_hz: settings.kept.get("hz").unwrap_or_default(),
        latency_percentiles: settings.kept.latency_percentiles(),
        connected_clients: shared.clients.len() as u64,
        maxclients: settings.maxclients,
        blocked_clients: shared.clients.blocked(),
        prepared_transactions: shared
            .shards
            .local()
            .iter()
            .map(|it| it.replica().transactions.prepared())
            .sum(),
        blocking_keys: shared.shards.local().iter().fold([0; 2], |[all, grouped], shard| {
            let [more, more_grouped] = shard.replica().waiters.keys();
            [all + more, grouped + more_grouped]
        }),
        subscriptions: shared.pubsub.counts(None),
        tracking: shared.tracking.counts(),
        watching_clients: shared.clients.watching(),
        watching_clients_of_peers: shared
            .shards
            .local()
            .iter()
            .map(|shard| shard.remote_watch_count())
            .sum::<usize>() as u64,
        used_memory_rss,
        anonymous_bytes,
        system_memory,
        maxmemory_policy: settings.maxmemory_policy.name(),
        totals: shared.metrics.totals(),
        rates: shared.metrics.instantaneous(),
        cpu: host::cpu_seconds(),
        medium: identity.medium,
        log_medium: identity.log_medium,
        dax: identity.dax,
        durability: identity.durability,
        log: shared.first_replica().log().usage(),
        recovered_entries: identity.found.replayed_entries
            + shared.shard_manager.replayed_entries(),
        recovered_scanned_bytes: identity.found.scanned_bytes,
        recovered_epoch: identity.found.epoch,
        ready_us: identity.ready_us.load(Ordering::Relaxed),
        backup: shared.shard_manager.backup_status(),
        stopped: shared.first_replica().stop_reason().map(ToString::to_string).unwrap_or_default(),
        last_voided: shared
            .shards
            .local()
            .iter()
            .find_map(|at| at.replica().failures.last_aborted())
            .unwrap_or_default(),
        long_work: shared
            .shards
            .local()
            .iter()
            .filter_map(|at| at.replica().long_work.current())
            .collect(),
        unready: readiness::unready(shared),
        is_sharded: shared.shards.is_sharded(),
        write_wait_ms: clock::millis(shared.waits.longest(clock::now())),
        unhealthy_shards: shared.shard_manager.unhealthy_shards(),
        role: shared.first_replica().raft.role(),
        is_master: is_master(shared.first_replica().raft.role(), &settings, names),
        is_member: shared.first_replica().raft.is_member(),
        was_removed: shared.first_replica().raft.is_removed(),
        is_voter: shared.first_replica().raft.is_voter(),
        raft,
        requires_password: !shared.acl.default_user(&settings).is_open(),
        members: shared.first_replica().members(),
        peers: shared.peers.as_ref().map_or_else(Vec::new, |peers| peers.peers()),
        peers_refused: shared.peers.as_ref().map(|peers| peers.refused()).unwrap_or_default(),
        peer_certificate_days: shared.peers.as_ref().and_then(|peers| peers.certificate_days()),
        ..Snapshot::default()
    };
    let commits = shared.commits.totals();
    snapshot.committed_index = shared.commits.checkpointed_index(shared.first_replica().shard());
    snapshot.commits = commits.count;
    let has_rdb = settings.redis_files.saves_automatically() || shared.saves.has_begun();
    snapshot.rdb = has_rdb.then(|| shared.saves.status(&shared.shards));
    snapshot.checkpointed_at_ms = match commits.at_ms {
        0 => clock::wall_ms().saturating_sub(clock::millis(identity.started.elapsed())),
        at_ms => at_ms,
    };
    (snapshot.checkpoint_us_last, snapshot.checkpoint_us_max) = (commits.last_us, commits.max_us);
    (snapshot.compacting, snapshot.compacted) = (commits.is_compacting, commits.compacted);
    let (scrubbing, scrubbed) = (&shared.scrubbing, shared.scrubbing.total());
    snapshot.scrub_passes = scrubbing.passes.load(Ordering::Relaxed);
    snapshot.scrub_extents = [scrubbed.extents_done, scrubbed.extents];
    snapshot.scrub_corrupt = scrubbed.damaged;
    snapshot.scrub_corrupt_at = scrubbed.first_corrupt_at;
    snapshot.scrub_trusted = scrubbing.trusted.load(Ordering::Relaxed);
    from_store(shared, settings.databases, &mut snapshot);
    snapshot
}

fn from_store(shared: &Shared, databases: u64, snapshot: &mut Snapshot) {
    let engine = shared.first_replica().read_data();
    let store = engine.store();
    let usage = store.usage();
    snapshot.used_memory = usage.live_bytes;
    snapshot.used_memory_peak = shared.note_memory(usage.live_bytes + snapshot.mapped_bytes);
    snapshot.dead_bytes = usage.dead_bytes;
    snapshot.leaked_pieces = store.leaked().pieces;
    snapshot.snapshots_kept_bytes = usage.kept_bytes;
    snapshot.receipts_bytes = store.total_dedup_bytes();
    snapshot.databases = store.view().totals();
    snapshot.filled_by_snapshots = store.is_filled_by_snapshots();
    // Report 0 if the snapshot catalog is corrupt. CAIRN.SNAPSHOT LIST reports the error.
    snapshot.snapshots = store.snapshots().map_or(0, |snapshots| snapshots.len() as u64);
    snapshot.pool_bytes = usage.extents_bytes;
    snapshot.pool_used_bytes = usage.used_bytes;
    snapshot.maxmemory = store.limit_bytes();
    snapshot.epoch = store.epoch().0;
    snapshot.committed_epoch = store.checkpointed_epoch().0;
    snapshot.lazyfree = store.has_dropped();
    snapshot.dropped_trees = store.dropped_tree_count();
    snapshot.cached_scripts = cached_scripts(store.view());
    snapshot.watched_keys = engine.watches().len() as u64;
    (snapshot.indexes, snapshot.index_bytes) = (engine.index_counts(), engine.index_bytes());
    let (view, now_ms) = (store.view(), shared.first_replica().wall_ms().max(store.clock_ms()));
    snapshot.keyspace = (0..databases).map(|db| keys_of(&view, Db(db), now_ms)).collect();
    let (term, index) = store.applied();
    (snapshot.applied_term, snapshot.applied_index) = (term.0, index.0);
    snapshot.entries_since_checkpoint = index.0.saturating_sub(snapshot.committed_index);
    snapshot.clock_ms = store.clock_ms();
    snapshot.has_switched = store.upgraded_version() == Some(cairn_engine::ENGINE_VERSION);
    drop(engine);
    if shared.shards.is_sharded() {
        from_other_shards(shared, snapshot);
    }
}

fn keys_of(view: &View<'_>, db: Db, now_ms: u64) -> Keys {
    let KeyCounts { keys, expires, .. } = KeyCounts::estimate(view, db, now_ms);
    Keys { keys, expires, mean_ttl_ms: KeyCounts::mean_ttl_ms(view, db, now_ms) }
}

impl Snapshot {
    /// Takes the key counts from the reports of all shards, or of those that this node leads.
    pub fn count_keys(&mut self, shared: &Shared, only_led: bool) {
        self.keyspace.fill(Keys::default());
        for (all, totals) in self.keyspace.iter_mut().zip(shared.shard_manager.keys(only_led)) {
            (all.keys, all.expires, all.mean_ttl_ms) = totals;
        }
    }

    /// Hides other users' databases and commands, if `user` has a home.
    pub fn confine_to(&mut self, shared: &Shared, user: &User) {
        let Some(home) = user.home() else { return };
        self.keyspace = keyspace_at(shared, Db(home));
        self.long_work.retain(|work| work.user.as_bytes() == user.name());
    }
}

/// Returns the key counts of the databases visible from `home`. A node without a replica of them
/// reports no keys.
pub fn keyspace_at(shared: &Shared, home: Db) -> Vec<Keys> {
    let of_replica = |router: &Arc<Router>| {
        let engine = router.replica().read_data();
        let now_ms = router.replica().wall_ms().max(engine.store().clock_ms());
        let keys = |member| keys_of(&engine.store().view(), home.relative(member), now_ms);
        engine.owns(home, b"").then(|| (0..Db::CLASSIC).map(keys).collect())
    };
    shared.shards.local().iter().find_map(of_replica).unwrap_or_default()
}

/// Adds the usage of the other local replicas, and the cluster-wide key counts.
fn from_other_shards(shared: &Shared, snapshot: &mut Snapshot) {
    for router in shared.shards.local().iter().skip(1) {
        let (replica, shard) = (router.replica(), router.replica().shard());
        let lag_entries = from_group(replica, snapshot);
        let engine = replica.read_data();
        let (store, usage) = (engine.store(), engine.store().usage());
        snapshot.used_memory += usage.live_bytes;
        snapshot.dead_bytes += usage.dead_bytes;
        snapshot.leaked_pieces += store.leaked().pieces;
        snapshot.snapshots_kept_bytes += usage.kept_bytes;
        snapshot.receipts_bytes += store.total_dedup_bytes();
        snapshot.databases = snapshot.databases.and(store.view().totals());
        snapshot.filled_by_snapshots |= store.is_filled_by_snapshots();
        snapshot.pool_bytes += usage.extents_bytes;
        snapshot.pool_used_bytes += usage.used_bytes;
        snapshot.lazyfree |= store.has_dropped();
        snapshot.has_switched &= store.upgraded_version() == Some(cairn_engine::ENGINE_VERSION);
        snapshot.dropped_trees += store.dropped_tree_count();
        snapshot.watched_keys += engine.watches().len() as u64;
        snapshot.index_bytes += engine.index_bytes();
        for (most, own) in snapshot.indexes.iter_mut().zip(engine.index_counts()) {
            *most = own.max(*most);
        }
        // Every shard holds all scripts and a part of each snapshot, so take the maximum.
        let snapshots = store.snapshots().map_or(0, |snapshots| snapshots.len() as u64);
        snapshot.snapshots = snapshot.snapshots.max(snapshots);
        snapshot.cached_scripts = snapshot.cached_scripts.max(cached_scripts(store.view()));
        let committed = shared.commits.checkpointed_index(shard);
        snapshot.entries_since_checkpoint += store.applied().1.0.saturating_sub(committed);
        snapshot.shards.push(LocalShardInfo {
            shard: shard.0,
            leads: replica.leads(),
            is_halted: replica.stop_reason().is_some(),
            corrupt_blocks: shared.scrubbing.of(shard).damaged,
            lag_entries,
            keys: store.view().all_keys(),
            bytes: store.content_bytes(),
            limit_bytes: replica.attainable_bytes().unwrap_or(store.limit_bytes()),
        });
    }
    snapshot.is_moving = shared.shards.table().is_moving;
    snapshot.used_memory_peak = shared.note_memory(snapshot.used_memory + snapshot.mapped_bytes);
    snapshot.maxmemory = shared.shard_manager.memory_bytes();
    snapshot.count_keys(shared, false);
}

/// Merges in the Raft state of a shard other than the first. Returns its slowest member's lag in
/// entries.
fn from_group(replica: &Replica, snapshot: &mut Snapshot) -> u64 {
    if let Some(why) = replica.stop_reason().filter(|_| snapshot.stopped.is_empty()) {
        snapshot.stopped = format!("shard {}: {why}", replica.shard());
    }
    let status = replica.status();
    if replica.raft.is_voter() {
        snapshot.misses_shard_leader |= !status.hears_leader() || replica.raft.has_lost_quorum();
        let both = snapshot.raft.stale_ms.zip(status.stale_ms);
        snapshot.raft.stale_ms = both.map(|(one, other)| one.max(other));
    }
    let slowest = replica.members().iter().filter_map(|member| member.matched).min();
    status.last.zip(slowest).map_or(0, |(last, slowest)| last.0.saturating_sub(slowest.0))
}

fn executable() -> String {
    std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default()
}

/// An INFO section's name and render function.
pub(super) type Section<T = Snapshot> = (&'static str, fn(&T, &mut Lines));

/// Built-in features that clients look for as modules: each name, and the version whose commands
/// Cairn implements.
pub(crate) const MODULES: [(&str, i64); 3] =
    [("search", 80800), ("ReJSON", 80800), ("vectorset", 1)];

/// The sections in Redis's order, followed by Cairn's own.
const SECTIONS: &[Section] = &[
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", modules),
    ("Search", search),
    ("Commandstats", commandstats),
    ("Errorstats", errorstats),
    ("Latencystats", latencystats),
    ("Cluster", |info, lines| lines.field("cluster_enabled", u8::from(info.is_direct))),
    ("Keyspace", |s, lines| keyspace(&s.keyspace, lines)),
    ("Artifacts", artifacts),
    ("Cairn", cairn),
];

/// Sections omitted unless requested by name, or with `all` or `everything`.
const ON_DEMAND: [&str; 3] = ["Commandstats", "Latencystats", "Search"];

/// Renders the INFO `sections`, whose names must be lowercase. An empty list selects the defaults.
pub fn render(snapshot: &Snapshot, sections: &[String]) -> String {
    render_from(SECTIONS, snapshot, sections)
}

pub(super) fn render_from<T>(all: &[Section<T>], snapshot: &T, sections: &[String]) -> String {
    let mut lines = Lines(String::with_capacity(4096));
    for (name, write) in all {
        if !is_wanted(name, sections) {
            continue;
        }
        if !lines.0.is_empty() {
            lines.0.push_str("\r\n");
        }
        let _ = write!(lines.0, "# {name}\r\n"); // Infallible for a String.
        write(snapshot, &mut lines);
    }
    lines.0
}

fn is_wanted(name: &str, sections: &[String]) -> bool {
    let by_default = !ON_DEMAND.contains(&name);
    sections.is_empty() && by_default
        || sections.iter().any(|section| match section.as_str() {
            "default" => by_default,
            "all" | "everything" => true,
            "modules" if name == "Search" => true,
            section => section.eq_ignore_ascii_case(name),
        })
}

/// A builder for `name:value` lines.
pub(super) struct Lines(String);

impl Lines {
    pub fn field(&mut self, name: &str, value: impl std::fmt::Display) {
        let _ = write!(self.0, "{name}:{value}\r\n"); // Infallible for a String.
    }

    pub fn bytes(&mut self, name: &str, bytes: u64) {
        self.field(name, bytes);
        self.field(&format!("{name}_human"), human_bytes(bytes));
    }
}

fn search(info: &Snapshot, lines: &mut Lines) {
    let [all, filling] = [0, 1].map(|at| info.indexes.iter().map(|it| it[at]).sum::<usize>());
    lines.field("search_number_of_indexes", all);
    lines.field("search_number_of_active_indexes_indexing", filling);
    lines.bytes("search_used_memory_indexes", info.index_bytes);
}

pub(super) fn modules<T>(_: &T, lines: &mut Lines) {
    for (name, version) in MODULES {
        let attributes = "api=1,filters=0,usedby=[],using=[],options=[]";
        lines.field("module", format_args!("name={name},ver={version},{attributes}"));
    }
}

fn server(s: &Snapshot, lines: &mut Lines) {
    lines.field("redis_version", REDIS_VERSION);
    lines.field("redis_git_sha1", "00000000");
    lines.field("redis_git_dirty", 0);
    lines.field("redis_mode", if s.is_direct { "cluster" } else { "standalone" });
    lines.field("os", &s.os);
    lines.field("arch_bits", usize::BITS);
    lines.field("monotonic_clock", "POSIX clock_gettime");
    lines.field("multiplexing_api", "epoll");
    lines.field("process_id", s.process_id);
    lines.field("process_supervised", "no");
    lines.field("run_id", &s.run_id);
    lines.field("tcp_port", s.tcp_port);
    lines.field("unixsocket", &s.unixsocket);
    lines.field("server_time_usec", s.server_time_usec);
    lines.field("uptime_in_seconds", s.uptime_seconds);
    lines.field("uptime_in_days", s.uptime_seconds / 86_400);
    lines.field("hz", 10);
    lines.field("configured_hz", &s.configured_hz);
    lines.field("executable", &s.executable);
    lines.field("config_file", &s.config_file);
    lines.field("io_threads_active", u8::from(s.io_threads > 1));
    lines.field("availability_zone", &s.zone);
}

fn clients(s: &Snapshot, lines: &mut Lines) {
    lines.field("connected_clients", s.connected_clients);
    lines.field("cluster_connections", 0);
    lines.field("maxclients", s.maxclients);
    lines.field("blocked_clients", s.blocked_clients);
    lines.field("tracking_clients", s.tracking.clients);
    lines.field("watching_clients", s.watching_clients);
    lines.field("watching_clients_of_peers", s.watching_clients_of_peers);
    lines.field("total_watched_keys", s.watched_keys);
    let [keys, grouped] = s.blocking_keys;
    lines.field("total_blocking_keys", keys);
    lines.field("total_blocking_keys_on_nokey", grouped);
}

fn artifacts(s: &Snapshot, lines: &mut Lines) {
    lines.field("artifacts_hot", s.artifacts.hot.files);
    lines.bytes("artifacts_hot_bytes", s.artifacts.hot.bytes);
    lines.field("artifacts_hot_limit_bytes", s.artifacts.hot_limit_bytes);
    lines.field("artifacts_cold", s.artifacts.cold.files);
    lines.bytes("artifacts_cold_bytes", s.artifacts.cold.bytes);
    lines.field("artifacts_draft_bytes", s.artifacts.draft_bytes);
    lines.field("artifacts_damaged", s.artifacts.damaged);
    lines.field("artifacts_missing", s.artifacts_missing);
}

fn memory(s: &Snapshot, lines: &mut Lines) {
    lines.bytes("used_memory", s.used_memory + s.mapped_bytes);
    lines.bytes("used_memory_mapped", s.mapped_bytes);
    lines.bytes("used_memory_rss", s.used_memory_rss);
    lines.bytes("used_memory_peak", s.used_memory_peak);
    let percent = 100.0 * s.used_memory as f64 / s.used_memory_peak.max(1) as f64;
    lines.field("used_memory_peak_perc", format_args!("{percent:.2}%"));
    // Indexes are stored and counted with the data.
    lines.field("used_memory_overhead", 0);
    lines.field("used_memory_startup", 0);
    lines.field("number_of_cached_scripts", s.cached_scripts);
    lines.field("used_memory_dataset", s.used_memory);
    lines.field("used_memory_dataset_perc", "100.00%");
    lines.field("allocator_allocated", s.used_memory);
    lines.field("allocator_active", s.pool_used_bytes);
    lines.field("allocator_resident", s.pool_bytes);
    lines.bytes("total_system_memory", s.system_memory);
    lines.bytes("maxmemory", s.maxmemory);
    lines.field("maxmemory_policy", s.maxmemory_policy);
    // The ratio of pool usage to live data is meaningless for a nearly empty pool.
    if s.used_memory >= RATIO_FROM_BYTES {
        let ratio = s.pool_used_bytes as f64 / s.used_memory as f64;
        lines.field("mem_fragmentation_ratio", format_args!("{ratio:.2}"));
        let bytes = s.pool_used_bytes.saturating_sub(s.used_memory);
        lines.field("mem_fragmentation_bytes", bytes);
        lines.field("allocator_frag_ratio", format_args!("{ratio:.2}"));
        lines.field("allocator_frag_bytes", bytes);
    }
    lines.field("mem_not_counted_for_evict", 0);
    lines.field("mem_replication_backlog", 0);
    lines.field("mem_clients_slaves", 0);
    let pressure = BUFFERS.pressure(clock::now());
    lines.bytes("buffer_memory", BUFFERS.limit_bytes());
    lines.bytes("buffer_memory_used", pressure.used_bytes);
    lines.field("buffer_memory_waiters", pressure.waiters);
    lines.field("mem_aof_buffer", 0);
    lines.field("mem_allocator", "cairn-pool");
    lines.field("active_defrag_running", u8::from(s.compacting));
    lines.field("lazyfree_pending_objects", u8::from(s.lazyfree));
    lines.field("lazyfreed_objects", s.dropped_trees);
}

impl Snapshot {
    /// Returns the RDB save status. Without an RDB file, pool checkpoints are reported as saves.
    pub fn saves(&self) -> rdb::Status {
        self.rdb.unwrap_or(rdb::Status {
            changes: self.entries_since_checkpoint,
            running: None,
            saved_at: self.checkpointed_at_ms / 1000,
            has_failed: false,
            took: Some(Duration::from_micros(self.checkpoint_us_last)),
            count: self.commits,
        })
    }
}

fn persistence(s: &Snapshot, lines: &mut Lines) {
    let saves = s.saves();
    let seconds = |time: Option<Duration>| time.map_or(-1, |time| time.as_secs().cast_signed());
    lines.field("loading", 0);
    lines.field("async_loading", 0);
    lines.field("rdb_changes_since_last_save", saves.changes);
    lines.field("rdb_bgsave_in_progress", u8::from(saves.running.is_some()));
    lines.field("rdb_last_save_time", saves.saved_at);
    lines.field("rdb_last_bgsave_status", if saves.has_failed { "err" } else { "ok" });
    lines.field("rdb_last_bgsave_time_sec", seconds(saves.took));
    lines.field("rdb_current_bgsave_time_sec", seconds(saves.running));
    lines.field("rdb_saves", saves.count);
    lines.field("rdb_last_cow_size", 0);
    lines.field("aof_enabled", 1);
    lines.field("aof_rewrite_in_progress", 0);
    lines.field("aof_rewrite_scheduled", 0);
    lines.field("aof_last_rewrite_time_sec", -1);
    lines.field("aof_current_rewrite_time_sec", -1);
    lines.field("aof_last_bgrewrite_status", "ok");
    lines.field("aof_last_write_status", if s.stopped.is_empty() { "ok" } else { "err" });
    lines.field("backup_last_time_ms", s.backup.restorable_ms.unwrap_or(0));
    lines.field("backup_age_seconds", seconds(s.backup.age_ms.map(Duration::from_millis)));
    lines.field("backup_continuous", u8::from(s.backup.is_continuous));
    lines.field("backup_last_error", sanitize_value(s.backup.error.as_deref().unwrap_or_default()));
}

fn stats(s: &Snapshot, lines: &mut Lines) {
    use Counter as C;
    let count = |lines: &mut Lines, counter: Counter| {
        lines.field(counter.name(), s.totals.get(counter));
    };
    count(lines, C::total_connections_received);
    count(lines, C::total_commands_processed);
    lines.field("instantaneous_ops_per_sec", s.rates.ops);
    count(lines, C::total_net_input_bytes);
    count(lines, C::total_net_output_bytes);
    lines.field("instantaneous_input_kbps", format_args!("{:.2}", s.rates.input_kbps));
    lines.field("instantaneous_output_kbps", format_args!("{:.2}", s.rates.output_kbps));
    count(lines, C::rejected_connections);
    lines.field("sync_full", 0);
    lines.field("sync_partial_ok", 0);
    lines.field("sync_partial_err", 0);
    count(lines, C::expired_keys);
    count(lines, C::expired_subkeys);
    count(lines, C::evicted_keys);
    count(lines, C::evicted_clients);
    count(lines, C::evicted_keys_idle_ms);
    count(lines, C::follower_reads);
    count(lines, C::paged_lookups);
    count(lines, C::disk_lookups);
    lines.field("disk_lookup_ratio", format_args!("{:.4}", s.totals.disk_lookup_ratio()));
    count(lines, C::disk_read_bytes);
    lines.field("disk_wait_p50_usec", s.totals.disk_wait_usec(500));
    lines.field("disk_wait_p99_usec", s.totals.disk_wait_usec(990));
    count(lines, C::merged_batches);
    count(lines, C::repeated_batches);
    count(lines, C::lost_batches);
    count(lines, C::cross_shard_transactions);
    count(lines, C::cross_shard_reads);
    count(lines, C::cross_shard_retries);
    count(lines, C::cross_shard_scripts);
    count(lines, C::recovered_transactions);
    count(lines, C::lock_waits);
    count(lines, C::lock_wait_usec);
    lines.field("prepared_transactions", s.prepared_transactions);
    count(lines, C::room_waits);
    count(lines, C::room_wait_usec);
    count(lines, C::voided_operations);
    count(lines, C::keyspace_hits);
    count(lines, C::keyspace_misses);
    let [hits, misses] = [C::keyspace_hits, C::keyspace_misses].map(|it| s.totals.get(it) as f64);
    lines.field("keyspace_hit_ratio", format_args!("{:.4}", hits / (hits + misses).max(1.0)));
    let [channels, patterns, shard_channels] = s.subscriptions;
    lines.field("pubsub_channels", channels);
    lines.field("pubsub_patterns", patterns);
    lines.field("pubsubshard_channels", shard_channels);
    lines.field("latest_fork_usec", 0);
    lines.field("total_forks", 0);
    lines.field("migrate_cached_sockets", 0);
    lines.field("tracking_total_keys", s.tracking.keys);
    lines.field("tracking_total_items", s.tracking.items);
    lines.field("tracking_total_prefixes", s.tracking.prefixes);
    count(lines, C::total_error_replies);
    count(lines, C::total_reads_processed);
    count(lines, C::total_writes_processed);
    count(lines, C::client_query_buffer_limit_disconnections);
    count(lines, C::client_output_buffer_limit_disconnections);
    count(lines, C::acl_access_denied_auth);
    count(lines, C::acl_access_denied_cmd);
    count(lines, C::acl_access_denied_key);
    count(lines, C::acl_access_denied_channel);
}

fn replication(s: &Snapshot, lines: &mut Lines) {
    let others: Vec<&GroupMember> = s.members.iter().filter(|m| m.node != s.raft.node).collect();
    lines.field("role", if s.is_master { "master" } else { "slave" });
    match &s.role {
        Role::Leader => {
            let reachable = others.iter().filter(|member| member.is_reachable());
            lines.field("connected_slaves", reachable.count());
            for (at, member) in others.iter().enumerate() {
                let (host, port) = member.client_host_port();
                let offset = member.matched.map_or(0, |index| index.0);
                // Seconds since the member's last acknowledgment, as in Redis.
                let lag = member.seen_ms.map_or(-1, |ms| number(ms / 1000));
                let state = match (member.is_reachable(), member.matched) {
                    (false, _) => "offline",
                    (true, Some(_)) => "online",
                    (true, None) => "wait_bgsave",
                };
                let text =
                    format_args!("ip={host},port={port},state={state},offset={offset},lag={lag}")
                        .to_string();
                lines.field(&format!("slave{at}"), text);
            }
        }
        Role::Follower(leader) => {
            let leader = others.iter().find(|member| Some(member.node) == *leader);
            let (host, port) =
                leader.map_or_else(Default::default, |leader| leader.client_host_port());
            lines.field("master_host", host);
            lines.field("master_port", port);
            let is_up = leader.is_some() && s.raft.hears_leader() && s.is_member;
            lines.field("master_link_status", if is_up { "up" } else { "down" });
            let seconds = s.raft.last_contact_ms.map_or(-1, |ms| number(ms / 1000));
            lines.field("master_last_io_seconds_ago", seconds);
            lines.field("slave_repl_offset", s.applied_index);
            lines.field("slave_read_only", 0);
            lines.field("connected_slaves", 0);
        }
    }
    lines.field("master_failover_state", "no-failover");
    lines.field("master_replid", &s.replication_id);
    lines.field("master_repl_offset", s.applied_index);
    lines.field("second_repl_offset", -1);
    lines.field("repl_backlog_active", 0);
    lines.field("raft_node", s.raft.node);
    lines.field("raft_role", if s.role == Role::Leader { "leader" } else { "follower" });
    lines.field("raft_term", s.raft.term.0);
    lines.field("raft_members", s.members.len());
    lines.field("raft_lease_ms", s.raft.lease_ms);
    // A removed member receives no more updates.
    lines.field("raft_member", u8::from(s.is_member));
    lines.field("raft_voter", u8::from(s.is_voter));
    lines.field("sharded", u8::from(s.is_sharded));
    lines.field("unready", sanitize_value(s.unready.as_ref().map_or("", Unready::text)));
    lines.field("stale_ms", s.raft.stale_ms.map_or(-1, number));
}

fn number(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

fn cpu(s: &Snapshot, lines: &mut Lines) {
    lines.field("used_cpu_sys", format_args!("{:.6}", s.cpu.1));
    lines.field("used_cpu_user", format_args!("{:.6}", s.cpu.0));
    lines.field("used_cpu_sys_children", "0.000000");
    lines.field("used_cpu_user_children", "0.000000");
}

fn commandstats(s: &Snapshot, lines: &mut Lines) {
    for (spec, totals) in TABLE.iter().zip(&s.totals.commands) {
        if *totals == CommandTotals::default() {
            continue;
        }
        let CommandTotals { calls, nanos, rejected, failed, .. } = *totals;
        let usec = nanos / 1000;
        let per_call = nanos as f64 / 1000.0 / calls.max(1) as f64;
        lines.field(
            &format!("cmdstat_{}", spec.name),
            format_args!(
                "calls={calls},usec={usec},usec_per_call={per_call:.2},\
                 rejected_calls={rejected},failed_calls={failed}"
            ),
        );
    }
}

/// Writes the `latency-tracking-info-percentiles`, interpolated linearly within buckets.
fn latencystats(s: &Snapshot, lines: &mut Lines) {
    for (spec, totals) in TABLE.iter().zip(&s.totals.commands).filter(|(_, of)| of.calls > 0) {
        let percentiles = s.latency_percentiles.iter();
        let percentiles =
            percentiles.map(|share| format!("p{share}={:.3}", totals.quantile_us(share / 100.0)));
        let percentiles: Vec<String> = percentiles.collect();
        lines.field(&format!("latency_percentiles_usec_{}", spec.name), percentiles.join(","));
    }
}

fn errorstats(s: &Snapshot, lines: &mut Lines) {
    for (code, count) in &s.totals.errors {
        lines.field(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

pub(super) fn keyspace(all: &[Keys], lines: &mut Lines) {
    for (db, Keys { keys, expires, mean_ttl_ms }) in all.iter().enumerate() {
        if *keys > 0 {
            let text = format_args!("keys={keys},expires={expires},avg_ttl={mean_ttl_ms}");
            lines.field(&format!("db{db}"), text);
        }
    }
}

fn cairn(s: &Snapshot, lines: &mut Lines) {
    lines.field("cairn_version", env!("CARGO_PKG_VERSION"));
    lines.field("engine_switched", u8::from(s.has_switched));
    lines.field("direct_port", s.direct_port);
    lines.field("sentinel_port", s.sentinel_port);
    lines.field("medium", s.medium);
    lines.field("log_medium", s.log_medium);
    if let Some(Dax { map_sync, instruction }) = s.dax {
        lines.field("dax_map_sync", u8::from(map_sync));
        lines.field("dax_write_back", instruction);
    }
    lines.field("durability", s.durability);
    lines.field("dir", &s.dir);
    lines.field("process_anonymous_bytes", s.anonymous_bytes);
    lines.field("epoch", s.epoch);
    lines.field("epoch_committed", s.committed_epoch);
    lines.field("epoch_commits", s.commits);
    lines.field("pool_bytes", s.pool_bytes);
    lines.field("pool_used_bytes", s.pool_used_bytes);
    lines.field("pool_live_bytes", s.used_memory);
    lines.field("pool_dead_bytes", s.dead_bytes);
    lines.field("pool_leaked_pieces", s.leaked_pieces);
    lines.field("log_bytes", s.log.file_bytes);
    lines.field("log_held_bytes", s.log.held_bytes);
    lines.field("snapshots", s.snapshots);
    lines.field("snapshots_kept_bytes", s.snapshots_kept_bytes);
    lines.field("receipts_bytes", s.receipts_bytes);
    lines.field("databases", s.databases.databases);
    lines.field("databases_keys", s.databases.keys);
    lines.field("databases_bytes", s.databases.bytes);
    lines.field("databases_snapshots", s.databases.snapshots);
    lines.field("evacuation_running", u8::from(s.compacting));
    lines.field("evacuation_passes", s.compacted.passes);
    lines.field("evacuated_blocks", s.compacted.blocks);
    lines.field("evacuated_bytes", s.compacted.bytes);
    lines.field("evacuation_damaged_blocks", s.compacted.damaged);
    lines.field("raft_applied_term", s.applied_term);
    lines.field("raft_applied_index", s.applied_index);
    lines.field("epoch_committed_index", s.committed_index);
    lines.field("shard_clock_ms", s.clock_ms);
    lines.field("epoch_commit_last_usec", s.checkpoint_us_last);
    lines.field("epoch_commit_max_usec", s.checkpoint_us_max);
    let [done, extents] = s.scrub_extents;
    lines.field("scrub_passes", s.scrub_passes);
    lines.field("scrub_progress_percent", (done * 100).checked_div(extents).unwrap_or(100));
    lines.field("scrub_checks_reads", u8::from(!s.scrub_trusted));
    lines.field("scrub_damaged_blocks", s.scrub_corrupt);
    lines.field("scrub_first_damaged_at", s.scrub_corrupt_at);
    lines.field("recovered_epoch", s.recovered_epoch);
    lines.field("recovered_log_entries", s.recovered_entries);
    lines.field("recovered_log_bytes_scanned", s.recovered_scanned_bytes);
    lines.field("ready_usec", s.ready_us);
    let Totals { read_holds, write_holds, read_hold_max, write_hold_max, .. } = &s.totals;
    for (name, holds, max) in
        [("read", read_holds, read_hold_max), ("write", write_holds, write_hold_max)]
    {
        for (suffix, permille) in [("p50", 500), ("p99", 990), ("p999", 999)] {
            let under = Totals::hold_quantile(holds, permille).min(*max);
            lines.field(&format!("{name}_lock_hold_nsec_{suffix}"), under);
        }
        lines.field(&format!("{name}_lock_hold_nsec_max"), max);
    }
    lines.field("stopped", sanitize_value(&s.stopped));
    lines.field("write_wait_ms", s.write_wait_ms);
    lines.field("shards_down", s.unhealthy_shards.down.len());
    lines.field("shards_short_of_replicas", s.unhealthy_shards.short.len());
    lines.field("last_voided", sanitize_value(&s.last_voided));
    for work in &s.long_work {
        let (user, db, command, ms) =
            (work.user.replace([',', '='], "_"), work.db, work.command, work.millis());
        lines.field(
            &format!("long_command{}", work.shard),
            format!("user={user},db={db},command={command},ms={ms}"),
        );
    }
    tls(s, lines);
    peers(s, lines);
}

/// Writes the TLS port and the certificate's expiry.
fn tls(s: &Snapshot, lines: &mut Lines) {
    if s.tls_port > 0 {
        lines.field("tls_port", s.tls_port);
        lines.field("tls_certificate_until", &s.tls_certificate_until);
        lines.field("tls_certificate_days", s.tls_certificate_days.map_or(-1, number));
    }
}

/// Writes the wire protocol version, the peers and the rejected connections.
fn peers(s: &Snapshot, lines: &mut Lines) {
    lines.field("wire_version", envelope::VERSION);
    lines.field("wire_features", format_args!("{:#x}", envelope::FEATURES));
    if let Some(days) = s.peer_certificate_days {
        lines.field("peer_certificate_days", days);
    }
    let RefusedCounts { handshakes, certificates, versions, clusters, .. } = s.peers_refused;
    let RefusedCounts { identities, malformed, busy, .. } = s.peers_refused;
    let refused = [
        ("handshakes", handshakes),
        ("certificates", certificates),
        ("versions", versions),
        ("clusters", clusters),
        ("identities", identities),
        ("malformed", malformed),
        ("busy", busy),
    ];
    for (why, count) in refused {
        lines.field(&format!("peers_refused_{why}"), count);
    }
    // The transport may still know removed members.
    let is_member = |peer: &&PeerStatus| s.members.iter().any(|member| member.node == peer.node);
    for (at, peer) in s.peers.iter().filter(is_member).enumerate() {
        lines.field(&format!("peer{at}"), peer_text(peer));
    }
}

/// Sanitizes free text. Some clients parse commas and equals signs in a value as subfields, and
/// fail on malformed ones.
fn sanitize_value(text: &str) -> String {
    text.replace(['\r', '\n'], " ").replace(',', ";").replace('=', ":")
}

/// Formats a peer's status as one line.
fn peer_text(peer: &PeerStatus) -> String {
    let mut text = format!("node={},address={}", peer.node, peer.address);
    if let Some(hello) = &peer.hello {
        let (version, features) = (hello.versions.1, hello.features);
        let [major, minor, patch] = hello.sender_release().0;
        let _ = write!(text, ",release={major}.{minor}.{patch}");
        let _ = write!(text, ",wire_version={version},wire_features={features:#x}");
    }
    for (class, link) in Class::ALL.into_iter().zip(&peer.links) {
        let _ = write!(text, ",{}={}", class.name(), link.state.name());
    }
    if let Some(link) = peer.links.iter().find(|link| link.state == LinkState::BackingOff) {
        let _ = write!(text, ",error={}", sanitize_value(&link.last_error));
    }
    text
}

#[cfg(test)]
mod tests {
    use cairn_host::metrics::Metrics;
    use cairn_protocol::cluster::message::Hello;
    use cairn_protocol::ids::{ClusterId, LogIndex, NodeId};

    use super::*;

    fn snapshot() -> Snapshot {
        let metrics = Metrics::new(TABLE.len());
        let shard = metrics.register_thread();
        shard.command(0, 2500);
        shard.count(Counter::keyspace_hits, 7);
        metrics.error("WRONGTYPE");
        Snapshot {
            totals: metrics.totals(),
            keyspace: vec![Keys::default(), Keys { keys: 3, expires: 1, mean_ttl_ms: 70 }],
            used_memory: 2048,
            role: Role::Leader,
            is_master: true,
            ..Snapshot::default()
        }
    }

    fn text(sections: &[&str]) -> String {
        let sections: Vec<String> = sections.iter().map(|s| (*s).to_owned()).collect();
        render(&snapshot(), &sections)
    }

    #[test]
    fn the_default_leaves_out_what_redis_leaves_out() {
        let default = text(&[]);
        assert!(default.starts_with("# Server\r\nredis_version:8.8"));
        assert!(default.contains("\r\n\r\n# Keyspace\r\ndb1:keys=3,expires=1,avg_ttl=70\r\n"));
        assert!(default.contains("# Cairn\r\n"));
        assert!(!default.contains("Commandstats"));
        assert!(!default.contains("db0:"), "an empty database has no line");
        assert_eq!(default, text(&["default"]));
    }

    #[test]
    fn sections_are_chosen_by_name() {
        assert_eq!(text(&["keyspace"]), "# Keyspace\r\ndb1:keys=3,expires=1,avg_ttl=70\r\n");
        assert_eq!(text(&["nonsense"]), "");
        assert!(text(&["search"]).starts_with("# Search\r\nsearch_number_of_indexes:0\r\n"));
        let two = text(&["cluster", "errorstats"]);
        assert_eq!(
            two,
            "# Errorstats\r\nerrorstat_WRONGTYPE:count=1\r\n\r\n# Cluster\r\ncluster_enabled:0\r\n"
        );
        let all = text(&["all"]);
        assert!(all.contains(&format!(
            "cmdstat_{}:calls=1,usec=2,usec_per_call=2.50,rejected_calls=0,failed_calls=0\r\n",
            TABLE[0].name
        )));
    }

    #[test]
    fn a_replicas_lag_is_the_seconds_since_it_was_heard() {
        let member = |seen_ms| GroupMember {
            node: NodeId(7),
            address: "host:16379".into(),
            client_address: None,
            is_voter: true,
            matched: Some(LogIndex(5)),
            seen_ms,
            missing_ms: seen_ms,
            unreachable_after_ms: 1000,
        };
        let snapshot =
            Snapshot { members: [Some(40), Some(3999), None].map(member).into(), ..snapshot() };
        let text = render(&snapshot, &["replication".to_owned()]);
        let lags: Vec<&str> =
            text.lines().filter_map(|line| Some(line.split_once(",lag=")?.1)).collect();
        assert_eq!(lags, ["0", "3", "-1"]);
    }

    #[test]
    fn a_peer_line_has_its_version_and_link_error() {
        let mut peer = PeerStatus {
            node: NodeId(7),
            address: "host:1".into(),
            hello: None,
            links: Default::default(),
        };
        let idle = "replication=idle,heartbeat=idle,snapshot=idle,messages=idle";
        assert_eq!(peer_text(&peer), format!("node=7,address=host:1,{idle}"));
        peer.hello = Some(Hello {
            versions: (1, 2),
            features: 3,
            release: cairn_protocol::cluster::release::Release([1, 2, 3]),
            ..Hello::of_this_build(NodeId(7), ClusterId::NONE)
        });
        peer.links[0].state = LinkState::Connected;
        peer.links[0].last_error = "long ago".into();
        peer.links[1].state = LinkState::BackingOff;
        peer.links[1].last_error = "nobody, why=\r\nthere".into();
        let text = "node=7,address=host:1,release=1.2.3,wire_version=2,wire_features=0x3,\
                    replication=connected,heartbeat=backing-off,snapshot=idle,messages=idle,\
                    error=nobody; why:  there";
        assert_eq!(peer_text(&peer), text);
    }

    #[test]
    fn a_backup_error_stays_one_field() {
        let backup = BackupStatus {
            restorable_ms: Some(7),
            age_ms: Some(2999),
            is_continuous: true,
            error: Some("status=403\nrole:x".into()),
        };
        let text = render(&Snapshot { backup, ..snapshot() }, &["persistence".to_owned()]);
        let fields = "backup_last_time_ms:7\r\nbackup_age_seconds:2\r\nbackup_continuous:1\r\n\
                      backup_last_error:status:403 role:x\r\n";
        assert!(text.ends_with(fields), "{text}");
    }

    #[test]
    fn has_the_fields_that_tools_expect() {
        let all = text(&["everything"]);
        for field in [
            "used_memory:2048",
            "used_memory_human:2.00K",
            "keyspace_hits:7",
            "expired_keys:0",
            "connected_clients:0",
            "total_blocking_keys:0",
            "total_blocking_keys_on_nokey:0",
            "number_of_cached_scripts:0",
            "lazyfreed_objects:0",
            "loading:0",
            "total_error_replies:0",
            "role:master",
            "peers_refused_versions:0",
        ] {
            assert!(all.contains(&format!("\r\n{field}\r\n")), "{field}");
        }
    }
}
