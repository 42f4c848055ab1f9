//! Finds the databases that a batch may access without writing to them.

use cairn_engine::{OpEnv, Touch, Transaction, may_access_without_write};
use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, operations};
use cairn_store::Db;

use super::Batch;

impl Batch {
    /// Returns the databases that the batch may access without writing, possibly with duplicates.
    /// Omits database 0 and the staging database, which cannot have a TTL.
    pub fn databases_read(&self) -> Vec<Db> {
        let mut read = Vec::new();
        if self.touch == Touch::Peek {
            return read;
        }
        let mut note = |op: &OpRef<'_>| {
            let is_new = op.db != 0 && op.db != Db::STAGE.0 && read.last() != Some(&Db(op.db));
            read.extend(
                (is_new && may_access_without_write(op.command.spec())).then_some(Db(op.db)),
            );
        };
        let may_read = self.scripts || self.inner_count > 0 || self.logs_reads;
        let writes = if may_read { &self.writes[..] } else { &[] };
        for op in operations(&self.reads).chain(operations(writes)).flatten() {
            if op.command != CommandId::InternalExec {
                note(&op);
            } else if let Ok(parts) = Transaction::new(&op, &OpEnv { now_ms: 0, seed: 0 }) {
                parts.for_each(|(op, _)| note(&op));
            }
        }
        read
    }
}
