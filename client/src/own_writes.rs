//! Evicts a client's own writes from its caches. The server's invalidation arrives on another
//! connection, so it can come after the write's reply.

use std::sync::{Arc, PoisonError, RwLock, Weak};

use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::ChangedKeys;
use cairn_protocol::command::{AnsweredBy, CommandId as Id, Flags};
use cairn_protocol::resp::Argv;

use crate::cache_store::CacheStore;
use crate::cmd::Cmd;
use crate::reconnect::Link;

/// The connections of the caches that a client has opened.
#[derive(Debug, Default)]
pub(crate) struct Caches(RwLock<Vec<Weak<Link>>>);

impl Caches {
    pub(crate) fn add(&self, link: &Arc<Link>) {
        let mut links = self.0.write().unwrap_or_else(PoisonError::into_inner);
        links.retain(|it| it.strong_count() > 0);
        links.push(Arc::downgrade(link));
    }

    /// Evicts what `cmds` may have changed. Call this after they have run, and before their caller
    /// learns of that.
    pub(crate) fn evict(&self, cmds: &[Cmd]) {
        let links = self.0.read().unwrap_or_else(PoisonError::into_inner);
        for connection in links.iter().filter_map(|it| it.upgrade()?.usable()) {
            connection.with_cache(|store| cmds.iter().for_each(|cmd| evict(store, cmd)));
        }
    }
}

fn evict(store: &mut CacheStore, cmd: &Cmd) {
    let Some(spec) = cmd.spec() else { return store.clear() };
    // A script can write keys that it has not declared.
    let is_script = matches!(spec.id, Id::Eval | Id::EvalSha | Id::FCall);
    let is_write = spec.flags.contains(Flags::WRITE);
    let names_keys = match spec.answered_by {
        AnsweredBy::Write => matches!(spec.changes, ChangedKeys::Named | ChangedKeys::Nothing),
        _ => !spec.keys.is_empty(),
    };
    if is_script || is_write && !names_keys || matches!(spec.id, Id::Exec | Id::In | Id::Once) {
        store.clear();
    } else if is_write {
        let words: Vec<_> = cmd.words().collect();
        keys_of(spec, Argv::from(&words[..])).for_each(|at| store.forget(words[at]));
    }
}
