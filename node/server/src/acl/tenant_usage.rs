//! A tenant's stored usage: one record in the first shard, with each node's cumulative counters.
//! A node replaces its own row, so a retried write counts nothing twice.

use std::collections::BTreeMap;

use cairn_acl::stored_users;
use cairn_engine::system_records::USERS;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::NodeId;
use cairn_protocol::resp::Value;
use cairn_replica::batch::Batch;

const COUNTERS: usize = 6;

/// Commands, CPU nanoseconds, bytes in, bytes out, refusals and throttled nanoseconds.
pub type Counts = [u64; COUNTERS];

/// Returns the saturating sums.
pub fn sum(one: Counts, other: Counts) -> Counts {
    std::array::from_fn(|at| one[at].saturating_add(other[at]))
}

/// The counters of all nodes that have ever served a tenant.
#[derive(Debug)]
pub struct StoredUsage {
    rows: BTreeMap<NodeId, Counts>,
    /// The record as it was read.
    record: Option<Vec<u8>>,
}

impl StoredUsage {
    /// Adds a read of a tenant's record.
    pub fn push_read(batch: &mut Batch, tenant: u64) {
        stored_users::read_record(batch, &key(tenant));
    }

    /// Decodes the reply to [`StoredUsage::push_read`].
    pub fn of_reply(reply: &Value) -> StoredUsage {
        let words = reply.as_bytes().unwrap_or_default().as_chunks().0;
        let rows = words.as_chunks::<{ 1 + COUNTERS }>().0.iter().map(|row| {
            let [node, counts @ ..] = row.map(u64::from_le_bytes);
            (NodeId(node), counts)
        });
        StoredUsage { rows: rows.collect(), record: reply.as_bytes().map(<[u8]>::to_vec) }
    }

    /// Returns a node's counters for updating.
    pub fn row(&mut self, node: NodeId) -> &mut Counts {
        self.rows.entry(node).or_default()
    }

    /// Returns the sums over all nodes.
    pub fn total(&self) -> Counts {
        self.rows.values().copied().fold(Counts::default(), sum)
    }

    /// Adds a compare-and-set of the record. The reply is nil if it has changed since it was read.
    pub fn push_write(&self, batch: &mut Batch, tenant: u64) {
        let words = self.rows.iter().flat_map(|(node, counts)| [node.0].into_iter().chain(*counts));
        let (key, new) = (key(tenant), Vec::from_iter(words.flat_map(u64::to_le_bytes)));
        match &self.record {
            Some(old) => stored_users::write(batch, CommandId::Set, &[&key, &new, b"IFEQ", old]),
            None => stored_users::write(batch, CommandId::Set, &[&key, &new, b"NX"]),
        }
    }

    /// Adds the deletion of a tenant's record.
    pub fn push_delete(batch: &mut Batch, tenant: u64) {
        stored_users::write(batch, CommandId::Del, &[&key(tenant)]);
    }
}

fn key(tenant: u64) -> Vec<u8> {
    [USERS, b"usage:", tenant.to_string().as_bytes()].concat()
}
