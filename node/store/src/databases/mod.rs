//! Databases with a root block of their own, and the table that leads to them.
//!
//! A database from 16 on has such a block while it has keys, rules or relatives. One of the databases 0 to 15 gets it
//! with its first rule or relative, and its rows stay in the root. All of it hangs under the data root, so snapshots of
//! everything, backups and transfers need no code for it.
//!
//! | file | job |
//! |---|---|
//! | `facts` | reads what is known of a database, and goes through the table |
//! | `change` | changes root blocks, and keeps the table's sums right |
//! | `forks` | lets databases share blocks, and frees those that none sees any more |
//! | `tenants` | keeps the counts that only a tenant's root blocks have |
//! | `weighing` | measures the blocks that only a family's snapshots and branches keep |

mod change;
mod facts;
mod forks;
mod tenants;
mod weighing;

pub(crate) use change::Entered;
pub use facts::{Facts, Role, Rules, Schedule, TableSums};
pub use tenants::History;
pub use weighing::{RELATIVE_BYTES, Weight};

use cairn_protocol::slot_map::Unit;

use crate::btree::Btree;
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Offset, expect, head};
use crate::keyspace::{CURSOR_HASH_BITS, Db, trees_of_row};
use crate::layout::pool::{btree, dropped, kind, state, table};
use crate::persist::Mem;

/// Root blocks and forks by their places.
pub(crate) type States = Btree<1, 1>;
/// Pairs of a time and the database that is due then.
pub(crate) type Due = Btree<2, 0>;
/// The places where background work waits.
pub(crate) type Unsettled = Btree<1, 0>;

/// The bytes that a change of a database copies beside its keys, at most: the ways to its root block and to its family's, and
/// its entries in the other two trees.
pub const WAY_BYTES: u64 = 24 * btree::NODE_LEN as u64;

/// Set in the place of a database, so that all forks come before them.
const OF_DATABASE: u64 = 1 << 63;

/// Where a database stands in a walk through the table. As in the cursor of a scan, the unit is in the upper bits. A
/// family's members follow each other.
pub fn cursor_of(db: Db) -> u64 {
    let unit = u64::from(Unit::of_family(db.0).get());
    // The slot says what the lower 14 bits of the family are.
    unit << CURSOR_HASH_BITS | db.family().0 >> 14 << 21 | db.member()
}

/// The unit at which a cursor stands, of this walk or of a scan; None if there is no such unit.
pub fn unit_at(cursor: u64) -> Option<Unit> {
    u16::try_from(cursor >> CURSOR_HASH_BITS).ok().and_then(Unit::new)
}

/// A database's place in the table.
pub(crate) fn place_of(db: Db) -> u64 {
    OF_DATABASE | cursor_of(db)
}

/// The length of a database's root block without its name.
fn fixed_len(db: Db) -> usize {
    if db.is_of_tenant() { state::TENANT_LEN } else { state::LEN }
}

/// The length of the root block or fork at `at`, which is checked.
#[inline]
pub(crate) fn state_len(mem: &Mem, at: Offset) -> Result<usize> {
    let head = head(mem, at)?;
    let len = match (head.kind, head.count as usize) {
        (kind::DATABASE, more @ ..=state::COUNT_MAX) => state::LEN + more,
        (kind::FORK, _) => state::FORK_LEN,
        _ => return Err(StoreError::corrupt("another block where a database should be", at)),
    };
    mem.verify(at, len)?;
    Ok(len)
}

/// Adds what hangs below a block of the table to `below`; returns the block's length.
pub(crate) fn piece(
    mem: &Mem,
    at: Offset,
    what: u64,
    below: &mut Vec<(u64, u64)>,
) -> Result<usize> {
    let word = |index| mem.word(Cell::new(at, index).at);
    let (mut nodes, mut states) = (Vec::new(), Vec::new());
    match what {
        dropped::TABLE => {
            mem.verify(at, table::LEN)?;
            expect(mem, at, kind::TABLE, "the table of databases")?;
            below.push((word(table::BLOCKS)?, dropped::STATES));
            below.push((word(table::DUE)?, dropped::DUE));
            below.push((word(table::UNSETTLED)?, dropped::UNSETTLED));
            return Ok(table::LEN);
        }
        dropped::STATE => {
            let len = state_len(mem, at)?;
            let since = word(state::PARENT_EPOCH)? << dropped::KIND_BITS;
            for row in [state::KEYS_ROW, state::DERIVED_ROW] {
                let trees = trees_of_row(mem, Cell::new(at, row))?;
                below.extend(trees.map(|(tree, what)| (tree, what | since)));
            }
            for list in [state::LEFT, state::UNSORTED] {
                below.push((word(list)?, dropped::PAGES | since));
            }
            return Ok(len);
        }
        dropped::STATES => States::children(mem, at, &mut nodes, &mut states)?,
        dropped::DUE => Due::children(mem, at, &mut nodes, &mut Vec::new())?,
        _ => Unsettled::children(mem, at, &mut nodes, &mut Vec::new())?,
    }
    below.extend(states.into_iter().map(|[state]| (state, dropped::STATE)));
    below.extend(nodes.into_iter().map(|node| (node, what)));
    Ok(btree::NODE_LEN)
}
