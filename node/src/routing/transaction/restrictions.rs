//! Restrictions on a transaction across slots. The slots decide rather than the shards, so that
//! resharding cannot break a program.

use std::collections::BTreeSet;

use cairn_protocol::command::AnsweredBy;
use cairn_protocol::command::keys::keys_and_flags;
use cairn_protocol::command::spec::KeyFlags;
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::slot::hash_tag;
use cairn_protocol::slot_map::ShardedDatabases;
use cairn_protocol::{WireError, database};
use cairn_store::layout::pool::blob::KEY_MAX;

use super::data_flow::inputs;
use crate::routing::large_write_staging::check_key_lengths;
use crate::routing::target_shards::{self, Target, for_each_key, spans_shards_error};

/// The keys that commands may write, and the hash tags of those that scripts may write.
#[derive(Default)]
struct Written<'a> {
    keys: BTreeSet<(u64, &'a [u8])>,
    tags: BTreeSet<(u64, &'a [u8])>,
}

impl<'a> Written<'a> {
    fn add(&mut self, op: &OpRef<'a>) {
        let (spec, argv) = (op.command.spec(), op.argv());
        match spec.answered_by {
            AnsweredBy::Read => {}
            AnsweredBy::Script => {
                for_each_key(op, &mut |db, key| self.tags.extend([(db, hash_tag(key))]))
            }
            _ => {
                let written =
                    keys_and_flags(spec, argv).filter(|(_, it)| !it.contains(KeyFlags::RO));
                self.keys.extend(written.filter_map(|(at, _)| Some((op.db, argv.get(at)?))));
            }
        }
    }

    fn contains(&self, db: u64, key: &[u8]) -> bool {
        self.keys.contains(&(db, key)) || self.tags.contains(&(db, hash_tag(key)))
    }
}

/// Checks that the operations `ops` can run as one transaction across shards.
///
/// # Errors
/// The error for the client.
pub fn check_commands(sharded: ShardedDatabases, ops: &[u8]) -> Result<(), WireError> {
    let (mut written, mut earlier) =
        (Written::default(), operations(ops).flatten().zip(0..).peekable());
    for (op, at) in operations(ops).flatten().zip(0..) {
        let spec = op.command.spec();
        if database::tenant(op.db).is_some() {
            // The tenant's limits could interrupt a commit.
            return Err(WireError::Static(
                "CROSSSLOT a transaction in a tenant's database cannot use other databases: split it",
            ));
        }
        // Otherwise only that key's part would fail.
        if spec.is_write() && ops.len() > KEY_MAX {
            check_key_lengths(spec, op.argv())?;
        }
        match target_shards::of_operation(sharded, &op) {
            Ok(Target::Keys(_)) | Err(WireError::CrossSlot) if spec.data_flow.is_some() => {}
            Ok(Target::Node | Target::Unit(_) | Target::Keys(_)) => continue,
            Ok(_) => return Err(spans_shards_error(spec)),
            Err(error) => return Err(error),
        }
        // Its inputs are read before any command runs.
        while let Some((op, _)) = earlier.next_if(|(_, other)| *other < at) {
            written.add(&op);
        }
        if inputs(&op).any(|key| written.contains(op.db, key)) {
            return Err(WireError::Custom(format!(
                "CROSSSLOT {} across slots cannot use a key that its transaction has written \
                 before: give its keys a common {{tag}}, or send it after EXEC",
                spec.name.to_ascii_uppercase()
            )));
        }
    }
    Ok(())
}
