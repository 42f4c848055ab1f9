//! Prefetches the pages for a connection's requests when the pools are larger than memory.

use std::sync::Arc;

use cairn_protocol::command::{CommandId, Spec, resolve};
use cairn_protocol::resp::Argv;
use cairn_store::Db;
use futures_util::future::join_all;

use super::{Connection, Requests};
use crate::routing::target::{self, Target};
use crate::shard::paging::Prefetch;
use crate::shard::replica::Replica;

impl Connection {
    /// Loads the pages that these requests will need on this node.
    pub(super) async fn fetch_pages(&mut self, requests: Requests<'_>) {
        if !self.session.authenticated {
            return;
        }
        self.refresh_table();
        let (db, mut all) = (self.session.db, Vec::<Prefetch<'_>>::new());
        for at in (0..requests.len()).filter(|&at| requests.in_database(at).is_none()) {
            let argv = requests.argv(at);
            let Ok(spec) = resolve(argv) else { continue };
            if spec.id == CommandId::Select {
                break;
            }
            // Waiting for the disk before a denial would leak that the key exists.
            if self.session.is_restricted && self.session.user.check(spec, db, argv).is_err() {
                continue;
            }
            let Some(replica) = self.executor_of(spec, argv) else { continue };
            let place = all.iter().position(|wanted| wanted.is_of(replica)).unwrap_or_else(|| {
                all.push(Prefetch::of(replica));
                all.len() - 1
            });
            all[place].add(spec, Db(db), argv);
        }
        join_all(all.into_iter().map(Prefetch::fetch)).await;
    }

    /// Returns the local replica that will execute a request, if any.
    fn executor_of(&self, spec: &'static Spec, argv: Argv<'_>) -> Option<&Arc<Replica>> {
        let replica = match self.table() {
            None => self.thread.shared.first_replica(),
            Some(table) => match target::of(spec, self.session.db, argv) {
                Ok(Target::Unit(unit)) => table.route(table.holder(unit))?.replica()?,
                _ => return None,
            },
        };
        (self.session.readonly || replica.leads()).then_some(replica)
    }
}
