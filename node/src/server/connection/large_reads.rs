//! Slow reads and large replies: reads on a pinned root in a blocking thread, and replies streamed
//! in chunks from another node.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_engine::{Effects, OpEnv, ZeroCopyReply};
use cairn_protocol::command::Spec;
use cairn_store::Db;

use super::command_stats::{note_call, note_failure};
use super::read_run::ReadAuthority;
use super::zero_copy::{Copied, END, SharedReply};
use super::{Connection, Disconnected, FLUSH_BYTES, Requests};
use crate::ops::clock;
use crate::ops::metrics::Counter;
use crate::server::connection::thread::{Scratch, Thread};
use crate::shard::batch::{ExecutedCommand, Ticket};
use crate::shard::pinned_read::{PinnedRead, PinnedReply};

/// The reply when a command panics on a blocking thread.
pub(super) const INTERNAL_ERROR_REPLY: &[u8] =
    b"-ERR the command failed inside; see the server's log\r\n";

/// A read deferred until the client has received the earlier replies.
pub(super) enum Deferred<'a> {
    /// Yet to run, on a pinned root.
    Pinned(PinnedRead),
    /// Already executed; the reply no longer references the pool.
    Copied(Copied<'a>),
}

impl<'a> Deferred<'a> {
    /// Executes the read into a copy and releases its pin.
    pub(super) async fn copy_out(
        &mut self,
        connection: &'a Connection,
    ) -> Result<(), Disconnected> {
        let pinned = std::mem::replace(self, Deferred::Copied(Copied::default()));
        *self = match pinned {
            Deferred::Pinned(read) => Deferred::Copied(connection.copy_out(read).await?),
            copied => copied,
        };
        Ok(())
    }
}

impl Connection {
    /// Runs a potentially slow read on a pinned root.
    pub(super) async fn read_on_pinned_root(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        spec: &'static Spec,
        at: usize,
    ) -> Result<(), Disconnected> {
        self.last_command = spec.id;
        let start = clock::now();
        let command = (spec, self.session.db, requests.argv(at));
        let argv = requests.argv(at);
        let (proto, silent) = (self.session.proto, self.session.is_silent());
        let pinned = self.replica().and_then(|replica| {
            // A follower that has just found corruption forwards the read to its leader.
            let right = ReadAuthority::with_read_index(replica, &self.session, scratch)
                .filter(|right| !right.is_index() || replica.leader_to_ask().is_some())?;
            let time = OpEnv { now_ms: right.now_ms(replica), seed: self.thread.next_seed() };
            let pinned = replica.pin(&self.thread.stats).touching(right.touch(&self.session));
            let is_here = !pinned.lacks(spec, Db(self.session.db), argv);
            (is_here && right.holds(replica)).then_some((pinned, time, right))
        });
        scratch.read_indexes.clear();
        let Some((pinned, time, right)) = pinned else {
            let (db, argv) = (self.session.db, requests.argv(at));
            self.open_batch(scratch).push_read(spec, db, argv, silent);
            return self.submit_pending(scratch).await;
        };
        self.thread.stats.count(Counter::follower_reads, right.is_index().into());
        let read = PinnedRead::new(pinned, command, time, proto, silent);
        self.answer_pinned_read(scratch, read).await?;
        note_call(&self.thread, spec, clock::nanos_since(start));
        Ok(())
    }

    /// Serves a read from its pinned root on a blocking thread, so that it holds no lock and does
    /// not stall this thread's other connections.
    pub(super) async fn answer_pinned_read(
        &self,
        scratch: &mut Scratch,
        read: PinnedRead,
    ) -> Result<(), Disconnected> {
        let (read, (mut reply, lent)) = self.run_deferred(read).await;
        if read.silent {
            return Ok(());
        }
        if reply.len() < FLUSH_BYTES {
            scratch.out.extend_from_slice(&reply);
            return match lent {
                Some(lent) => self.socket.send_zero_copy(&mut scratch.out, read, lent).await,
                None => Ok(()),
            };
        }
        // Release the pin first, since the client may be slow.
        drop(read);
        // Flush the earlier replies, then send this one without copying it.
        self.socket.flush(&mut scratch.out).await?;
        self.socket.flush(&mut reply).await
    }

    /// Runs a slow read and records its statistics.
    pub(super) async fn run_deferred(
        &self,
        read: PinnedRead,
    ) -> (Arc<PinnedRead>, (Vec<u8>, Option<ZeroCopyReply>)) {
        let (_turn, start) = (read.turn().await, clock::now());
        let (read, (reply, effects, lent)) = run_pinned_read(read, &self.thread).await;
        self.thread.stats.count_effects(&effects);
        note_failure(&self.thread, read.spec(), &reply);
        let lent_bytes =
            |lent: &ZeroCopyReply| (lent.range.end - lent.range.start) as usize + END.len();
        let reply_bytes = reply.len() + lent.as_ref().map_or(0, lent_bytes);
        let ran = || [ExecutedCommand { spec: read.spec(), argv: read.argv(), reply_bytes }];
        self.record_execution(clock::nanos_since(start), reply_bytes, ran);
        (read, (reply, lent))
    }

    /// Serves a deferred read and flushes if enough output has accumulated.
    pub(super) async fn answer_deferred(
        &self,
        scratch: &mut Scratch,
        deferred: Deferred<'_>,
    ) -> Result<(), Disconnected> {
        match deferred {
            Deferred::Pinned(read) => self.answer_pinned_read(scratch, read).await?,
            Deferred::Copied(mut copied) => {
                self.socket.flush(&mut scratch.out).await?;
                self.socket.flush(&mut copied.bytes).await?;
            }
        }
        if scratch.out.len() >= FLUSH_BYTES {
            self.socket.flush(&mut scratch.out).await?;
        }
        Ok(())
    }

    /// Executes a deferred read and copies its whole reply.
    pub(super) async fn copy_out(&self, read: PinnedRead) -> Result<Copied<'_>, Disconnected> {
        let (read, (reply, lent)) = self.run_deferred(read).await;
        if read.silent {
            return Ok(Copied::default());
        }
        let (bytes, room) = match lent {
            Some(lent) => self.socket.copy(SharedReply::new(reply, lent), read).await?,
            None => {
                let room = self.socket.reserve_copy(reply.len() as u64)?;
                (reply, room)
            }
        };
        Ok(Copied::new(bytes, room))
    }

    /// Streams the remainder of a reply from another node, chunk by chunk as the client reads.
    pub(super) async fn send_rest(
        &self,
        scratch: &mut Scratch,
        rest: Ticket,
    ) -> Result<(), Disconnected> {
        let mut rest = Some(rest);
        while let Some(ticket) = rest {
            self.flush_before(&mut scratch.out, ticket).await?;
            // On failure the reply would be truncated, so close the connection.
            let fetched =
                self.current_route().fetch_rest(ticket).await.map_err(|_| Disconnected)?;
            scratch.out.extend_from_slice(&fetched.0);
            rest = fetched.1;
        }
        Ok(())
    }

    /// Flushes `out` while keeping the remainder alive on the other node.
    pub(super) async fn flush_before(
        &self,
        out: &mut Vec<u8>,
        rest: Ticket,
    ) -> Result<(), Disconnected> {
        let current = self.current_route();
        let mut flushed = pin!(self.socket.flush(out));
        loop {
            tokio::select! {
                biased;
                flushed = &mut flushed => return flushed,
                () = current.keep_reply_alive(rest) => {}
            }
        }
    }
}

/// Runs a read: inline if it is a simple lookup, otherwise on a blocking thread.
async fn run_pinned_read(read: PinnedRead, thread: &Thread) -> (Arc<PinnedRead>, PinnedReply) {
    let read = Arc::new(read);
    // Until the pool is verified, every read validates its data, which is slower.
    if read.is_brief() && thread.shared.scrubbing.trusted.load(Ordering::Relaxed) {
        let reply = read.run();
        return (read, reply);
    }
    let reader = Arc::clone(&read);
    let walk = tokio::task::spawn_blocking(move || reader.run());
    let failed = |_| (INTERNAL_ERROR_REPLY.to_vec(), Effects::default(), None);
    (read, walk.await.unwrap_or_else(failed))
}
