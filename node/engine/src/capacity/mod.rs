//! The leader's checks before proposing: space and time estimates, and the choice of keys to evict.

pub(crate) mod effort;
pub(crate) mod estimate;
pub(crate) mod eviction;
pub(crate) mod forecast;
pub(crate) mod speculation;
#[cfg(test)]
mod tests;
