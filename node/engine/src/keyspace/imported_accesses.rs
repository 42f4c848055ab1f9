//! Carries access metadata along with migrating keys. Otherwise every imported key would look as if
//! it had just been used, and a cache would lose track of its hot keys.

use cairn_protocol::command::CommandId;
use cairn_protocol::op::{encode_op, operations};
use cairn_protocol::resp::Argv;
use cairn_store::{Db, View};

use super::prefetch::first_key;
use crate::observe::recency::{Recency, db_scoped_hash};

/// Number of arguments of `_UNITS` before the access records.
const HEAD_ARGS: usize = 4;

/// Appends to an import transaction's `body` a copy of its first operation, extended by one
/// argument per key: the database (u64), the access stamp (u64) and the name.
pub fn append_accesses(body: &mut Vec<u8>, view: &View<'_>, recency: &Recency, now_ms: u64) {
    let mut ops = operations(body).flatten();
    let Some(head) = ops.next() else { return };
    let mut args: Vec<Vec<u8>> = head.argv().iter().map(<[u8]>::to_vec).collect();
    args.extend(ops.filter_map(|op| {
        let name = first_key(op.command.spec(), op.argv())?;
        let stamp = recency.stamp(db_scoped_hash(Db(op.db), view.key(name).hash), now_ms);
        Some([&op.db.to_le_bytes(), &stamp.to_le_bytes(), name].concat())
    }));
    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    encode_op(body, CommandId::InternalUnits, 0, Argv::from(&args[..]));
}

/// Adopts the records that [`append_accesses`] wrote, if there are any.
pub(crate) fn adopt_accesses(argv: Argv<'_>, view: &View<'_>, recency: &Recency, now_ms: u64) {
    for record in argv.iter().skip(HEAD_ARGS) {
        if let Some((db, rest)) = record.split_first_chunk()
            && let Some((stamp, name)) = rest.split_first_chunk()
        {
            let hash = db_scoped_hash(Db(u64::from_le_bytes(*db)), view.key(name).hash);
            recency.set_stamp(hash, u64::from_le_bytes(*stamp), now_ms);
        }
    }
}
