//! Runs the scripts of a committed transaction on a restored pool, as its leader would have.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_acl::script_denial;
use cairn_acl::user::User;
use cairn_engine::{DryRun, ENGINE_VERSION, Engine, Fatal, OpEnv, ScriptEnv, Scripts, Shortage};
use cairn_protocol::WireError;
use cairn_protocol::command::Spec;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Argv, Writer};
use cairn_replica::batch::Batch;
use cairn_replica::batch::dry_run::{DryRunContext, DryRunEnd};
use cairn_replica::replica::scripting::INTERPRETER_MEMORY_BYTES;
use cairn_store::{Db, View};

/// The users with restrictions whose scripts are run, by name.
pub(super) type Users = BTreeMap<Vec<u8>, Arc<User>>;

type Command<'a> = (&'static Spec, Db, Argv<'a>);

/// Replaces a batch's scripts with their writes.
pub(super) fn run(
    engine: &mut Engine,
    users: &Users,
    batch: &mut Batch,
    at: &OpEnv,
) -> Result<(), String> {
    engine.begin_speculation(false);
    let mut with = DryRunContext {
        scripts: &mut Scripts::new(INTERPRETER_MEMORY_BYTES),
        stage: &mut OfflineEngine { engine, users },
        databases: Db::CLASSIC,
        engine_version: ENGINE_VERSION,
        hold: None,
    };
    let ended = batch.dry_run(&mut with, at);
    match engine.end_speculation().and(ended).map_err(|error| error.to_string())? {
        DryRunEnd::Complete => Ok(()),
        DryRunEnd::Retry | DryRunEnd::TooSlow => Err("its script fails".to_owned()),
    }
}

/// An engine without a server around it, but with its users.
struct OfflineEngine<'a> {
    engine: &'a mut Engine,
    users: &'a Users,
}

impl ScriptEnv for OfflineEngine<'_> {
    fn execute(
        &mut self,
        dry_run: &mut DryRun,
        (spec, db, argv): Command<'_>,
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        dry_run.execute(self.engine, spec, db, argv, w)
    }

    fn speculate(&mut self, op: &OpRef<'_>, at: &OpEnv) -> Result<Option<Shortage>, Fatal> {
        Engine::speculate(self.engine, op, at)
    }

    fn is_misrouted(&mut self, (spec, db, argv): Command<'_>) -> bool {
        Engine::is_misrouted(self.engine, spec, db, argv)
    }

    fn with_view(&mut self, visit: &mut dyn FnMut(View<'_>)) {
        visit(self.engine.store().view());
    }

    fn engine(&mut self) -> Result<&Engine, Fatal> {
        Ok(self.engine)
    }

    fn request_eviction(&mut self) -> Result<(), Fatal> {
        Ok(())
    }

    fn check(&mut self) -> Result<(), String> {
        Ok(())
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }

    fn call_server(
        &mut self,
        _: Command<'_>,
        _: Option<&[u8]>,
        _: &mut Writer<'_>,
    ) -> Result<bool, Fatal> {
        Ok(false)
    }

    fn receivers(&mut self, _: Db, _: bool, _: &[u8]) -> usize {
        0
    }

    fn permit(
        &mut self,
        name: &[u8],
        (spec, db, argv): Command<'_>,
        _: bool,
    ) -> Result<Option<u64>, WireError> {
        let user = self.users.get(name).cloned().unwrap_or_else(|| Arc::new(User::new(name)));
        let checked = user.check(spec, db.0, argv);
        checked.map(|()| user.home()).map_err(|denied| script_denial(denied, name, spec, argv))
    }

    fn log(&mut self, _: Option<&[u8]>, _: i64, _: &[u8]) {}
}
