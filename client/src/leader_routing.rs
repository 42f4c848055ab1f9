//! Tracks which host leads which slots.
//!
//! Connections go to the client ports, where any node accepts any command. A stale table therefore
//! costs an extra hop but never an error, and no request waits for the table.

use std::ops::RangeInclusive;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use cairn_protocol::ids::NodeId;
use cairn_protocol::resp::Value;
use cairn_protocol::slot::SLOTS;
use cairn_protocol::slot_map::Unit;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cmd::Cmd;
use crate::connection::Connection;
use crate::error::Error;
use crate::hosts::Hosts;
use crate::reconnect::Link;
use crate::reply::{FromValue, List, read, unexpected};

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Leaders {
    table: Arc<RwLock<RoutingTable>>,
    /// Background tasks, aborted on drop.
    _tasks: JoinSet<()>,
}

#[derive(Debug)]
struct RoutingTable {
    /// Sorted by slot.
    ranges: Vec<LeaderRange>,
    /// The node id and connection of each host.
    nodes: Vec<Option<(NodeId, Connection)>>,
}

#[derive(Debug)]
struct LeaderRange {
    slots: RangeInclusive<u16>,
    leader: NodeId,
}

impl Leaders {
    pub(crate) async fn start(hosts: &Arc<Hosts>) -> Result<Self, Error> {
        // CLUSTER SLOTS waits during an election, so it must not share a connection with commands.
        let link = Link::open(hosts.clone()).await?;
        let first = async {
            fetch_node_id(&link.connection().await?).await?;
            ranges(&link).await
        };
        let ranges = match timeout(hosts.options.connect_timeout, first).await {
            Ok(Err(Error::Server(why))) => return Err(unsupported(&why)),
            outcome => outcome.unwrap_or(Err(Error::Timeout))?,
        };
        let table =
            Arc::new(RwLock::new(RoutingTable { ranges, nodes: vec![None; hosts.count()] }));
        let mut tasks = JoinSet::new();
        tasks.spawn(poll_ranges(link, table.clone()));
        for host in 0..hosts.count() {
            tasks.spawn(stay_connected(hosts.clone(), host, table.clone()));
        }
        Ok(Self { table, _tasks: tasks })
    }

    /// Returns the connection to the leader of `unit`, if one is available.
    pub(crate) fn connection(&self, unit: Unit) -> Option<Connection> {
        let table = self.table.read().unwrap_or_else(PoisonError::into_inner);
        let leader = table.leader(unit.get())?;
        let (_, connection) = table.nodes.iter().flatten().find(|(node, _)| *node == leader)?;
        connection.is_usable().then(|| connection.clone())
    }
}

impl RoutingTable {
    fn leader(&self, unit: u16) -> Option<NodeId> {
        let range = match &self.ranges[..] {
            // A shard that owns all slots also owns the families 1 to 15, which have no slot.
            [all] if all.slots == (0..=SLOTS - 1) => return Some(all.leader),
            ranges => ranges.get(ranges.partition_point(|range| *range.slots.end() < unit))?,
        };
        range.slots.contains(&unit).then_some(range.leader)
    }
}

impl LeaderRange {
    /// Parses `[first, last, [host, port, id], ...]`. The id starts with the node's number.
    fn parse(value: &Value) -> Option<Self> {
        let Value::Array(parts) = value else { return None };
        let [Value::Int(first), Value::Int(last), Value::Array(node), ..] = &parts[..] else {
            return None;
        };
        let digits = str::from_utf8(node.get(2)?.as_bytes()?.get(..16)?).ok()?;
        let leader = NodeId(u64::from_str_radix(digits, 16).ok()?);
        Some(Self { slots: u16::try_from(*first).ok()?..=u16::try_from(*last).ok()?, leader })
    }
}

impl FromValue for LeaderRange {
    fn from_value(value: Value) -> Result<Self, Error> {
        Self::parse(&value).map_or_else(|| unexpected("a range of slots", &value), Ok)
    }
}

async fn ranges(link: &Link) -> Result<Vec<LeaderRange>, Error> {
    read(link.connection().await?.call(&Cmd::new("CLUSTER SLOTS")).await?).map(|List(all)| all)
}

async fn fetch_node_id(connection: &Connection) -> Result<NodeId, Error> {
    let info: String = read(connection.call(&Cmd::new("INFO replication")).await?)?;
    let number = info.lines().find_map(|line| line.strip_prefix("raft_node:")?.parse().ok());
    number.map(NodeId).ok_or_else(|| unsupported("the server is not a cluster member"))
}

fn unsupported(why: &str) -> Error {
    Error::Usage(format!(
        "routing to leaders needs INFO and CLUSTER SLOTS of a Cairn cluster: {why}"
    ))
}

async fn poll_ranges(link: Link, table: Arc<RwLock<RoutingTable>>) {
    loop {
        sleep(REFRESH_INTERVAL).await;
        let ranges = ranges(&link).await.unwrap_or_default();
        table.write().unwrap_or_else(PoisonError::into_inner).ranges = ranges;
    }
}

/// Runs as one task per host, so that an unresponsive host does not delay the others.
async fn stay_connected(hosts: Arc<Hosts>, host: usize, table: Arc<RwLock<RoutingTable>>) {
    let mut known: Option<(NodeId, Connection)> = None;
    loop {
        if !known.as_ref().is_some_and(|(_, connection)| connection.is_usable()) {
            known = identify(&hosts, host).await.ok();
            table.write().unwrap_or_else(PoisonError::into_inner).nodes[host] = known.clone();
        }
        sleep(REFRESH_INTERVAL).await;
    }
}

async fn identify(hosts: &Arc<Hosts>, host: usize) -> Result<(NodeId, Connection), Error> {
    let connection = Connection::start(hosts.connect_to(host).await?, hosts.options.queue_capacity);
    Ok((fetch_node_id(&connection).await?, connection))
}
