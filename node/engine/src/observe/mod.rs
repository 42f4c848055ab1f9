//! Key observers: watches, blocked clients, events and access metadata. None of this is replicated.

pub(crate) mod blocking_keys;
pub(crate) mod command_samples;
pub(crate) mod events;
pub(crate) mod key_versions;
pub(crate) mod recency;
pub(crate) mod running_script;
pub(crate) mod watch;
