//! Tests whether any of many sets has a member, at a total cost that is linear in their sizes.

use std::collections::BTreeMap;

use cairn_protocol::fuel;
use cairn_store::hash::siphash13;

use super::hashes_and_sets::Members;
use crate::base::failure::Outcome;

/// The sets are indexed once they have been probed this often per member that they hold.
const PROBES_PER_MEMBER: u64 = 2;

/// A set or sorted set that is an input of a command.
pub(crate) trait Operand {
    fn len(&self) -> u64;
    fn contains(&self, member: &[u8]) -> Outcome<bool>;
    fn for_each_member(&self, visit: &mut dyn FnMut(&[u8])) -> Outcome;
}

/// A missing key is an empty set.
impl Operand for Option<Members<'_>> {
    fn len(&self) -> u64 {
        self.as_ref().map_or(0, Members::len)
    }

    fn contains(&self, member: &[u8]) -> Outcome<bool> {
        self.as_ref().map_or(Ok(false), |set| set.contains(member))
    }

    fn for_each_member(&self, visit: &mut dyn FnMut(&[u8])) -> Outcome {
        let Some(set) = self else { return Ok(()) };
        set.for_each(&mut |member, _| {
            visit(member);
            Ok(true)
        })
    }
}

/// Probes each set in turn, which needs no memory, until an index would have been cheaper.
pub(crate) struct AnyOf<'s, S> {
    sets: &'s [S],
    probes_left: u64,
    /// For the hash of each member, the first set that has a member with that hash.
    index: Option<BTreeMap<u64, usize>>,
}

fn hash(member: &[u8]) -> u64 {
    fuel::burn_bytes(member.len());
    siphash13(&[0, 0], member)
}

impl<'s, S: Operand> AnyOf<'s, S> {
    pub(crate) fn new(sets: &'s [S]) -> AnyOf<'s, S> {
        // Indexing would not save a probe with fewer sets.
        let probes_left = match sets.len() as u64 {
            ..=PROBES_PER_MEMBER => u64::MAX,
            _ => PROBES_PER_MEMBER * sets.iter().map(S::len).sum::<u64>(),
        };
        AnyOf { sets, probes_left, index: None }
    }

    /// Whether any of the first `count` sets has `member`.
    pub(crate) fn contains(&mut self, count: usize, member: &[u8]) -> Outcome<bool> {
        if self.probes_left == 0 && self.index.is_none() {
            self.index = Some(self.build_index()?);
        }
        let first = match &self.index {
            Some(index) => index.get(&hash(member)).map_or(count, |first| count.min(*first)),
            None => 0,
        };
        for set in &self.sets[first..count] {
            fuel::burn(1);
            self.probes_left = self.probes_left.saturating_sub(1);
            if set.contains(member)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn build_index(&self) -> Outcome<BTreeMap<u64, usize>> {
        const ENTRY_BYTES: usize = 32;
        fuel::need_memory(ENTRY_BYTES * self.sets.iter().map(S::len).sum::<u64>() as usize);
        let mut index = BTreeMap::new();
        for (number, set) in self.sets.iter().enumerate() {
            set.for_each_member(&mut |member| {
                index.entry(hash(member)).or_insert(number);
            })?;
        }
        Ok(index)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use super::*;

    struct Counted<'c>(BTreeSet<[u8; 4]>, &'c Cell<u64>);

    impl Operand for Counted<'_> {
        fn len(&self) -> u64 {
            self.0.len() as u64
        }

        fn contains(&self, member: &[u8]) -> Outcome<bool> {
            self.1.set(self.1.get() + 1);
            Ok(self.0.iter().any(|own| own == member))
        }

        fn for_each_member(&self, visit: &mut dyn FnMut(&[u8])) -> Outcome {
            self.0.iter().for_each(|member| visit(member));
            Ok(())
        }
    }

    #[test]
    fn a_union_of_many_sets_needs_few_probes_per_member() {
        let probes = Cell::new(0);
        // Each set shares half of its members with the previous one.
        let members = |set: u32| (5 * set..5 * set + 10).map(u32::to_be_bytes);
        let sets: Vec<_> = (0..1000).map(|set| Counted(members(set).collect(), &probes)).collect();
        let mut all = AnyOf::new(&sets);
        for set in 0..1000 {
            for (at, member) in members(set).enumerate() {
                let is_known = all.contains(set as usize, &member);
                assert_eq!(is_known.ok(), Some(set > 0 && at < 5), "member {at} of set {set}");
            }
        }
        assert!(probes.get() <= (PROBES_PER_MEMBER + 1) * 10_000, "{}", probes.get());
    }
}
