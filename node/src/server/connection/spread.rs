//! Where the data are spread over several shards: which of them a request goes to, and the replies of all
//! in the order of the requests.
//!
//! A connection has one shard at a time, its *current* one: runs of reads and the pending batch are that shard's.
//! When the next request is another's, the batch is put aside into a *lane*; once the replies are wanted the
//! lanes of all shards are executed together.

use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::slot_map::Unit;
use cairn_protocol::{Cause, WireError};
use futures_util::future::join_all;

use super::tally::take_replies;
use super::{Connection, Gone};
use crate::ops::clock;
use crate::routing::several::{LaneReplies, PATIENCE, PAUSE, take_lane};
use crate::routing::target::{self, Target};
use crate::routing::{Table, Way};
use crate::server::connection::thread::{Lane, Scratch};
use crate::shard::batch::Batch;
use crate::shard::batch::replies::Sent;

/// What a client is told whose keys were nowhere for too long.
pub(super) fn on_the_move() -> WireError {
    WireError::Static(
        "TRYAGAIN these keys are on their way from one shard to another: send the command again",
    )
}

/// Puts that in the place of a shard's refusal for keys that it lacks, whose code is only for other nodes.
pub(super) fn for_client(mut reply: Vec<u8>) -> Vec<u8> {
    if Cause::of_reply(&reply) == Some(Cause::Elsewhere) {
        reply.clear();
        Writer::new(&mut reply, Proto::Resp2).error(&on_the_move());
    }
    reply
}

/// Where a request is to be executed, seen from the connection's current shard.
pub(super) enum Located {
    /// Here, or it is about no key.
    Here,
    /// By another shard.
    There(Way),
    /// By several.
    Several(Target),
}

impl Connection {
    /// Takes note of whether the data are spread, and where.
    pub(super) fn follow_table(&mut self) {
        let shards = &self.thread.shared.shards;
        if self.table.as_ref().map_or(0, |(version, _)| *version) == shards.version() {
            return;
        }
        let version = shards.version();
        self.table = shards.is_spread().then(|| (version, shards.table()));
        // The way to the same shard may be another by now.
        let current = self.current.take();
        self.current = current.and_then(|current| self.table()?.way(current.shard()).cloned());
    }

    /// Waits until this node knows that the data are spread, which another has told already.
    async fn await_table(&mut self) {
        let start = clock::now();
        while self.table.is_none() && start.elapsed() < PATIENCE {
            self.thread.shared.keeper.follow_map();
            self.follow_table();
            tokio::time::sleep(PAUSE).await;
        }
        self.current = Some(self.current());
    }

    pub(super) fn table(&self) -> Option<&Table> {
        self.table.as_ref().map(|(_, table)| &**table)
    }

    /// The way to whoever has a unit.
    pub(super) fn way_of(&self, unit: Unit) -> Option<Way> {
        let table = self.table()?;
        table.way(table.holder(unit)).cloned()
    }

    /// The shard for a request among others that are pending: those about the same keys go the same way, though
    /// somebody has learnt of another meanwhile, so that they stay in order.
    fn holder_in_order(&mut self, scratch: &Scratch, unit: Unit) -> Option<ShardId> {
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

    /// Where a request is to be executed.
    ///
    /// # Errors
    /// What its client is told if that is nowhere.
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
                let current = self.current.as_ref().map(Way::shard);
                let other = self.holder_in_order(scratch, unit).filter(|it| Some(*it) != current);
                let way = other.and_then(|other| self.table()?.way(other).cloned());
                way.map_or(Located::Here, Located::There)
            }
            several => Located::Several(several),
        })
    }

    /// Has the following requests go to another shard.
    pub(super) fn turn_to(&mut self, scratch: &mut Scratch, way: Way) {
        if scratch.is_busy() {
            scratch.park(&self.current.take().unwrap_or_else(|| self.current()));
            scratch.unpark(&way);
        }
        self.current = Some(way);
    }

    /// Takes note that the current shard does not have the keys of a command, and goes where they may be; false once
    /// they have been nowhere for too long. To be asked again and again.
    pub(super) async fn turn_away(&mut self, unit: Unit, since: std::time::Instant) -> bool {
        if self.current.is_none() {
            self.await_table().await;
        }
        if let (Some(table), Some(current)) = (self.table(), &self.current) {
            table.note_elsewhere(unit, current.shard());
        }
        self.follow_table();
        self.current = self.way_of(unit);
        tokio::time::sleep(PAUSE).await;
        self.current.is_some() && since.elapsed() < PATIENCE
    }

    /// The same for a command that is executed by itself.
    pub(super) async fn goes_elsewhere(
        &mut self,
        spec: &'static Spec,
        argv: Argv<'_>,
        since: std::time::Instant,
    ) -> bool {
        match target::of(spec, self.session.db, argv) {
            Ok(Target::Unit(unit)) => self.turn_away(unit, since).await,
            _ => false,
        }
    }

    /// The reply of whichever shard has a unit to the one command that `fill` puts into a batch.
    pub(super) async fn ask_holder(
        &mut self,
        unit: Unit,
        fill: impl Fn(&mut Batch),
    ) -> Result<Vec<u8>, Gone> {
        let start = clock::now();
        self.follow_table();
        self.current = self.way_of(unit);
        loop {
            let asked = self.ask(&self.current(), &fill).await?;
            if !asked.is_elsewhere {
                return Ok(asked.reply);
            }
            if !self.turn_away(unit, start).await {
                return Ok(self.written(|w| w.error(&on_the_move())));
            }
        }
    }

    /// Whether the replies of the only batch cannot be taken as they are.
    pub(super) fn must_assemble(&self, scratch: &Scratch) -> bool {
        !scratch.muted.is_empty() || scratch.submission.batch().is_elsewhere()
    }

    /// Takes the replies of the only batch, which was executed, one by one.
    pub(super) async fn settle_lane(&mut self, scratch: &mut Scratch) -> Result<(), Gone> {
        if self.current.is_none() {
            self.await_table().await;
        }
        scratch.park(&self.current());
        let lanes = std::mem::take(&mut scratch.lanes);
        let order = std::mem::take(&mut scratch.order);
        self.assemble(scratch, lanes, order).await
    }

    /// Executes what is pending for several shards, and takes the replies in the order of the requests.
    pub(super) async fn settle_lanes(&mut self, scratch: &mut Scratch) -> Result<(), Gone> {
        scratch.park(&self.current());
        let (mut lanes, order) =
            (std::mem::take(&mut scratch.lanes), std::mem::take(&mut scratch.order));
        let (start, session, stats) = (clock::now(), self.number(), &self.thread.stats);
        self.client.note_shard_wait(Some(start));
        let each = lanes.iter_mut().map(|lane| lane.way.run(&mut lane.submission, session, stats));
        let ran = join_all(each).await;
        self.client.note_shard_wait(None);
        self.thread.stats.wait(clock::nanos_since(start));
        if ran.iter().any(Result::is_err) {
            return Err(Gone);
        }
        self.assemble(scratch, lanes, order).await
    }

    /// Takes the replies of executed lanes, so many of each in that order.
    pub(super) async fn assemble(
        &mut self,
        scratch: &mut Scratch,
        lanes: Vec<Lane>,
        order: Vec<(usize, usize)>,
    ) -> Result<(), Gone> {
        let mut answers = Vec::with_capacity(lanes.len());
        for lane in &lanes {
            self.note_batch(&lane.submission.batch());
            answers.push((self.answer_of(lane).await?, 0));
        }
        for (lane, upto) in order {
            let muted = lanes.get(lane).map_or(&[][..], |lane| &lane.muted);
            let Some((answer, taken)) = answers.get_mut(lane) else { return Err(Gone) };
            for at in *taken..upto {
                let from = at.checked_sub(1).map_or(0, |before| answer.ends[before]);
                let asked = match answer.again.get_mut(at).and_then(Option::take) {
                    Some(sent) => Some(self.ask_elsewhere(&sent).await?),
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

    /// All replies of a lane, each with its end, and what is to be asked elsewhere.
    async fn answer_of(&self, lane: &Lane) -> Result<LaneReplies, Gone> {
        let take = |batch: &mut Batch, replies: &mut Vec<u8>| {
            take_replies(&self.thread, batch, replies);
        };
        take_lane(&lane.way, &lane.submission, take).await.map_err(|_| Gone)
    }

    /// Has a command executed that another shard has the keys of, wherever they are by now; its reply.
    async fn ask_elsewhere(&mut self, sent: &Sent) -> Result<Vec<u8>, Gone> {
        let refuse = |error: &WireError, proto| {
            let mut reply = Vec::new();
            Writer::new(&mut reply, proto).error(error);
            Ok(reply)
        };
        let proto = self.session.proto;
        let unit = match target::of_operation(&sent.operation()) {
            Ok(Target::Unit(unit)) => unit,
            Ok(_) => return refuse(&on_the_move(), proto),
            Err(error) => return refuse(&error, proto),
        };
        let start = clock::now();
        while self.turn_away(unit, start).await {
            let Some(way) = self.current.clone() else { break };
            let asked = self.ask(&way, |batch| batch.push_again(sent)).await?;
            if !asked.is_elsewhere {
                return Ok(asked.reply);
            }
        }
        refuse(&on_the_move(), proto)
    }
}
