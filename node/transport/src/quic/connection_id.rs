//! Connection IDs, by which the kernel passes each packet on the peer port to its worker.
//!
//! The first worker's IDs are eight random bytes. It thus gets the packets of older builds, and the
//! stateless resets for its links, which look random. Other workers' IDs are [`WORKER_TAG`], the
//! worker's number, and eight random bytes. A caller selects the worker with its initial ID.
//!
//! quinn's default IDs are validated with a per-process key, so a restarted node would silently
//! drop packets for its old connections instead of resetting them.

use std::time::Duration;

use quinn::{ConnectionId, ConnectionIdGenerator};
use ring::rand::{SecureRandom, SystemRandom};

pub(super) const WORKER_TAG: [u8; 3] = *b"CRW";
const RANDOM_BYTES: usize = 8;
const TAGGED_BYTES: usize = WORKER_TAG.len() + 1 + RANDOM_BYTES;

/// Generates the IDs that lead to a worker.
pub(super) struct WorkerIds(pub usize);

impl WorkerIds {
    pub fn generate(&self) -> ConnectionId {
        let mut id = [0; TAGGED_BYTES];
        // If the system RNG failed, key generation would have failed already.
        let _ = SystemRandom::new().fill(&mut id);
        if self.0 > 0 || id.starts_with(&WORKER_TAG) {
            id[..WORKER_TAG.len()].copy_from_slice(&WORKER_TAG);
            id[WORKER_TAG.len()] = self.0 as u8;
        }
        ConnectionId::new(&id[..self.cid_len()])
    }
}

impl ConnectionIdGenerator for WorkerIds {
    fn generate_cid(&mut self) -> ConnectionId {
        self.generate()
    }

    fn cid_len(&self) -> usize {
        if self.0 == 0 { RANDOM_BYTES } else { TAGGED_BYTES }
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
