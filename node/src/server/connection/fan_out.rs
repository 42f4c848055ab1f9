//! Execution of multi-shard commands for a client connection.

use cairn_protocol::command::spec::Merge;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::resp::{Argv, Writer};

use super::command_stats::{note_call, note_failure};
use super::shard_routing::for_client;
use super::{Connection, Disconnected};
use crate::ops::backoff::Backoff;
use crate::ops::clock;
use crate::routing::ShardRoute;
use crate::routing::multi_shard::{Fanout, MIGRATION_TIMEOUT, ShardReply};
use crate::routing::target::Target;
use crate::server::connection::thread::Scratch;
use crate::shard::batch::{Batch, ExecutedCommand};

impl Connection {
    /// Executes a multi-shard command.
    pub(super) async fn fan_out(
        &mut self,
        scratch: &mut Scratch,
        argv: Argv<'_>,
        spec: &'static Spec,
        target: Target,
    ) -> Result<(), Disconnected> {
        self.last_command = spec.id;
        let start = clock::now();
        let ordered = match target {
            Target::Together | Target::All(Merge::Ok) | Target::Database(Merge::Ok) => {
                self.run_operation(spec, argv).await
            }
            Target::Database(Merge::Documents) => Some(self.search(spec, argv).await?),
            _ if self.makes_approximate(spec) => {
                let words = cairn_engine::with_approximation(argv);
                let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                Some(
                    self.multi_shard_executor()
                        .execute(spec, Argv::from(&words[..]), target)
                        .await
                        .map_err(|_| Disconnected)?,
                )
            }
            _ => None,
        };
        let outcome = match ordered {
            Some(outcome) => outcome,
            None => self
                .multi_shard_executor()
                .execute(spec, argv, target)
                .await
                .map_err(|_| Disconnected)?,
        };
        let reply = for_client(self.encode_reply(|w| outcome.write(w)));
        note_failure(&self.thread, spec, &reply);
        if !self.session.is_silent() {
            scratch.out.extend_from_slice(&reply);
        }
        let nanos = clock::nanos_since(start);
        note_call(&self.thread, spec, nanos);
        let reply_bytes = reply.len();
        self.record_execution(nanos, reply_bytes, || [ExecutedCommand { spec, argv, reply_bytes }]);
        Ok(())
    }

    /// Refreshes the shard map. Returns false if the request was rejected instead.
    pub(super) async fn refresh_map(&mut self, scratch: &mut Scratch, spec: &'static Spec) -> bool {
        let (start, mut backoff) = (clock::now(), Backoff::request());
        // Changes to functions need a current map so that they miss no shard. Other commands
        // proceed without the first shard.
        while !self.thread.shared.keeper.refresh_map(&self.thread.stats).await
            && spec.answered_by == AnsweredBy::Script
        {
            if start.elapsed() > MIGRATION_TIMEOUT {
                let reply = b"-CLUSTERDOWN the leader of shard 0 does not answer, so no function was changed\r\n";
                note_failure(&self.thread, spec, reply);
                if !self.session.is_silent() {
                    scratch.out.extend_from_slice(reply);
                }
                return false;
            }
            backoff.wait().await;
        }
        self.session.has_current_map = true;
        true
    }

    /// Whether `--approximate-vectors` applies to a command. Vector fields stay exact until all
    /// members support it.
    fn makes_approximate(&self, spec: &Spec) -> bool {
        let shared = &self.thread.shared;
        matches!(spec.id, CommandId::FtCreate | CommandId::FtAlter)
            && shared.config.get().approximate_vectors
            && shared.first_replica().all_support_engine_v4()
    }

    /// Returns a multi-shard executor for this session.
    pub(super) fn multi_shard_executor(&self) -> Fanout<'_> {
        Fanout {
            shards: &self.thread.shared.shards,
            stats: &self.thread.stats,
            session: self.session_id(),
            db: self.session.db,
            proto: self.session.proto,
            touch: self.session.touch,
            takes_stale: self.session.allows_stale_reads(),
            means_led_here: self.session.is_direct,
            once: self.session.once,
        }
    }

    /// Executes the batch built by `fill` on one shard.
    pub(super) async fn execute_on_shard(
        &self,
        way: &ShardRoute,
        fill: impl FnOnce(&mut Batch),
    ) -> Result<ShardReply, Disconnected> {
        self.multi_shard_executor().ask(way, fill).await.map_err(|_| Disconnected)
    }

    /// Encodes a reply in the client's protocol.
    pub(super) fn encode_reply(&self, write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
        let mut reply = Vec::new();
        write(&mut Writer::new(&mut reply, self.session.proto));
        reply
    }
}
