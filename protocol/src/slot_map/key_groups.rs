//! Key groups: keys that one shard owns together, whatever their slots.
//!
//! A group changes only who owns a key, never its slot or its place in a pool. It takes its keys out
//! of each slot's unit, into a series of units of its own. A shard that learns of a group therefore
//! changes no data, and migration then gathers the series on one shard, or spreads it again.
//!
//! Keys with a hash tag never belong to a group, so they stay with their tag. The exception is the
//! *total* group, which has all keys of a database: it gathers them before the database becomes whole,
//! and spreads them when database 0 is sharded again.

use std::fmt::{self, Write};

use super::{ShardedDatabases, Unit, UnitRange};
use crate::slot::{SlotId, hash_tag, slot_of};

/// Maximum length of a pattern.
pub const PATTERN_BYTES_MAX: usize = 128;

/// The name of a key, or a prefix followed by `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyPattern(Box<[u8]>);

impl KeyPattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// Why it is not valid.
    pub fn new(text: &[u8]) -> Result<KeyPattern, String> {
        let pattern = KeyPattern(text.into());
        let fault = match pattern.stem() {
            [] => "has neither a name nor a prefix",
            _ if text.len() > PATTERN_BYTES_MAX => {
                &format!("is longer than {PATTERN_BYTES_MAX} bytes")
            }
            stem if stem.contains(&b'*') => "has a * before its end",
            _ if has_tag(text) => "has a hash tag, which keeps its keys together already",
            _ => return Ok(pattern),
        };
        Err(format!("the pattern '{pattern}' {fault}"))
    }

    /// Returns the pattern of a total group, which [`KeyPattern::new`] rejects.
    pub(super) fn total() -> KeyPattern {
        KeyPattern(Box::new(*b"*"))
    }

    fn is_total(&self) -> bool {
        self.stem().is_empty()
    }

    /// Returns the pattern as it was given.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the key's name, unless the pattern is a prefix.
    #[must_use]
    pub fn name(&self) -> Option<&[u8]> {
        (!self.0.ends_with(b"*")).then_some(&self.0)
    }

    #[inline]
    fn stem(&self) -> &[u8] {
        self.0.strip_suffix(b"*").unwrap_or(&self.0)
    }

    /// Whether the pattern matches a key. Only that of a total group matches one with a hash tag.
    #[must_use]
    #[inline]
    pub fn matches(&self, key: &[u8]) -> bool {
        self.name().map_or_else(|| key.starts_with(self.stem()), |name| name == key)
            && (self.is_total() || !has_tag(key))
    }

    /// Whether it matches all keys that `other` does.
    #[must_use]
    pub fn includes(&self, other: &KeyPattern) -> bool {
        self == other || self.name().is_none() && other.stem().starts_with(self.stem())
    }

    /// Whether a key can match both.
    #[must_use]
    pub fn overlaps(&self, other: &KeyPattern) -> bool {
        self.includes(other) || other.includes(self)
    }

    /// Returns the pattern as one word, in hexadecimal.
    #[must_use]
    pub fn encode(&self) -> String {
        self.0.iter().fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        })
    }

    /// Reverses [`KeyPattern::encode`].
    #[must_use]
    pub fn decode(word: &str) -> Option<KeyPattern> {
        let byte = |at| u8::from_str_radix(word.get(at..at + 2)?, 16).ok();
        let text = (0..word.len()).step_by(2).map(byte).collect::<Option<Vec<u8>>>()?;
        if text == b"*" { Some(KeyPattern::total()) } else { KeyPattern::new(&text).ok() }
    }
}

impl fmt::Display for KeyPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(f)
    }
}

/// Sorts patterns, and drops those that another includes.
pub(super) fn without_redundant(mut patterns: Vec<KeyPattern>) -> Vec<KeyPattern> {
    patterns.sort_unstable();
    patterns.dedup();
    let is_needed = |it: &&KeyPattern| !patterns.iter().any(|by| by != *it && by.includes(it));
    patterns.iter().filter(is_needed).cloned().collect()
}

/// Whether a key has a hash tag.
#[must_use]
#[inline]
pub fn has_tag(key: &[u8]) -> bool {
    hash_tag(key).len() < key.len()
}

/// A key group. While a group grows, its new keys are a second one with the same anchor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyGroup {
    /// The [series](Unit::series) of its units, which also names its database.
    pub series: u8,
    /// The [revision](KeyGroups::revision) that added it. Tells it from an earlier user of the series.
    pub since: u64,
    /// The group is assigned to the owner of this slot, and so follows every resharding.
    pub anchor: SlotId,
    /// No operator asked for it, so the cluster may remove it.
    pub is_learned: bool,
    /// Its keys are returning to the owners of their slots.
    pub is_leaving: bool,
    /// Its keys.
    pub patterns: Vec<KeyPattern>,
}

impl KeyGroup {
    /// Returns its units.
    #[must_use]
    pub fn units(&self) -> UnitRange {
        UnitRange::of_series(self.series)
    }

    /// Returns its database.
    #[must_use]
    #[inline]
    pub fn db(&self) -> u64 {
        Unit::of_series(self.series, SlotId::default()).db()
    }

    /// Whether it has all keys of its database that no older group has.
    #[must_use]
    pub fn is_total(&self) -> bool {
        self.patterns.first().is_some_and(KeyPattern::is_total)
    }

    /// Returns the group with the patterns of `other` too.
    #[must_use]
    pub fn united(self, other: KeyGroup) -> KeyGroup {
        KeyGroup { patterns: without_redundant([self.patterns, other.patterns].concat()), ..self }
    }

    /// Whether any of its keys can be in `slot`.
    #[must_use]
    pub fn may_have_keys_in(&self, slot: SlotId) -> bool {
        self.patterns.iter().any(|it| it.name().is_none_or(|name| slot_of(name) == slot))
    }
}

/// The key groups of all databases, and the databases that were made whole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyGroups {
    revision: u64,
    /// Oldest first, so that a new pattern takes no keys from an earlier one.
    groups: Vec<KeyGroup>,
    /// The patterns' first bytes, modulo 64. Spares most other keys the comparisons.
    first_bytes: u64,
    /// A bit for each database that was made whole, and not sharded since. A shard ignores a late
    /// message that calls it sharded.
    whole: u16,
}

impl KeyGroups {
    /// The state of a cluster that never had a group.
    pub const NONE: KeyGroups =
        KeyGroups { revision: 0, groups: Vec::new(), first_bytes: 0, whole: 0 };

    /// Returns a number that increases with each change. Changes happen only between migrations,
    /// and two shards exchange keys only at the same revision.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns all groups.
    #[must_use]
    pub fn all(&self) -> &[KeyGroup] {
        &self.groups
    }

    /// Iterates over a database's groups.
    pub fn of(&self, db: u64) -> impl Iterator<Item = &KeyGroup> + Clone {
        self.groups.iter().filter(move |group| group.db() == db)
    }

    /// Whether a database has any.
    #[must_use]
    #[inline]
    pub fn has_any(&self, db: u64) -> bool {
        self.of(db).next().is_some()
    }

    /// Returns a database's total group.
    #[must_use]
    pub fn total(&self, db: u64) -> Option<&KeyGroup> {
        self.of(db).find(|group| group.is_total())
    }

    /// Returns the series that has those keys of a sharded database which match no other pattern.
    #[must_use]
    pub fn main_series(&self, db: u64) -> u8 {
        self.total(db).map_or(db as u8, |group| group.series)
    }

    /// Whether one of the databases 0 to 15 was made whole, and not sharded since.
    #[must_use]
    pub fn is_made_whole(&self, db: u64) -> bool {
        self.whole >> db & 1 == 1
    }

    /// Changes that, as part of a new revision.
    pub(super) fn set_made_whole(&mut self, db: u64, is_whole: bool) {
        self.whole = self.whole & !(1 << db) | u16::from(is_whole) << db;
    }

    /// Returns the unit of a key.
    #[must_use]
    #[inline]
    pub fn unit_of(&self, sharded: ShardedDatabases, db: u64, key: &[u8]) -> Unit {
        if !sharded.contains(db) {
            return Unit::of_family(db);
        }
        let may_match = self.first_bytes >> (key.first().unwrap_or(&0) % 64) & 1 == 1;
        let group = if may_match { self.group_of(db, key) } else { None };
        Unit::of_series(group.map_or(db as u8, |group| group.series), slot_of(key))
    }

    /// Returns the group of a key.
    #[must_use]
    #[inline(never)]
    pub fn group_of(&self, db: u64, key: &[u8]) -> Option<&KeyGroup> {
        self.of(db).find(|group| group.patterns.iter().any(|pattern| pattern.matches(key)))
    }

    /// Whether a unit can hold keys of its database. Most units of a group of names cannot, and a
    /// total group leaves none to the slots.
    #[must_use]
    pub fn may_have_keys(&self, unit: Unit) -> bool {
        match self.groups.iter().find(|group| group.series == unit.series()) {
            Some(group) => unit.as_slot().is_some_and(|slot| group.may_have_keys_in(slot)),
            None => self.total(unit.db()).is_none(),
        }
    }

    /// Changes the groups, and starts a new revision, which `change` is given.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut Vec<KeyGroup>, u64)) {
        self.revision += 1;
        change(&mut self.groups, self.revision);
        self.index();
    }

    fn index(&mut self) {
        let patterns = self.groups.iter().flat_map(|group| &group.patterns);
        let bits = |it: &KeyPattern| it.stem().first().map_or(u64::MAX, |byte| 1 << (byte % 64));
        self.first_bytes = patterns.fold(0, |all, pattern| all | bits(pattern));
    }

    /// Encodes the groups as lines of a shard map.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = String::new();
        // Writing to a string does not fail.
        if self.revision > 0 {
            let _ = writeln!(text, "groups {}", self.revision);
        }
        if self.whole > 0 {
            let _ = writeln!(text, "whole {}", self.whole);
        }
        for KeyGroup { series, since, anchor, is_learned, is_leaving, patterns } in &self.groups {
            let patterns = patterns.iter().map(KeyPattern::encode).collect::<Vec<_>>().join(" ");
            let _ = writeln!(
                text,
                "group {series} {since} {anchor} {is_learned} {is_leaving} {patterns}"
            );
        }
        text
    }

    /// Reverses [`KeyGroups::encode`].
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<KeyGroups> {
        let (mut groups, mut lines) = (KeyGroups::NONE, std::str::from_utf8(text).ok()?.lines());
        lines.try_for_each(|line| groups.read_line(line)).map(|()| groups)
    }

    pub(super) fn read_line(&mut self, line: &str) -> Option<()> {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["groups", revision] => self.revision = revision.parse().ok()?,
            ["whole", bits] => self.whole = bits.parse().ok()?,
            ["group", series, since, anchor, is_learned, is_leaving, ref patterns @ ..] => {
                let group = KeyGroup {
                    series: series.parse().ok()?,
                    since: since.parse().ok()?,
                    anchor: SlotId::new(anchor.parse().ok()?)?,
                    is_learned: is_learned.parse().ok()?,
                    is_leaving: is_leaving.parse().ok()?,
                    patterns: patterns
                        .iter()
                        .map(|it| KeyPattern::decode(it))
                        .collect::<Option<_>>()?,
                };
                self.groups.push(Some(group).filter(|it| it.units().first.is_grouped())?);
                self.index();
            }
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> KeyPattern {
        KeyPattern::new(text.as_bytes()).expect(text)
    }

    #[test]
    fn patterns_match_names_and_prefixes_without_tags() {
        for (text, key, wanted) in [
            ("rq:*", "rq:", true),
            ("rq:*", "rq:job:1", true),
            ("rq:*", "rq", false),
            ("rq:*", "rq:{a}", false),
            ("rq:*", "rq:{}", true),
            ("celery", "celery", true),
            ("celery", "celery-task", false),
        ] {
            assert_eq!(pattern(text).matches(key.as_bytes()), wanted, "{text} and {key}");
        }
        assert!(pattern("a*").includes(&pattern("ab*")) && pattern("a").overlaps(&pattern("a*")));
        assert!(!pattern("a").includes(&pattern("a*")) && !pattern("a").overlaps(&pattern("ab*")));
        for text in ["", "*", "a*b", "a**", "{a}*", &"a".repeat(PATTERN_BYTES_MAX + 1)] {
            assert!(KeyPattern::new(text.as_bytes()).is_err(), "{text}");
        }
        let binary = pattern("celery\x06\x16 3\n");
        assert_eq!(KeyPattern::decode(&binary.encode()), Some(binary));
        assert_eq!(KeyPattern::decode("616"), None);
    }
}
