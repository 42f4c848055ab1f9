//! Databases with their own root block, and the table that indexes them.
//!
//! A database numbered 16 or higher has a root block while it has keys, rules or *relatives*: other
//! members of its family, such as snapshots and branches. Databases 0 to 15 get one with their
//! first rule or relative, but their rows stay in the data root. Everything is reachable from the
//! data root, so whole-pool snapshots, backups and transfers need no special handling.
//!
//! | file | purpose |
//! |---|---|
//! | `metadata` | reads database metadata and iterates over the table |
//! | `root_block_updates` | modifies root blocks and maintains the table's totals |
//! | `forks` | shares blocks between databases and frees unreferenced ones |
//! | `tenants` | maintains the counters in tenants' root blocks |
//! | `named` | finds a tenant's named databases, and their snapshots and branches |
//! | `member_index` | indexes a tenant's databases by name, owner and size |
//! | `history_size` | measures the blocks retained only by a family's snapshots and branches |
//! | `relatives` | finds the databases that share the most blocks |

mod forks;
mod history_size;
mod member_index;
mod metadata;
mod named;
mod relatives;
mod root_block_updates;
mod tenants;

pub use history_size::{HistorySize, RELATIVE_BYTES};
pub use metadata::{DbInfo, Role, Rules, Schedule, TableSums};
pub use relatives::Relatives;
pub(crate) use root_block_updates::ActiveDb;
pub use tenants::History;

use cairn_protocol::slot_map::Unit;

use crate::btree::Btree;
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Offset, expect, head};
use crate::keyspace::{CURSOR_HASH_BITS, Db, trees_of_row};
use crate::layout::pool::{btree, dropped, kind, state, table};
use crate::persist::Mem;

/// Root blocks and forks, by table key.
pub(crate) type StateTree = Btree<1, 1>;
/// The maintenance schedule, keyed by (due time, database).
pub(crate) type DueTree = Btree<2, 0>;
/// Table keys with pending background work.
pub(crate) type PendingWorkTree = Btree<1, 0>;
/// The [index](member_index) of tenants' members, keyed by (family and group, member).
pub(crate) type MemberTree = Btree<2, 0>;

/// Maximum metadata bytes that a database change copies: the paths to its own and its family's root
/// blocks, and its entries in the other three trees.
pub const PATH_BYTES: u64 = 40 * btree::NODE_LEN as u64;

/// Maximum size of a member's three index entries, in nodes that are half full.
pub const INDEXED_BYTES: u64 = 112;

/// Set in a database's table key, so that all forks sort first.
const DATABASE_FLAG: u64 = 1 << 63;

/// Returns a database's cursor in a table walk. As in a scan cursor, the upper bits hold the
/// migration unit. A family's members are adjacent.
pub fn cursor_of(db: Db) -> u64 {
    let unit = u64::from(Unit::of_family(db.0).get());
    // Omit the family's lower 14 bits, which the unit's slot already determines.
    unit << CURSOR_HASH_BITS | db.family().0 >> 14 << 21 | db.member()
}

/// Returns the migration unit of a table or scan cursor, if valid.
pub fn unit_at(cursor: u64) -> Option<Unit> {
    u16::try_from(cursor >> CURSOR_HASH_BITS).ok().and_then(Unit::new)
}

/// Returns a database's key in the table.
pub(crate) fn table_key(db: Db) -> u64 {
    DATABASE_FLAG | cursor_of(db)
}

/// Returns the length of a database's root block, excluding its name.
fn fixed_len(db: Db) -> usize {
    if db.belongs_to_tenant() { state::TENANT_LEN } else { state::LEN }
}

/// Returns the length of the table at `at`.
#[inline]
pub(crate) fn table_len(mem: &Mem, at: Offset) -> Result<usize> {
    Ok(if head(mem, at)?.count == 0 { table::SHORT_LEN } else { table::LEN })
}

/// Verifies the root block or fork at `at` and returns its length.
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

/// Appends the children of a table block to `below`. Returns the block's length.
pub(crate) fn block_children(
    mem: &Mem,
    at: Offset,
    what: u64,
    below: &mut Vec<(u64, u64)>,
) -> Result<usize> {
    let word = |index| mem.word(Cell::new(at, index).at);
    let (mut nodes, mut states) = (Vec::new(), Vec::new());
    match what {
        dropped::TABLE => {
            let len = table_len(mem, at)?;
            mem.verify(at, len)?;
            expect(mem, at, kind::TABLE, "the table of databases")?;
            below.push((word(table::BLOCKS)?, dropped::STATES));
            below.push((word(table::DUE)?, dropped::DUE));
            below.push((word(table::UNSETTLED)?, dropped::UNSETTLED));
            if len == table::LEN {
                below.push((word(table::MEMBERS)?, dropped::MEMBERS));
            }
            return Ok(len);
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
        dropped::STATES => StateTree::children(mem, at, &mut nodes, &mut states)?,
        dropped::DUE => DueTree::children(mem, at, &mut nodes, &mut Vec::new())?,
        dropped::MEMBERS => MemberTree::children(mem, at, &mut nodes, &mut Vec::new())?,
        _ => PendingWorkTree::children(mem, at, &mut nodes, &mut Vec::new())?,
    }
    below.extend(states.into_iter().map(|[state]| (state, dropped::STATE)));
    below.extend(nodes.into_iter().map(|node| (node, what)));
    Ok(btree::NODE_LEN)
}
