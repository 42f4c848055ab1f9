//! Routes requests to shards and returns their replies in request order.
//!
//! A connection has one *current* shard, to which its read runs and pending batch belong. When a
//! request targets another shard, the batch is parked in a *lane*. When replies are needed, all
//! lanes execute concurrently.

use std::time::Instant;

use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::slot_map::Unit;
use cairn_protocol::{Cause, WireError};
use futures_util::future::join_all;

use super::command_stats::take_replies;
use super::{Connection, Disconnected};
use crate::ops::backoff::Backoff;
use crate::ops::clock;
use crate::routing::multi_shard::{LaneReplies, MIGRATION_TIMEOUT, take_lane};
use crate::routing::target::{self, Target};
use crate::routing::{RoutingTable, ShardRoute};
use crate::server::connection::thread::{Lane, Scratch};
use crate::shard::batch::Batch;
use crate::shard::batch::replies::SentCommand;

/// The error for keys that have been unavailable for too long during a migration.
pub(super) fn migrating_error() -> WireError {
    WireError::Static(
        "TRYAGAIN these keys are being migrated between shards: send the command again",
    )
}

/// Replaces the internal wrong-shard error with one meant for clients.
pub(super) fn for_client(mut reply: Vec<u8>) -> Vec<u8> {
    if Cause::of_reply(&reply) == Some(Cause::Elsewhere) {
        reply.clear();
        Writer::new(&mut reply, Proto::Resp2).error(&migrating_error());
    }
    reply
}

/// Where a request must execute, relative to the connection's current shard.
pub(super) enum Located {
    /// On the current shard, or the request has no keys.
    Here,
    /// On another shard.
    There(ShardRoute),
    /// On several shards.
    Several(Target),
}

/// The timeout and backoff of one command whose keys are migrating.
pub(super) struct Rerouting {
    start: Instant,
    backoff: Backoff,
}

impl Rerouting {
    pub(super) fn begin() -> Rerouting {
        Rerouting { start: clock::now(), backoff: Backoff::fast() }
    }
}

impl Connection {
    /// Refreshes the cached routing table.
    pub(super) fn refresh_table(&mut self) {
        let shards = &self.thread.shared.shards;
        if self.table.as_ref().map_or(0, |(version, _)| *version) == shards.version() {
            return;
        }
        let version = shards.version();
        self.table = shards.is_sharded().then(|| (version, shards.table()));
        // The route to the current shard may have changed.
        let current = self.current.take();
        self.current = current.and_then(|current| self.table()?.route(current.shard()).cloned());
    }

    /// Waits for this node to get a routing table, after another node has shown that the data is
    /// sharded.
    async fn await_table(&mut self) {
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        while self.table.is_none() && start.elapsed() < MIGRATION_TIMEOUT {
            self.thread.shared.keeper.follow_map();
            self.refresh_table();
            backoff.wait().await;
        }
        self.current = Some(self.current_route());
    }

    pub(super) fn table(&self) -> Option<&RoutingTable> {
        self.table.as_ref().map(|(_, table)| &**table)
    }

    /// Returns the route to the shard that owns `unit`.
    pub(super) fn route_of(&self, unit: Unit) -> Option<ShardRoute> {
        let table = self.table()?;
        table.route(table.holder(unit)).cloned()
    }

    /// Returns the shard for `unit`. Pending requests for one unit keep the same route even if its
    /// owner changes, which preserves their order.
    fn sticky_shard_of(&mut self, scratch: &Scratch, unit: Unit) -> Option<ShardId> {
        let table = self.table()?;
        let holder = table.holder(unit);
        if !table.is_moving {
            return Some(holder);
        }
        if !scratch.is_busy() {
            self.taken_ways.clear();
        }
        Some(*self.taken_ways.entry(unit).or_insert(holder))
    }

    /// Determines where a request executes.
    ///
    /// # Errors
    /// The request cannot be routed.
    pub(super) fn locate(
        &mut self,
        scratch: &Scratch,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Located, WireError> {
        let target = match (&self.session.queue, spec.id) {
            (Some(queue), CommandId::Exec) => {
                target::of_transaction(queue.ops())?.map_or(Target::Node, Target::Unit)
            }
            _ => target::of(spec, self.session.db, argv)?,
        };
        Ok(match target {
            Target::Node => Located::Here,
            Target::Unit(unit) => {
                let current = self.current.as_ref().map(ShardRoute::shard);
                let other = self.sticky_shard_of(scratch, unit).filter(|it| Some(*it) != current);
                let way = other.and_then(|other| self.table()?.route(other).cloned());
                way.map_or(Located::Here, Located::There)
            }
            several => Located::Several(several),
        })
    }

    /// Switches the current shard, parking the pending batch.
    pub(super) fn switch_shard(&mut self, scratch: &mut Scratch, way: ShardRoute) {
        if scratch.is_busy() {
            scratch.park(&self.current.take().unwrap_or_else(|| self.current_route()));
            scratch.unpark(&way);
        }
        self.current = Some(way);
    }

    /// Records that the current shard does not own `unit`, and switches to the next candidate.
    /// Called in a retry loop; returns false on timeout.
    pub(super) async fn reroute(&mut self, unit: Unit, rerouting: &mut Rerouting) -> bool {
        if self.current.is_none() {
            self.await_table().await;
        }
        if let (Some(table), Some(current)) = (self.table(), &self.current) {
            table.record_misroute(unit, current.shard());
        }
        self.refresh_table();
        self.current = self.route_of(unit);
        rerouting.backoff.wait().await;
        self.current.is_some() && rerouting.start.elapsed() < MIGRATION_TIMEOUT
    }

    /// Like `reroute`, for the keys of a single command.
    pub(super) async fn reroute_command(
        &mut self,
        spec: &'static Spec,
        argv: Argv<'_>,
        rerouting: &mut Rerouting,
    ) -> bool {
        match target::of(spec, self.session.db, argv) {
            Ok(Target::Unit(unit)) => self.reroute(unit, rerouting).await,
            _ => false,
        }
    }

    /// Executes the single command built by `fill` on the shard that owns `unit`, and returns its
    /// reply.
    pub(super) async fn execute_on_owner(
        &mut self,
        unit: Unit,
        fill: impl Fn(&mut Batch),
    ) -> Result<Vec<u8>, Disconnected> {
        let mut rerouting = Rerouting::begin();
        self.refresh_table();
        self.current = self.route_of(unit);
        loop {
            let asked = self.execute_on_shard(&self.current_route(), &fill).await?;
            if !asked.is_elsewhere {
                return Ok(asked.reply);
            }
            if !self.reroute(unit, &mut rerouting).await {
                return Ok(self.encode_reply(|w| w.error(&migrating_error())));
            }
        }
    }

    /// Whether a single batch's replies need filtering or rerouting.
    pub(super) fn must_assemble(&self, scratch: &Scratch) -> bool {
        !scratch.muted.is_empty() || scratch.submission.batch().is_misrouted()
    }

    /// Collects the replies of a single executed batch one by one.
    pub(super) async fn collect_single_lane(
        &mut self,
        scratch: &mut Scratch,
    ) -> Result<(), Disconnected> {
        if self.current.is_none() {
            self.await_table().await;
        }
        scratch.park(&self.current_route());
        let lanes = std::mem::take(&mut scratch.lanes);
        let order = std::mem::take(&mut scratch.order);
        self.assemble(scratch, lanes, order).await
    }

    /// Executes all lanes and collects their replies in request order.
    pub(super) async fn submit_lanes(&mut self, scratch: &mut Scratch) -> Result<(), Disconnected> {
        scratch.park(&self.current_route());
        let (mut lanes, order) =
            (std::mem::take(&mut scratch.lanes), std::mem::take(&mut scratch.order));
        let (start, session, stats) = (clock::now(), self.session_id(), &self.thread.stats);
        self.client.note_shard_wait(Some(start));
        let each = lanes.iter_mut().map(|lane| lane.way.run(&mut lane.submission, session, stats));
        let ran = join_all(each).await;
        self.client.note_shard_wait(None);
        self.thread.stats.record_wait(clock::nanos_since(start));
        self.has_settled = true;
        if ran.iter().any(Result::is_err) {
            return Err(Disconnected);
        }
        self.assemble(scratch, lanes, order).await
    }

    /// Interleaves the replies of executed lanes according to `order`.
    pub(super) async fn assemble(
        &mut self,
        scratch: &mut Scratch,
        lanes: Vec<Lane>,
        order: Vec<(usize, usize)>,
    ) -> Result<(), Disconnected> {
        let mut answers = Vec::with_capacity(lanes.len());
        for lane in &lanes {
            self.record_batch(&lane.submission.batch());
            answers.push((self.lane_replies(lane).await?, 0));
        }
        for (lane, upto) in order {
            let muted = lanes.get(lane).map_or(&[][..], |lane| &lane.muted);
            let Some((answer, taken)) = answers.get_mut(lane) else { return Err(Disconnected) };
            for at in *taken..upto {
                let from = at.checked_sub(1).map_or(0, |before| answer.ends[before]);
                let asked = match answer.again.get_mut(at).and_then(Option::take) {
                    Some(sent) => Some(self.retry_on_owner(&sent).await?),
                    None => None,
                };
                if !muted.contains(&at) {
                    let known = &answer.replies[from..answer.ends[at]];
                    scratch.out.extend_from_slice(asked.as_deref().unwrap_or(known));
                }
            }
            *taken = upto;
        }
        lanes.into_iter().for_each(|lane| scratch.keep_spare(lane.submission));
        Ok(())
    }

    /// Returns a lane's replies, their boundaries and the commands to reroute.
    async fn lane_replies(&self, lane: &Lane) -> Result<LaneReplies, Disconnected> {
        let take = |batch: &mut Batch, replies: &mut Vec<u8>| {
            take_replies(&self.thread, batch, replies);
        };
        take_lane(&lane.way, &lane.submission, take).await.map_err(|_| Disconnected)
    }

    /// Retries a command on the shard that now owns its keys, and returns the reply.
    async fn retry_on_owner(&mut self, sent: &SentCommand) -> Result<Vec<u8>, Disconnected> {
        let refuse = |error: &WireError, proto| {
            let mut reply = Vec::new();
            Writer::new(&mut reply, proto).error(error);
            Ok(reply)
        };
        let proto = self.session.proto;
        let unit = match target::of_operation(&sent.operation()) {
            Ok(Target::Unit(unit)) => unit,
            Ok(_) => return refuse(&migrating_error(), proto),
            Err(error) => return refuse(&error, proto),
        };
        let mut rerouting = Rerouting::begin();
        while self.reroute(unit, &mut rerouting).await {
            let Some(way) = self.current.clone() else { break };
            let asked = self.execute_on_shard(&way, |batch| batch.push_again(sent)).await?;
            if !asked.is_elsewhere {
                return Ok(asked.reply);
            }
        }
        refuse(&migrating_error(), proto)
    }
}
