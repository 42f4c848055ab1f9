//! Logs the access to a database before this node serves reads from it locally.

use cairn_cluster::routing::ShardRoute;
use cairn_engine::{Engine, Touch, may_access_without_write};
use cairn_protocol::command::{CommandId, Spec, resolve};
use cairn_protocol::op::operations;
use cairn_store::Db;

use super::Requests;
use super::caller::Caller;
use super::database_names::known_number;
use super::local_reads::ReadRun;
use super::routes::Routes;
use crate::commands::session::Session;

/// Logs a connection's database accesses, with one attempt per request.
#[derive(Default)]
pub(super) struct AccessLogger {
    /// The current request has already waited for its access to be logged.
    has_waited: bool,
}

impl AccessLogger {
    /// Whether the current command must wait for [`AccessLogger::log`]. `checked` is the
    /// database checked last, or 0.
    #[inline]
    pub(super) fn is_due(
        &mut self,
        session: &Session,
        run: &ReadRun<'_>,
        spec: &Spec,
        checked: &mut u64,
    ) -> bool {
        let is_known = session.db == 0 || session.db == *checked;
        (!is_known || spec.id == CommandId::Exec)
            && self.has_unlogged_access(session, run, spec, checked)
    }

    fn has_unlogged_access(
        &mut self,
        session: &Session,
        run: &ReadRun<'_>,
        spec: &Spec,
        checked: &mut u64,
    ) -> bool {
        let counts = session.touch == Touch::Use && may_access_without_write(spec);
        let Some(replica) = run.replica().filter(|replica| counts && replica.leads()) else {
            return false;
        };
        *checked = session.db;
        // Proceed after one attempt, even if logging was rejected.
        if std::mem::take(&mut self.has_waited) {
            return false;
        }
        let mut read = databases_read(session).peekable();
        if read.peek().is_none() {
            return false;
        }
        let now_ms = replica.wall_ms();
        let mut lacks =
            |engine: &Engine| read.any(|db| engine.unlogged_accesses(db, now_ms).count() > 0);
        match run.locked_engine() {
            Some(engine) => lacks(engine),
            None => lacks(&replica.read_data()),
        }
    }

    /// Logs the database accesses of request `at`, batched with those of later CAIRN.IN requests.
    pub(super) async fn log(
        &mut self,
        caller: &Caller,
        routes: &Routes,
        requests: Requests<'_>,
        at: usize,
    ) {
        let mut read: Vec<Db> = databases_read(&caller.session).collect();
        // Look ahead only for unrestricted users, since the later requests have not passed their
        // permission checks yet.
        if !caller.session.is_restricted {
            let settings = caller.thread.settings();
            let reads = |at: &usize| {
                requests.has_prefix(*at)
                    && resolve(requests.argv(*at)).is_ok_and(may_access_without_write)
            };
            let named = |at| {
                let text = requests.in_database(at)?.get(1)?;
                caller
                    .session
                    .database(text, &settings)
                    .ok()
                    .or_else(|| known_number(caller, routes, text))
            };
            read.extend((at + 1..requests.len()).filter(reads).filter_map(named).map(Db));
        }
        if let ShardRoute::Local(router) = &routes.current_route() {
            router.log_accesses(&read).await;
        }
        self.has_waited = true;
    }
}

/// Returns the databases other than 0 that the current command may read. In a transaction, only
/// EXEC gets here.
fn databases_read(session: &Session) -> impl Iterator<Item = Db> {
    let queued = session.queue.iter().flat_map(|queue| operations(queue.ops()).flatten());
    let queued = queued.filter(|op| may_access_without_write(op.command.spec())).map(|op| op.db);
    let selected = session.queue.is_none().then_some(session.db);
    queued.chain(selected).filter(|db| *db != 0).map(Db)
}
