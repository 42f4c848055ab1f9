//! An entry on its way into the engine: where its operations come from, and how far they have got. A run that has
//! failed at an operation can go on from there.

use std::sync::Arc;

use cairn_engine::{
    Applying, Engine, Executes, Fatal, LOST_STAGE, Piece, Prefetch, Unapplied, WINDOW, apply_entry,
};
use cairn_protocol::checksum::{Checksums, Summed};
use cairn_protocol::op::{EntryRef as Operations, OpRef};
use cairn_protocol::resp::{Proto, Writer};

use crate::ops::metrics::Counter;
use crate::shard::batch::{Done, Submission};
use crate::shard::replica::Replica;
use crate::shard::replica::in_flight::InFlight;
use crate::shard::waiters::Waiters;
use crate::shard::waiters::hand_over::{self, Address};
use crate::shard::write_guard::WriteGuard;

/// An entry that is being applied.
pub(crate) struct Run<'p> {
    pub(crate) applying: Applying,
    pub(crate) source: Source<'p>,
    /// Operations and bytes so far, for the pace of epochs.
    pub(crate) size: (u64, u64),
    /// What had died in the epoch when the entry began, if that was before its first operation.
    pub(crate) dead_before: Option<u64>,
    /// Readers get a stand-in while it is applied.
    pub(crate) is_long: bool,
}

/// Where an entry's operations are at hand.
pub(crate) enum Source<'p> {
    /// In the batches that were proposed here, and that wait for their replies.
    Own(Own),
    /// In the bytes of another node's entry, or of an earlier run's.
    Foreign(Summed, Option<Address>),
    /// In a connection's buffer, with its checksums and the reply.
    Piece(Piece<'p>, Arc<Checksums>, Vec<u8>),
}

/// The batches of an entry.
pub(crate) struct Own {
    pub(super) entry: InFlight,
    /// So many are applied, and so much of the next one.
    done: (usize, Done),
    /// Whether the staged operations were there when the entry began.
    has_staged: Option<bool>,
}

impl Source<'_> {
    pub(crate) fn own(entry: InFlight) -> Source<'static> {
        Source::Own(Own { entry, done: Default::default(), has_staged: None })
    }

    /// The checksums of its long values, whose bytes it keeps alive.
    pub(super) fn checksums(&self) -> Option<&Arc<Checksums>> {
        match self {
            Source::Own(own) => own.entry.long_values.as_ref()?.payload.chunks(),
            Source::Foreign(payload, _) => payload.chunks(),
            Source::Piece(_, checksums, _) => Some(checksums),
        }
    }
}

impl<'p> Run<'p> {
    pub(crate) fn new(applying: Applying, source: Source<'p>) -> Run<'p> {
        Run { applying, source, size: (0, 0), dead_before: None, is_long: false }
    }

    /// Executes the operations that are left.
    pub(super) fn execute(
        &mut self,
        replica: &Replica,
        turn: &mut WriteGuard<'_>,
    ) -> Result<(), Unapplied> {
        let applying = &mut self.applying;
        match &mut self.source {
            Source::Own(own) => return own.execute(replica, turn, applying, &mut self.size),
            Source::Foreign(payload, next_for) => {
                let operations = Operations::decode(payload).map_err(Unapplied::Damaged)?;
                let count = operations.header().count;
                let (waiters, each_bytes) =
                    (&*replica.waiters, payload.len() / count.max(1) as usize);
                let mut following = Following { turn, waiters, next_for, each_bytes };
                apply_entry(&mut following, &operations, applying, None)?;
                self.size = (count.into(), payload.len() as u64);
            }
            Source::Piece(piece, _, reply) => {
                let mut w = Writer::new(reply, Proto::Resp2);
                piece.with_op(|op| applying.next(turn.engine(), op, None, &mut w))?;
                self.size = (1, piece.bytes.len() as u64);
            }
        }
        turn.lap();
        Ok(())
    }

    /// Whether some of its transactions may be the writes of scripts.
    pub(super) fn may_have_scripts(&self) -> bool {
        let Source::Own(own) = &self.source else { return true };
        own.entry.submissions.iter().any(|submission| submission.batch().is_rehearsed())
    }

    /// Lets the clients have their replies, once the entry is whole.
    pub(super) fn answer(&self) {
        if let Source::Own(own) = &self.source {
            own.entry.submissions.iter().for_each(|submission| submission.finish());
        }
    }

    /// Ends the wait of its clients, for the rest will not be applied here.
    pub(super) fn abandon(&mut self, replica: &Replica) {
        let Source::Own(own) = &mut self.source else { return };
        for (at, submission) in std::mem::take(&mut own.entry.submissions).iter().enumerate() {
            // The first are in the log, and were applied.
            if at < own.done.0 { submission.finish() } else { replica.leave(submission) }
        }
    }
}

impl Own {
    fn execute(
        &mut self,
        replica: &Replica,
        turn: &mut WriteGuard<'_>,
        applying: &mut Applying,
        (ops, bytes): &mut (u64, u64),
    ) -> Result<(), Unapplied> {
        if let (Some(staged), None) = (self.entry.staged, self.has_staged) {
            let has_staged = turn.engine().has_staged(staged);
            self.has_staged =
                Some(has_staged.map_err(|source| Fatal { command: "_long", source })?);
        }
        let submissions = &self.entry.submissions;
        for (at, submission) in submissions.iter().enumerate().skip(self.done.0) {
            if at % WINDOW == 0 {
                prefetch(turn.engine(), &submissions[at..]);
            }
            let (mut batch, is_last) = (submission.batch(), at + 1 == submissions.len());
            let writes = self.entry.long_values.as_ref().and_then(|long| long.writes_of(at));
            match self.has_staged {
                // The other replicas have not got these operations either.
                Some(false) if is_last => batch.fail(LOST_STAGE),
                _ => batch.apply(turn, applying, &mut self.done.1, writes)?,
            }
            self.done = (at + 1, Done::default());
            *bytes += batch.write_bytes() as u64;
            *ops += u64::from(batch.work());
            if batch.evicted() > 0 {
                replica.stats.count(Counter::evicted_keys, batch.evicted().into());
                let idle_ms = batch.victims_idle_ms * u64::from(batch.evicted());
                replica.stats.count(Counter::evicted_keys_idle_ms, idle_ms);
            }
            batch.set_apply_nanos(turn.lap());
            drop(batch);
            if !is_last {
                // Lets waiting readers in between two connections' batches.
                turn.give_way();
            }
        }
        Ok(())
    }
}

/// Applies what another node has proposed, and keeps what it finds for clients that wait.
struct Following<'f, 'g> {
    turn: &'f mut WriteGuard<'g>,
    waiters: &'f Waiters,
    /// For whom the next operation is.
    next_for: &'f mut Option<Address>,
    each_bytes: usize,
}

impl Executes for Following<'_, '_> {
    fn engine(&mut self) -> &mut Engine {
        self.turn.engine()
    }

    fn execute(&mut self, op: &OpRef<'_>, applying: &mut Applying) -> Result<(), Unapplied> {
        let engine = self.turn.engine();
        match self.next_for.and_then(|to| Some((to, to.kept?))) {
            Some((to, kept)) => {
                let (found, _) = hand_over::execute(engine, op, to.is_first, kept.proto, applying)?;
                self.waiters.keep_foreign(engine, op, &to, found);
            }
            None => drop(applying.next(engine, op, None, &mut Writer::suppressed())?),
        }
        *self.next_for = Address::decode(op);
        self.turn.ran(op.command.spec(), self.each_bytes);
        Ok(())
    }
}

/// Starts fetching the keys of the next batches that have one command each: those of clients that wait for
/// every reply.
fn prefetch(engine: &Engine, next: &[Arc<Submission>]) {
    if next.len() < 2 {
        return;
    }
    let mut keys = Prefetch::default();
    keys.extend(next.iter().take(WINDOW).filter_map(|next| next.batch().locate(engine)));
    keys.fetch(engine.store().view(), engine.recency());
}
