//! A leader's checks before it proposes: the room and the time that operations take, and which keys to evict.

pub(crate) mod effort;
pub(crate) mod estimate;
pub(crate) mod eviction;
pub(crate) mod margin;
#[cfg(test)]
mod tests;
pub(crate) mod trial;
