//! What changing a collection takes of the pool at most, told before it is done.
//!
//! An operation copies each node once, however many elements it leads to, so that many changes of one
//! collection take far less than as many of different ones.

use crate::alloc::room::Demand;
use crate::blob::Type;
use crate::keyspace::Ways;
use crate::layout::pool::{btree, list as layout, trie};
use crate::list;
use crate::pool::Store;

/// A trie's leaf and its directory, copied; what the leaf splits into, and the directory at twice its
/// size; the directory above.
const TRIE_WAY_BYTES: u64 = (2 * trie::LEAF_LEN + 3 * trie::directory_len(trie::K_MAX)) as u64;
/// A node of an order and the one above it, copied and split, where a score was and where it comes.
const ORDER_WAY_BYTES: u64 = 2 * 4 * btree::NODE_LEN as u64;
/// The nodes above those, which all ways share.
const SHARED_BYTES: u64 = 4 << 10;
/// A member's share of all nodes of a trie, and of an order, however sparsely they are filled.
const TRIE_SHARE_BYTES: u64 = 60;
const ORDER_SHARE_BYTES: u64 = 60;
/// A field's share of all nodes of its hash's deadlines, half full.
const DEADLINE_SHARE_BYTES: u64 = 80;
/// The ways in the expiry tree to where a hash stood and to where it will, and what leads to both.
const EXPIRY_WAY_BYTES: u64 = 12 * btree::NODE_LEN as u64;
/// What small collections may take beyond their members' shares.
const FEW_BYTES: u64 = 2 << 10;
/// The chunks at a place of a list that are copied, split or joined there, and the way to them.
const PLACE_BYTES: u64 = (6 * layout::LEN + 8 * btree::NODE_LEN) as u64;

/// A chunk with a name that is copied and split, and its share of the nodes above.
const NAME_PLACE_BYTES: u64 = (3 * layout::LEN + btree::NODE_LEN) as u64;

impl Store {
    /// What the ways to `count` members take that come, go or change in a hash, a set or a sorted set
    /// of `len`.
    pub fn demand_of_members(ty: Type, len: u64, count: u64) -> Demand {
        let (way, share) = match ty {
            Type::ZSet => (TRIE_WAY_BYTES + ORDER_WAY_BYTES, TRIE_SHARE_BYTES + ORDER_SHARE_BYTES),
            _ => (TRIE_WAY_BYTES, TRIE_SHARE_BYTES),
        };
        let all = len
            .saturating_mul(2)
            .saturating_add(count)
            .saturating_mul(share)
            .saturating_add(FEW_BYTES);
        Demand::of_nodes(all.min(count.saturating_mul(way).saturating_add(SHARED_BYTES)))
    }

    /// What more the ways to `count` fields take where these have deadlines, get some or lose them, in a
    /// hash of `len`; that to the hash in the expiry tree included.
    pub fn demand_of_deadlines(len: u64, count: u64) -> Demand {
        let all = len.saturating_add(count).saturating_mul(DEADLINE_SHARE_BYTES);
        let all = all.saturating_add(FEW_BYTES);
        let ways = count.saturating_mul(ORDER_WAY_BYTES).saturating_add(SHARED_BYTES);
        Demand::of_nodes(all.min(ways).saturating_add(EXPIRY_WAY_BYTES))
    }

    /// What changing a list at so many places takes, beside new elements' own blocks; its elements
    /// count as `bytes`.
    pub fn demand_of_places(bytes: u64, places: u64) -> Demand {
        // Its chunks may be half full.
        let all = bytes.saturating_mul(2).saturating_add(3 * layout::LEN as u64);
        Demand::of_nodes(all.min(places.saturating_mul(PLACE_BYTES)))
    }

    /// The room for `count` names that come, go or change anywhere in second lists. The lists hold `held_bytes`, and
    /// `bytes` of the names are new. An entry copies a chunk once, however many of its names lie there.
    pub fn demand_of_names(held_bytes: u64, count: u64, bytes: u64, ways: &mut Ways) -> Demand {
        ways.new_names_bytes = ways.new_names_bytes.saturating_add(bytes);
        let all = held_bytes.saturating_add(ways.new_names_bytes).saturating_mul(2);
        let each = count.saturating_mul(NAME_PLACE_BYTES);
        let copied = all.saturating_sub(ways.copied_names_bytes).min(each);
        ways.copied_names_bytes += copied;
        Demand::of_any_size(copied.saturating_add(2 * bytes + PLACE_BYTES))
    }

    /// What elements of such lengths take that are put into a list one behind the other.
    pub fn demand_of_elements(lengths: impl Iterator<Item = u64>) -> Demand {
        let (mut bytes, mut longest, mut blobs) = (0, 0, Demand::default());
        for len in lengths {
            let in_chunk = if len <= layout::INLINE_MAX as u64 {
                len + 6
            } else {
                let own = list::element_bytes(len);
                blobs = blobs.and(Demand::of_lengths(own, len..=len + 32));
                8
            };
            bytes += in_chunk;
            longest = longest.max(in_chunk);
        }
        // A chunk is left as soon as the next element does not fit.
        let chunks = bytes.div_ceil(layout::CAPACITY as u64 - longest);
        let each = layout::LEN as u64 + btree::NODE_LEN as u64 / 16;
        blobs.and(Demand::of_nodes(chunks * each))
    }
}
