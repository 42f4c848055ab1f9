//! Active expiry: the proposer selects expired keys and hash fields to delete.
//!
//! Unreadable keys are skipped, because an operation naming them could not be applied. Corruption
//! differs between replicas, so the names are logged and every replica deletes exactly those.

use cairn_protocol::compat::Rule;
use cairn_store::{Db, Demand, Record, SpaceReserve, StoreError};

use crate::commands::internal::{batch_key_names, encode_expire, encode_expire_fields};
use crate::entry::engine::Engine;

/// The expiry scan's position in each database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpiryCursor {
    cursors: [u64; DATABASES],
    /// Number of leading expiry tree entries whose keys are unreadable.
    of: [u64; DATABASES],
    /// Likewise for hashes whose expired fields are unreadable or still being imported.
    of_fields: [u64; DATABASES],
    /// The database to scan first.
    turn: usize,
}

/// A long key name counts as one extra key per this many bytes, since a batch holds all its names
/// in memory.
const NAME_COST_UNIT_BYTES: usize = 4 << 10;
/// Free space required to move keys out of the expiry tree.
const UNLISTING_BYTES: u64 = 1 << 20;
/// Number of databases scanned: 0 to 15, plus the staging database.
const DATABASES: usize = Db::CLASSIC as usize + 1;

/// Expired keys and hash fields.
#[derive(Debug, Default)]
pub struct Expired {
    names: Vec<(Db, Vec<u8>)>,
    /// Hashes, each with its number of expired fields.
    fields: Vec<(Db, Vec<u8>, u64)>,
    /// Number of unreadable keys skipped.
    pub unreadable: u64,
    /// The first error among the skipped keys.
    pub damage: Option<StoreError>,
    /// Some keys are included only to be [removed from the expiry
    /// tree](cairn_store::Store::unlist).
    pub unlists: bool,
    /// Whether more expired keys or fields may remain.
    pub has_more: bool,
}

impl Expired {
    /// Whether no readable key or field was found.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.fields.is_empty()
    }

    /// Calls `push` with an encoder for each operation that removes expired fields.
    pub fn encode_fields(&self, mut push: impl FnMut(&dyn Fn(&mut Vec<u8>))) {
        for (db, name, max) in &self.fields {
            push(&|out| encode_expire_fields(out, *db, name, *max));
        }
    }

    /// Splits the expired keys into delete operations and calls `push` with an encoder for each.
    pub fn encode(&self, mut push: impl FnMut(&dyn Fn(&mut Vec<u8>))) {
        for (db, names) in batch_key_names(&self.names, usize::MAX) {
            push(&|out| encode_expire(out, db, names.clone()));
        }
    }

    /// Adds a key and charges it to the budget `left`. Returns false if it is unreadable.
    fn add_key(&mut self, db: Db, found: Result<Record<'_>, StoreError>, left: &mut usize) -> bool {
        let name = found.and_then(|record| record.key());
        *left = left
            .saturating_sub(1 + name.as_ref().map_or(0, |name| name.len() / NAME_COST_UNIT_BYTES));
        let named = name.map(|name| self.names.push((db, name.into_owned())));
        named.map_err(|corruption| self.skip_corrupt(corruption)).is_ok()
    }

    fn skip_corrupt(&mut self, corruption: StoreError) {
        self.unreadable += 1;
        self.damage.get_or_insert(corruption);
    }
}

impl Engine {
    /// Returns keys and fields expired at `now_ms`, examining up to `max`. Resumes from
    /// `passed_over` and rotates the starting database.
    pub fn expired(&self, now_ms: u64, passed_over: &mut ExpiryCursor, max: usize) -> Expired {
        let mut expired = Expired::default();
        let mut left = max;
        let fixed = Db::classic().chain([Db::STAGE]).enumerate().cycle();
        for (db, named) in fixed.skip(passed_over.turn).take(DATABASES) {
            self.collect_expired_keys(
                named,
                now_ms,
                &mut passed_over.cursors[db],
                &mut left,
                &mut expired,
            );
            let from = &mut passed_over.of_fields[db];
            self.collect_expired_fields(named, now_ms, from, &mut left, &mut expired);
            self.collect_from_expiry_tree(
                named,
                now_ms,
                &mut passed_over.of[db],
                &mut left,
                &mut expired,
            );
        }
        passed_over.turn = (passed_over.turn + 1) % DATABASES;
        expired.has_more = left == 0;
        expired
    }

    /// Returns expired keys and fields in [due](Engine::due_databases) databases, dividing `max`
    /// among them.
    pub fn expired_in(&self, databases: &[Db], now_ms: u64, max: usize) -> Expired {
        let mut expired = Expired::default();
        for &db in databases.iter().filter(|db| db.is_in_table()) {
            let mut left = max.div_ceil(databases.len());
            self.collect_expired_keys(db, now_ms, &mut 0, &mut left, &mut expired);
            self.collect_expired_fields(db, now_ms, &mut 0, &mut left, &mut expired);
            self.collect_from_expiry_tree(db, now_ms, &mut 0, &mut left, &mut expired);
        }
        expired
    }

    /// Collects expired keys in hash order, so that consecutive deletions touch the same blocks and
    /// few are copied.
    fn collect_expired_keys(
        &self,
        db: Db,
        now_ms: u64,
        cursor: &mut u64,
        left: &mut usize,
        expired: &mut Expired,
    ) {
        if *left == 0 {
            return;
        }
        let mut due = Vec::new();
        let search = self.store.view().unlisted((db, *cursor), now_ms, &mut |found| {
            match found {
                Ok(record) => due.push(record),
                Err(corruption) => expired.skip_corrupt(corruption),
            }
            due.len() < *left
        });
        *cursor = search.break_value().unwrap_or(0);
        due.sort_by_key(Record::deadline_ms);
        for record in due {
            if self.units.defers_expiry(&self.store, db, &record) {
                *left = left.saturating_sub(1);
            } else if *left > 0 {
                expired.add_key(db, Ok(record), left);
            }
        }
    }

    /// Collects expired keys from the expiry tree, and where possible live keys to move out of that
    /// tree. A branch's live keys stay, since moving them would copy blocks shared with its origin.
    fn collect_from_expiry_tree(
        &self,
        db: Db,
        now_ms: u64,
        passed_over: &mut u64,
        left: &mut usize,
        expired: &mut Expired,
    ) {
        let view = self.store.view();
        let mut rank = *passed_over;
        let unlists = self.store.supports(Rule::ExpiryInTrie)
            && db.member() < Db::CLASSIC
            && self
                .store
                .fits_free_slabs(&Demand::of_nodes(UNLISTING_BYTES), SpaceReserve::Deletes);
        while *left > 0 && view.may_list(db) && rank < view.expires(db) {
            let found = match view.expiry_entry(db, rank) {
                Ok(Some(deadline)) if deadline.ms() <= now_ms || unlists => {
                    expired.unlists |= deadline.ms() > now_ms;
                    view.key_of(&deadline)
                }
                Ok(_) => return,
                Err(error) => Err(error),
            };
            *passed_over += u64::from(!expired.add_key(db, found, left));
            rank += 1;
        }
    }

    fn collect_expired_fields(
        &self,
        db: Db,
        now_ms: u64,
        passed_over: &mut u64,
        left: &mut usize,
        expired: &mut Expired,
    ) {
        let view = self.store.view().at(now_ms);
        let mut rank = *passed_over;
        while *left > 0 {
            let found = match view.field_expiry_entry(db, rank) {
                Ok(Some(deadline)) if deadline.ms() <= now_ms => view.key_of(&deadline),
                Ok(_) => return,
                Err(error) => Err(error),
            };
            let (count, corruption) = match found {
                Ok(record) if self.units.defers_expiry(&self.store, db, &record) => (0, None),
                Ok(record) => {
                    let tree = view.tree(&record);
                    let found = tree.map_or((0, None), |tree| tree.readable_expired(*left as u64));
                    match record.key() {
                        Ok(key) if found.0 > 0 => {
                            expired.fields.push((db, key.into_owned(), found.0));
                            found
                        }
                        Ok(_) => found,
                        Err(error) => (0, Some(error)),
                    }
                }
                Err(error) => (0, Some(error)),
            };
            if count == 0 {
                *passed_over += 1;
            }
            if let Some(corruption) = corruption {
                expired.skip_corrupt(corruption);
            }
            rank += 1;
            *left -= (count as usize).max(1).min(*left);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::test::TestEngine;

    fn reclaim(fixture: &mut TestEngine) -> bool {
        let expired = fixture.engine.expired(fixture.now_ms(), &mut ExpiryCursor::default(), 100);
        expired.encode(|encode| drop(fixture.internal(encode)));
        expired.has_more
    }

    #[test]
    fn keys_leave_the_expiry_tree_after_upgrade_and_expire_on_time() {
        let mut fixture = TestEngine::before_upgrade();
        (1..=1000).for_each(|n| fixture.check(&[(&format!("SET key{n} v EX {n}"), "+OK")]));
        fixture.check(&[("CAIRN.SNAPSHOT CREATE listed", "+OK")]);
        let listed_bytes = fixture.engine.store.content_bytes();
        assert!(!reclaim(&mut fixture), "older members could not follow");
        fixture.engine.store.enable_engine_v4();
        while reclaim(&mut fixture) {}
        assert_eq!(listed_bytes - fixture.engine.store.content_bytes(), 1000 * 48);

        fixture.check(&[("CAIRN.SNAPSHOT ROLLBACK listed", "+OK")]);
        (0..3).for_each(|_| assert!(reclaim(&mut fixture)));
        assert_eq!(fixture.engine.store.view().listed(Db(0), u64::MAX).unwrap(), 700);
        fixture.advance_ms(500_000);
        fixture.check(&[("DBSIZE", ":500"), ("TTL key501", ":1")]);
        while reclaim(&mut fixture) {}
        assert_eq!(fixture.engine.store.len(Db(0)), 500);
        assert!(!fixture.engine.store.view().may_list(Db(0)));
    }
}
