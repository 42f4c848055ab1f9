//! Value types and encodings, each defined by one table row.

use crate::layout::pool::{ARTIFACTS, JSON, STREAMS};

/// The type of a value. The discriminants are part of the storage format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
// Stored as a byte. Wider in memory, so that `Meta` has no padding, which is slow to copy.
#[repr(u32)]
#[allow(missing_docs)]
pub enum Type {
    String = 0,
    List = 1,
    Set = 2,
    ZSet = 3,
    Hash = 4,
    Stream = 5,
    Json = 6,
    Artifact = 7,
    /// One of the types that modules add to Redis. The [`Encoding`] says which.
    Module = 8,
}

/// The trees of a value that is not inline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trees {
    /// None: its bytes are stored in chunks.
    None,
    /// A trie of names.
    Members,
    /// A trie of names, and their order by expiry time.
    Fields,
    /// A trie of names, and their order by score.
    Scored,
    /// A list.
    List,
    /// A list, a second list of named elements, and engine-defined metadata words.
    TwoLists,
}

/// One row per type, indexed by type number: its TYPE reply, the trees that store it, and the
/// `incompat` feature bit that a pool sets when it first stores that type.
const TYPES: [(Type, &str, Trees, u32); 9] = [
    (Type::String, "string", Trees::None, 0),
    (Type::List, "list", Trees::List, 0),
    (Type::Set, "set", Trees::Members, 0),
    (Type::ZSet, "zset", Trees::Scored, 0),
    (Type::Hash, "hash", Trees::Fields, 0),
    (Type::Stream, "stream", Trees::TwoLists, STREAMS),
    (Type::Json, "ReJSON-RL", Trees::List, JSON),
    (Type::Artifact, "artifact", Trees::None, ARTIFACTS),
    // Needs no feature bit: module values require engine version 4, which already sets one.
    (Type::Module, "module", Trees::TwoLists, 0),
];

impl Type {
    #[inline]
    pub(crate) fn from_u8(byte: u8) -> Option<Type> {
        TYPES.get(usize::from(byte)).map(|row| row.0)
    }

    /// The TYPE reply for a value with this encoding.
    pub fn name(self, encoding: Encoding) -> &'static str {
        match (self, encoding) {
            (Type::Module, Encoding::VectorSet) => "vectorset",
            (Type::Module, Encoding::Suggestions) => "trietype0",
            _ => TYPES[self as usize].1,
        }
    }

    #[inline]
    pub(crate) fn has_two_lists(self) -> bool {
        self.trees() == Trees::TwoLists
    }

    /// Returns the trees that store a large value of this type.
    #[inline]
    pub fn trees(self) -> Trees {
        TYPES[self as usize].2
    }

    #[inline]
    pub(crate) fn feature(self) -> u32 {
        TYPES[self as usize].3
    }
}

/// The encoding that OBJECT ENCODING reports. It is stored with the value, independently of the
/// actual representation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
#[allow(missing_docs)]
pub enum Encoding {
    Raw = 0,
    Int = 1,
    Embstr = 2,
    Listpack = 3,
    Quicklist = 4,
    Hashtable = 5,
    Intset = 6,
    Skiplist = 7,
    Stream = 8,
    ListpackEx = 9,
    VectorSet = 10,
    Suggestions = 11,
}

/// Indexed by encoding number.
const ENCODINGS: [(Encoding, &str); 12] = [
    (Encoding::Raw, "raw"),
    (Encoding::Int, "int"),
    (Encoding::Embstr, "embstr"),
    (Encoding::Listpack, "listpack"),
    (Encoding::Quicklist, "quicklist"),
    (Encoding::Hashtable, "hashtable"),
    (Encoding::Intset, "intset"),
    (Encoding::Skiplist, "skiplist"),
    (Encoding::Stream, "stream"),
    (Encoding::ListpackEx, "listpackex"),
    (Encoding::VectorSet, "raw"),
    (Encoding::Suggestions, "raw"),
];

impl Encoding {
    #[inline]
    pub(crate) fn from_u8(byte: u8) -> Option<Encoding> {
        ENCODINGS.get(usize::from(byte)).map(|row| row.0)
    }

    /// The OBJECT ENCODING reply.
    pub fn name(self) -> &'static str {
        ENCODINGS[self as usize].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_indexed_by_discriminant() {
        assert!(TYPES.iter().enumerate().all(|(at, row)| row.0 as usize == at));
        assert!(ENCODINGS.iter().enumerate().all(|(at, row)| row.0 as usize == at));
    }
}
