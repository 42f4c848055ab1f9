//! Runs scripts and functions on this node. Their commands become [calls](super::execution).
//!
//! A script runs once for each round, always with the same time and random numbers. Only the final
//! run publishes, logs and shows in MONITOR.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cairn_engine::{
    AS_EVALUATED, Engine, Fatal, NOT_LOCAL, OpEnv, ScriptEnv, ScriptRequest, Scripts, Shortage,
    Speculation, TemporaryPool, stored_script_names,
};
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::Shards;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::frame::bulk;
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::transaction::for_each_command;
use cairn_replica::batch::Submission;
use cairn_replica::replica::Replica;
use cairn_replica::replica::scripting::interpreter_memory_bytes;
use cairn_store::{Db, StoreError, View};
use futures_util::future::join_all;

use super::data_flow::{Rewritten, command};
use super::execution::{Reply, Runner, Setting, encoded, failure, unwrapped};
use super::restrictions::data_flow_of;
use super::{RETRY_TIMEOUT, error_reply};
use crate::routing::ShardRoute;
use crate::routing::large_write_staging::{check_key_lengths, is_too_long};
use crate::routing::multi_shard::Fanout;
use crate::routing::shard_client::ShardClient;

/// After a guess, a script that polls this often without a call is stopped. It may loop forever.
const POLLS_MAX: u32 = 256;

type Command<'a> = (&'static Spec, Db, Argv<'a>);

/// What a run's scripts produce besides calls.
#[derive(Default)]
pub(super) struct ScriptOutput {
    /// The operations that publish their messages.
    pub(super) published: Vec<u8>,
    /// Their commands, if there are MONITOR clients.
    traced: Vec<u8>,
    logged: Vec<(Option<Vec<u8>>, i64, Vec<u8>)>,
}

impl ScriptOutput {
    pub(super) fn report(&self, replica: &Replica) {
        replica.scripting.show(&self.traced);
        for (who, level, text) in &self.logged {
            replica.scripting.log(who.as_deref(), *level, text);
        }
    }
}

/// An interpreter that stores its scripts nowhere.
pub(super) struct Interpreter {
    scripts: Scripts,
    /// The engine that scripts see, which has no keys and no limits.
    empty: TemporaryPool,
    has_sources: bool,
    /// The FUNCTION DUMP that it has restored.
    libraries: Option<Reply>,
}

impl std::fmt::Debug for Interpreter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Interpreter")
    }
}

impl Interpreter {
    /// Returns an interpreter that is in the same state for each run of an attempt.
    pub(super) fn take(setting: &Setting) -> Result<Interpreter, Fatal> {
        let (mut scripts, empty) = match setting.shards.transactions().take_interpreter() {
            Some(idle) => (idle.scripts, idle.empty),
            None => (Scripts::new(interpreter_memory_bytes()), TemporaryPool::new(0)?),
        };
        scripts.rewind(setting.seed);
        Ok(Interpreter { scripts, empty, has_sources: false, libraries: None })
    }

    pub(super) fn put_back(self, setting: &Setting) {
        setting.shards.transactions().put_interpreter(self);
    }
}

/// The environment of one script.
struct NodeEnv<'e, 's> {
    runner: &'e mut Runner<'s>,
    empty: &'e Engine,
    replica: &'s Replica,
    is_monitored: bool,
    began: Instant,
    polls: u32,
}

fn encoded_command((spec, db, argv): Command<'_>) -> Vec<u8> {
    encoded(&OpRef::new(spec.id, db.0, argv))
}

fn stopped() -> Fatal {
    Fatal { command: "script", source: StoreError::Stopped("it is run again".to_owned()) }
}

impl Runner<'_> {
    /// Runs a script or function, and returns its reply.
    pub(super) fn run_script(
        &mut self,
        interpreter: &mut Result<Interpreter, Fatal>,
        op: &OpRef<'_>,
    ) -> Reply {
        let (proto, mut reply) = (self.proto, Vec::new());
        let ran = match interpreter {
            Ok(interpreter) => {
                self.interpret(interpreter, op, &mut reply).map_err(|it| it.to_string())
            }
            Err(fatal) => Err(fatal.to_string()),
        };
        self.proto = proto;
        if let Err(why) = ran
            && self.guesses() == 0
            && !self.must_stop()
        {
            self.run.failure = Some(failure(&why));
        }
        reply.into()
    }

    fn interpret(
        &mut self,
        interpreter: &mut Interpreter,
        op: &OpRef<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Fatal> {
        let (setting, proto) = (self.setting, self.proto);
        let user = op.argv().get(1).filter(|_| op.command == CommandId::InternalAs);
        let script = unwrapped(op);
        let mut setup = Vec::new();
        if !std::mem::replace(&mut interpreter.has_sources, true) {
            let load = |source: &Vec<u8>| command(CommandId::ScriptLoad, 0, [&b"load"[..], source]);
            setup.extend(setting.sources.iter().flat_map(load));
        }
        if matches!(script.command, CommandId::FCall | CommandId::FCallRo) {
            let dump = self.ask(command(CommandId::FunctionDump, 0, [&b"dump"[..]]));
            let Some(payload) = bulk(&dump) else {
                reply.extend_from_slice(&dump);
                return Ok(());
            };
            if interpreter.libraries.replace(dump.clone()).is_none_or(|known| known != dump) {
                setup.extend(command(
                    CommandId::FunctionRestore,
                    0,
                    [&b"restore"[..], payload, b"FLUSH"],
                ));
            }
        }
        let at = OpEnv { now_ms: setting.now_us / 1000, seed: setting.seed };
        let mut speculation =
            Speculation::new(at, setting.engine_version).with_clock(setting.now_us);
        let replica = setting.shards.first().replica();
        let mut env = NodeEnv {
            runner: self,
            empty: interpreter.empty.engine(),
            replica,
            is_monitored: replica.scripting.is_monitored(),
            began: clock::now(),
            polls: 0,
        };
        for (op, user) in operations(&setup).flatten().map(|op| (op, None)).chain([(script, user)])
        {
            let request = ScriptRequest {
                spec: op.command.spec(),
                db: Db(op.db),
                argv: op.argv(),
                proto,
                databases: Db::CLASSIC,
                engine_version: setting.engine_version,
                user,
                note_read: None,
            };
            reply.clear();
            interpreter.scripts.execute(&mut env, &mut speculation, &request, reply)?;
        }
        self.run.needs_room |= speculation.needs_room();
        self.charge(speculation.operations().len());
        self.run.output.published.extend_from_slice(speculation.operations());
        Ok(())
    }

    /// Executes a script's command.
    fn call(&mut self, op: &OpRef<'_>) -> Result<Reply, WireError> {
        let (Setting { table, confined_to, .. }, spec) = (self.setting, op.command.spec());
        if let Some(shard) = *confined_to {
            let is_there = |key: &[u8]| table.holder(table.unit_of(op.db, key)) == shard;
            let is_local = match spec.shards {
                Shards::All(_) => !table.map.sharded().contains(op.db) && is_there(b""),
                _ => keys_of(spec, op.argv()).all(|at| is_there(&op.argv()[at])),
            };
            is_local.then_some(()).ok_or(NOT_LOCAL)?;
        }
        if spec.is_write() {
            check_key_lengths(spec, op.argv())?;
        }
        Ok(match data_flow_of(&table.map, op)?.map(|flow| self.pass_data(op, flow)) {
            Some(Rewritten::Reply(reply)) => reply,
            Some(Rewritten::Command(instead)) => self.ask(instead),
            None => self.ask(encoded(op)),
        })
    }
}

impl NodeEnv<'_, '_> {
    /// Returns the same `answer` of this node to a command in each run.
    fn ask_node(&mut self, command: Command<'_>, answer: impl FnOnce(&mut Writer<'_>)) -> Reply {
        let id = self.runner.identify(&encoded_command(command));
        let id = self.runner.next_repeat(id);
        self.runner.remember(id, |runner| runner.reply(answer))
    }
}

impl ScriptEnv for NodeEnv<'_, '_> {
    fn execute(
        &mut self,
        _: &mut Speculation,
        (spec, db, argv): Command<'_>,
        w: &mut Writer<'_>,
    ) -> Result<(), Fatal> {
        (self.runner.proto, self.polls) = (w.proto(), 0);
        let reply = self.runner.call(&OpRef::new(spec.id, db.0, argv));
        w.raw(&reply.unwrap_or_else(|error| error_reply(&error).into()));
        if self.runner.must_stop() { Err(stopped()) } else { Ok(()) }
    }

    fn speculate(&mut self, _: &OpRef<'_>, _: &OpEnv) -> Result<Option<Shortage>, Fatal> {
        Ok(None)
    }

    fn is_misrouted(&mut self, _: Command<'_>) -> bool {
        false
    }

    fn with_view(&mut self, visit: &mut dyn FnMut(View<'_>)) {
        visit(self.empty.store().view());
    }

    fn engine(&mut self) -> Result<&Engine, Fatal> {
        Ok(self.empty)
    }

    fn request_eviction(&mut self) -> Result<(), Fatal> {
        Ok(())
    }

    fn check(&mut self) -> Result<(), String> {
        self.polls += u32::from(self.runner.guesses() > 0);
        if self.elapsed() > RETRY_TIMEOUT {
            self.runner.run.failure = Some(failure("the script has run for 30 seconds"));
        }
        match self.polls > POLLS_MAX || self.runner.must_stop() {
            true => Err(format!("ERR {}", stopped())),
            false => Ok(()),
        }
    }

    fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    fn call_server(
        &mut self,
        command: Command<'_>,
        user: Option<&[u8]>,
        w: &mut Writer<'_>,
    ) -> Result<bool, Fatal> {
        let replica = self.replica;
        self.runner.proto = w.proto();
        let reply = self
            .ask_node(command, |w| _ = replica.scripting.call_server(replica, command, user, w));
        w.raw(&reply);
        Ok(!reply.is_empty())
    }

    fn receivers(&mut self, db: Db, is_sharded: bool, channel: &[u8]) -> usize {
        let count = self.replica.scripting.receivers(db, is_sharded, channel);
        let words = [&b"publish"[..], channel];
        let command = (CommandId::Publish.spec(), db, Argv::from(&words));
        let count = self.ask_node(command, |w| w.raw(&count.to_le_bytes()));
        count.first_chunk().copied().map_or(0, usize::from_le_bytes)
    }

    fn permit(
        &mut self,
        user: &[u8],
        command: Command<'_>,
        is_tried: bool,
    ) -> Result<Option<u64>, WireError> {
        let replica = self.replica;
        let check = |is_tried| {
            replica.scripting.permit(replica.read_data().store().view(), user, command, is_tried)
        };
        let checked = check(false);
        if checked.is_err() && is_tried && self.runner.guesses() == 0 {
            // Log the denial once.
            self.ask_node(command, |_| drop(check(true)));
        }
        checked
    }

    fn trace(&mut self, command: Command<'_>) {
        if self.is_monitored {
            let op = encoded_command(command);
            self.runner.charge(op.len());
            self.runner.run.output.traced.extend(op);
        }
    }

    fn log(&mut self, who: Option<&[u8]>, level: i64, text: &[u8]) {
        self.runner.charge(text.len());
        self.runner.run.output.logged.push((who.map(<[u8]>::to_vec), level, text.to_vec()));
    }
}

impl Fanout<'_> {
    /// Returns the sources of the scripts that EVALSHA names in `ops`, from whichever shard has
    /// cached them. Afterwards `home` has them too, and those of EVAL.
    pub(super) async fn share_scripts(&self, ops: &[u8], home: &ShardRoute) -> Vec<Vec<u8>> {
        use CommandId::{Eval, EvalRo, EvalSha, EvalShaRo};
        let (mut names, mut missing) = (BTreeSet::new(), BTreeSet::new());
        for op in operations(ops).flatten() {
            for_each_command(&op, &mut |op| match op.command {
                Eval | EvalRo => _ = missing.insert(op.argv()[1].to_vec()),
                EvalSha | EvalShaRo => names.extend(stored_script_names(&op.argv()[1])),
                _ => {}
            });
        }
        let (table, mut sources) = (self.shards.table(), Vec::new());
        for names in &names {
            let mut source = self.read_script(home, names).await;
            if source.is_none() {
                let others = table.routes().filter(|route| route.shard() != home.shard());
                let asked: Vec<_> = others.map(|route| self.read_script(route, names)).collect();
                source = join_all(asked).await.into_iter().flatten().next();
                missing.extend(source.clone());
            }
            sources.extend(source);
        }
        self.cache_scripts(home, missing.iter().map(Vec::as_slice).collect()).await;
        sources
    }

    async fn read_script(&self, route: &ShardRoute, names: &[Vec<u8>; 2]) -> Option<Vec<u8>> {
        let mut submission = Submission::new();
        let mut client = ShardClient::to(route, self.session, self.stats, &mut submission);
        let found = client.read_hidden(CommandId::Get, &[&[&names[0]], &[&names[1]]]).await?;
        found.iter().find_map(|value| value.as_bytes().map(<[u8]>::to_vec))
    }

    /// Has a shard cache scripts as EVAL does. If it fails, clients are asked for them again.
    pub(super) async fn cache_scripts(&self, route: &ShardRoute, sources: Vec<&[u8]>) {
        for source in sources {
            let words = [&b"script"[..], b"load", source, AS_EVALUATED];
            let (spec, argv) = (CommandId::ScriptLoad.spec(), Argv::from(&words));
            if !is_too_long(argv) {
                drop(self.ask(route, |batch| batch.push_write(spec, 0, argv, false)).await);
            }
        }
    }
}
