//! EVAL, EVALSHA and the SCRIPT commands.
//!
//! Like all speculations, they execute only on the leader. Script bodies are replicated by ordinary
//! writes, as strings in a hidden database, under names that cannot collide with staged arguments.

mod function_dump;
mod functions;
pub(crate) mod registry;

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::Db;

use super::environment::ScriptHost;
use super::{ScriptEnv, ScriptPermissions, Speculation};
use crate::base::failure::Fatal;
use crate::speculation::scripts::registry::Registry;
pub use crate::speculation::scripts::registry::count as cached_scripts;
use cairn_lua::{Flags, LuaVm, Script, Sha};
use functions::Functions;
pub use functions::library_codes;
pub(crate) use functions::library_names;

/// A client's scripting command.
#[derive(Clone, Copy)]
pub struct ScriptRequest<'a> {
    /// The command table entry.
    pub spec: &'static Spec,
    /// The client's selected database.
    pub db: Db,
    /// The command's arguments, already checked for arity.
    pub argv: Argv<'a>,
    /// The reply's protocol version.
    pub proto: Proto,
    /// Number of databases.
    pub databases: u64,
    /// The newest engine version that all members support.
    pub engine_version: u16,
    /// The user, if restricted by ACLs.
    pub user: Option<&'a [u8]>,
    /// Called before each read by the script.
    pub note_read: Option<ReadHook<'a>>,
}

/// A callback for a command that is about to read keys.
pub type ReadHook<'a> = &'a (dyn Fn(&'static Spec, Argv<'_>) + 'a);

impl std::fmt::Debug for ScriptRequest<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Asks").field("spec", &self.spec.name).finish_non_exhaustive()
    }
}

/// A scripting command's error: a reply, or fatal.
#[derive(Debug)]
enum ScriptCommandError {
    Reply(WireError),
    Fatal(Fatal),
}

impl From<WireError> for ScriptCommandError {
    fn from(error: WireError) -> ScriptCommandError {
        ScriptCommandError::Reply(error)
    }
}

impl From<Fatal> for ScriptCommandError {
    fn from(fatal: Fatal) -> ScriptCommandError {
        ScriptCommandError::Fatal(fatal)
    }
}

impl From<String> for ScriptCommandError {
    fn from(text: String) -> ScriptCommandError {
        ScriptCommandError::Reply(WireError::Custom(text))
    }
}

type Outcome<T = ()> = Result<T, ScriptCommandError>;

/// The error for a script that was never loaded or has been removed.
const NO_SCRIPT: WireError = WireError::Static("NOSCRIPT No matching script. Please use EVAL.");

/// A Lua state with the scripts and functions of one hidden database.
pub(super) struct Interpreter {
    pub(super) machine: LuaVm,
    pub(super) registry: Registry,
    functions: Functions,
}

impl Interpreter {
    pub(super) fn new(machine: LuaVm, db: Db) -> Interpreter {
        Interpreter { machine, registry: Registry::new(db), functions: Functions::default() }
    }

    /// Invalidates the script and function caches.
    pub(super) fn invalidate(&mut self) {
        self.registry.invalidate();
        self.functions = Functions::default();
    }

    /// Returns the functions' approximate heap size, excluding the Lua state and sources.
    pub(super) fn functions_bytes(&self) -> usize {
        self.functions.heap_bytes
    }

    /// See [`Scripts::execute`](super::Scripts::execute).
    pub(super) fn execute(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        asks: &ScriptRequest<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Fatal> {
        let start = out.len();
        match self.answer(stage, speculation, asks, out) {
            Ok(()) => Ok(()),
            Err(ScriptCommandError::Reply(error)) => {
                out.truncate(start);
                Writer::new(out, asks.proto).error(&error);
                Ok(())
            }
            Err(ScriptCommandError::Fatal(fatal)) => Err(fatal),
        }
    }

    fn answer(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        asks: &ScriptRequest<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        use CommandId as Id;
        self.registry.ensure_loaded(stage);
        let argv = asks.argv;
        match asks.spec.id {
            Id::Eval | Id::EvalRo => self.eval(stage, speculation, asks, out),
            Id::EvalSha | Id::EvalShaRo => self.eval_sha(stage, speculation, asks, out),
            Id::ScriptLoad => {
                let script = Script::new(&argv[2]);
                self.machine.compile(&script)?;
                if argv.get(3) != Some(registry::AS_EVALUATED) {
                    self.registry.load(stage, speculation, &script)?;
                } else if !self.registry.use_evaluated(&script.sha) {
                    self.registry.cache_eval_script(stage, speculation, &script)?;
                }
                Writer::new(out, asks.proto).bulk(script.sha.as_bytes());
                Ok(())
            }
            Id::ScriptExists => {
                let mut w = Writer::new(out, asks.proto);
                w.array(argv.len() - 2);
                for name in argv.iter().skip(2) {
                    let exists = Sha::parse(name).is_some_and(|sha| self.registry.has(&sha));
                    w.int(exists.into());
                }
                Ok(())
            }
            Id::ScriptFlush => {
                if !is_valid_flush(argv) {
                    let text = "ERR SCRIPT FLUSH only support SYNC|ASYNC option";
                    return Err(WireError::Static(text).into());
                }
                self.registry.flush(stage, speculation)?;
                // Functions are recompiled on their next call.
                self.machine.reset();
                Writer::new(out, asks.proto).ok();
                Ok(())
            }
            _ => self.function_command(stage, speculation, asks, out),
        }
    }

    fn eval(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        asks: &ScriptRequest<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let (keys, args) = keys_and_args(asks.argv)?;
        let script = Script::new(&asks.argv[1]);
        if !self.registry.use_evaluated(&script.sha) {
            self.machine.compile(&script)?;
            self.registry.cache_eval_script(stage, speculation, &script)?;
        }
        self.run(stage, speculation, asks, (&script, keys, args), out)
    }

    fn eval_sha(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        asks: &ScriptRequest<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let sha = Sha::parse(&asks.argv[1]).ok_or(NO_SCRIPT)?;
        let (keys, args) = keys_and_args(asks.argv)?;
        let Some(body) = self.registry.body(stage, &sha) else {
            // EVAL may have cached it on another shard.
            if self.registry.db == Db::STAGE && !stage.engine()?.units().owns_all() {
                speculation.leave_shard(stage)?;
            }
            return Err(NO_SCRIPT.into());
        };
        let script = Script { sha, body: &body };
        self.run(stage, speculation, asks, (&script, keys, args), out)
    }

    fn run(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        asks: &ScriptRequest<'_>,
        (script, keys, args): (&Script<'_>, Argv<'_>, Argv<'_>),
        out: &mut Vec<u8>,
    ) -> Outcome {
        let is_read = matches!(asks.spec.id, CommandId::EvalRo | CommandId::EvalShaRo);
        let rights = rights(stage, speculation, script.flags()?, is_read, asks)?;
        let mut host = ScriptHost::new(stage, speculation, asks.db, rights, asks.user);
        host.set_read_hook(asks.note_read);
        self.machine.run(&mut host, script, keys, args, asks.proto, out);
        host.fatal.map_or(Ok(()), |fatal| Err(fatal.into()))
    }
}

/// Derives a script's or function's permissions from its flags.
fn rights(
    stage: &mut dyn ScriptEnv,
    speculation: &mut Speculation,
    flags: Flags,
    is_read: bool,
    asks: &ScriptRequest<'_>,
) -> Outcome<ScriptPermissions> {
    if is_read && flags.declared && !flags.no_writes {
        let text = "ERR Can not execute a script with write flag using *_ro command.";
        return Err(WireError::Static(text).into());
    }
    let writes = !is_read && !flags.no_writes;
    if writes
        && flags.declared
        && !flags.allow_oom
        && let Some(rejection) = speculation.admit_script(stage, asks.db)?
    {
        return Err(rejection.into());
    }
    let ScriptRequest { databases, engine_version, .. } = *asks;
    Ok(ScriptPermissions { writes, is_admitted: flags.declared, databases, engine_version })
}

/// Splits a script command's arguments into `KEYS` and `ARGV`.
fn keys_and_args(argv: Argv<'_>) -> Outcome<(Argv<'_>, Argv<'_>)> {
    let count = parse_i64(&argv[2]).ok_or(WireError::NotInteger)?;
    let rest = argv.slice_from(3);
    match usize::try_from(count) {
        Ok(count) if count <= rest.len() => Ok((rest.up_to(count), rest.slice_from(count))),
        Ok(_) => {
            Err(WireError::Static("ERR Number of keys can't be greater than number of args").into())
        }
        Err(_) => Err(WireError::Static("ERR Number of keys can't be negative").into()),
    }
}

/// Whether the arguments of SCRIPT FLUSH or FUNCTION FLUSH are valid.
fn is_valid_flush(argv: Argv<'_>) -> bool {
    let is_mode =
        |word: &[u8]| word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync");
    argv.len() == 2 || argv.len() == 3 && is_mode(&argv[2])
}
