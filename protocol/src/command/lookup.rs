//! Case-insensitive command lookup by name: one hash probe, no allocation.

use super::id::CommandId;
use super::spec::Spec;
use super::table::TABLE;

/// Hash table size: a power of two and several times the row count, to keep probes short.
const BUCKETS: usize = 4096;
const EMPTY: u16 = u16::MAX;

/// Open addressing by [`hash`] of parent and short name; entries are row indexes.
static INDEX: [u16; BUCKETS] = index();

/// Each row's short name, prepared for comparison.
static NAMES: [Name; TABLE.len()] = {
    let (mut names, mut row) = ([Name::of(b""); TABLE.len()], 0);
    while row < names.len() {
        names[row] = Name::of(TABLE[row].short_name().as_bytes());
        row += 1;
    }
    names
};

/// A lowercase name.
#[derive(Clone, Copy)]
struct Name {
    text: &'static [u8],
    /// Its [`ends`], and the case bits of the letters in them.
    ends: (u64, u64),
    case_bits: (u64, u64),
}

impl Name {
    const fn of(text: &'static [u8]) -> Name {
        const fn case_bits(word: u64) -> u64 {
            let mut upper = word.to_le_bytes();
            upper.make_ascii_uppercase();
            word ^ u64::from_le_bytes(upper)
        }
        let ends = ends(text);
        Name { text, ends, case_bits: (case_bits(ends.0), case_bits(ends.1)) }
    }

    /// Compares with `name`, ignoring case. The ends cover all of a name of up to 16 bytes.
    #[inline(always)]
    fn matches(&self, name: &[u8], (front, back): (u64, u64)) -> bool {
        self.text.len() == name.len()
            && (front | self.case_bits.0, back | self.case_bits.1) == self.ends
            && (name.len() <= 16 || self.text.eq_ignore_ascii_case(name))
    }
}

/// Looks up a top-level command by name. Finds containers, but not their subcommands.
#[must_use]
#[inline(always)]
pub fn lookup(name: &[u8]) -> Option<&'static Spec> {
    find(None, name)
}

/// Looks up a subcommand of `container`.
#[must_use]
pub fn lookup_subcommand(container: CommandId, name: &[u8]) -> Option<&'static Spec> {
    find(Some(container), name)
}

/// Looks up a command by its full name, such as `config|set`.
#[must_use]
pub fn lookup_full(name: &[u8]) -> Option<&'static Spec> {
    match memchr::memchr(b'|', name) {
        None => lookup(name),
        Some(separator) => {
            lookup_subcommand(lookup(&name[..separator])?.id, &name[separator + 1..])
        }
    }
}

#[inline(always)]
fn find(parent: Option<CommandId>, name: &[u8]) -> Option<&'static Spec> {
    let ends = ends(name);
    let mut bucket = hash(parent, name.len(), ends);
    loop {
        let entry = INDEX[bucket % BUCKETS];
        if entry == EMPTY {
            return None;
        }
        let spec = &TABLE[usize::from(entry)];
        if spec.parent == parent && NAMES[usize::from(entry)].matches(name, ends) {
            return Some(spec);
        }
        bucket += 1;
    }
}

/// Hashes the parent, the length, and the first and last bytes with the case bit set. This
/// distinguishes the table's names and takes constant time.
#[inline]
const fn hash(parent: Option<CommandId>, len: usize, (front, back): (u64, u64)) -> usize {
    let seed = match parent {
        None => 0,
        Some(id) => id.number() as u64,
    };
    const CASE_BITS: u64 = 0x2020_2020_2020_2020;
    let mixed = ((front | CASE_BITS) ^ seed.rotate_left(48))
        .wrapping_add((back | CASE_BITS).rotate_left(29))
        .wrapping_add(len as u64)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> (u64::BITS - BUCKETS.ilog2())) as usize
}

/// Returns up to eight bytes from each end of `name`. They overlap in short names.
#[inline]
const fn ends(name: &[u8]) -> (u64, u64) {
    if let (Some(front), Some(back)) = (name.first_chunk(), name.last_chunk()) {
        return (u64::from_le_bytes(*front), u64::from_le_bytes(*back));
    }
    if let (Some(front), Some(back)) = (name.first_chunk(), name.last_chunk()) {
        return (u32::from_le_bytes(*front) as u64, u32::from_le_bytes(*back) as u64);
    }
    match name {
        [] => (0, 0),
        [first, .., last] => (*first as u64, (name[name.len() / 2] as u64) << 8 | *last as u64),
        [only] => (*only as u64, *only as u64),
    }
}

const fn index() -> [u16; BUCKETS] {
    assert!(TABLE.len() * 4 < BUCKETS, "double BUCKETS");
    let mut index = [EMPTY; BUCKETS];
    let mut i = 0;
    while i < TABLE.len() {
        if !TABLE[i].is_internal() {
            let mut bucket = hash(TABLE[i].parent, NAMES[i].text.len(), NAMES[i].ends);
            while index[bucket % BUCKETS] != EMPTY {
                bucket += 1;
            }
            index[bucket % BUCKETS] = i as u16;
        }
        i += 1;
    }
    index
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_matches_only_if_it_changes_a_letters_case() {
        for name in &NAMES {
            for bit in 0..8 * name.text.len() {
                let mut other = name.text.to_vec();
                other[bit / 8] ^= 1 << (bit % 8);
                let is_equal = name.text.eq_ignore_ascii_case(&other);
                assert_eq!(
                    name.matches(&other, ends(&other)),
                    is_equal,
                    "{}",
                    other.escape_ascii()
                );
            }
        }
    }

    #[test]
    fn every_public_name_is_found_in_any_case() {
        for spec in TABLE.iter().filter(|s| !s.is_internal()) {
            let upper = spec.name.to_ascii_uppercase();
            assert_eq!(lookup_full(spec.name.as_bytes()).map(|s| s.id), Some(spec.id));
            assert_eq!(lookup_full(upper.as_bytes()).map(|s| s.id), Some(spec.id));
        }
    }

    #[test]
    fn other_names_are_not_found() {
        let names: [&[u8]; 9] = [
            b"",
            b"g",
            b"gets",
            b"config|",
            b"config|nosuch",
            b"_stage",
            b"_reclaim",
            b"G\0T",
            &[b'x'; 100_000],
        ];
        for name in names {
            assert!(lookup_full(name).is_none(), "{}", name.escape_ascii());
        }
        assert!(lookup(b"config|set").is_none(), "a subcommand is no command");
        assert!(lookup(b"set\x00").is_none());
        // `|0x20` maps these onto letters for hashing; the comparison must tell them apart.
        assert!(lookup(b"\x47\x45\x74").is_some());
        assert!(lookup(b"G\x05T").is_none());
    }

    #[test]
    fn probes_stay_short() {
        let longest = TABLE
            .iter()
            .filter(|s| !s.is_internal())
            .map(|s| {
                let name = s.short_name().as_bytes();
                let start = hash(s.parent, name.len(), ends(name));
                let entry = |n: usize| INDEX[(start + n) % BUCKETS];
                (0..).take_while(|&n| TABLE[usize::from(entry(n))].id != s.id).count()
            })
            .max();
        assert!(longest <= Some(3), "{longest:?}");
    }
}
