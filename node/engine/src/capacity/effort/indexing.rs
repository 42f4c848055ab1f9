//! Estimates the work of updating search indexes for a write, which depends on the stored data as
//! well as the arguments.

use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::Space;
use cairn_protocol::command::{Categories, databases};
use cairn_protocol::op::OpRef;
use cairn_store::Db;

use super::{ELEMENT_COST_BYTES, renames};
use crate::base::failure::inspect_or_default;
use crate::entry::engine::Engine;

/// Bytes added to the size of a renamed key, in case earlier operations in the same batch make it
/// grow.
const UNSEEN_BYTES: u64 = 64 << 10;
/// Cost of removing a term from an index, relative to inserting it.
const REMOVAL_FACTOR: u64 = 6;

impl Engine {
    /// Returns the size of the indexed texts that a write adds or may remove.
    pub(super) fn reindexed_bytes(&self, op: &OpRef<'_>) -> u64 {
        let (spec, argv, db) = (op.command.spec(), op.argv(), Db(op.db));
        if !spec.is_write() || !self.has_derived() {
            return 0;
        }
        let fields =
            (spec.categories.contains(Categories::HASH) && !op.has_staged()).then_some(argv);
        let changes_text = |name: &&[u8]| {
            let indexes = self.derived.of(&self.store.view(), db, name);
            indexes.iter().any(|index| index.tokenized_bytes(1, fields) > 0)
        };
        let names = keys_of(spec, argv).filter_map(|at| argv.get(at)).filter(changes_text);
        let old_bytes = names.map(|name| self.content_bytes(db, name)).reduce(u64::saturating_add);
        old_bytes.map_or(0, |bytes| bytes + argv.total_bytes() as u64 + self.staged_bytes(op))
    }

    /// Returns an upper estimate of the document bytes that indexes read for a write. Stops
    /// counting at `enough_bytes`.
    pub fn index_maintenance_cost(&self, op: &OpRef<'_>, enough_bytes: u64) -> u64 {
        let (spec, argv, view) = (op.command.spec(), op.argv(), self.store.view());
        let is_hash = spec.categories.contains(Categories::HASH);
        let fields = (is_hash && !op.has_staged()).then_some(argv);
        inspect_or_default(op, || {
            let new_bytes = match spec.space {
                _ if !spec.is_write() => return 0,
                _ if renames(op) => self.bytes_of_keys(op) + UNSEEN_BYTES,
                space if is_hash || space == Space::Document => argv.total_bytes() as u64,
                _ => 0,
            };
            let mut sum = 0;
            for db in
                databases::numeric_args(spec.id, argv).map(|(_, db)| db).chain([op.db]).map(Db)
            {
                for name in keys_of(spec, argv).filter_map(|at| argv.get(at)) {
                    for index in self.derived.of(&view, db, name) {
                        let old_bytes = self.content_bytes(db, name);
                        sum += ELEMENT_COST_BYTES
                            + index.tokenized_bytes(new_bytes, fields).max(new_bytes)
                            + index.tokenized_bytes(old_bytes, None) * REMOVAL_FACTOR
                            + old_bytes;
                        if sum >= enough_bytes {
                            return sum;
                        }
                    }
                }
            }
            sum
        })
    }
}
