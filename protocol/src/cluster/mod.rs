//! The node-to-node protocol. A message is an [`envelope`] (a fixed-size, checksummed header), a
//! head (the message's fields, encoded by [`wire`]) and a raw payload. The payload is never
//! re-encoded, so a follower's log holds the same bytes as the leader's.
//!
//! ```text
//! | envelope, 88 bytes | head, head_len bytes | payload, payload_len bytes |
//! ```
//!
//! Connections, certificates and timeouts belong to the transport.

pub mod artifacts;
pub mod deliveries;
pub mod envelope;
pub mod feed;
pub mod forward;
pub mod kinds;
pub mod message;
pub mod multi_batch;
pub mod pubsub;
pub mod read_index;
pub mod release;
pub mod wire;

pub use envelope::{Envelope, EnvelopeError, Kind};
pub use message::{Reply, Request};
