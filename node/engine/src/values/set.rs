//! The reported encoding of sets.
//!
//! As in Redis 7.2, a small set of integers is an `intset`, a small set of short members a
//! `listpack`, and any other a `hashtable`. Conversions are one-way. The actual storage is
//! independent of that: see [`members`](super::hashes_and_sets).

use cairn_protocol::number::parse_i64;
use cairn_store::Encoding;

use super::encoding_limits::SetLimits;
use super::hashes_and_sets::{EditError, MembersEdit};

/// Returns the initial encoding for a new set of `count` members, starting with `first`.
pub(crate) fn encoding_for(limits: SetLimits, first: &[u8], count: u64) -> Encoding {
    if count <= limits.intset_entries && parse_i64(first).is_some() {
        Encoding::Intset
    } else if count <= limits.listpack.entries {
        Encoding::Listpack
    } else {
        Encoding::Hashtable
    }
}

/// Returns whether adding `count` members at once forces `hashtable`, even if they already exist.
pub(crate) fn is_too_small_for(limits: SetLimits, encoding: Encoding, count: u64) -> bool {
    match encoding {
        Encoding::Intset => count > limits.intset_entries,
        Encoding::Listpack => count > limits.listpack.entries,
        _ => false,
    }
}

/// Returns the encoding after adding `member`, which brings the set to `len` members.
#[inline]
pub(crate) fn encoding_with(
    limits: SetLimits,
    encoding: Encoding,
    member: &[u8],
    len: u64,
) -> Encoding {
    match encoding {
        Encoding::Intset if parse_i64(member).is_some() => {
            if len <= limits.intset_entries {
                encoding
            } else {
                Encoding::Hashtable
            }
        }
        Encoding::Intset | Encoding::Listpack => {
            let fits = len <= limits.listpack.entries && !limits.listpack.is_long(member);
            if fits { Encoding::Listpack } else { Encoding::Hashtable }
        }
        larger => larger,
    }
}

/// Returns the encoding of a set with `members`, which is independent of insertion order.
pub(crate) fn encoding_of<'m>(
    limits: SetLimits,
    members: impl Iterator<Item = &'m [u8]>,
) -> Encoding {
    members.zip(1..).fold(Encoding::Intset, |encoding, (member, len)| {
        encoding_with(limits, encoding, member, len)
    })
}

/// Adds a member, and returns whether it is new.
#[inline]
pub(crate) fn add(
    limits: SetLimits,
    set: &mut MembersEdit<'_, '_>,
    member: &[u8],
) -> Result<bool, EditError> {
    let added = set.put(member, b"")?;
    if added {
        let (before, len) = (set.encoding(), set.len());
        let after = encoding_with(limits, before, member, len);
        if after != before {
            set.set_encoding(after);
        }
    }
    Ok(added)
}

#[cfg(test)]
mod tests {
    use super::super::encoding_limits::Limits;
    use super::*;

    #[test]
    fn encodings_depend_on_what_is_in_a_set_not_on_its_order() {
        let numbers = |n: i64| (0..n).map(|n| n.to_string()).collect::<Vec<_>>();
        let words = |n: i64| (0..n).map(|n| format!("w{n}")).collect::<Vec<_>>();
        let mixed = |n, w| [numbers(n), words(w)].concat();
        let rows = [
            (numbers(512), Encoding::Intset),
            (numbers(513), Encoding::Hashtable),
            (words(128), Encoding::Listpack),
            (words(129), Encoding::Hashtable),
            (mixed(127, 1), Encoding::Listpack),
            (mixed(128, 1), Encoding::Hashtable),
            (mixed(300, 1), Encoding::Hashtable),
            (vec!["x".repeat(64)], Encoding::Listpack),
            (vec!["x".repeat(65)], Encoding::Hashtable),
            (vec!["01".to_owned()], Encoding::Listpack),
        ];
        let limits = Limits::defaults().set();
        for (members, wanted) in rows {
            let (first, len) = (&members[0], members.len());
            let forward = members.iter().map(String::as_bytes);
            assert_eq!(encoding_of(limits, forward.clone()), wanted, "{len} from {first}");
            assert_eq!(encoding_of(limits, forward.rev()), wanted, "{len} to {first}");
        }
    }
}
