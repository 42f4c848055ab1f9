//! DEBUG POPULATE: bulk-creates keys for testing.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_cluster::routing::multi_shard::MIGRATION_TIMEOUT;
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::Argv;
use cairn_replica::batch::{Batch, Submission};

use super::first_error;
use crate::commands::PopulateArgs;
use crate::connection::Disconnected;
use crate::connection::caller::Caller;
use crate::connection::routes::Routes;
use crate::connection::socket::Socket;

/// Limits on the keys and value bytes per log entry.
const BATCH_KEYS: u64 = 1000;
const BATCH_BYTES: usize = 512 << 10;

/// Executes DEBUG POPULATE for one client.
#[derive(Clone, Copy)]
pub(super) struct PopulateCommand<'a> {
    caller: &'a Caller,
    routes: &'a Routes,
    socket: &'a Socket,
}

impl<'a> PopulateCommand<'a> {
    pub(super) fn new(caller: &'a Caller, routes: &'a Routes, socket: &'a Socket) -> Self {
        PopulateCommand { caller, routes, socket }
    }

    /// Creates the keys that do not exist yet, and returns the reply.
    pub(in crate::connection) async fn run(
        self,
        submission: &mut Arc<Submission>,
        population: &PopulateArgs,
    ) -> Result<Vec<u8>, Disconnected> {
        if self.caller.thread.shared.shards.is_sharded() {
            return self.populate_shards(population).await;
        }
        let mut replies = Vec::new();
        let mut next = 0;
        while next < population.count {
            let mut shard = self.routes.shard_client(self.caller, submission);
            let (first, mut bytes) = (next, 0);
            while next < population.count && next - first < BATCH_KEYS && bytes < BATCH_BYTES {
                bytes += self.push_set_nx(&mut shard.batch(), &population.pair(next));
                next += 1;
            }
            shard.run().await;
            if shard.is_lost() {
                self.socket.abort_output();
                return Err(Disconnected);
            }
            replies.clear();
            shard.batch().take_replies(&mut replies);
            if let Some(refusal) = first_error(&replies) {
                return Ok(refusal.to_vec());
            }
        }
        Ok(self.caller.encode_reply(|w| w.ok()))
    }

    /// Appends a SET NX and returns the value's length.
    fn push_set_nx(self, batch: &mut Batch, (key, value): &(Vec<u8>, Vec<u8>)) -> usize {
        let words = [b"SET", &key[..], value, b"NX"];
        batch.push_write(
            CommandId::Set.spec(),
            self.caller.session.db,
            Argv::from(&words[..]),
            false,
        );
        value.len()
    }

    /// Populates a sharded data set, routing each key to its shard.
    async fn populate_shards(self, population: &PopulateArgs) -> Result<Vec<u8>, Disconnected> {
        let (mut next, mut bytes, mut due) = (0, 0, Vec::new());
        while next < population.count {
            let (key, value) = population.pair(next);
            bytes += value.len();
            due.push((key, value));
            next += 1;
            if next == population.count || due.len() as u64 >= BATCH_KEYS || bytes >= BATCH_BYTES {
                if let Some(refusal) = self.put_in_shards(std::mem::take(&mut due)).await? {
                    return Ok(refusal);
                }
                bytes = 0;
            }
        }
        Ok(self.caller.encode_reply(|w| w.ok()))
    }

    /// Writes keys to their shards. Returns the first error reply, if any.
    async fn put_in_shards(
        self,
        mut due: Vec<(Vec<u8>, Vec<u8>)>,
    ) -> Result<Option<Vec<u8>>, Disconnected> {
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        while !due.is_empty() {
            let table = self.caller.thread.shared.shards.table();
            let mut parts = BTreeMap::<_, Vec<_>>::new();
            for pair in std::mem::take(&mut due) {
                let unit = table.unit_of(self.caller.session.db, &pair.0);
                // During a migration, batch per unit: a wrong-shard reply does not say which unit
                // moved.
                let part = (table.holder(unit), table.is_moving.then_some(unit));
                parts.entry(part).or_default().push(pair);
            }
            for ((shard, unit), pairs) in parts {
                let route = table.route(shard).ok_or(Disconnected)?;
                let fill = |batch: &mut Batch| {
                    for pair in &pairs {
                        self.push_set_nx(batch, pair);
                    }
                };
                let answered = self.caller.execute_on_shard(route, fill).await?;
                match first_error(&answered.reply) {
                    Some(_) if answered.is_wrong_shard && start.elapsed() < MIGRATION_TIMEOUT => {
                        unit.into_iter().for_each(|unit| table.record_misroute(unit, shard));
                        due.extend(pairs);
                    }
                    Some(error) => return Ok(Some(error.to_vec())),
                    None => {}
                }
            }
            if !due.is_empty() {
                backoff.wait().await;
            }
        }
        Ok(None)
    }
}
