//! The connected clients, and their state at this node.

pub mod aggregate_cursors;
pub mod mapped_values;
pub mod outbox;
pub mod pause;
pub mod planned_failover;
pub mod quota_reservations;
pub mod rate_limit;
pub mod registry;
pub(crate) mod reported_role;
pub mod tenant_account;
pub mod tenant_account_registry;
pub mod transaction_queue;
pub mod wake_list;
