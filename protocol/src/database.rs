//! Database numbering.
//!
//! Clients choose numbers below 2^31. Each such database has a *family*: itself, its snapshots, its
//! branches and, for a user whose home it is, that user's databases 1 to 15. A database number has
//! the family in its low 32 bits and the member index above them. The number alone therefore
//! determines which shard owns a database and who may use it.
//!
//! Families above 2^31 are *allocated*: each hash slot assigns its own sequentially to the
//! [names](crate::database_name) that hash to it. A tenant's family number has a marker bit, so
//! every operation identifies its tenant. A tenant's named databases are members of its family.

use std::ops::Range;

use crate::error::WireError;
use crate::number::parse_i64;
use crate::slot::{SLOTS, SlotId};

/// Number of standard Redis databases, which every build supports.
pub const CLASSIC: u64 = 16;
/// Exclusive upper bound on the database numbers that clients choose.
pub const FAMILIES: u64 = 1 << 31;
/// Exclusive bound on member indexes, so that JavaScript and Lua can represent database numbers
/// exactly.
pub const MEMBERS: u64 = 1 << 21;
/// The hidden database of staged arguments and system records. Clients cannot select it.
pub const STAGE: u64 = FAMILIES;
/// The serial numbers that a slot can assign to families. Serial 0 is reserved for [`STAGE`], and
/// `SERIALS.end` for the slot's [`placeholder`].
pub const SERIALS: Range<u32> = 1..TENANT_MARK - 1;
/// The bit set in a tenant's serial number.
pub const TENANT_MARK: u32 = (FAMILIES / SLOTS as u64 / 2) as u32;

/// Fibonacci hashing multiplier (odd, near the slot count over the golden ratio): consecutive
/// numbers map to distant slots.
const SCATTER: u64 = 10_125;
/// The modular inverse of `SCATTER`. It maps a slot back to the low bits of its family numbers.
const GATHER: u64 = 13_125;
const _: () = assert!(SCATTER * GATHER % SLOTS as u64 == 1);

/// Returns the family of `db`, which is the number of its base database.
#[must_use]
#[inline]
pub const fn family(db: u64) -> u64 {
    db & u32::MAX as u64
}

/// Returns the index of `db` within its family. The base database is member 0.
#[must_use]
#[inline]
pub const fn member(db: u64) -> u64 {
    db >> 32
}

/// Returns the database number of `member` in the family of `db`.
#[must_use]
pub const fn relative(db: u64, member: u64) -> u64 {
    member << 32 | family(db)
}

/// Whether `db` is within the ranges that clients can address.
#[must_use]
pub const fn exists(db: u64) -> bool {
    (family(db) < FAMILIES || is_allocated(db)) && member(db) < MEMBERS
}

/// Whether the family's number was allocated by a slot instead of chosen by a client.
#[must_use]
#[inline]
pub const fn is_allocated(db: u64) -> bool {
    family(db) >= FAMILIES + SLOTS as u64
}

/// Returns the tenant that owns a database, if any, as the tenant's family number.
#[must_use]
#[inline]
pub const fn tenant(db: u64) -> Option<u64> {
    if family(db) >= FAMILIES + TENANT_MARK as u64 * SLOTS as u64 { Some(family(db)) } else { None }
}

/// Returns the family number that `slot` allocates for `serial`.
#[must_use]
#[inline]
pub const fn allocated(slot: SlotId, serial: u32) -> u64 {
    FAMILIES + serial as u64 * SLOTS as u64 + slot.get() as u64 * GATHER % SLOTS as u64
}

/// Returns the serial number of an allocated family.
#[must_use]
pub const fn serial(db: u64) -> u32 {
    (db % FAMILIES / SLOTS as u64) as u32
}

/// Returns the hidden database that stores the scripts and functions for `db`. Each tenant has its
/// own.
#[must_use]
pub const fn scripts_db(db: u64) -> u64 {
    if tenant(db).is_some() { relative(db, MEMBERS - 2) } else { STAGE }
}

/// Whether `db` is a hidden database, which clients cannot address.
#[must_use]
#[inline]
pub const fn is_hidden(db: u64) -> bool {
    db == scripts_db(db)
}

/// Returns the empty, read-only database that is used for any name that hashes to `slot` and has no
/// database yet.
#[must_use]
pub const fn placeholder(slot: SlotId) -> u64 {
    allocated(slot, SERIALS.end)
}

/// Returns the empty, read-only database that is used for any unknown name of `db`'s tenant.
#[must_use]
pub const fn tenant_placeholder(db: u64) -> u64 {
    relative(db, MEMBERS - 3)
}

/// Whether `db` belongs to a placeholder's family, or is a tenant's placeholder.
#[must_use]
pub const fn is_placeholder(db: u64) -> bool {
    is_allocated(db) && serial(db) == SERIALS.end
        || tenant(db).is_some() && db == tenant_placeholder(db)
}

/// Whether `db` requires [`ExtendedDatabases`](crate::compat::Rule::ExtendedDatabases).
#[must_use]
#[inline]
pub const fn is_extended(db: u64) -> bool {
    db >= CLASSIC && db != STAGE
}

/// Returns the hash slot that determines which shard owns a family numbered 16 or higher.
#[must_use]
pub fn slot(db: u64) -> SlotId {
    SlotId::new((family(db) * SCATTER % u64::from(SLOTS)) as u16).unwrap_or_default()
}

/// Parses a database argument. If `databases` is below 16, only those databases exist.
///
/// # Errors
/// Redis's errors for a non-integer or an out-of-range index.
pub fn parse(text: &[u8], databases: u64) -> Result<u64, WireError> {
    let index = parse_i64(text).ok_or(WireError::NotInteger)?;
    match u64::try_from(index).ok().filter(|db| exists(*db) && !is_hidden(*db)) {
        Some(db) if databases >= CLASSIC || family(db) < databases => Ok(db),
        None if i32::try_from(index).is_err() => Err(WireError::Static(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        )),
        _ => Err(WireError::DbOutOfRange),
    }
}

/// Maps a user-visible database number to the actual one: with a home, 0 to 15 are members of its
/// family.
#[must_use]
pub fn resolve_in_home(home: Option<u64>, db: u64) -> u64 {
    match home {
        Some(home) if db < CLASSIC => relative(home, db),
        _ => db,
    }
}

/// Maps an actual database number to the one that a user with this home sees.
#[must_use]
pub fn visible_number(home: Option<u64>, db: u64) -> u64 {
    match home {
        Some(home) if family(db) == home && member(db) < CLASSIC => member(db),
        _ => db,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn numbers_are_read_with_the_errors_of_redis() {
        let range = "ERR value is out of range, value must between -2147483648 and 2147483647";
        let rows: &[(&str, u64, Result<u64, &str>)] = &[
            ("0", 16, Ok(0)),
            ("16", 16, Ok(16)),
            ("2147483647", 16, Ok(FAMILIES - 1)),
            ("68719476778", 16, Ok(relative(42, 16))),
            ("3", 4, Ok(3)),
            ("4", 4, Err("ERR DB index is out of range")),
            ("16", 4, Err("ERR DB index is out of range")),
            ("-1", 16, Err("ERR DB index is out of range")),
            ("2147483648", 16, Err(range)),
            ("9007199254740992", 16, Err(range)),
            ("abc", 16, Err("ERR value is not an integer or out of range")),
            ("", 16, Err("ERR value is not an integer or out of range")),
        ];
        for (text, databases, wanted) in rows {
            let got = parse(text.as_bytes(), *databases).map_err(|error| error.text().into_owned());
            assert_eq!(got, wanted.map_err(str::to_owned), "{text}");
        }
    }

    #[test]
    fn consecutive_numbers_cover_all_shards_and_families_are_colocated() {
        let twelfths: BTreeSet<u16> =
            (16..40).map(|db| slot(db).get() / (SLOTS / 12 + 1)).collect();
        assert_eq!(twelfths.len(), 12);
        assert_eq!(slot(relative(42, 99)), slot(42));
    }

    #[test]
    fn allocated_families_map_back_to_their_slot() {
        for own in (0..SLOTS).filter_map(SlotId::new) {
            for number in [SERIALS.start, SERIALS.end, SERIALS.start | TENANT_MARK] {
                let db = allocated(own, number);
                assert_eq!(tenant(relative(db, 3)), (number > TENANT_MARK).then_some(db));
                assert_eq!((slot(db), serial(db), member(db), exists(db)), (own, number, 0, true));
            }
        }
    }

    #[test]
    fn a_home_is_seen_as_zero() {
        assert_eq!(resolve_in_home(Some(42), 0), 42);
        assert_eq!(visible_number(Some(42), resolve_in_home(Some(42), 3)), 3);
        assert_eq!(resolve_in_home(Some(42), relative(42, 16)), relative(42, 16));
        assert_eq!(resolve_in_home(None, 3), 3);
    }
}
