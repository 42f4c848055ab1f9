//! What our functions and the machine that runs a script know in common.

use std::collections::BTreeMap;

use mlua::{Function, Lua};
use parking_lot::Mutex;

use cairn_protocol::resp::Proto;

use super::host;
use super::json::Settings;
use super::random::Random;
use super::thrown::Thrown;

/// To go through so many bytes at once takes as long as thousands of instructions.
pub(super) const NOTICED_BYTES: usize = 64 << 10;

/// Shared by a machine and the functions in its Lua state. Its lock is never held while Lua runs.
pub(super) struct Context {
    state: Mutex<State>,
    /// What the Lua state may take, and so what one of our functions may gather outside of it.
    pub(super) memory_limit_bytes: usize,
}

struct State {
    /// Why the script is being ended.
    ending: Option<String>,
    panicked: bool,
    failure: Option<Failure>,
    /// What runs is the code of a library, not a script or a function.
    is_loading: bool,
    /// What the library that is being loaded has registered.
    registered: Vec<Registered>,
    proto: Proto,
    random: Random,
    /// The user whose scripts run; empty for all who may do everything.
    user: Vec<u8>,
    /// The generators of users whose scripts have set a seed.
    seeded: BTreeMap<Vec<u8>, Random>,
    /// The settings of users whose scripts have changed those of `cjson`.
    json: BTreeMap<Vec<u8>, Settings>,
}

/// What nobody caught, as the error handler found it.
#[derive(Debug, Default)]
pub(super) struct Failure {
    /// Code first.
    pub(super) text: Vec<u8>,
    /// Source and line.
    pub(super) at: Option<String>,
}

/// A function of a library, and what Lua calls for it.
#[derive(Clone)]
pub(super) struct Registered {
    pub(super) function: super::Function,
    pub(super) callback: Function,
}

impl Context {
    pub(super) fn new(memory_limit_bytes: usize) -> Context {
        let state = State {
            ending: None,
            panicked: false,
            failure: None,
            is_loading: false,
            registered: Vec::new(),
            proto: Proto::Resp2,
            random: Random::default(),
            user: Vec::new(),
            seeded: BTreeMap::new(),
            json: BTreeMap::new(),
        };
        Context { state: Mutex::new(state), memory_limit_bytes }
    }

    /// A script starts, or the code of a library.
    pub(super) fn begin(&self, is_loading: bool) {
        let mut state = self.state.lock();
        state.ending = None;
        state.failure = None;
        state.is_loading = is_loading;
        state.proto = Proto::Resp2;
    }

    /// Has the host say whether the script may go on.
    pub(super) fn check(&self) -> mlua::Result<()> {
        host::ask(|host| host.check())?.map_err(|why| self.end(why))
    }

    /// As [`check`](Self::check), when `bytes` were gone through at once.
    pub(super) fn spent(&self, bytes: usize) -> mlua::Result<()> {
        if bytes < NOTICED_BYTES { Ok(()) } else { self.check() }
    }

    /// An error when `bytes` are more than the script may have, wherever they lie.
    pub(super) fn room_for(&self, bytes: usize) -> mlua::Result<()> {
        if bytes > self.memory_limit_bytes {
            return Err(Thrown::Text(b"not enough memory".to_vec()).into());
        }
        Ok(())
    }

    /// Ends the script: nothing catches the error.
    pub(super) fn end(&self, why: String) -> mlua::Error {
        self.state.lock().ending = Some(why);
        Thrown::End.into()
    }

    /// Why the script was ended, if it was.
    pub(super) fn ending(&self) -> Option<String> {
        self.state.lock().ending.clone()
    }

    /// One of our functions panicked.
    pub(super) fn panicked(&self) {
        let mut state = self.state.lock();
        state.panicked = true;
        state.ending = Some("ERR The script met an error of the server and was ended".to_owned());
    }

    /// Whether any did.
    pub(super) fn has_panicked(&self) -> bool {
        self.state.lock().panicked
    }

    pub(super) fn failed(&self, failure: Failure) {
        self.state.lock().failure = Some(failure);
    }

    pub(super) fn failure(&self) -> Option<Failure> {
        self.state.lock().failure.take()
    }

    /// Whether the code of a library runs.
    pub(super) fn is_loading(&self) -> bool {
        self.state.lock().is_loading
    }

    /// Takes a function of the library that is being loaded; false when it has one of that name.
    pub(super) fn register(&self, registered: Registered) -> bool {
        let mut state = self.state.lock();
        let name = &registered.function.name;
        if state.registered.iter().any(|other| other.function.name == *name) {
            return false;
        }
        state.registered.push(registered);
        true
    }

    /// The bytes that the names and descriptions of these functions take outside of Lua.
    pub(super) fn registered_bytes(&self) -> usize {
        self.state.lock().registered.iter().map(|it| it.function.heap_bytes()).sum()
    }

    /// What was registered since this was asked last.
    pub(super) fn take_registered(&self) -> Vec<Registered> {
        std::mem::take(&mut self.state.lock().registered)
    }

    /// The protocol that `redis.setresp` chose: in which commands answer the script.
    pub(super) fn proto(&self) -> Proto {
        self.state.lock().proto
    }

    pub(super) fn set_proto(&self, proto: Proto) {
        self.state.lock().proto = proto;
    }

    pub(super) fn with_random<R>(&self, f: impl FnOnce(&mut Random) -> R) -> R {
        let State { seeded, user, random, .. } = &mut *self.state.lock();
        f(seeded.get_mut(user).unwrap_or(random))
    }

    pub(super) fn set_random(&self, random: Random) {
        let State { seeded, user, .. } = &mut *self.state.lock();
        seeded.insert(user.clone(), random);
    }

    pub(super) fn json(&self) -> Settings {
        let state = self.state.lock();
        state.json.get(&state.user).copied().unwrap_or_default()
    }

    pub(super) fn set_json(&self, settings: Settings) {
        let State { json, user, .. } = &mut *self.state.lock();
        json.insert(user.clone(), settings);
    }

    pub(super) fn set_user(&self, user: &[u8]) {
        user.clone_into(&mut self.state.lock().user);
    }

    /// Does `f` without Lua's memory limit, which costs more than what `f` does, if the state is far
    /// enough from it: `f` may take `bytes`.
    pub(super) fn unlimited<R>(
        &self,
        lua: &Lua,
        bytes: usize,
        f: impl FnOnce() -> mlua::Result<R>,
    ) -> mlua::Result<R> {
        if lua.used_memory().saturating_add(bytes) > self.memory_limit_bytes / 2 {
            return f();
        }
        lua.set_memory_limit(0)?;
        let result = f();
        lua.set_memory_limit(self.memory_limit_bytes)?;
        result
    }
}
