//! Classifies a request: whether it is permitted, and whether it can execute inline.

use std::sync::atomic::Ordering;

use cairn_acl::databases::{is_about_running_script, needs_resolved_names};
use cairn_cluster::routing::ShardRoute;
use cairn_cluster::routing::target_shards::Target;
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::command::blocking::may_block;
use cairn_protocol::command::spec::{Merge, Shards};
use cairn_protocol::command::{
    AnsweredBy, CommandId, Flags, Spec, databases, is_http, lookup_full, resolve,
};
use cairn_protocol::database::CLASSIC;
use cairn_protocol::resp::Argv;

use super::admission::Admission;
use super::caller::Caller;
use super::cluster_redirects::redirect;
use super::database_override::{DatabasePrefix, confine_to_family};
use super::exactly_once::enter_once;
use super::restore_compat::has_newer_value;
use super::routes::{Located, Routes, atomic_target};
use super::scratch_buffers::Scratch;
use super::{Connection, Requests};
use crate::Shared;
use crate::clients::registry::Client;
use crate::commands::session::Session;

/// Minimum interval between warnings about HTTP requests, so that a client cannot flood the log.
const HTTP_WARNING_MS: u64 = 60_000;

/// The asynchronous step that [`Connection::advance`] needs next.
pub(super) enum NextStep {
    /// All requests of the batch have run or are pending.
    Done,
    /// Submit the pending batch, then continue.
    Submit,
    /// A multi-shard command.
    FanOut(&'static Spec, Target),
    /// Wait for the memory to queue this command, then continue.
    Reserve(&'static Spec),
    /// Flush replies, then continue.
    Flush,
    /// A server command that needs all earlier requests to finish first.
    Server(&'static Spec),
    /// A blocking command.
    Block(&'static Spec),
    /// A write whose arguments are too large for one log record.
    Stage(&'static Spec),
    /// A potentially slow read, which must run without the lock.
    PinnedRead(&'static Spec),
    /// A command suspended by CLIENT PAUSE.
    Pause(&'static Spec),
    /// Have a majority confirm this leader, then continue.
    Confirm,
    /// Replace the read indexes and confirmations, then continue.
    RenewReads,
    /// Log the current request's database access, then continue.
    LogAccess,
    /// RESTORE with a payload from a newer server, which must first be converted to an older
    /// format.
    ConvertPayload,
    /// Refresh the shard map, since the request needs all shards, then continue.
    RefreshMap(&'static Spec),
    /// Resolve the request's database names.
    ResolveNames(NameLookup),
    /// Log that the request has started, because it has a CAIRN.ONCE id but produces no log
    /// operation that could carry the id.
    Claim(&'static Spec),
    /// Run this command instead of the current request.
    Rewrite(Vec<Vec<u8>>),
    /// An HTTP request line: execute nothing after it.
    Http,
}

/// The database names that must be resolved for a request.
#[derive(Clone, Copy)]
pub(super) enum NameLookup {
    /// The names in the user's rules.
    User,
    /// The database or snapshot given to CAIRN.IN.
    Prefix,
    /// Resolve the database names in this command's arguments.
    Arguments(&'static Spec),
}

/// Why a request is neither answered nor added to the pending batch.
pub(super) enum Detour {
    /// Another step must come first; the request is not consumed.
    Stop(NextStep),
    /// Queue the command until EXEC.
    Queue(&'static Spec),
    Refuse(Option<&'static Spec>, WireError),
}

impl From<NextStep> for Detour {
    fn from(next: NextStep) -> Detour {
        Detour::Stop(next)
    }
}

impl Connection {
    /// Returns the spec of a request that can execute now, and its shard if that is not the current
    /// one. `known` is the spec if lookahead has already resolved it.
    #[inline]
    pub(super) fn classify(
        &mut self,
        scratch: &mut Scratch,
        (requests, at): (Requests<'_>, usize),
        known: Option<&'static Spec>,
        has_hooks: bool,
    ) -> Result<(&'static Spec, Option<ShardRoute>), Detour> {
        let (argv, mut entered, mut resolved) = (requests.argv(at), Ok(()), None);
        if self.caller.session.has_unresolved_db_names
            && self.caller.session.authenticated
            && resolve(argv).is_ok_and(needs_resolved_names)
        {
            return Err(NextStep::ResolveNames(NameLookup::User).into());
        }
        if requests.has_prefix(at) {
            if requests.has_once_prefix(at) && !self.caller.session.has_entered_once {
                entered = enter_once(&mut self.caller, requests.with_prefixes(at), argv)
                    .map(|spec| resolved = Some(spec));
            }
            if let Some(words) = requests.in_database(at)
                && self.caller.session.selected.is_none()
            {
                entered = entered.and_then(|()| {
                    DatabasePrefix::new(&mut self.caller, &mut self.routes, &mut self.branch_cache)
                        .enter_database(words, (requests, at))
                });
                if entered.is_ok()
                    && (self.caller.session.selected.is_none() || words.len() - argv.len() > 2)
                {
                    return Err(NextStep::ResolveNames(NameLookup::Prefix).into());
                }
            }
        }
        let spec = match known.map_or_else(
            || entered.and_then(|()| Admission::new(&self.caller).admit(resolved, argv)),
            Ok,
        ) {
            Ok(spec) => spec,
            Err(_) if is_http(argv) => return Err(NextStep::Http.into()),
            Err(refusal) => {
                return Err(Detour::Refuse(
                    rejected_command(&refusal, argv),
                    fail_transaction(&mut self.caller.session, refusal),
                ));
            }
        };
        if has_hooks && self.hooks().is_paused(spec, argv) {
            return Err(NextStep::Pause(spec).into());
        }
        if databases::has_names(spec.id, argv) && !self.caller.session.has_replaced_names {
            return Err(NextStep::ResolveNames(NameLookup::Arguments(spec)).into());
        }
        if self.caller.session.is_restricted
            && let Some(home) = self.caller.session.user.home()
            && let Some(words) = databases::rewrite_for_home(home, spec.id, argv)
        {
            return Err(NextStep::Rewrite(words).into());
        }
        if self.caller.session.is_restricted && is_about_running_script(spec) {
            confine_to_family(&mut self.caller);
        }
        if has_newer_value(spec, argv) {
            return Err(NextStep::ConvertPayload.into());
        }
        // A Redis Cluster client cannot know which shard has the database of CAIRN.IN.
        if self.caller.session.is_direct
            && self.caller.session.selected.is_none()
            && let Some(elsewhere) = redirect(&self.caller, &self.routes, spec, argv)
        {
            let elsewhere = fail_transaction(&mut self.caller.session, elsewhere);
            return Err(reject_misrouted(&mut self.caller.session, spec, elsewhere));
        }
        if self.caller.session.queue.is_some() && spec.timing.is_queued() {
            return Err(Detour::Queue(spec));
        }
        if needs_all_shards(spec) && may_have_old_map(&self.caller, &self.routes, spec) {
            return Err(NextStep::RefreshMap(spec).into());
        }
        let db = self.caller.session.db;
        // A transaction can use other databases.
        let is_whole = db < CLASSIC && !self.routes.sharded().contains(db);
        if self.routes.table().is_none() || is_whole || spec.id == CommandId::Exec {
            self.routes.note_cross_slot(&self.caller.session, spec, argv);
        }
        if self.routes.table().is_none() {
            return Ok((spec, None));
        }
        if !self.caller.thread.shared.shard_manager.is_map_confirmed()
            && needs_confirmed_map(&self.caller.session, spec)
        {
            return Err(NextStep::RefreshMap(spec).into());
        }
        match self.routes.locate(&self.caller.session, &scratch.batches, spec, argv) {
            Ok(Located::Current) => Ok((spec, None)),
            Ok(Located::Other(route)) => Ok((spec, Some(route))),
            Ok(Located::Multiple(target)) => Err(self.span_shards(spec, argv, Ok(target))),
            Err(refusal) => Err(self.span_shards(spec, argv, Err(refusal))),
        }
    }

    /// Returns the next step for a request that no single shard can execute.
    #[inline(never)]
    fn span_shards(
        &mut self,
        spec: &'static Spec,
        argv: Argv<'_>,
        target: Result<Target, WireError>,
    ) -> Detour {
        self.routes.note_keys(&self.caller.session, spec, argv, 1);
        match atomic_target(&self.caller, spec, target) {
            Ok(Target::Atomic) if spec.answered_by == AnsweredBy::Server => {
                NextStep::Server(spec).into()
            }
            Ok(_) | Err(WireError::CrossSlot)
                if may_block(spec, argv) && self.caller.may_span_shards() =>
            {
                self.hooks().track_read_keys(spec, argv);
                NextStep::Block(spec).into()
            }
            Ok(target) => {
                self.hooks().track_read_keys(spec, argv);
                NextStep::FanOut(spec, target).into()
            }
            Err(refusal) => reject_misrouted(&mut self.caller.session, spec, refusal),
        }
    }
}

/// Whether the request could miss shards that were added while this node was paused or
/// partitioned.
#[cold]
fn may_have_old_map(caller: &Caller, routes: &Routes, spec: &Spec) -> bool {
    let is_read = spec.answered_by == AnsweredBy::Read;
    let db = caller.session.db;
    // Multi-shard reads detect a missing shard by checking slot coverage. Databases above 15 are
    // never sharded.
    let is_sharded = routes.table().is_some() && routes.sharded().contains(db);
    let is_checked = is_read
        && (is_sharded && spec.shards != Shards::All(Merge::Any)
            || db >= CLASSIC
            || caller.session.allows_stale_reads());
    !is_checked
        && !caller.session.has_current_map
        && !caller.thread.shared.first_replica().is_standalone()
}

/// Whether the request must not run on a shard that may have been discarded.
#[cold]
pub(super) fn needs_confirmed_map(session: &Session, spec: &Spec) -> bool {
    let is_stale_read = spec.answered_by == AnsweredBy::Read && session.allows_stale_reads();
    let uses_data = spec.answered_by != AnsweredBy::Server
        || !spec.keys.is_empty()
        || spec.id == CommandId::Exec;
    uses_data && !is_stale_read && !session.has_current_map
}

/// Rejects a request because of its keys' location. A rejected EXEC still ends its transaction.
fn reject_misrouted(session: &mut Session, spec: &'static Spec, refusal: WireError) -> Detour {
    if spec.id == CommandId::Exec {
        session.queue = None;
        session.watching = None;
    }
    Detour::Refuse(Some(spec), refusal)
}

/// Warns, at most once a minute, that a client sent HTTP.
pub(super) fn warn_of_http(shared: &Shared, client: &Client) {
    let warned_ms = &shared.http_reported_ms;
    let (now_ms, last_ms) = (clock::wall_ms(), warned_ms.load(Ordering::Relaxed));
    if now_ms.abs_diff(last_ms) < HTTP_WARNING_MS {
        return;
    }
    warned_ms.store(now_ms, Ordering::Relaxed);
    tracing::warn!(
        "closing client {}: it sends HTTP, possibly a cross-protocol attack from a web page",
        client.address
    );
}

/// Fails the open transaction because a request was rejected, and returns the error to send.
pub(super) fn fail_transaction(session: &mut Session, refusal: WireError) -> WireError {
    if refusal == WireError::WrongArity(CommandId::Exec.spec().name) {
        session.queue = None;
        session.watching = None;
        let text = refusal.text();
        let cause = text.strip_prefix("ERR ").unwrap_or(&text);
        return WireError::Custom(format!("EXECABORT Transaction discarded because of: {cause}"));
    }
    if let Some(queue) = &mut session.queue {
        queue.fail();
    }
    refusal
}

/// Whether a command would silently return a partial result if a shard were omitted.
#[inline]
fn needs_all_shards(spec: &Spec) -> bool {
    match (spec.shards, spec.answered_by) {
        (Shards::All(merge), AnsweredBy::Read | AnsweredBy::Write) => {
            matches!(merge, Merge::Sum | Merge::Concat | Merge::Any | Merge::Ok)
        }
        (_, AnsweredBy::Script) => spec.keys.is_empty() && spec.flags.contains(Flags::WRITE),
        _ => false,
    }
}

/// Returns the spec of a rejected request's command, if it is known.
fn rejected_command(refusal: &WireError, argv: Argv<'_>) -> Option<&'static Spec> {
    match refusal {
        WireError::WrongArity(name) => lookup_full(name.as_bytes()),
        _ => resolve(argv).ok(),
    }
}
