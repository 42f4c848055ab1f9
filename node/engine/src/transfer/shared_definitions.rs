//! Tries a change of the functions, indexes or policies on a copy of their definitions, before all
//! shards commit to it. The ordinary handlers thus decide whether it is valid.

use std::collections::BTreeMap;

use cairn_lua::Script;
use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, encode_op, operations};
use cairn_protocol::resp::{Argv, Proto};
use cairn_store::{Db, View};

use super::temporary_pool::TemporaryPool;
use crate::base::compat::ENGINE_VERSION;
use crate::base::failure::Fatal;
use crate::base::seeded_rng::OpEnv;
use crate::commands::databases::internal::DatabaseChange;
use crate::commands::script_control::FUNCTION_COUNTS_KEY;
use crate::index::catalogue;
use crate::keyspace::ownership::is_shardable;
use crate::keyspace::policies::Defaults;
use crate::keyspace::system_records::{self, DEFAULTS};
use crate::search::index_lookup::{IndexSurvey, ResolvedIndex};
use crate::speculation::{DirectEnv, ScriptRequest, Scripts, Speculation, library_names};

/// Applies a command, and returns its reply.
fn run(pool: &mut TemporaryPool, id: CommandId, db: u64, argv: Argv<'_>) -> Result<Vec<u8>, Fatal> {
    let mut op = Vec::new();
    encode_op(&mut op, id, db, argv);
    pool.apply(&op, Proto::Resp2)
}

fn new_pool() -> Result<TemporaryPool, Fatal> {
    let mut pool = TemporaryPool::new(0)?;
    pool.follow(ENGINE_VERSION);
    Ok(pool)
}

/// Returns the reply that a shard would give to a change of its indexes. `names` are the index names
/// and aliases in the command, each with the shard's survey of it.
///
/// # Errors
/// The temporary pool has failed.
pub fn try_index_change(op: &OpRef<'_>, names: &[(&[u8], IndexSurvey)]) -> Result<Vec<u8>, Fatal> {
    let mut pool = new_pool()?;
    for (name, survey) in names {
        let Some(ResolvedIndex { index, encoded }) = &survey.meaning else { continue };
        let mut define = |id, words: &[&[u8]]| run(&mut pool, id, 0, Argv::from(words));
        define(CommandId::FtCreate, &catalogue::recreate_args(index, encoded))?;
        // If the definition is unreadable, another stands in, so that the index can be dropped.
        define(CommandId::FtCreate, &[b"FT.CREATE", index, b"SCHEMA", b"field", b"TAG"])?;
        if name != index {
            define(CommandId::FtAliasAdd, &[b"FT.ALIASADD", name, index])?;
        }
    }
    run(&mut pool, op.command, 0, op.argv())
}

/// Checks a CAIRN.DB SET in a sharded database, or a change of the defaults that `view` has.
///
/// # Errors
/// The error for the client.
pub fn check_policy_change(view: View<'_>, op: &OpRef<'_>) -> Result<(), String> {
    let failed = |why: &dyn std::fmt::Display| format!("ERR {why}");
    let mut pool = new_pool().map_err(|why| failed(&why))?;
    let mut ops = Vec::new();
    for (pattern, policy) in Defaults::of(&view).iter() {
        DatabaseChange::SetDefault(pattern.to_vec(), policy).encode(&mut ops, Db(0));
    }
    pool.apply(&ops, Proto::Resp2).map_err(|why| failed(&why))?;
    let reply = run(&mut pool, op.command, op.db, op.argv()).map_err(|why| failed(&why))?;
    if let Some(error) = reply.strip_prefix(b"-") {
        return Err(String::from_utf8_lossy(error.trim_ascii_end()).into_owned());
    }
    match is_shardable(pool.engine.store(), Db(op.db)).map_err(|why| failed(&why))? {
        true => Ok(()),
        false => Err(format!(
            "ERR database {0} spans all shards, so it takes only MAXMEMORY and POLICY: use another, \
             or run `cairn cluster unshard-db {0}`",
            op.db
        )),
    }
}

/// The system records that hold a shard's function libraries, except tenants', and the defaults of
/// named databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FunctionRecords(BTreeMap<Vec<u8>, Vec<u8>>);

impl FunctionRecords {
    /// Reads them.
    pub fn of(view: View<'_>) -> FunctionRecords {
        let names = library_names(view, Db::STAGE)
            .into_iter()
            .chain([FUNCTION_COUNTS_KEY, DEFAULTS].map(Vec::from));
        let read = |name: Vec<u8>| {
            let value = system_records::read(view, Db::STAGE, &name)?;
            Some((name, value.to_vec()))
        };
        FunctionRecords(names.filter_map(read).collect())
    }

    /// Identifies their contents.
    pub fn digest(&self) -> Vec<u8> {
        let digests = self.0.values().flat_map(|value| Script::new(value).sha.as_bytes().to_vec());
        Script::new(&Vec::from_iter(digests)).sha.as_bytes().to_vec()
    }

    /// Returns the names of the records that `later` lacks.
    pub fn removed_in<'a>(&'a self, later: &'a Self) -> impl Iterator<Item = &'a [u8]> {
        self.0.keys().filter(|name| !later.0.contains_key(*name)).map(Vec::as_slice)
    }

    /// Runs a FUNCTION command on a copy. Returns its reply, and the `_functions` operation that makes
    /// its changes, if there are any.
    ///
    /// # Errors
    /// The temporary pool has failed.
    pub fn try_change(
        &self,
        request: &ScriptRequest<'_>,
        interpreter_bytes: usize,
    ) -> Result<(Vec<u8>, Option<Vec<u8>>), Fatal> {
        let mut pool = new_pool()?;
        for (name, value) in &self.0 {
            run(&mut pool, CommandId::Set, Db::STAGE.0, Argv::from(&[b"SET", &name[..], value]))?;
        }
        let (mut scripts, mut reply) = (Scripts::new(interpreter_bytes), Vec::new());
        let mut speculation = Speculation::new(OpEnv { now_ms: 0, seed: 0 }, ENGINE_VERSION);
        scripts.set_shared(true);
        pool.engine.begin_speculation(false);
        scripts.execute(
            &mut DirectEnv::new(&mut pool.engine),
            &mut speculation,
            request,
            &mut reply,
        )?;
        pool.engine.end_speculation()?;
        for op in operations(speculation.operations()).flatten() {
            run(&mut pool, op.command, op.db, op.argv())?;
        }
        let (after, digest) = (FunctionRecords::of(pool.engine.store().view()), self.digest());
        let written = after.0.iter().filter(|(name, value)| self.0.get(*name) != Some(value));
        let mut words: Vec<&[u8]> = vec![b"_functions", &digest];
        words.extend(self.removed_in(&after).flat_map(|name| [name, b""]));
        words.extend(written.flat_map(|(name, value)| [&name[..], value]));
        let mut op = Vec::new();
        encode_op(&mut op, CommandId::InternalFunctions, 0, Argv::from(&words[..]));
        Ok((reply, (words.len() > 2).then_some(op)))
    }
}
