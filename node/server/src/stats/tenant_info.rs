//! INFO for a tenant, presented as if the tenant had the server to itself.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use cairn_acl::tenant::Tenant;
use cairn_engine::tenant_bytes;
use cairn_host::clock;
use cairn_protocol::slot_map::Unit;
use cairn_replica::replica::Replica;
use cairn_store::Db;

use super::info::{self, Keys, Lines, REDIS_VERSION, Section};
use crate::Shared;
use crate::clients::tenant_account::{Account, UsageCounter};

struct TenantView<'a> {
    shared: &'a Shared,
    tenant: &'a Tenant,
    account: Arc<Account>,
    is_direct: bool,
}

/// Returns the local replica of the shard that holds a tenant's data.
pub fn replica_of(shared: &Shared, db: u64) -> Option<Arc<Replica>> {
    if !shared.shards.is_sharded() {
        return Some(Arc::clone(shared.first_replica()));
    }
    let table = shared.shards.table();
    table.route(table.holder(Unit::of_family(db)))?.replica().cloned()
}

/// Returns the size of a tenant's data; `None` without a local replica.
pub fn local_data_bytes(shared: &Shared, db: u64) -> Option<u64> {
    let replica = replica_of(shared, db)?;
    let engine = replica.read_data();
    engine.owns(Db(db), b"").then(|| tenant_bytes(&engine.store().view(), Db(db)))
}

/// Renders a tenant's INFO. `sections` is as for [`info::render`].
pub fn render(shared: &Shared, tenant: &Tenant, is_direct: bool, sections: &[String]) -> String {
    let all: [Section<TenantView<'_>>; _] = [
        ("Server", server),
        ("Clients", clients),
        ("Memory", memory),
        ("Persistence", |_, lines| {
            lines.field("loading", 0);
            lines.field("aof_enabled", 1);
        }),
        ("Stats", stats),
        // Every node accepts the tenant's writes, so report the master role.
        ("Replication", |s, lines| {
            lines.field("role", "master");
            lines.field("connected_slaves", 0);
            // Leader-aware clients use this to find the node in CLUSTER SLOTS.
            lines.field("raft_node", s.shared.first_replica().status().node);
        }),
        ("CPU", |s, lines| {
            lines.field(
                "used_cpu_user",
                format_args!("{:.6}", s.account.get(UsageCounter::CpuNs) as f64 / 1e9),
            );
        }),
        ("Modules", info::modules),
        ("Cluster", |s, lines| lines.field("cluster_enabled", u8::from(s.is_direct))),
        ("Keyspace", keyspace),
        ("Cairn", |s, lines| {
            lines.field("cairn_version", env!("CARGO_PKG_VERSION"));
            lines.field("direct_port", s.shared.identity.direct_port);
            lines.field("durability", s.shared.identity.durability);
        }),
    ];
    let account = shared.accounts.get_or_empty(tenant);
    info::render_from(&all, &TenantView { shared, tenant, account, is_direct }, sections)
}

fn server(s: &TenantView<'_>, lines: &mut Lines) {
    let (identity, seconds) = (&s.shared.identity, s.shared.identity.started.elapsed().as_secs());
    lines.field("redis_version", REDIS_VERSION);
    lines.field("redis_mode", if s.is_direct { "cluster" } else { "standalone" });
    lines.field("arch_bits", usize::BITS);
    lines.field("run_id", &identity.run_id);
    lines.field("tcp_port", identity.port);
    lines.field("server_time_usec", clock::wall_us());
    lines.field("uptime_in_seconds", seconds);
    lines.field("uptime_in_days", seconds / 86_400);
}

fn clients(s: &TenantView<'_>, lines: &mut Lines) {
    let (all, most) = (s.account.clients(), s.tenant.connections);
    lines.field("connected_clients", all.len());
    lines.field("maxclients", if most > 0 { most } else { s.shared.config.get().maxclients });
    lines.field(
        "blocked_clients",
        all.iter().filter(|client| client.is_blocked_or_paused()).count(),
    );
    lines.field("watching_clients", all.iter().filter(|client| client.watched() > 0).count());
}

fn memory(s: &TenantView<'_>, lines: &mut Lines) {
    let data_bytes = local_data_bytes(s.shared, s.tenant.db)
        .unwrap_or_else(|| s.account.data_bytes.load(Relaxed));
    lines.bytes("used_memory", data_bytes + s.account.buffer_bytes());
    lines.field("used_memory_dataset", data_bytes);
    lines.field("mem_clients_normal", s.account.buffer_bytes());
    lines.bytes("maxmemory", s.tenant.memory_bytes);
    lines.field("maxmemory_policy", s.tenant.policy.name());
}

fn stats(s: &TenantView<'_>, lines: &mut Lines) {
    lines.field("total_commands_processed", s.account.get(UsageCounter::Operations));
    lines.field("total_net_input_bytes", s.account.get(UsageCounter::BytesIn));
    lines.field("total_net_output_bytes", s.account.get(UsageCounter::BytesOut));
    let [channels, patterns, shard_channels] = s.shared.pubsub.counts(Some(s.tenant.db));
    lines.field("pubsub_channels", channels);
    lines.field("pubsub_patterns", patterns);
    lines.field("pubsubshard_channels", shard_channels);
}

fn keyspace(s: &TenantView<'_>, lines: &mut Lines) {
    let mut all = info::keyspace_at(s.shared, Db(s.tenant.db));
    if all.is_empty() {
        all.extend(
            s.account.remote_keys.lock().iter().map(|&keys| Keys { keys, ..Keys::default() }),
        );
    }
    info::keyspace(&all, lines);
}
