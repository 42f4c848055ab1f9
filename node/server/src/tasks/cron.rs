//! Maintenance that runs every second: idle and stalled connections, the tracking table limit, and
//! metric samples.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_acl::stored_users::{self, Rules};
use cairn_acl::tenant::Tenant;
use cairn_config::{ClientMemory, Settings};
use cairn_host::buffer_budget::BUFFERS;
use cairn_host::metrics::{Counter, ThreadMetrics as Stats};
use cairn_host::{clock, host};

use super::drain::detect_read_progress;
use crate::Shared;
use crate::clients::registry::{Class, Client, close_largest, close_stalled};
use crate::messages::notifications;
use crate::stats::tenant_info;

/// The minimum effective `maxmemory-clients`. A lower limit would close even a connection trying to
/// raise it.
const CLIENTS_BYTES_MIN: u64 = 128 << 10;
/// How often the buffer budget is reviewed.
const BUFFER_REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// While others wait for buffers, a client that holds some may make no progress for this long.
const STALL_GRACE: Duration = Duration::from_secs(1);
/// The same while more than the budget is allocated.
const OVERDRAWN_GRACE: Duration = Duration::from_millis(100);
/// After no waiter has been served for this long, slow progress does not protect a client.
const STUCK_TIMEOUT: Duration = Duration::from_secs(5);
/// A client that cannot be received from is closed once it has read nothing for this long.
const JAMMED_TIMEOUT_MS: u64 = 3000;
/// Such clients are checked once in this many reviews, since reading the send queues is costly.
const REVIEWS_PER_JAM_CHECK: u32 = 10;
/// Idle tenant accounts checked per second.
const ACCOUNTS_PER_SWEEP: usize = 200;

/// Whether and why to close a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Keep,
    Idle,
    OutputStalled,
}

/// Closes connections that were idle past `timeout`, or whose replies have waited too long.
pub fn sweep(shared: &Shared, stats: &Stats, now: Instant) {
    shared.history.note(&shared.metrics, now);
    // Skip busy replicas: this thread also handles signals and must not block.
    let routers = shared.shards.local();
    let idle =
        routers.iter().map(|shard| shard.replica()).filter(|replica| !replica.is_engine_busy());
    shared.note_memory(idle.map(|replica| replica.read().store().usage().live_bytes).sum());
    let settings = shared.config.get();
    shared.tracking.enforce_key_limit(shared, &settings);
    shared.cursors.drop_idle(now);
    shared.mapped.drop_idle(now);
    shared.monitors.drop_idle(now);
    find_full_tenants(shared);
    refresh_tenant_accounts(shared, &settings);
    for client in shared.clients.all() {
        client.reset_idle_if_serving(now);
        match check_client(&client, &settings, now) {
            Verdict::Keep => {}
            Verdict::Idle => client.kill(),
            Verdict::OutputStalled => {
                stats.count(Counter::client_output_buffer_limit_disconnections, 1);
                tracing::warn!("closing client {}: it does not read its replies", client.address);
                client.kill();
            }
        }
    }
}

/// Closes connections until client memory is within its limits. Runs ten times a second.
pub fn enforce_client_memory(shared: &Shared, stats: &Stats) {
    shared.accounts.active().iter().for_each(|account| account.enforce_buffer_quota());
    notifications::update_tenant_interest(shared);
    let settings = shared.config.get();
    let bytes_max = match settings.maxmemory_clients {
        ClientMemory::Bytes(bytes) => bytes,
        ClientMemory::Percent(percent) if shared.shards.is_sharded() => {
            shared.shard_manager.memory_bytes() / 100 * percent
        }
        ClientMemory::Percent(percent) => {
            shared.first_replica().read_data().store().limit_bytes() / 100 * percent
        }
    };
    if bytes_max > 0 {
        let closed = close_largest(
            shared.clients.all(),
            bytes_max.max(CLIENTS_BYTES_MIN),
            Client::is_eviction_exempt,
        );
        if closed > 0 {
            stats.count(Counter::evicted_clients, closed);
            tracing::warn!(
                "closed {closed} of the largest clients: total client memory exceeded \
                 maxmemory-clients"
            );
        }
    }
}

/// Maintains the buffer budget. Never returns, and never waits for a shard.
pub async fn maintain_buffers(shared: &Shared, stats: &Stats) {
    let mut send_queues = BTreeMap::new();
    loop {
        for _ in 0..REVIEWS_PER_JAM_CHECK {
            review_buffers(shared, &shared.config.get(), stats);
            tokio::time::sleep(BUFFER_REVIEW_INTERVAL).await;
        }
        close_jammed(shared, stats, &mut send_queues);
    }
}

/// Closes the clients that will not read before they have sent more than the node can buffer.
fn close_jammed(shared: &Shared, stats: &Stats, send_queues: &mut BTreeMap<u64, u64>) {
    let (now, mut jammed) = (clock::now(), shared.clients.all());
    jammed.retain(|client| client.is_jammed() && !client.is_killed());
    jammed.sort_unstable_by_key(|client| client.id);
    send_queues.retain(|id, _| jammed.binary_search_by_key(id, |client| client.id).is_ok());
    detect_read_progress(&jammed, send_queues, now);
    for client in jammed.iter().filter(|client| client.stalled_ms(now) >= JAMMED_TIMEOUT_MS) {
        stats.count(Counter::client_query_buffer_limit_disconnections, 1);
        tracing::warn!(
            "closing client {}: it reads no replies, and its pipeline exceeds buffer-memory or \
             client-query-buffer-limit",
            client.address
        );
        client.kill();
    }
}

/// Fits the buffer budget to the free RAM, and takes memory back from stalled clients if it is
/// needed.
fn review_buffers(shared: &Shared, settings: &Settings, stats: &Stats) {
    let automatic = || Some(BUFFERS.automatic_limit(host::free_memory_bytes()?));
    let limit_bytes = settings.buffer_bytes.or_else(automatic).unwrap_or(BUFFERS.limit_bytes());
    let (now, clients) = (clock::now(), shared.clients.all());
    BUFFERS.review(limit_bytes, now);
    let (pressure, mut message_bytes) = (BUFFERS.pressure(now), 0);
    for client in &clients {
        // Publishers never wait, so messages are counted instead of reserved.
        message_bytes += client.outbox.own_bytes();
        if client.buffers.account().is_waiting() || client.buffers.backlog.bytes() > 0 {
            // It checks whether its client has gone, and whether the backlog can grow.
            client.wake();
        }
    }
    let grace = match () {
        () if pressure.stuck >= STUCK_TIMEOUT || message_bytes > limit_bytes => Duration::ZERO,
        () if pressure.used_bytes + message_bytes > limit_bytes => OVERDRAWN_GRACE,
        () if pressure.waited >= STALL_GRACE / 2 => STALL_GRACE,
        () => return,
    };
    for client in close_stalled(&clients, (grace, limit_bytes / 4), now) {
        stats.count(Counter::evicted_clients, 1);
        tracing::warn!(
            "closing client {}: it is slow to read or send, and buffer-memory is used up",
            client.address
        );
    }
}

/// Opens accounts for the full tenants among a batch of users, so that they are reported even if
/// they have not connected since startup.
fn find_full_tenants(shared: &Shared) {
    let (mut users, cursor) = (Rules::new(), &shared.accounts.user_cursor);
    if let Some(engine) = shared.first_replica().try_read_data() {
        let (view, from) = (engine.store().view(), cursor.load(Ordering::Relaxed));
        let next = stored_users::scan_users(view, from, ACCOUNTS_PER_SWEEP, &mut users);
        cursor.store(next, Ordering::Relaxed);
    }
    for (name, tenant) in users.iter().filter_map(|(name, it)| Some((name, Tenant::of_rules(it)?)))
    {
        // Only connections learn of changed quotas.
        if shared.accounts.get(tenant.db).is_some_and(|account| account.connections() == 0) {
            shared.accounts.update_limits(&tenant);
        }
        if tenant_info::replica_of(shared, tenant.db).is_some_and(|it| !it.is_engine_busy())
            && let Some(data_bytes) = tenant_info::local_data_bytes(shared, tenant.db)
            && tenant.is_full(data_bytes)
        {
            shared.accounts.open(name, &tenant).data_bytes.store(data_bytes, Ordering::Relaxed);
        }
    }
}

/// Updates the data size of connected tenants and of a batch of others, and drops deleted tenants.
fn refresh_tenant_accounts(shared: &Shared, settings: &Settings) {
    let others = shared.accounts.next_batch(ACCOUNTS_PER_SWEEP);
    for account in shared.accounts.active().iter().chain(&others) {
        let db = account.limits().db;
        if tenant_info::replica_of(shared, db).is_none_or(|replica| !replica.is_engine_busy()) {
            account
                .data_bytes
                .store(tenant_info::local_data_bytes(shared, db).unwrap_or(0), Ordering::Relaxed);
        }
    }
    for account in
        others.iter().filter(|it| it.connections() == 0 && !shared.first_replica().is_engine_busy())
    {
        let db = account.limits().db;
        if shared.acl.user(account.name.as_bytes(), settings).and_then(|user| user.home())
            != Some(db)
        {
            shared.forget_tenant(db);
        }
    }
    shared.accounts.prune_inactive();
}

fn check_client(client: &Client, settings: &Settings, now: Instant) -> Verdict {
    let stalled_ms = client.stalled_ms(now);
    let past = |seconds: u64, ms: u64| seconds > 0 && ms > seconds.saturating_mul(1000);
    let soft = client.output_limit(&settings.output_limits);
    let over_soft = soft.soft_bytes > 0
        && client.waiting_bytes() > soft.soft_bytes
        && past(soft.soft_seconds.max(1), stalled_ms);
    let is_over_limit =
        past(soft.soft_seconds.max(1), client.over_soft_limit_ms(now, soft.soft_bytes));
    if over_soft || is_over_limit || past(settings.output_stall_seconds, stalled_ms) {
        return Verdict::OutputStalled;
    }
    // Subscribers are exempt from the idle timeout.
    let may_idle = stalled_ms > 0 || client.class() == Class::PubSub;
    if !may_idle && past(settings.timeout_seconds, client.idle_ms(now)) {
        return Verdict::Idle;
    }
    Verdict::Keep
}

#[cfg(test)]
mod tests {
    use cairn_config::OutputLimit;
    use cairn_protocol::cluster::pubsub::SubscriptionKind;
    use cairn_protocol::resp::Writer;

    use super::*;
    use crate::clients::outbox::Message;
    use std::net::SocketAddr;

    #[test]
    fn idle_and_stalled_connections_are_told_apart() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Client::new(1, address, address, 3);
        let start = clock::now();
        let later = start + Duration::from_secs(100);
        let mut settings = Settings::defaults();
        assert_eq!(check_client(&client, &settings, later), Verdict::Keep, "no timeout by default");
        settings.timeout_seconds = 90;
        assert_eq!(check_client(&client, &settings, later), Verdict::Idle);
        assert_eq!(check_client(&client, &settings, start), Verdict::Keep);
        client.note_output(start, 10);
        assert_eq!(check_client(&client, &settings, later), Verdict::OutputStalled);
        settings.output_stall_seconds = 0;
        assert_eq!(
            check_client(&client, &settings, later),
            Verdict::Keep,
            "it has replies to take"
        );
        settings.output_limits.normal.soft_bytes = 9;
        settings.output_limits.normal.soft_seconds = 50;
        assert_eq!(check_client(&client, &settings, later), Verdict::OutputStalled);
        client.note_output(start, 9);
        assert_eq!(check_client(&client, &settings, later), Verdict::Keep);
    }

    #[test]
    fn a_client_being_served_is_not_idle() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Client::new(1, address, address, 3);
        let after = |seconds| client.since + Duration::from_secs(seconds);
        let mut settings = Settings::defaults();
        settings.timeout_seconds = 90;
        client.set_serving(true);
        client.reset_idle_if_serving(after(95));
        assert_eq!(check_client(&client, &settings, after(95)), Verdict::Keep);
        client.set_serving(false);
        client.reset_idle_if_serving(after(180));
        assert_eq!(check_client(&client, &settings, after(180)), Verdict::Keep, "idle for 85 s");
        assert_eq!(check_client(&client, &settings, after(190)), Verdict::Idle);
    }

    #[test]
    fn subscribers_may_idle_but_obey_output_limits() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Client::new(1, address, address, 3);
        let after = |seconds| client.since + Duration::from_secs(seconds);
        let mut settings = Settings::defaults();
        settings.timeout_seconds = 5;
        client.note_subscriptions(SubscriptionKind::Channel, 1);
        assert_eq!(check_client(&client, &settings, after(100)), Verdict::Keep);
        settings.output_limits.pubsub =
            OutputLimit { hard_bytes: 0, soft_bytes: 3, soft_seconds: 9 };
        let message = |w: &mut Writer<'_>| w.raw(b"1234");
        assert!(client.push_message(&mut Message::new(&message), &settings.output_limits));
        assert_eq!(
            check_client(&client, &settings, after(200)),
            Verdict::Keep,
            "since when is not known"
        );
        assert_eq!(check_client(&client, &settings, after(209)), Verdict::Keep);
        assert_eq!(check_client(&client, &settings, after(210)), Verdict::OutputStalled);
        client.outbox.note_sent(1);
        assert_eq!(check_client(&client, &settings, after(211)), Verdict::Keep);
        client.outbox.note_sent(3);
        settings.output_limits.pubsub.hard_bytes = 3;
        assert!(!client.push_message(&mut Message::new(&message), &settings.output_limits));
        assert!(client.is_killed() && client.outbox.has_overflowed());
    }
}
