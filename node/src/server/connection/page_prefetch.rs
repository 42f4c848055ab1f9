//! Prefetches the pages for a connection's requests when the pools are larger than memory.

use cairn_protocol::command::{CommandId, resolve};
use cairn_store::Db;
use futures_util::future::join_all;

use super::Requests;
use super::routes::Routes;
use crate::server::commands::session::Session;
use crate::shard::page_prefetch::Prefetch;

/// Loads the pages that these requests will need on this node.
pub(super) async fn fetch_pages(session: &Session, routes: &mut Routes, requests: Requests<'_>) {
    if !session.authenticated {
        return;
    }
    routes.refresh_table();
    let (db, mut all) = (session.db, Vec::<Prefetch<'_>>::new());
    for at in (0..requests.len()).filter(|&at| requests.in_database(at).is_none()) {
        let argv = requests.argv(at);
        let Ok(spec) = resolve(argv) else { continue };
        if spec.id == CommandId::Select {
            break;
        }
        // Skip commands that will be denied: the time spent reading from disk would reveal that the
        // key exists.
        if session.is_restricted && session.user.check(spec, db, argv).is_err() {
            continue;
        }
        let replica = routes.replica_for(spec, db, argv);
        let Some(replica) = replica.filter(|it| session.readonly || it.leads()) else { continue };
        let place = all.iter().position(|wanted| wanted.is_of(replica)).unwrap_or_else(|| {
            all.push(Prefetch::of(replica));
            all.len() - 1
        });
        all[place].add(spec, Db(db), argv);
    }
    join_all(all.into_iter().map(Prefetch::fetch)).await;
}
