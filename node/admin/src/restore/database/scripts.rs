//! Runs the scripts of a committed transaction on a restored pool, as its leader would have.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_acl::script_denial;
use cairn_acl::user::User;
use cairn_engine::{DirectEnv, ENGINE_VERSION, Engine, OpEnv, PermissionCheck, Scripts};
use cairn_replica::batch::Batch;
use cairn_replica::batch::speculation::{SpeculationContext, SpeculationEnd};
use cairn_replica::replica::scripting::INTERPRETER_MEMORY_BYTES;
use cairn_store::Db;

/// The users with restrictions whose scripts are run, by name.
pub(super) type Users = BTreeMap<Vec<u8>, Arc<User>>;

/// Replaces a batch's scripts with their writes.
pub(super) fn run(
    engine: &mut Engine,
    users: &Users,
    batch: &mut Batch,
    at: &OpEnv,
) -> Result<(), String> {
    let permit: PermissionCheck<'_> = &|name, (spec, db, argv)| {
        let user = users.get(name).cloned().unwrap_or_else(|| Arc::new(User::new(name)));
        let checked = user.check(spec, db.0, argv);
        checked.map(|()| user.home()).map_err(|denied| script_denial(denied, name, spec, argv))
    };
    engine.begin_speculation(false);
    let mut with = SpeculationContext {
        scripts: &mut Scripts::new(INTERPRETER_MEMORY_BYTES),
        stage: &mut DirectEnv { engine, permit },
        databases: Db::CLASSIC,
        engine_version: ENGINE_VERSION,
        hold: None,
    };
    let ended = batch.speculate(&mut with, at);
    match engine.end_speculation().and(ended).map_err(|error| error.to_string())? {
        SpeculationEnd::Complete => Ok(()),
        SpeculationEnd::Retry | SpeculationEnd::TooSlow => Err("its script fails".to_owned()),
    }
}
