//! FUNCTION and FCALL.
//!
//! Like scripts, libraries are stored in the hidden database, as `{script}library:NAME`. A
//! library's functions are known only after running it locally, so all libraries are loaded on
//! first use in each term.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use cairn_lua::{Function, Library, Script};
use cairn_protocol::command::{CommandId, Flags};
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::{WireError, glob};
use cairn_store::{Db, View};

use super::function_dump::{self, PayloadError};
use super::{Interpreter, Outcome, ScriptRequest, is_valid_flush, registry, rights};
use crate::base::compat::ENGINE_VERSION;
use crate::commands::script_control::FUNCTION_COUNTS_KEY;
use crate::keyspace::system_records;
use crate::speculation::environment::ScriptHost;
use crate::speculation::{ScriptEnv, ScriptPermissions, Speculation};
use crate::values::rdb::downgrade::downgrade_payload;

const LIBRARY: &[u8] = b"{script}library:";
/// Time limit for loading a client's library, as in Redis.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);

/// A loaded library.
#[derive(Clone, Debug)]
struct LoadedLibrary {
    code: Arc<[u8]>,
    functions: Vec<Function>,
}

/// The loaded libraries.
#[derive(Debug, Default)]
pub(super) struct Functions {
    is_found: bool,
    libraries: BTreeMap<String, LoadedLibrary>,
    /// Maps lowercase function names to libraries. Names are case-insensitive, as in Redis.
    owners: HashMap<String, String>,
    /// Approximate size of all functions.
    pub(super) heap_bytes: usize,
}

impl Functions {
    fn insert(&mut self, library: Library, code: Arc<[u8]>) {
        self.remove(&library.name);
        for function in &library.functions {
            self.heap_bytes += function.heap_bytes() + library.name.len();
            self.owners.insert(function.name.to_ascii_lowercase(), library.name.clone());
        }
        self.libraries.insert(library.name, LoadedLibrary { code, functions: library.functions });
    }

    fn remove(&mut self, name: &str) -> bool {
        let Some(old) = self.libraries.remove(name) else { return false };
        for function in &old.functions {
            self.heap_bytes -= function.heap_bytes() + name.len();
            self.owners.remove(&function.name.to_ascii_lowercase());
        }
        true
    }

    /// Checks a new library for name conflicts. `replaces` allows overwriting one of the same name.
    fn admit(&self, library: &Library, replaces: bool) -> Result<(), WireError> {
        if !replaces && self.libraries.contains_key(&library.name) {
            let text = format!("ERR Library '{}' already exists", library.name);
            return Err(WireError::Custom(text));
        }
        let is_taken = |function: &&Function| {
            let owner = self.owners.get(&function.name.to_ascii_lowercase());
            owner.is_some_and(|owner| *owner != library.name)
        };
        match library.functions.iter().find(is_taken) {
            Some(function) => {
                let text = format!("ERR Function {} already exists", function.name);
                Err(WireError::Custom(text))
            }
            None => Ok(()),
        }
    }
}

/// Returns the error for a subcommand with too many arguments.
fn wrong_number(argv: Argv<'_>) -> WireError {
    WireError::Custom(format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
        String::from_utf8_lossy(&argv[1])
    ))
}

impl Interpreter {
    pub(super) fn function_command(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        asks: &ScriptRequest<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        if asks.spec.flags.contains(Flags::DENYOOM)
            && let Some(rejection) = speculation.admit_functions(stage, self.registry.db)?
        {
            return Err(rejection.into());
        }
        // FUNCTION FLUSH skips loading, so that it can drop libraries that take too long to load.
        if asks.spec.id != CommandId::FunctionFlush {
            self.ensure_functions_loaded(stage, speculation)?;
        }
        match asks.spec.id {
            CommandId::FCall | CommandId::FCallRo => {
                return self.call_function(stage, speculation, asks, out);
            }
            CommandId::FunctionLoad => {
                let name = self.load_function(stage, speculation, asks.argv)?;
                Writer::new(out, asks.proto).bulk(name.as_bytes());
                return Ok(());
            }
            CommandId::FunctionList => return self.list(asks, out),
            CommandId::FunctionDump => {
                let codes = self.functions.libraries.values().map(|known| &*known.code);
                Writer::new(out, asks.proto).bulk(&function_dump::dump(codes));
                return Ok(());
            }
            CommandId::FunctionDelete => {
                let name = String::from_utf8_lossy(&asks.argv[2]).into_owned();
                if !self.functions.remove(&name) {
                    return Err(WireError::Static("ERR Library not found").into());
                }
                self.registry.remove(stage, speculation, &[&library_key(&name)])?;
            }
            CommandId::FunctionFlush if asks.argv.len() > 3 => {
                return Err(wrong_number(asks.argv).into());
            }
            CommandId::FunctionFlush if !is_valid_flush(asks.argv) => {
                let text = "ERR FUNCTION FLUSH only supports SYNC|ASYNC option";
                return Err(WireError::Static(text).into());
            }
            CommandId::FunctionFlush => self.drop_functions(stage, speculation)?,
            CommandId::FunctionRestore => self.restore(stage, speculation, asks.argv)?,
            _ => return Err(WireError::Static("ERR this is not a scripting command").into()),
        }
        self.store_counts(stage, speculation)?;
        Writer::new(out, asks.proto).ok();
        Ok(())
    }

    /// Loads the stored libraries, unless already done.
    fn ensure_functions_loaded(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
    ) -> Outcome {
        if self.functions.is_found {
            return Ok(());
        }
        let mut codes = Vec::new();
        stage.with_view(&mut |view| codes.extend(library_codes(view, self.registry.db)));
        for code in codes {
            // The library loaded successfully before it was stored. If it fails now, its functions
            // are reported as missing.
            if let Ok(library) = self.run_library(stage, speculation, &code, Duration::MAX)? {
                self.functions.insert(library, code);
            }
        }
        if let Err(ended) = stage.check() {
            // Loading may have been interrupted for some libraries, so reload them all next time.
            self.functions = Functions::default();
            return Err(ended.into());
        }
        self.functions.is_found = true;
        Ok(())
    }

    /// Runs a library's code with a timeout. The inner error is a reply.
    fn run_library(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        code: &[u8],
        longest: Duration,
    ) -> Outcome<Result<Library, String>> {
        let (databases, engine_version) = (Db::CLASSIC, ENGINE_VERSION);
        let rights =
            ScriptPermissions { writes: false, is_admitted: false, databases, engine_version };
        let mut host = ScriptHost::new(stage, speculation, self.registry.db, rights, None)
            .with_load_timeout(longest);
        let loaded = self.machine.load_library(&mut host, &Script::new(code));
        // An interrupted compilation does not mean that the library is invalid.
        match host.fatal.or_else(|| cairn_protocol::fuel::check().err().map(Into::into)) {
            Some(fatal) => Err(fatal.into()),
            None => Ok(loaded),
        }
    }

    fn call_function(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        asks: &ScriptRequest<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let refuse = |text| Err(WireError::Static(text).into());
        let name = String::from_utf8_lossy(&asks.argv[1]);
        let known = self.functions.owners.get(&name.to_ascii_lowercase());
        let known = known.and_then(|owner| self.functions.libraries.get(owner));
        let function = |known: &LoadedLibrary| {
            known.functions.iter().find(|f| f.name.eq_ignore_ascii_case(&name)).cloned()
        };
        let Some((known, function)) = known.and_then(|known| Some((known, function(known)?)))
        else {
            return refuse("ERR Function not found");
        };
        if parse_i64(&asks.argv[2]).is_none() {
            return refuse("ERR Bad number of keys provided");
        }
        let (keys, args) = super::keys_and_args(asks.argv)?;
        let is_read = asks.spec.id == CommandId::FCallRo;
        let rights = rights(stage, speculation, function.flags, is_read, asks)?;
        let code = Arc::clone(&known.code);
        let mut host = ScriptHost::new(stage, speculation, asks.db, rights, asks.user);
        host.set_read_hook(asks.note_read);
        self.machine.call_function(
            &mut host,
            &Script::new(&code),
            &function.name,
            keys,
            args,
            asks.proto,
            out,
        );
        host.fatal.map_or(Ok(()), |fatal| Err(fatal.into()))
    }

    /// FUNCTION LOAD [REPLACE] code
    fn load_function(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        argv: Argv<'_>,
    ) -> Outcome<String> {
        let (options, code) = (argv.up_to(argv.len() - 1).slice_from(2), &argv[argv.len() - 1]);
        let is_replace = |word: &[u8]| word.eq_ignore_ascii_case(b"replace");
        if let Some(unknown) = options.iter().find(|word| !is_replace(word)) {
            let text = format!("ERR Unknown option given: {}", String::from_utf8_lossy(unknown));
            return Err(WireError::Custom(text).into());
        }
        let library = self.run_library(stage, speculation, code, LOAD_TIMEOUT)??;
        self.functions.admit(&library, !options.is_empty())?;
        self.admit_size(stage, &self.functions, &library, code.len())?;
        let name = library.name.clone();
        self.add(stage, speculation, library, code)?;
        self.store_counts(stage, speculation)?;
        Ok(name)
    }

    /// Rejects a tenant's library if its functions plus the existing ones are too large, or if
    /// `code_bytes` do not fit.
    fn admit_size(
        &self,
        stage: &mut dyn ScriptEnv,
        there: &Functions,
        library: &Library,
        code_bytes: usize,
    ) -> Outcome {
        let bytes: usize =
            library.functions.iter().map(|it| it.heap_bytes() + library.name.len()).sum();
        if self.registry.db != Db::STAGE
            && there.heap_bytes + bytes > self.machine.memory_limit_bytes() / 4
        {
            return Err(registry::QUOTA_EXCEEDED.into());
        }
        self.registry.admit(stage, code_bytes + library.name.len())
    }

    fn add(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        library: Library,
        code: &[u8],
    ) -> Outcome {
        self.registry.put(stage, speculation, &library_key(&library.name), code)?;
        self.functions.insert(library, code.into());
        Ok(())
    }

    fn drop_functions(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
    ) -> Outcome {
        let names = library_names(stage.engine()?.store.view(), self.registry.db);
        self.functions = Functions { is_found: true, ..Functions::default() };
        let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        Ok(self.registry.remove(stage, speculation, &names)?)
    }

    fn store_counts(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
    ) -> Outcome {
        let Functions { libraries, owners, .. } = &self.functions;
        if libraries.is_empty() {
            return Ok(self.registry.remove(stage, speculation, &[FUNCTION_COUNTS_KEY])?);
        }
        let counts = format!("{} {}", libraries.len(), owners.len());
        Ok(self.registry.put(stage, speculation, FUNCTION_COUNTS_KEY, counts.as_bytes())?)
    }

    /// `FUNCTION RESTORE payload [FLUSH|APPEND|REPLACE]`, applied atomically.
    fn restore(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        argv: Argv<'_>,
    ) -> Outcome {
        let policy = argv.get(3).unwrap_or(b"append").to_ascii_lowercase();
        let (flushes, replaces) = (policy == b"flush", policy == b"replace");
        if argv.len() > 4 {
            return Err(wrong_number(argv).into());
        }
        if !flushes && !replaces && policy != b"append" {
            let text = "ERR Wrong restore policy given, value should be either FLUSH, APPEND or \
                        REPLACE.";
            return Err(WireError::Static(text).into());
        }
        let known = downgrade_payload(&argv[2]);
        let given = known.as_deref().unwrap_or(&argv[2]);
        let codes = function_dump::restore(given).map_err(|refused| {
            WireError::Static(match refused {
                PayloadError::Footer => "ERR DUMP payload version or checksum are wrong",
                PayloadError::Content => "ERR given type is not a function",
            })
        })?;
        let mut after = Functions { is_found: true, ..Functions::default() };
        if !flushes {
            for (name, known) in &self.functions.libraries {
                let library = Library { name: name.clone(), functions: known.functions.clone() };
                after.insert(library, Arc::clone(&known.code));
            }
        }
        let (mut added, mut code_bytes) = (Vec::new(), 0);
        for code in codes {
            let library = self.run_library(stage, speculation, &code, LOAD_TIMEOUT)??;
            after.admit(&library, replaces)?;
            code_bytes += code.len() + library.name.len() + registry::NAME_BYTES;
            self.admit_size(stage, &after, &library, code_bytes)?;
            after.insert(library.clone(), code.as_slice().into());
            added.push((library, code));
        }
        if flushes {
            self.drop_functions(stage, speculation)?;
        }
        added
            .into_iter()
            .try_for_each(|(library, code)| self.add(stage, speculation, library, &code))
    }

    /// FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]
    fn list(&self, asks: &ScriptRequest<'_>, out: &mut Vec<u8>) -> Outcome {
        let (mut pattern, mut with_code) = (None, false);
        let mut words = asks.argv.iter().skip(2);
        while let Some(word) = words.next() {
            if !with_code && word.eq_ignore_ascii_case(b"withcode") {
                with_code = true;
            } else if pattern.is_none() && word.eq_ignore_ascii_case(b"libraryname") {
                let missing = WireError::Static("ERR library name argument was not given");
                pattern = Some(words.next().ok_or(missing)?);
            } else {
                let text = format!("ERR Unknown argument {}", String::from_utf8_lossy(word));
                return Err(WireError::Custom(text).into());
            }
        }
        let is_wanted = |name: &str| {
            pattern.is_none_or(|pattern| glob::matches(pattern, name.as_bytes(), true))
        };
        let libraries = self.functions.libraries.iter().filter(|(name, _)| is_wanted(name));
        let libraries: Vec<_> = libraries.collect();
        let mut w = Writer::new(out, asks.proto);
        w.array(libraries.len());
        for (name, known) in libraries {
            w.map(if with_code { 4 } else { 3 });
            w.bulk(b"library_name");
            w.bulk(name.as_bytes());
            w.bulk(b"engine");
            w.bulk(b"LUA");
            w.bulk(b"functions");
            w.array(known.functions.len());
            known.functions.iter().for_each(|function| describe(function, &mut w));
            if with_code {
                w.bulk(b"library_code");
                w.bulk(&known.code);
            }
        }
        Ok(())
    }
}

fn describe(function: &Function, w: &mut Writer<'_>) {
    w.map(3);
    w.bulk(b"name");
    w.bulk(function.name.as_bytes());
    w.bulk(b"description");
    match &function.description {
        Some(text) => w.bulk(text),
        None => w.null(),
    }
    w.bulk(b"flags");
    w.set(function.flags.names().count());
    function.flags.names().for_each(|name| w.simple(name));
}

/// Returns a library's key in the hidden database.
fn library_key(name: &str) -> Vec<u8> {
    [LIBRARY, name.as_bytes()].concat()
}

/// Returns the code of each stored library, sorted by name.
pub fn library_codes(view: View<'_>, db: Db) -> Vec<Arc<[u8]>> {
    library_names(view, db).iter().filter_map(|name| system_records::read(view, db, name)).collect()
}

pub(crate) fn library_names(view: View<'_>, db: Db) -> Vec<Vec<u8>> {
    let mut names = Vec::new();
    registry::for_each(view, db, &mut |name, _| {
        if name.starts_with(LIBRARY) {
            names.push(name.to_vec());
        }
    });
    names.sort_unstable();
    names
}
