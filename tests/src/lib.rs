//! Who doubts: harness, models, end-to-end, crash, chaos, benches.
//!
//! What lives here is shared by the test binaries and the benches, bottom up: [`rng`] (numbers from
//! a seed), [`resp`] (a blocking client that knows nothing of Cairn's own codec, so that it can
//! judge it), [`process`] (what the kernel says of a process), [`scratch`] (directories on each
//! medium), [`mount`] (file systems of a test's own), [`tools`] (programs that may be missing),
//! [`authority`] (certificates), [`pools`] (what stopped nodes hold), [`ports`] (for servers that start again where they were), [`node`] (a
//! `cairn` process), [`balancer`] (one address for several servers), [`wall_clock`] (nodes whose machine's clock is off),
//! [`writers`] (load that knows what a crash may leave of it), [`peer`] (a Redis or Valkey process),
//! [`bench`] (loading, medians, tables), [`moment`] (writers whose data tell of one moment), [`load`] (many connections at once, measured), [`queues`] (clients that wait for elements, and who got what), [`soak`]
//! (the long run against a model), [`http`] (the console's port), [`browser`] (pages as people see them),
//! [`history`] (what clients did and saw), [`linearize`] (the judge
//! of it), [`rig`] (clusters in network namespaces under fault, judged by it), [`generate`] (commands from a seed).
//!
//! It knows the server only as a process. What links the server lies in `tests/sim`.
#![forbid(unsafe_code)]

pub mod artifacts;
pub mod authority;
pub mod balancer;
pub mod bench;
pub mod browser;
pub mod cluster;
pub mod full_cache;
pub mod generate;
pub mod history;
pub mod hot_keys;
pub mod http;
pub mod linearize;
pub mod load;
pub mod local;
pub mod moment;
pub mod mount;
pub mod node;
pub mod node_log;
pub mod peer;
pub mod pools;
pub mod ports;
pub mod process;
pub mod queues;
pub mod resp;
pub mod rig;
pub mod rng;
pub mod scratch;
pub mod soak;
pub mod tools;
pub mod wall_clock;
pub mod writers;
