//! `MOVING number seconds endpoint`: a stopping node redirects clients that enabled CLIENT
//! MAINT_NOTIFICATIONS, if their library is known to handle that safely.
//!
//! A client uses the endpoint for `seconds`, then its configured address again. Without an endpoint
//! it reconnects to its configured address after half that time. Source: redis-py's
//! `maint_notifications.py`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use cairn_config::{AnnounceRole, Settings};
use cairn_host::{clock, host};
use cairn_protocol::resp::{Proto, Writer};
use parking_lot::Mutex;

use crate::Shared;
use crate::clients::outbox::Message;
use crate::clients::registry::{Class, Client, EndpointType};

/// Maximum time that the node keeps serving while its clients move.
const GRACE: Duration = Duration::from_secs(2);
/// How long clients use the endpoint, which gives the node time to restart. A redis-py process
/// cannot exit during it.
const REDIRECT_DURATION: Duration = Duration::from_secs(15);
/// The node does not wait for clients that have been idle this long.
const IDLE_MS: u64 = 1500;
/// Interval between checks for remaining clients.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Libraries that `tests/rigs/sentinel` tests with planned stops. Others also request notices by
/// default but mishandle them: node-redis 6 reconnects without its database and subscriptions.
const TESTED_LIBRARIES: [&str; 1] = ["redis-py"];

/// A node's client-facing host and port.
type Endpoint = (String, u16);

/// A shutdown that is being announced to clients.
#[derive(Debug)]
pub struct Departure {
    /// Libraries deduplicate notices by this number.
    number: u64,
    own: Endpoint,
    leader: Endpoint,
    /// Hosts whose clients get no notice.
    exempt_hosts: BTreeSet<IpAddr>,
    notified: Mutex<BTreeSet<u64>>,
}

impl Departure {
    /// Sends the notice, at most once, to a client that opted in. The client must be about to read:
    /// redis-py 8.1 mistakes a closed connection with unread bytes for an open one, and fails its
    /// next command.
    pub fn notify(&self, shared: &Shared, client: &Client) {
        let Some(notice) = self.notice(shared, client) else { return };
        if !self.notified.lock().insert(client.id) {
            return;
        }
        let endpoint = (notice == Notice::ToLeader).then_some(&self.leader);
        let encode = |w: &mut Writer<'_>| moving(self.number, endpoint, w);
        client.push_message(&mut Message::new(&encode), &shared.config.get().output_limits);
    }

    /// Chooses the notice for a client. A client that asked for an endpoint but cannot use the
    /// leader's gets no notice, since it may not handle a null endpoint.
    fn notice(&self, shared: &Shared, client: &Client) -> Option<Notice> {
        let wanted = wanted_endpoint(client)?;
        if self.exempt_hosts.contains(&client.address.ip()) {
            return None;
        }
        if wanted == EndpointType::None {
            return Some(Notice::Reconnect);
        }
        let is_reachable = client.local.port() == shared.identity.port
            && can_follow(client, wanted, &shared.config.get(), (&self.own, &self.leader));
        is_reachable.then_some(Notice::ToLeader)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Notice {
    /// Redirect to the leader's address.
    ToLeader,
    /// Reconnect; the notice has no address.
    Reconnect,
}

/// Returns the endpoint type that a client requested, if it uses a tested library.
fn wanted_endpoint(client: &Client) -> Option<EndpointType> {
    // A framework adds its own name in parentheses.
    let is_tested = |name: &str| TESTED_LIBRARIES.contains(&name.split('(').next().unwrap_or(name));
    client.moving_endpoint().filter(|_| is_tested(&client.names().lib_name))
}

/// Notifies clients before their next reply, and waits for the active ones to leave. Returns false
/// if there were none.
pub async fn redirect_clients(shared: &Shared) -> bool {
    let Some((own, leader)) = own_and_leader(shared) else { return false };
    let (number, exempt_hosts) = (clock::wall_ms(), hosts_of_subscribers(shared));
    let departure = Departure { number, own, leader, exempt_hosts, notified: Mutex::default() };
    let (start, departure) = (clock::now(), shared.departure.get_or_init(|| departure));
    let mut has_waited = false;
    while start.elapsed() < GRACE {
        let mut is_awaited = false;
        for client in
            shared.clients.all().iter().filter(|it| departure.notice(shared, it).is_some())
        {
            let is_reading = client.is_blocked();
            if is_reading {
                departure.notify(shared, client);
            }
            is_awaited |= is_reading || client.idle_ms(clock::now()) < IDLE_MS;
        }
        if !is_awaited {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        has_waited = true;
    }
    has_waited
}

/// Returns the hosts that have subscribers, whose clients must get no notice. A notice makes
/// redis-py reconnect its whole connection pool, and a Celery worker then blocks forever on its
/// subscribed connection. The node cannot tell pools apart, so it exempts the whole host.
fn hosts_of_subscribers(shared: &Shared) -> BTreeSet<IpAddr> {
    let mut clients = shared.clients.all();
    clients.retain(|client| client.class() == Class::PubSub && wanted_endpoint(client).is_some());
    clients.iter().map(|client| client.address.ip()).collect()
}

/// Returns this node's endpoint and the leader's, or `None` unless another node is the leader.
fn own_and_leader(shared: &Shared) -> Option<(Endpoint, Endpoint)> {
    let first = shared.first_replica();
    let (own, members) = (first.status().node, first.members());
    let leader = shared.shard_manager.first_leader().filter(|leader| *leader != own)?;
    let endpoint =
        |node| Some(members.iter().find(|member| member.node == node)?.client_host_port());
    endpoint(own).zip(endpoint(leader))
}

/// Whether a client is likely to reach `next`. A wrong endpoint is worse than none: the client would keep trying it.
fn can_follow(
    client: &Client,
    wanted: EndpointType,
    settings: &Settings,
    (own, next): (&Endpoint, &Endpoint),
) -> bool {
    let is_known = match wanted {
        EndpointType::Internal => true,
        EndpointType::External => !settings.client_advertise.is_empty(),
        EndpointType::None => false,
    };
    let is_behind_balancer =
        !settings.names_moving_endpoint || settings.announce_role == AnnounceRole::Master;
    // redis-py keeps its original port, and treats IPv6 brackets as part of the host name.
    let is_understood = (own.0 == next.0 || own.1 == next.1) && !next.0.starts_with('[');
    is_known
        && is_understood
        && !is_behind_balancer
        && (!host::is_loopback(&next.0) || client.address.ip().to_canonical().is_loopback())
}

fn moving(number: u64, endpoint: Option<&Endpoint>, w: &mut Writer<'_>) {
    // The client may have switched back to RESP2 since opting in.
    if w.proto() == Proto::Resp2 {
        return;
    }
    w.push(4);
    w.bulk(b"MOVING");
    w.int(number as i64);
    w.int(if endpoint.is_some() { REDIRECT_DURATION } else { GRACE }.as_secs() as i64);
    match endpoint {
        Some((host, port)) => w.bulk(format!("{host}:{port}").as_bytes()),
        None => w.null(),
    }
}
