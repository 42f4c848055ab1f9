//! A client connection: reads, decodes, executes and replies, in order.
//!
//! The hot path takes no channel hop and allocates nothing: requests are decoded in place, a run of
//! reads shares one acquisition of the shard's read lock, a batch's writes are encoded straight
//! into one submission, and all replies are sent in one write.
//!
//! [`socket`] does the I/O. [`classify`] decides how to handle a request. [`advance`] executes
//! requests until it would have to wait, and tells the loop here what to await: [`submit`] for
//! writes, [`async_commands`] for asynchronous server commands, [`large_reads`] and [`zero_copy`] for large reads.
//! Beforehand, [`page_prefetch`] prefetches pages if the pool is larger than memory.

mod advance;
mod async_commands;
mod blocking;
mod blocking_fast_path;
mod classify;
mod command_hooks;
mod command_stats;
mod db_access;
mod direct;
mod fan_out;
mod follower_reads;
mod input_backlog;
mod large_reads;
pub(crate) mod many_deletes;
mod names;
mod once;
mod other_database;
mod page_prefetch;
mod read_run;
mod restore_compat;
mod search;
mod shard_routing;
mod socket;
mod submit;
mod tenant_limits;
pub mod thread;
mod thread_handoff;
mod transaction;
mod zero_copy;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Instant;

use cairn_protocol::command::CommandId;
use cairn_protocol::command::databases::prefix_len;
use cairn_protocol::ids::ShardId;
use cairn_protocol::once::PREFIX_WORDS;
use cairn_protocol::resp::{Argv, Frames, ProtocolError, RequestDecoder, Writer};
use cairn_protocol::slot_map::Unit;
use tokio::task::{JoinHandle, yield_now};

use super::clients::registry::{Activity, Client};
use super::commands::Context;
use super::commands::session::Session;
use super::connection::thread::{Scratch, Thread};
use super::net::stream::Stream;
use crate::ops::clock;
use crate::ops::metrics::Counter;
use crate::routing::client::ShardClient;
use crate::routing::{RoutingTable, ShardRoute, session_of};
use crate::server::connection::classify::NextStep;
use crate::shard::batch::Submission;
use crate::shard::group_commit::yield_to_ready_tasks;
use crate::shard::replica::Replica;
use blocking::{Blocked, attempt_of};
pub use input_backlog::TotalBacklogBytes;
pub(super) use read_run::CompletedRead;
use socket::Socket;
pub use thread_handoff::DetachedConnection;
pub use zero_copy::CopyBudget;

/// Buffer size for one socket read.
pub(super) const READ_BYTES: usize = 32 << 10;
/// Large pipelined requests are read this many at a time, up to `READ_BYTES_MAX`, since each read
/// also costs a system call for the replies.
const READ_REQUESTS: usize = 8;
const READ_BYTES_MAX: usize = 128 << 10;
/// Maximum number of requests decoded per batch.
const BATCH_REQUESTS: usize = 512;
/// Replies are flushed at this size even if more requests are pending.
const FLUSH_BYTES: usize = 1 << 20;

/// The connection is closed; nothing more can be sent.
struct Disconnected;

/// Cancels `work` once the client can get no more replies. A partitioned node could otherwise hold
/// its commands for a long time.
fn unless_hung_up(
    client: &Client,
    mut work: Pin<&mut impl Future<Output = Result<(), Disconnected>>>,
) -> impl Future<Output = Result<(), Disconnected>> {
    std::future::poll_fn(move |cx| match work.as_mut().poll(cx) {
        Poll::Pending if client.is_hung_up() => Poll::Ready(Err(Disconnected)),
        polled => polled,
    })
}

/// Decoded requests and their input buffer.
#[derive(Clone, Copy)]
struct Requests<'a> {
    frames: &'a Frames,
    input: &'a [u8],
}

impl<'a> Requests<'a> {
    fn len(self) -> usize {
        self.frames.len()
    }

    #[inline(always)]
    fn argv(self, at: usize) -> Argv<'a> {
        self.frames.argv(at, self.input)
    }

    /// Whether the command has a CAIRN.ONCE or CAIRN.IN prefix.
    fn has_prefix(self, at: usize) -> bool {
        self.frames.hidden(at) > 0
    }

    /// Whether the command has a CAIRN.ONCE prefix, the only one with an odd number of arguments.
    fn has_once_prefix(self, at: usize) -> bool {
        self.frames.hidden(at) % 2 == 1
    }

    /// Returns the request starting at its CAIRN.IN prefix, if it has one.
    fn in_database(self, at: usize) -> Option<Argv<'a>> {
        let from = if self.has_once_prefix(at) { PREFIX_WORDS } else { 0 };
        (self.frames.hidden(at) > from).then(|| self.with_prefixes(at).slice_from(from))
    }

    /// Returns the request including its prefixes.
    fn with_prefixes(self, at: usize) -> Argv<'a> {
        self.frames.full_argv(at, self.input)
    }
}

/// A client connection: its socket and session state.
pub(super) struct Connection {
    socket: Socket,
    thread: Rc<Thread>,
    client: Arc<Client>,
    session: Session,
    decoder: RequestDecoder,
    last_command: CommandId,
    spent: tenant_limits::CpuUsage,
    /// The blocking command that must finish before later requests are served.
    blocked: Option<Blocked>,
    /// The blocking command as sent, and its database.
    waits_for: Vec<Vec<u8>>,
    waits_in: u64,
    last_branch: Option<Box<names::LastBranch>>,
    /// Another node may hold WATCH state for this client.
    told_to_watch: Cell<bool>,
    /// The task that clears the WATCH state on that node.
    forgetting: Option<JoinHandle<()>>,
    /// The cached routing table and its [`Shards::version`](crate::routing::Shards::version);
    /// `None` with a single shard.
    table: Option<(u64, Arc<RoutingTable>)>,
    /// The route of the current commands; `None` with a single shard.
    current: Option<ShardRoute>,
    /// During a migration, the shard to which each unit's pending requests were routed.
    taken_ways: BTreeMap<Unit, ShardId>,
    /// The shard of the watched keys.
    watched: Option<ShardRoute>,
    /// The [`Shards::version`](crate::routing::Shards::version) at the time of the WATCH.
    watched_version: u64,
    /// The connection has awaited writes since it last sent replies.
    has_settled: bool,
    /// The current request has already waited for its database access to be logged.
    has_waited_for_uses: bool,
    /// The [`IoThreads::version`](super::tasks::io_threads::IoThreads::version) at which the
    /// connection was assigned its thread.
    placed_version: u64,
}

impl Connection {
    pub fn new(thread: Rc<Thread>, stream: Stream, client: Arc<Client>) -> Connection {
        let settings = thread.settings();
        let mut session = Session::new(&thread.shared.acl, &settings);
        session.is_direct = client.local.port() == thread.shared.identity.direct_port;
        // A connection handed over from another thread keeps its user.
        if client.user().is_none() {
            client.set_user(&session.user);
        }
        let socket = Socket::new(&thread, stream, Arc::clone(&client));
        let placed_version = thread.shared.io_threads.version();
        client.io_thread.store(thread.number, Ordering::Relaxed);
        let mut connection = Connection {
            decoder: RequestDecoder::new(session.limits(&settings)),
            socket,
            thread,
            client,
            session,
            last_command: CommandId::Command,
            spent: tenant_limits::CpuUsage::default(),
            blocked: None,
            waits_for: Vec::new(),
            waits_in: 0,
            last_branch: None,
            told_to_watch: Cell::new(false),
            forgetting: None,
            table: None,
            current: None,
            taken_ways: BTreeMap::new(),
            watched: None,
            watched_version: 0,
            has_settled: false,
            has_waited_for_uses: false,
            placed_version,
        };
        connection.apply_session_limits();
        connection
    }

    /// Applies the session's request limits to the socket and decoder.
    fn apply_session_limits(&mut self) {
        let limits = self.session.limits(&self.thread.settings());
        self.socket.set_limits(&limits);
        self.socket.account = self.session.account().cloned();
        self.client.lacks_login.store(!self.session.authenticated, Ordering::Relaxed);
        self.decoder.set_limits(limits);
    }

    /// Serves the client until it disconnects or is killed.
    pub async fn serve(mut self) {
        std::future::poll_fn(|cx| {
            self.client.set_waker(cx.waker().clone());
            Poll::Ready(())
        })
        .await;
        let client = Arc::clone(&self.client);
        while let Some(mut scratch) = self.socket.receive(&self.decoder).await {
            // A full buffer means that more input is probably waiting.
            let is_full = scratch.input.len() == scratch.input.capacity();
            self.client.set_serving(true);
            let is_told = match self.session.tracked.is_some() {
                // Boxed to keep every connection's future small.
                true => Box::pin(self.flush_invalidations()).await,
                false => Ok(()),
            };
            if let Some(departure) = self.thread.shared.departure.get() {
                departure.notify(&self.thread.shared, &self.client);
                self.client.outbox.move_to(&mut scratch.out);
            }
            let outcome = match is_told {
                Ok(()) => unless_hung_up(&client, pin!(self.answer(&mut scratch))).await,
                gone => gone,
            };
            if outcome.is_err() {
                // The buffers may hold writes that were never submitted.
                self.thread.drop_scratch(scratch);
                break;
            }
            self.thread.put_scratch(scratch);
            if self.wait_if_blocked().await.is_err() {
                break;
            }
            self.client.set_serving(false);
            if self.session.watching.is_none() {
                self.unwatch_remote();
            }
            match self.rebalance() {
                Some(stays) => self = stays,
                None => return,
            }
            if is_full {
                // Let the thread's other connections run first.
                yield_now().await;
            }
        }
        self.unwatch_remote();
        self.socket.stream.close();
        self.client.clear_task();
        self.thread.shared.clients.remove(self.client.id);
        if self.client.outbox.has_overflowed() {
            self.thread.stats.count(Counter::client_output_buffer_limit_disconnections, 1);
            tracing::warn!("closed client {}: it reads messages too slowly", self.client.address);
        }
    }

    /// Serves all complete requests in the input buffer.
    async fn answer(&mut self, scratch: &mut Scratch) -> Result<(), Disconnected> {
        let now = clock::now();
        let input = std::mem::take(&mut scratch.input);
        let outcome = self.answer_input(scratch, &input).await;
        scratch.input = input;
        let consumed = outcome?;
        let left = scratch.input.len() - consumed;
        self.client.note_query(left + self.socket.backlog_bytes());
        self.note_activity(now);
        let queued = self.session.queue.as_ref().map_or(0, |queue| queue.bytes());
        if (left + queued) as u64 > self.thread.settings().query_buffer_limit {
            self.thread.stats.count(Counter::client_query_buffer_limit_disconnections, 1);
            tracing::warn!("closing client {}: its query buffer is full", self.client.address);
            return Err(Disconnected);
        }
        self.socket.keep_partial(&mut scratch.input, consumed);
        Ok(())
    }

    fn note_activity(&self, now: Instant) {
        self.note_activity_of(self.last_command, now);
    }

    fn note_activity_of(&self, last: CommandId, now: Instant) {
        self.update_retained_bytes();
        let Session { db, proto, queue, watching, .. } = &self.session;
        self.client.note(
            now,
            Activity {
                db: *db,
                proto: *proto,
                last,
                queued: queue.as_ref().map(|queue| (queue.len(), queue.bytes())),
                watched: watching.as_ref().map_or(0, |watching| watching.watch.len()),
            },
        );
    }

    /// Serves the requests in `input`, and returns the number of bytes consumed.
    async fn answer_input(
        &mut self,
        scratch: &mut Scratch,
        input: &[u8],
    ) -> Result<usize, Disconnected> {
        let mut frames = std::mem::take(&mut scratch.frames);
        let outcome = self.answer_frames(scratch, &mut frames, input).await;
        scratch.frames = frames;
        outcome
    }

    async fn answer_frames(
        &mut self,
        scratch: &mut Scratch,
        frames: &mut Frames,
        input: &[u8],
    ) -> Result<usize, Disconnected> {
        let mut consumed = 0;
        let larger_than = self.thread.settings().request_larger_than;
        loop {
            // Before authentication, each request may change the limits for the next.
            let most = match &self.session.seat {
                Some(_) => tenant_limits::SLICE_REQUESTS,
                None if self.session.authenticated => BATCH_REQUESTS,
                None => 1,
            };
            frames.clear();
            let rest = &input[consumed..];
            let decoded = self.decoder.decode(rest, frames, most);
            if !frames.is_empty() {
                frames.hide_prefixes(rest, prefix_len);
                let requests = Requests { frames, input: rest };
                if self.thread.shared.first_replica().paging.is_on() {
                    Box::pin(self.fetch_pages(requests)).await;
                }
                match self.session.account().cloned() {
                    None => self.run_requests(scratch, requests).await?,
                    Some(account) => {
                        let bytes = *decoded.as_ref().unwrap_or(&0);
                        self.run_rate_limited(account, scratch, (requests, bytes)).await?;
                    }
                }
                // Usually the whole batch is below the command log's threshold.
                if decoded.as_ref().is_ok_and(|bytes| *bytes as u64 >= larger_than) {
                    self.note_large_requests(requests);
                }
            }
            match decoded {
                Ok(0) => break,
                Ok(bytes) => {
                    consumed += bytes;
                    self.socket.request_bytes = bytes / frames.len().max(1);
                }
                Err(error) => {
                    if error == ProtocolError::Tls {
                        // A TLS client will not display the error reply, so log it.
                        let address = self.client.address;
                        tracing::info!(
                            "closing client {address}: it speaks TLS to a plaintext port"
                        );
                    }
                    Writer::new(&mut scratch.out, self.session.proto)
                        .error_text(&error.to_string());
                    self.thread.shared.metrics.error("ERR");
                    self.socket.flush(&mut scratch.out).await?;
                    return Err(Disconnected);
                }
            }
        }
        let has_waited = std::mem::take(&mut self.has_settled);
        if !has_waited && !scratch.out.is_empty() && self.thread.has_scratches_to_spare() {
            // Sending replies back to back lets one client wakeup handle many of them.
            yield_to_ready_tasks().await;
        }
        if has_waited && let Some(tracked) = &self.session.tracked {
            // Send invalidations caused by the client's own writes with the reply, so that its next
            // read stays cached.
            let shared = &self.thread.shared;
            Box::pin(shared.tracking.wait_for_invalidations(shared, &tracked.tracker)).await;
            self.client.outbox.move_to(&mut scratch.out);
        }
        self.socket.flush(&mut scratch.out).await?;
        Ok(consumed)
    }

    /// Runs all `requests`, writing their replies to `scratch.out`.
    async fn run_requests(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
    ) -> Result<(), Disconnected> {
        let mut at = 0;
        let mut may_ask = true;
        loop {
            if self.has_used_time_slice()
                && let Some(account) = self.session.account()
                && (1..requests.len()).contains(&at)
                && !scratch.is_busy()
            {
                self.await_rate_limit(account, scratch, 0, 0).await?;
            }
            if may_ask && self.needs_read_indexes(scratch, requests, at) {
                self.fetch_read_indexes(scratch).await;
            }
            let next = self.advance(scratch, requests, &mut at);
            // Reads after a large reply need new read indexes, since the client may be slow to
            // receive it.
            may_ask = !scratch.read_indexes.is_empty()
                && matches!(next, NextStep::Flush | NextStep::PinnedRead(_));
            if scratch.is_busy() || !matches!(next, NextStep::PinnedRead(_)) {
                scratch.read_indexes.clear();
            }
            match next {
                NextStep::Done => {
                    self.submit_pending(scratch).await?;
                    return Ok(());
                }
                NextStep::Submit => self.submit_pending(scratch).await?,
                NextStep::FanOut(spec, target) => {
                    self.submit_pending(scratch).await?;
                    self.feed_monitors(spec, requests.argv(at));
                    self.fan_out(scratch, requests.argv(at), spec, target).await?;
                    self.session.end_command();
                    at += 1;
                }
                NextStep::Flush => self.socket.flush(&mut scratch.out).await?,
                NextStep::LogUses => Box::pin(self.log_db_access(requests, at)).await,
                NextStep::Newer => {
                    self.submit_pending(scratch).await?;
                    return self.run_with_converted_payloads(scratch, requests, at).await;
                }
                NextStep::RefreshMap(spec) => {
                    self.submit_pending(scratch).await?;
                    if !Box::pin(self.refresh_map(scratch, spec)).await {
                        self.session.end_command();
                        at += 1;
                    }
                }
                NextStep::Find(sought) => {
                    self.submit_pending(scratch).await?;
                    let is_answered =
                        Box::pin(self.find_names(scratch, sought, (requests, at))).await?;
                    at += usize::from(is_answered);
                }
                NextStep::Claim(spec) => {
                    self.submit_pending(scratch).await?;
                    if !Box::pin(self.claim(scratch, spec, requests.argv(at))).await? {
                        self.session.end_command();
                        at += 1;
                    }
                }
                NextStep::Instead(words) => {
                    self.run_instead(scratch, &words).await?;
                    at += 1;
                }
                NextStep::Http => {
                    // Earlier requests were accepted; finish them without replying.
                    self.submit_pending(scratch).await?;
                    self.warn_of_http();
                    return Err(Disconnected);
                }
                NextStep::Pause(spec) => {
                    self.submit_pending(scratch).await?;
                    self.socket.flush(&mut scratch.out).await?;
                    self.wait_for_pause(spec, requests.argv(at)).await?;
                }
                NextStep::Server(spec) => {
                    self.submit_pending(scratch).await?;
                    if spec.id == CommandId::Exec {
                        self.run_transaction_hooks();
                    }
                    if let Some(replica) = self.replica().filter(|_| spec.id == CommandId::Watch) {
                        replica.await_entry().await;
                    }
                    self.run_server_command(scratch, requests, spec, at).await?;
                    self.feed_monitors(spec, requests.argv(at));
                    self.session.end_command();
                    at += 1;
                }
                NextStep::Block(spec) => {
                    self.submit_pending(scratch).await?;
                    self.feed_monitors(spec, requests.argv(at));
                    let attempt = attempt_of(spec, self.session.db, requests.argv(at));
                    let answered = match &attempt {
                        Ok(found) => {
                            self.serve_without_blocking(scratch, requests, spec, at, found).await?
                        }
                        Err(_) => 0,
                    };
                    if answered > 0 {
                        (1..answered).for_each(|_| self.feed_monitors(spec, requests.argv(at)));
                        self.last_command = spec.id;
                        self.session.end_command();
                        at += answered;
                        continue;
                    }
                    self.block(scratch, requests, spec, at, attempt).await?;
                    self.session.end_command();
                    at += 1;
                }
                NextStep::PinnedRead(spec) => {
                    self.submit_pending(scratch).await?;
                    self.feed_monitors(spec, requests.argv(at));
                    self.read_on_pinned_root(scratch, requests, spec, at).await?;
                    self.session.end_command();
                    at += 1;
                }
                NextStep::Part(spec) => {
                    self.submit_pending(scratch).await?;
                    self.feed_monitors(spec, requests.argv(at));
                    self.delete_in_parts(scratch, requests, spec, at).await?;
                    self.session.end_command();
                    at += 1;
                }
                NextStep::Stage(spec) => {
                    self.submit_pending(scratch).await?;
                    self.feed_monitors(spec, requests.argv(at));
                    self.stage(scratch, requests, spec, at).await?;
                    self.session.end_command();
                    at += 1;
                }
            }
        }
    }

    /// Returns a client for the first shard, which stores keyless state such as users.
    fn first_shard_client<'a>(&'a self, submission: &'a mut Arc<Submission>) -> ShardClient<'a> {
        let first = self.thread.shared.shards.first();
        ShardClient::new(first, self.session_id(), &self.thread.stats, submission)
    }

    fn shard_client<'a>(&'a self, submission: &'a mut Arc<Submission>) -> ShardClient<'a> {
        match &self.current {
            None => self.first_shard_client(submission),
            Some(current) => {
                ShardClient::to(current, self.session_id(), &self.thread.stats, submission)
            }
        }
    }

    /// Returns the route to the shard of the most recent commands.
    fn current_route(&self) -> ShardRoute {
        let first = || ShardRoute::Here(Arc::clone(self.thread.shared.shards.first()));
        self.current.clone().unwrap_or_else(first)
    }

    /// Returns the local replica of the current shard, if any.
    fn replica(&self) -> Option<&Arc<Replica>> {
        match &self.current {
            None => Some(self.thread.shared.first_replica()),
            Some(current) => current.replica(),
        }
    }

    /// Returns the session id, which is unique across nodes and restarts.
    fn session_id(&self) -> u64 {
        session_of(self.thread.shared.clients.incarnation(), self.client.id)
    }

    fn context<'a>(&'a mut self, thread: &'a Thread) -> Context<'a> {
        let Thread { shared, stats, wake_list, .. } = thread;
        let (session, client, current) = (&mut self.session, &self.client, self.current.as_ref());
        Context { settings: thread.settings(), wake_list, shared, stats, session, client, current }
    }
}
