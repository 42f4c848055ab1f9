//! SENTINEL and INFO. Source: the replies of redis-sentinel 8.8.

use std::net::SocketAddr;

use cairn_acl::user::User;
use cairn_cluster::membership::shards::{ADMIN_TIMEOUT, AdminCommand};
use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::{Argv, Writer};

use super::cluster_view::{self, Address, Deployment, Instance};
use super::monitor::Monitor;
use crate::Shared;
use crate::acl::initial_sync::UserSyncState;
use crate::stats::info::REDIS_VERSION;
use crate::tasks::listener::is_protected;

#[derive(Clone, Copy)]
enum Query {
    CheckQuorum,
    Failover,
    Address,
    Help,
    Master,
    Masters,
    MyId,
    Replicas,
    Sentinels,
}

/// The subcommands, as (query, name, whether it takes the master's name, help text).
const QUERIES: [(Query, &str, bool, &str); 10] = [
    (Query::CheckQuorum, "ckquorum", true, "Check that a majority of the nodes has a leader."),
    (Query::Failover, "failover", true, "Transfer leadership to another node."),
    (Query::Address, "get-master-addr-by-name", true, "Return the master's host and port."),
    (Query::Master, "master", true, "Show the master."),
    (Query::Masters, "masters", false, "Show a list with the one master."),
    (Query::MyId, "myid", false, "Return this node's ID."),
    (Query::Replicas, "replicas", true, "Show the nodes that follow the master."),
    (Query::Sentinels, "sentinels", true, "Show the Sentinel ports of the other nodes."),
    (Query::Replicas, "slaves", true, "The same as REPLICAS."),
    (Query::Help, "help", false, "Print this help."),
];

/// Subcommands for configuring Redis Sentinels, or for communication between them.
const UNSUPPORTED: &str = "config debug flushconfig info-cache is-master-down-by-addr monitor \
                           pending-scripts remove reset set simulate-failure";

type Fields = Vec<(&'static str, String)>;

fn parse(argv: Argv<'_>) -> Result<Query, WireError> {
    let word = argv.get(1).ok_or(WireError::WrongArity("sentinel"))?;
    let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    match QUERIES.iter().find(|(_, name, ..)| is(name)) {
        Some((query, _, is_named, _)) if argv.len() == 2 + usize::from(*is_named) => Ok(*query),
        Some((_, name, ..)) => Err(WireError::Custom(format!(
            "ERR wrong number of arguments for 'sentinel|{name}' command"
        ))),
        None if UNSUPPORTED.split(' ').any(is) => Err(WireError::Static(
            "ERR Cairn does not support this subcommand: its nodes elect their leader themselves, and \
             this port tells who it is. Try SENTINEL HELP.",
        )),
        None => Err(WireError::unknown_subcommand(word, "sentinel")),
    }
}

/// Handles `SENTINEL subcommand [master-name]`.
pub(super) async fn sentinel(
    monitor: &Monitor,
    (local, peer): (SocketAddr, SocketAddr),
    user: Option<&User>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    let query = parse(argv)?;
    let seen = monitor.observe_after_election(local.ip()).await;
    let seen = seen.filter(|_| argv.get(2).is_none_or(|name| name == monitor.name.as_bytes()));
    let shared = &monitor.shared;
    match (query, &seen) {
        (Query::Help, _) => help(w),
        (Query::MyId, _) => {
            w.bulk(cluster_view::id(shared, shared.first_replica().status().node).as_bytes());
        }
        (Query::Address, Some(Deployment { master, .. })) if master.is_up => {
            w.array(2);
            w.bulk(master.address.host.as_bytes());
            w.bulk_int(master.address.port.into());
        }
        // A null reply makes clients try the next Sentinel. A stale address would keep them on a
        // partitioned node.
        (Query::Address, _) => w.null_array(),
        (Query::Masters, _) => entries(seen.iter().map(|seen| master(monitor, seen)), w),
        (_, None) => return Err(WireError::Static("ERR No such master with that name")),
        (Query::Master, Some(seen)) => entry(&master(monitor, seen), w),
        (Query::Replicas, Some(seen)) => {
            entries(seen.replicas().map(|instance| replica(monitor, seen, instance)), w);
        }
        (Query::Sentinels, Some(seen)) => {
            entries(seen.sentinels().map(|other| other_sentinel(seen, other)), w);
        }
        (Query::CheckQuorum, Some(seen)) => w.simple(&check_quorum(seen)?),
        (Query::Failover, Some(seen)) => {
            check_failover(shared, peer, user)?;
            failover(shared, seen).await?;
            w.ok();
        }
    }
    Ok(())
}

fn help(w: &mut Writer<'_>) {
    w.array(1 + 2 * QUERIES.len());
    w.simple("SENTINEL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    for (_, name, is_named, text) in QUERIES {
        w.simple(&(name.to_ascii_uppercase() + if is_named { " <master-name>" } else { "" }));
        w.simple(&format!("    {text}"));
    }
}

fn check_quorum(seen: &Deployment) -> Result<String, WireError> {
    let usable = seen.all().filter(|it| it.is_voter && (it.is_up || it.node == seen.own)).count();
    match seen.master.is_up {
        true => Ok(format!(
            "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
        )),
        false => Err(WireError::Custom(format!(
            "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the majority \
             and authorize a failover"
        ))),
    }
}

/// Checks that a client may start a failover. `user` is `None` for the port's default user.
fn check_failover(shared: &Shared, peer: SocketAddr, user: Option<&User>) -> Result<(), WireError> {
    let settings = shared.config.get();
    if let Some(user) = user {
        let is_let_in = !user.is_nopass() || !is_protected(&settings, peer);
        return match is_let_in && user.has_command(CommandId::Failover.spec()) {
            true => Ok(()),
            false => Err(WireError::Static("NOPERM this user may not run the 'failover' command")),
        };
    }
    // An open Sentinel port must not allow more than the data port does.
    let is_data_open = || {
        let user = shared.acl.default_user(&settings);
        let is_let_in =
            shared.acl.sync_state() == UserSyncState::Current && !is_protected(&settings, peer);
        is_let_in && user.is_open() && user.is_unrestricted()
    };
    if settings.sentinel.password.is_empty() && !is_data_open() {
        return Err(WireError::Static(
            "NOPERM this port has no password, and the data is protected: give the nodes a \
             --sentinel-password, or send FAILOVER to the master",
        ));
    }
    Ok(())
}

async fn failover(shared: &Shared, seen: &Deployment) -> Result<(), WireError> {
    if !seen.master.is_up || !seen.others.iter().any(|other| other.is_voter) {
        return Err(WireError::Static("NOGOODSLAVE No suitable replica to promote"));
    }
    let handed = shared.shard_manager.submit_admin(AdminCommand::TransferLeadership).await;
    handed.map(drop).map_err(|why| WireError::Custom(format!("ERR {why}")))
}

fn entries(all: impl Iterator<Item = Fields>, w: &mut Writer<'_>) {
    let all: Vec<Fields> = all.collect();
    w.array(all.len());
    all.iter().for_each(|fields| entry(fields, w));
}

fn entry(fields: &Fields, w: &mut Writer<'_>) {
    w.map(fields.len());
    for (name, value) in fields {
        w.bulk(name.as_bytes());
        w.bulk(value.as_bytes());
    }
}

/// Returns the leading fields common to all entries.
fn common(seen: &Deployment, role: &str, name: &str, (of, at): (&Instance, &Address)) -> Fields {
    let flags = if of.is_up { role.to_owned() } else { format!("s_down,{role},disconnected") };
    let mut fields = vec![
        ("name", name.to_owned()),
        ("ip", at.host.clone()),
        ("port", at.port.to_string()),
        ("runid", of.id.clone()),
        ("flags", flags),
        ("link-pending-commands", "0".into()),
        ("link-refcount", "1".into()),
        ("last-ping-sent", "0".into()),
        ("last-ok-ping-reply", of.silent_ms.to_string()),
        ("last-ping-reply", of.silent_ms.to_string()),
    ];
    fields.extend((!of.is_up).then(|| ("s-down-time", of.silent_ms.to_string())));
    fields.push(("down-after-milliseconds", seen.election_ms.to_string()));
    fields
}

/// Returns the leading fields common to master and replica entries.
fn server(monitor: &Monitor, seen: &Deployment, role: &str, name: &str, of: &Instance) -> Fields {
    let mut fields = common(seen, role, name, (of, &of.address));
    fields.extend([
        ("info-refresh", of.silent_ms.to_string()),
        ("role-reported", role.to_owned()),
        ("role-reported-time", monitor.switched.get().elapsed().as_millis().to_string()),
    ]);
    fields
}

fn master(monitor: &Monitor, seen: &Deployment) -> Fields {
    let mut fields = server(monitor, seen, "master", &monitor.name, &seen.master);
    fields.extend([
        ("config-epoch", seen.term.to_string()),
        ("num-slaves", seen.replicas().count().to_string()),
        ("num-other-sentinels", seen.sentinels().count().to_string()),
        ("quorum", seen.quorum().to_string()),
        ("failover-timeout", ADMIN_TIMEOUT.as_millis().to_string()),
        ("parallel-syncs", "1".into()),
    ]);
    fields
}

fn replica(monitor: &Monitor, seen: &Deployment, of: &Instance) -> Fields {
    let master = &seen.master;
    // A follower cannot serve reads without a leader.
    let of = &Instance { is_up: of.is_up && master.is_up, ..of.clone() };
    let (link, down_ms) = if master.is_up { ("ok", 0) } else { ("err", master.silent_ms) };
    let mut fields = server(monitor, seen, "slave", &of.address.name(), of);
    fields.extend([
        ("master-link-down-time", down_ms.to_string()),
        ("master-link-status", link.into()),
        ("master-host", master.address.host.clone()),
        ("master-port", master.address.port.to_string()),
        ("slave-priority", "100".into()),
        ("slave-repl-offset", of.offset.to_string()),
        ("replica-announced", "1".into()),
    ]);
    fields
}

fn other_sentinel(seen: &Deployment, (of, at): (&Instance, &Address)) -> Fields {
    let mut fields = common(seen, "sentinel", &of.id, (of, at));
    fields.extend([
        ("last-hello-message", of.silent_ms.to_string()),
        ("voted-leader", "?".into()),
        ("voted-leader-epoch", "0".into()),
    ]);
    fields
}

/// Handles `INFO [section ...]` on the Sentinel port.
pub(super) fn info(monitor: &Monitor, local: SocketAddr, argv: Argv<'_>, w: &mut Writer<'_>) {
    let identity = &monitor.shared.identity;
    let server = format!(
        "redis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\ntcp_port:{}\r\n\
         uptime_in_seconds:{}\r\n",
        identity.run_id,
        local.port(),
        identity.started.elapsed().as_secs(),
    );
    let master = monitor.observe(local.ip()).map(|seen| {
        format!(
            "master0:name={},status={},address={},slaves={},sentinels={}\r\n",
            monitor.name,
            if seen.master.is_up { "ok" } else { "sdown" },
            seen.master.address.name(),
            seen.replicas().count(),
            seen.sentinels().count() + 1,
        )
    });
    let sentinel = format!(
        "sentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\n\
         sentinel_total_tilt:0\r\nsentinel_running_scripts:0\r\nsentinel_scripts_queue_length:0\r\n\
         sentinel_simulate_failure_flags:0\r\n{}",
        u8::from(master.is_some()),
        master.unwrap_or_default(),
    );
    let is_requested =
        |name: &str| argv.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all =
        argv.len() == 1 || ["all", "default", "everything"].into_iter().any(is_requested);
    let sections = [("Server", server), ("Sentinel", sentinel)].into_iter();
    let wanted = sections.filter(|(name, _)| wants_all || is_requested(name));
    let texts: Vec<String> = wanted.map(|(name, lines)| format!("# {name}\r\n{lines}")).collect();
    w.bulk(texts.join("\r\n").as_bytes());
}
