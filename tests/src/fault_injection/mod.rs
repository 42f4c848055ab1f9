//! Fault injection with real processes: nodes in separate network namespaces, a programmable switch
//! between them, clients on all nodes, and checkers.
//!
//! [`namespaces`] creates the networks, [`switch`] forwards peer traffic, [`clients`] record a
//! history, and [`faults`] are injected meanwhile. [`scenario`] ties these together and checks that
//! the history is linearizable, no acknowledged write is lost, no minority acknowledges anything,
//! and replicas converge. With several shards, [`shard_map_check`] checks that each slot has one owner in
//! every map revision, and [`sharding_checks`] checks the pools.
//!
//! [`tenants`] is a separate rig on loopback, which checks indexes, databases and artifacts against
//! a model.

pub mod clients;
pub mod faults;
mod minority_check;
pub mod namespaces;
pub mod scenario;
pub mod shard_map_check;
pub mod sharding_checks;
pub mod switch;
pub mod tenants;
mod transaction_clients;
