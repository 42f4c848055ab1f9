//! The observers of keys: watches, waiting clients, events, the record of use. None of it is replicated.

pub(crate) mod awaited;
pub(crate) mod events;
pub(crate) mod recency;
pub(crate) mod running;
pub(crate) mod watch;
