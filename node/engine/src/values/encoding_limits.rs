//! Redis's thresholds for reported encodings, and its node size for approximate stream trimming.
//!
//! Replicas must report the same encodings, so these settings are replicated: they are stored in
//! the shard's root and changed through the log. As in Redis, changing them does not convert
//! existing values.

use cairn_store::View;

/// The type of a limit's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitKind {
    /// A number of elements.
    Count,
    /// A number of bytes.
    Bytes,
    /// `list-max-listpack-size`: elements, or -1 to -5 for 4 to 64 KiB.
    Size,
    /// `list-compress-depth`, which has no effect here.
    Depth,
}

/// The definition of a configurable limit.
#[derive(Debug)]
pub struct Limit {
    /// The Redis configuration parameter.
    pub name: &'static str,
    /// The parameter's older name, if any.
    pub alias: Option<&'static str>,
    /// Redis 7.2's default.
    pub default: i64,
    /// The type of the value.
    pub kind: LimitKind,
}

const fn limit(
    name: &'static str,
    alias: Option<&'static str>,
    default: i64,
    kind: LimitKind,
) -> Limit {
    Limit { name, alias, default, kind }
}

/// All limits. The index is the setting's number in the root, so new ones must be appended.
pub static LIMITS: [Limit; 10] = [
    limit("hash-max-listpack-entries", Some("hash-max-ziplist-entries"), 512, LimitKind::Count),
    limit("hash-max-listpack-value", Some("hash-max-ziplist-value"), 64, LimitKind::Bytes),
    limit("set-max-intset-entries", None, 512, LimitKind::Count),
    limit("set-max-listpack-entries", None, 128, LimitKind::Count),
    limit("set-max-listpack-value", None, 64, LimitKind::Bytes),
    limit("zset-max-listpack-entries", Some("zset-max-ziplist-entries"), 128, LimitKind::Count),
    limit("zset-max-listpack-value", Some("zset-max-ziplist-value"), 64, LimitKind::Bytes),
    limit("list-max-listpack-size", Some("list-max-ziplist-size"), -2, LimitKind::Size),
    limit("list-compress-depth", None, 0, LimitKind::Depth),
    limit("stream-node-max-entries", None, 100, LimitKind::Count),
];

/// Index of the first limit that older builds do not know. The cluster may include such builds
/// until `_FILLLIMIT` is committed.
pub const FIRST_LATE_LIMIT: usize = 9;

/// The size limits of the listpack encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListpackLimit {
    /// Maximum number of entries.
    pub(crate) entries: u64,
    /// Maximum length of an entry.
    pub(crate) value_bytes: u64,
}

impl ListpackLimit {
    /// Returns whether `text` is too long for a listpack.
    #[inline]
    pub(crate) fn is_long(self, text: &[u8]) -> bool {
        text.len() as u64 > self.value_bytes
    }
}

/// A list that exceeds either limit becomes a quicklist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListLimit {
    pub(crate) bytes: u64,
    pub(crate) elements: u64,
}

impl ListLimit {
    /// Returns the limit for converting a quicklist back to a listpack: half the size. With a count
    /// limit, bytes are ignored.
    #[inline]
    pub(crate) fn shrunk(self) -> ListLimit {
        let by_count = self.elements != u64::MAX;
        ListLimit {
            bytes: if by_count { u64::MAX } else { self.bytes / 2 },
            elements: self.elements / 2,
        }
    }
}

/// The encoding limits of sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SetLimits {
    /// Maximum number of members of an intset.
    pub(crate) intset_entries: u64,
    /// The thresholds above which a set becomes a hashtable.
    pub(crate) listpack: ListpackLimit,
}

/// The current values of all limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits([i64; LIMITS.len()]);

impl Limits {
    /// Reads the shard's limits.
    pub fn of(view: &View<'_>) -> Limits {
        Limits(std::array::from_fn(|number| {
            view.setting(number).map_or(LIMITS[number].default, |value| value as i64)
        }))
    }

    /// Returns Redis 7.2's defaults.
    pub fn defaults() -> Limits {
        Limits(LIMITS.each_ref().map(|limit| limit.default))
    }

    /// Returns the value of limit `number`.
    pub fn get(&self, number: usize) -> Option<i64> {
        self.0.get(number).copied()
    }

    fn listpack(&self, first: usize) -> ListpackLimit {
        ListpackLimit { entries: self.0[first] as u64, value_bytes: self.0[first + 1] as u64 }
    }

    /// Returns the thresholds above which a hash becomes a hashtable.
    #[inline]
    pub(crate) fn hash(&self) -> ListpackLimit {
        self.listpack(0)
    }

    /// Returns the encoding limits of sets.
    #[inline]
    pub(crate) fn set(&self) -> SetLimits {
        SetLimits { intset_entries: self.0[2] as u64, listpack: self.listpack(3) }
    }

    /// Returns the thresholds above which a sorted set becomes a skiplist.
    #[inline]
    pub(crate) fn zset(&self) -> ListpackLimit {
        self.listpack(5)
    }

    /// Returns the listpack limit for lists. See Redis's `quicklistNodeLimit`, and
    /// `quicklistNodeExceedsLimit` for count limits.
    #[inline]
    pub(crate) fn list(&self) -> ListLimit {
        match self.0[7] {
            count @ 0.. => ListLimit { bytes: 8 << 10, elements: count.max(1) as u64 },
            size => {
                let bytes = 2 << 10 << size.saturating_neg().min(5);
                ListLimit { bytes, elements: u64::MAX }
            }
        }
    }
}

/// Returns the entries per Redis stream node. A `~` trim leaves less than one extra node. With a
/// setting of 0 Redis limits nodes by bytes; this uses the default count.
pub(crate) fn stream_node(view: &View<'_>) -> u64 {
    match view.setting(FIRST_LATE_LIMIT) {
        None | Some(0) => LIMITS[FIRST_LATE_LIMIT].default as u64,
        Some(entries) => entries,
    }
}

/// Returns the stored form of `value`, or `None` if it is the default. `number` must be an index
/// into [`LIMITS`].
pub(crate) fn stored_value(number: usize, value: i64) -> Option<u64> {
    let is_default = LIMITS.get(number).is_some_and(|limit| limit.default == value);
    (!is_default).then_some(value as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_limited_by_bytes_or_by_count() {
        let limit = |size| {
            let mut limits = Limits::defaults();
            limits.0[7] = size;
            limits.list()
        };
        assert_eq!(Limits::defaults().list(), limit(-2));
        let rows = [(-1, 4), (-2, 8), (-3, 16), (-4, 32), (-5, 64), (-6, 64), (i64::MIN, 64)];
        for (size, kib) in rows {
            assert_eq!(limit(size), ListLimit { bytes: kib << 10, elements: u64::MAX }, "{size}");
            assert_eq!(limit(size).shrunk().bytes, kib << 9, "{size}");
        }
        for (size, elements) in [(0, 1), (1, 1), (100, 100)] {
            assert_eq!(limit(size), ListLimit { bytes: 8 << 10, elements }, "{size}");
            let shrunk = ListLimit { bytes: u64::MAX, elements: elements / 2 };
            assert_eq!(limit(size).shrunk(), shrunk, "{size}");
        }
    }
}
