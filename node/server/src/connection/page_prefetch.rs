//! Prefetches for the reads that a connection serves itself, when the pools are larger than memory.
//! Batches are prefetched by the replica that executes them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_engine::add_lookups;
use cairn_host::metrics::Counter;
use cairn_protocol::command::{AnsweredBy, CommandId, resolve};
use cairn_protocol::database_name::DatabaseName;
use cairn_replica::replica::Replica;
use cairn_store::{Db, Lookup};
use futures_util::future::join_all;

use super::backpressure::values_read;
use super::database_names::NameResolver;
use super::{Connection, Requests};

impl Connection {
    /// Loads the pages that these requests will read on this node.
    pub(super) async fn fetch_pages(&mut self, requests: Requests<'_>) {
        if !self.caller.session.authenticated {
            return;
        }
        self.routes.refresh_table();
        // Until the pools are scrubbed, this connection also reads the keys of its writes, to check for corruption.
        let is_unverified = !self.caller.thread.shared.scrubbing.trusted.load(Ordering::Relaxed);
        let (mut selected, mut all) =
            (Some(self.caller.session.db), Vec::<(Arc<Replica>, Vec<Lookup<'_>>)>::new());
        // A transaction is prefetched at EXEC. A read that follows a batched command joins its batch until
        // the read window is full, and is counted there.
        let (mut is_queued, mut is_batched, mut count) =
            (self.caller.session.queue.is_some(), false, 0);
        let (window, mut joined) =
            (self.read_window.next_keys_max(self.socket.sent_bytes.get()), 0);
        for at in 0..requests.len() {
            let argv = requests.argv(at);
            let Ok(spec) = resolve(argv) else { continue };
            match spec.id {
                CommandId::Select => selected = self.known_database(&argv[1], (requests, at)),
                CommandId::Multi => is_queued = true,
                CommandId::Exec | CommandId::Discard => is_queued = false,
                CommandId::Reset => break,
                _ => {}
            }
            let is_write = matches!(spec.answered_by, AnsweredBy::Write | AnsweredBy::Script);
            let is_checked = is_unverified && is_write;
            is_batched |= is_write;
            let db = match requests.in_database(at) {
                _ if is_queued || spec.answered_by != AnsweredBy::Read && !is_checked => None,
                Some(whole) => self.known_database(&whole[1], (requests, at)),
                None => selected,
            };
            // Skip commands that will be denied: the time spent reading from disk would reveal that
            // the key exists.
            let session = &self.caller.session;
            let is_allowed =
                |db: &u64| !session.is_restricted || session.user.check(spec, *db, argv).is_ok();
            let Some(db) = db.filter(is_allowed) else { continue };
            let serves = |it: &&Arc<Replica>| {
                is_checked || session.readonly || it.leads() || it.leader_to_ask().is_some()
            };
            let Some(replica) = self.routes.replica_for(spec, db, argv).filter(serves) else {
                is_batched = true;
                continue;
            };
            let place =
                all.iter().position(|(it, _)| Arc::ptr_eq(it, replica)).unwrap_or_else(|| {
                    all.push((Arc::clone(replica), Vec::new()));
                    all.len() - 1
                });
            let before = all[place].1.len();
            add_lookups(spec, Db(db), argv, &mut all[place].1);
            count += if is_batched { 0 } else { all[place].1.len() - before };
            joined += if is_batched && !is_write { values_read(spec, argv) as u64 } else { 0 };
            if joined >= window.max(1) {
                (is_batched, joined) = (false, 0);
            }
        }
        let stats = &self.caller.thread.stats;
        stats.count(Counter::paged_lookups, count as u64);
        if let [(replica, lookups)] = &mut all[..] {
            return replica.prefetch(std::mem::take(lookups), stats).await;
        }
        join_all(all.iter_mut().map(|(it, lookups)| it.prefetch(std::mem::take(lookups), stats)))
            .await;
    }

    /// Resolves a database's number or name, if this node can do that by itself.
    fn known_database(&mut self, word: &[u8], request: (Requests<'_>, usize)) -> Option<u64> {
        let number = self.caller.session.database(word, &self.caller.thread.settings());
        let names = NameResolver::new(&mut self.caller, &self.routes, &mut self.branch_cache);
        number.ok().or_else(|| names.known_database(DatabaseName::parse(word)?, request))
    }
}
