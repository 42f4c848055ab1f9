//! Classifies a request: whether it is permitted, and whether it can execute inline.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_protocol::WireError;
use cairn_protocol::command::spec::{Merge, Shards};
use cairn_protocol::command::{
    AnsweredBy, CommandId, Flags, Spec, databases, is_http, lookup_full, resolve,
};
use cairn_protocol::resp::Argv;

use super::restore_compat::has_newer_value;
use super::shard_routing::Located;
use super::thread::Scratch;
use super::{Connection, Requests};
use crate::ops::clock;
use crate::ops::metrics::Counter;
use crate::routing::ShardRoute;
use crate::routing::target::Target;
use crate::server::acl::databases::{is_about_running_script, needs_resolved_names};
use crate::server::acl::log::{self, Entry};
use crate::server::acl::selector::{Denied, denied_text};
use crate::server::acl::user::User;
use crate::server::commands;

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
    /// Flush replies, then continue.
    Flush,
    /// A server command that needs all earlier requests to finish first.
    Server(&'static Spec),
    /// A blocking command.
    Block(&'static Spec),
    /// A write whose arguments are too large for one log record.
    Stage(&'static Spec),
    /// A delete that must be split because it does not fit as one operation.
    Part(&'static Spec),
    /// A potentially slow read, which must run without the lock.
    PinnedRead(&'static Spec),
    /// A command suspended by CLIENT PAUSE.
    Pause(&'static Spec),
    /// Log the current request's database access, then continue.
    LogUses,
    /// RESTORE with a payload from a newer server, which must first be converted to an older
    /// format.
    Newer,
    /// Refresh the shard map, since the request needs all shards, then continue.
    RefreshMap(&'static Spec),
    /// Resolve the request's database names.
    Find(NameLookup),
    /// The request has a CAIRN.ONCE id that no operation can carry: log that it was started.
    Claim(&'static Spec),
    /// Run this command instead of the current request.
    Instead(Vec<Vec<u8>>),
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
        is_attended: bool,
    ) -> Result<(&'static Spec, Option<ShardRoute>), Detour> {
        let (argv, mut entered, mut resolved) = (requests.argv(at), Ok(()), None);
        if self.session.lacks_numbers
            && self.session.authenticated
            && resolve(argv).is_ok_and(needs_resolved_names)
        {
            return Err(NextStep::Find(NameLookup::User).into());
        }
        if requests.has_prefix(at) {
            if requests.has_once_prefix(at) && !self.session.has_entered_once {
                entered = self
                    .enter_once(requests.with_prefixes(at), argv)
                    .map(|spec| resolved = Some(spec));
            }
            if let Some(words) = requests.in_database(at)
                && self.session.selected.is_none()
            {
                entered = entered.and_then(|()| self.enter_database(words, (requests, at)));
                if entered.is_ok()
                    && (self.session.selected.is_none() || words.len() - argv.len() > 2)
                {
                    return Err(NextStep::Find(NameLookup::Prefix).into());
                }
            }
        }
        let spec = match known.map_or_else(|| entered.and_then(|()| self.admit(resolved, argv)), Ok)
        {
            Ok(spec) => spec,
            Err(_) if is_http(argv) => return Err(NextStep::Http.into()),
            Err(refusal) => {
                return Err(Detour::Refuse(
                    rejected_command(&refusal, argv),
                    self.fail_transaction(refusal),
                ));
            }
        };
        if is_attended && self.is_paused(spec, argv) {
            return Err(NextStep::Pause(spec).into());
        }
        if databases::has_names(spec.id, argv) && !self.session.has_replaced_names {
            return Err(NextStep::Find(NameLookup::Arguments(spec)).into());
        }
        if self.session.is_restricted
            && let Some(home) = self.session.user.home()
            && let Some(words) = databases::rewrite_for_home(home, spec.id, argv)
            // Older builds do not support KEEPRULES.
            && (spec.id != CommandId::DbForget || self.thread.shared.first_replica().all_support_engine_v4())
        {
            return Err(NextStep::Instead(words).into());
        }
        if self.session.is_restricted && is_about_running_script(spec) {
            self.confine_to_family();
        }
        if has_newer_value(spec, argv) {
            return Err(NextStep::Newer.into());
        }
        // A Redis Cluster client cannot know which shard has the database of CAIRN.IN.
        if self.session.is_direct
            && self.session.selected.is_none()
            && let Some(elsewhere) = self.redirect(spec, argv)
        {
            let elsewhere = self.fail_transaction(elsewhere);
            return Err(self.reject_misrouted(spec, elsewhere));
        }
        if self.session.queue.is_some() && spec.timing.is_queued() {
            return Err(Detour::Queue(spec));
        }
        if needs_all_shards(spec) && self.may_have_old_map(spec) {
            return Err(NextStep::RefreshMap(spec).into());
        }
        if self.table.is_none() {
            return Ok((spec, None));
        }
        match self.locate(scratch, spec, argv) {
            Ok(Located::Here) => Ok((spec, None)),
            Ok(Located::There(way)) => Ok((spec, Some(way))),
            Ok(Located::Several(target)) => {
                if is_attended {
                    self.track_read_keys(spec, argv);
                }
                Err(NextStep::FanOut(spec, target).into())
            }
            Err(refusal) => Err(self.reject_misrouted(spec, refusal)),
        }
    }

    /// Whether the request could miss shards that were added while this node was paused or
    /// partitioned.
    #[cold]
    fn may_have_old_map(&self, spec: &Spec) -> bool {
        let is_read = spec.answered_by == AnsweredBy::Read;
        // Multi-shard reads detect a missing shard by checking slot coverage. Databases other than
        // 0 are on a single shard.
        let is_checked = is_read
            && (self.table.is_some() && spec.shards != Shards::All(Merge::Any)
                || self.session.db != 0
                || self.session.allows_stale_reads());
        !is_checked
            && !self.session.has_current_map
            && !self.thread.shared.first_replica().is_standalone()
    }

    /// Rejects a request because of its keys' location. A rejected EXEC still ends its transaction.
    fn reject_misrouted(&mut self, spec: &'static Spec, refusal: WireError) -> Detour {
        if spec.id == CommandId::Exec {
            self.session.queue = None;
            self.session.watching = None;
        }
        Detour::Refuse(Some(spec), refusal)
    }

    /// Resolves a request's command and checks that this session may run it.
    fn admit(
        &self,
        resolved: Option<&'static Spec>,
        argv: Argv<'_>,
    ) -> Result<&'static Spec, WireError> {
        let spec = resolved.map_or_else(|| resolve(argv), Ok)?;
        if !self.session.authenticated && !spec.flags.contains(Flags::NO_AUTH) {
            return Err(WireError::NoAuth);
        }
        let db = self.session.db_of_command();
        self.check_version(spec, db, argv)?;
        if self.session.monitoring.is_some() && spec.answered_by != AnsweredBy::Server {
            return Err(WireError::Static("ERR Replica can't interact with the keyspace"));
        }
        if self.session.is_in_subscribed_mode() && !commands::is_for_subscribers(spec.id) {
            return Err(commands::not_for_subscribers(spec.name));
        }
        if self.session.is_restricted && !self.defers_key_check_to_shards(spec, argv) {
            self.check_permission(&self.session.user, spec, db, argv)?;
            if let Some(account) = self.session.account() {
                self.check_limits(account, spec, argv)?;
            }
        }
        Ok(spec)
    }

    /// Checks that all cluster members support a command and its database.
    #[inline(always)]
    pub(super) fn check_version(
        &self,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Result<(), WireError> {
        let needed = match spec.answered_by {
            AnsweredBy::Server if spec.keys.is_empty() => spec.engine_version_of(argv),
            _ => spec.engine_version_in(db, argv),
        };
        match needed <= 1 || self.thread.shared.first_replica().accepts_version(needed) {
            true => Ok(()),
            false => Err(WireError::NotUpgraded(spec.name)),
        }
    }

    /// Checks `user`'s permissions for a command, and records a denial.
    pub(super) fn check_permission(
        &self,
        user: &User,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Result<(), WireError> {
        user.check(spec, db, argv).map_err(|denied| self.deny(user, denied, spec, argv))
    }

    /// Counts and logs a denial, and returns its error.
    pub(super) fn deny(
        &self,
        user: &User,
        denied: Denied,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> WireError {
        self.thread.stats.count(
            match denied {
                Denied::Command => Counter::acl_access_denied_cmd,
                Denied::Key(_) | Denied::Database(_) | Denied::DatabaseName(_) => {
                    Counter::acl_access_denied_key
                }
                Denied::Channel(_) => Counter::acl_access_denied_channel,
            },
            1,
        );
        let (reason, object) = log::reason(denied, spec, argv);
        let context = if self.session.queue.is_some() { "multi" } else { "toplevel" };
        let now = clock::now();
        self.note_activity_of(spec.id, now);
        let entry = Entry::new(reason, context, &object, user.name(), self.client.line(now));
        let max_len = self.thread.settings().acllog_max_len;
        self.thread.shared.acl.log.push(entry, clock::wall_ms(), max_len);
        WireError::NoPerm(denied_text(denied, user.name(), spec, argv, false))
    }

    /// Rechecks the pending blocking command against the user's current permissions.
    pub(super) fn recheck_blocked_permission(&self) -> Result<(), WireError> {
        let (name, settings) = (self.session.user.name(), self.thread.settings());
        // A deleted user has no permissions; its connection is about to be closed.
        let gone = || Arc::new(User::new(name));
        let user = self.thread.shared.acl.user(name, &settings).unwrap_or_else(gone);
        let user = user.with_numbers_from(&self.session.user);
        let words: Vec<&[u8]> = self.waits_for.iter().map(Vec::as_slice).collect();
        self.check_permission(
            &user,
            self.last_command.spec(),
            self.waits_in,
            Argv::from(&words[..]),
        )?;
        self.client.finish_acl_recheck();
        Ok(())
    }

    /// Warns, at most once a minute, that a client sent HTTP.
    pub(super) fn warn_of_http(&self) {
        let told = &self.thread.shared.http_told_ms;
        let (now_ms, last_ms) = (clock::wall_ms(), told.load(Ordering::Relaxed));
        if now_ms.abs_diff(last_ms) < HTTP_WARNING_MS {
            return;
        }
        told.store(now_ms, Ordering::Relaxed);
        tracing::warn!(
            "closing client {}: it sends HTTP, possibly a cross-protocol attack from a web page",
            self.client.address
        );
    }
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
