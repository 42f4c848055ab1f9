//! Logs the access to a database before this node serves reads from it locally.

use cairn_engine::{Engine, Touch, may_access_without_write};
use cairn_protocol::command::{CommandId, Spec, resolve};
use cairn_protocol::op::operations;
use cairn_store::Db;

use super::read_run::ReadRun;
use super::{Connection, Requests};
use crate::routing::ShardRoute;

impl Connection {
    /// Whether the current command must wait for [`Connection::log_db_access`]. `checked` is the
    /// database checked last, or 0.
    #[inline]
    pub(super) fn needs_access_logged(
        &mut self,
        run: &ReadRun<'_>,
        spec: &Spec,
        checked: &mut u64,
    ) -> bool {
        let is_known = self.session.db == 0 || self.session.db == *checked;
        (!is_known || spec.id == CommandId::Exec) && self.has_unlogged_access(run, spec, checked)
    }

    fn has_unlogged_access(&mut self, run: &ReadRun<'_>, spec: &Spec, checked: &mut u64) -> bool {
        let counts = self.session.touch == Touch::Use && may_access_without_write(spec);
        let Some(replica) = run.replica.filter(|replica| counts && replica.leads()) else {
            return false;
        };
        *checked = self.session.db;
        // Proceed after one attempt, even if logging was rejected.
        if std::mem::take(&mut self.has_waited_for_uses) {
            return false;
        }
        let mut read = self.databases_read().peekable();
        if read.peek().is_none() {
            return false;
        }
        let now_ms = replica.wall_ms();
        let mut lacks =
            |engine: &Engine| read.any(|db| engine.unlogged_accesses(db, now_ms).count() > 0);
        match &run.reading {
            Some(reading) => lacks(&reading.engine),
            None => lacks(&replica.read_data()),
        }
    }

    /// Returns the databases other than 0 that the current command may read. In a transaction, only
    /// EXEC gets here.
    fn databases_read(&self) -> impl Iterator<Item = Db> {
        let queued = self.session.queue.iter().flat_map(|queue| operations(queue.ops()).flatten());
        let queued =
            queued.filter(|op| may_access_without_write(op.command.spec())).map(|op| op.db);
        let selected = self.session.queue.is_none().then_some(self.session.db);
        queued.chain(selected).filter(|db| *db != 0).map(Db)
    }

    /// Logs the database accesses of request `at`, batched with those of later CAIRN.IN requests.
    pub(super) async fn log_db_access(&mut self, requests: Requests<'_>, at: usize) {
        let mut read: Vec<Db> = self.databases_read().collect();
        // A restricted user might be denied the later requests.
        if !self.session.is_restricted {
            let settings = self.thread.settings();
            let reads = |at: &usize| {
                requests.has_prefix(*at)
                    && resolve(requests.argv(*at)).is_ok_and(may_access_without_write)
            };
            let named = |at| {
                let text = requests.in_database(at)?.get(1)?;
                self.session.database(text, &settings).ok().or_else(|| self.known_number(text))
            };
            read.extend((at + 1..requests.len()).filter(reads).filter_map(named).map(Db));
        }
        if let ShardRoute::Here(router) = &self.current_route() {
            router.log_accesses(&read).await;
        }
        self.has_waited_for_uses = true;
    }
}
