//! FT.AGGREGATE cursors: result rows buffered on the queried node until the client reads them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_engine::Pages;
use cairn_host::buffer_budget::{BUFFERS, Reservation};
use cairn_host::entropy;
use cairn_protocol::WireError;
use cairn_protocol::ids::NodeId;
use cairn_protocol::resp::Writer;
use parking_lot::Mutex;

use super::tenant_account::{Account, CursorReservation, NAME_OVERHEAD_BYTES};

/// The low bits of an id are random, and the high bits identify its node. The id fits in a double,
/// for JavaScript clients.
const RANDOM_BITS: u32 = 42;
const NODE_MARKS: u64 = 2039;

/// The user and index that own a cursor. It is invisible to all others.
#[derive(Debug, PartialEq, Eq)]
pub struct Owner {
    /// The user's name.
    pub user: Vec<u8>,
    /// The index name, as given to FT.AGGREGATE.
    pub index: Vec<u8>,
}

/// The unread rows of an aggregation.
#[derive(Debug)]
pub struct Cursor {
    id: u64,
    pages: Pages,
    owner: Owner,
    _memory: Reservation,
    /// The charge against the tenant's quota.
    _held: Option<CursorReservation>,
    used: Instant,
}

impl Cursor {
    fn is_idle(&self, now: Instant) -> bool {
        now.duration_since(self.used) > Duration::from_millis(self.pages.idle_ms())
    }
}

/// The open cursors of a node.
#[derive(Debug, Default)]
pub struct Cursors(Mutex<BTreeMap<u64, Cursor>>);

fn mark(node: NodeId) -> u64 {
    1 + node.0 % NODE_MARKS
}

impl Cursors {
    /// Writes the first page, and opens a cursor for any remaining rows.
    ///
    /// # Errors
    /// Open cursors use too much memory. Nothing is written.
    pub fn open(
        &self,
        mut pages: Pages,
        (owner, account): (Owner, Option<&Arc<Account>>),
        node: NodeId,
        now: Instant,
        w: &mut Writer<'_>,
    ) -> Result<(), WireError> {
        if pages.is_last_page(None) {
            pages.write_page(None, 0, w);
            return Ok(());
        }
        let (bytes, mut all) = (pages.bytes(), self.0.lock());
        let own_bytes = (NAME_OVERHEAD_BYTES + owner.index.len()) as u64;
        let held = account.map(|account| account.reserve_cursor(bytes + own_bytes)).transpose()?;
        let memory = BUFFERS.lasting();
        if !memory.try_grow((bytes + own_bytes) as usize) {
            return Err(WireError::Static(
                "OOM this node's buffer-memory cannot hold another cursor: read the open ones to \
                 their end, drop them by FT.CURSOR DEL, or request fewer rows",
            ));
        }
        let mut ids = std::iter::repeat_with(|| {
            mark(node) << RANDOM_BITS | entropy::random_u64() >> (64 - RANDOM_BITS)
        });
        let id = ids.find(|id| !all.contains_key(id)).unwrap_or_default();
        pages.write_page(None, id as i64, w);
        all.insert(id, Cursor { id, pages, owner, _memory: memory, _held: held, used: now });
        Ok(())
    }

    /// Removes and returns a cursor, to be read or dropped.
    ///
    /// # Errors
    /// The owner has no such cursor on this node.
    pub fn take(
        &self,
        id: u64,
        owner: &Owner,
        node: NodeId,
        now: Instant,
    ) -> Result<Cursor, WireError> {
        let is_match =
            |_: &u64, cursor: &mut Cursor| cursor.owner == *owner && !cursor.is_idle(now);
        let found = self.0.lock().extract_if(id..=id, is_match).next();
        found.map(|(_, cursor)| cursor).ok_or_else(|| {
            let why = match id >> RANDOM_BITS {
                other @ 1..=NODE_MARKS if other != mark(node) => {
                    "it was created on another node, and can only be read there"
                }
                _ => "it was read to its end, dropped, or idle for too long",
            };
            WireError::Custom(format!("ERR Cursor not found, id: {id}: {why}"))
        })
    }

    /// Writes the next page of a cursor from [`Cursors::take`], and reinserts the cursor unless it
    /// is exhausted.
    pub fn read(&self, mut cursor: Cursor, count: Option<usize>, now: Instant, w: &mut Writer<'_>) {
        let is_last = cursor.pages.is_last_page(count);
        cursor.pages.write_page(count, cursor.id as i64, w);
        if !is_last {
            self.0.lock().insert(cursor.id, Cursor { used: now, ..cursor });
        }
    }

    /// Drops cursors that have been idle for longer than their MAXIDLE.
    pub fn drop_idle(&self, now: Instant) {
        // The rows are freed after the lock is released.
        let idle: Vec<_> = self.0.lock().extract_if(.., |_, cursor| cursor.is_idle(now)).collect();
        drop(idle);
    }
}
