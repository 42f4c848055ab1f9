//! The leader's checks before proposing: space and time estimates, and the choice of keys to evict.

pub(crate) mod effort;
pub(crate) mod eviction;
pub(crate) mod limit_forecast;
pub(crate) mod space_estimate;
pub(crate) mod speculation;
#[cfg(test)]
mod tests;
mod unit_sizes;
