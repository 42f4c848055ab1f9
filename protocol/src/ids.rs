//! Newtypes for node ids, shard ids and log positions, so that an index cannot be mistaken for a
//! term.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($int:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $int);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl From<$int> for $name {
            fn from(value: $int) -> Self {
                Self(value)
            }
        }
    };
}

id! {
    /// A node's id. Never reused: a wiped node rejoins with a new id.
    NodeId(u64)
}
id! {
    /// A shard's id. A shard is one Raft group that owns a set of hash slots.
    ShardId(u32)
}
id! {
    /// A pool's checkpoint epoch.
    Epoch(u64)
}
id! {
    /// A 1-based index into a shard's log. 0 precedes the first entry.
    LogIndex(u64)
}
id! {
    /// A Raft term.
    Term(u64)
}

/// A cluster's id, chosen at random when it is created. Nodes that have not joined one use
/// [`ClusterId::NONE`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

impl ClusterId {
    /// No cluster yet.
    pub const NONE: Self = Self([0; 16]);

    /// Returns whether this is the placeholder of a node that has not joined a cluster.
    #[must_use]
    pub fn is_none(self) -> bool {
        self == Self::NONE
    }
}

/// Formats the id as 32 hex digits.
impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl ShardId {
    /// The initial shard. It owns all keys until the cluster is sharded, and always stores the
    /// cluster-wide metadata.
    pub const FIRST: Self = Self(0);
    /// Used in messages that address a node instead of one of its shards.
    pub const NONE: Self = Self(u32::MAX);
}

impl LogIndex {
    /// Returns the next index.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_print_as_their_numbers_and_order_by_them() {
        assert_eq!(NodeId(7).to_string(), "7");
        assert_eq!(format!("{:>4}", ShardId(12)), "  12");
        assert!(LogIndex(2) < LogIndex(10));
        assert_eq!(LogIndex(2).next(), LogIndex(3));
        assert_eq!(Term::default(), Term(0));
        assert_eq!(Epoch::from(9), Epoch(9));
        assert_eq!(ClusterId([0xa5; 16]).to_string(), "a5".repeat(16));
        assert!(ClusterId::default().is_none() && !ClusterId([1; 16]).is_none());
    }
}
