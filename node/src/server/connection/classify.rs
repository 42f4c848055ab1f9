//! Decides what becomes of a request: whether its client may ask for it, and whether it is executed here and now.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_protocol::WireError;
use cairn_protocol::command::spec::{Merge, Shards};
use cairn_protocol::command::{
    AnsweredBy, CommandId, Flags, Spec, databases, is_http, lookup_full, resolve,
};
use cairn_protocol::resp::Argv;

use super::newer::has_newer_value;
use super::spread::Located;
use super::thread::Scratch;
use super::{Connection, Requests};
use crate::ops::clock;
use crate::ops::metrics::Counter;
use crate::routing::Way;
use crate::routing::target::Target;
use crate::server::acl::databases::{is_about_running_script, needs_numbers};
use crate::server::acl::log::{self, Entry};
use crate::server::acl::selector::{Denied, denied_text};
use crate::server::acl::user::User;
use crate::server::commands;

/// Between two warnings that clients send HTTP: whoever does could fill the log with them.
const HTTP_WARNING_MS: u64 = 60_000;

/// What [`Connection::advance`] stopped for.
pub(super) enum Next {
    /// All requests of the batch have run or are pending.
    Done,
    /// The pending batch is to be submitted, then go on.
    Submit,
    /// A command of several shards.
    FanOut(&'static Spec, Target),
    /// Replies are to be sent, then go on.
    Flush,
    /// A command of the server's that needs everything before it answered.
    Server(&'static Spec),
    /// A command that may wait until there is something for it.
    Block(&'static Spec),
    /// A write whose arguments are too long for one log record.
    Stage(&'static Spec),
    /// A delete that has no room as one operation.
    Part(&'static Spec),
    /// A read that may take long and must not hold the lock meanwhile.
    PinnedRead(&'static Spec),
    /// A command that CLIENT PAUSE has wait.
    Pause(&'static Spec),
    /// The log is to learn that the request at hand uses its database; then go on.
    LogUses,
    /// RESTORE with a value of a newer server: it is to be had in an older form first.
    Newer,
    /// The request at hand is for all shards, and this node may not know all of them; then go on.
    RefreshMap(&'static Spec),
    /// The request at hand needs numbers that have to be asked for.
    Find(Sought),
    /// The request at hand has a name that no operation can carry: the log is to note that it was begun.
    Claim(&'static Spec),
    /// These words are to be run in the place of the request at hand.
    Instead(Vec<Vec<u8>>),
    /// A line of HTTP: nothing behind it is to be executed.
    Http,
}

/// The names that a request waits for.
#[derive(Clone, Copy)]
pub(super) enum Sought {
    /// Those in its user's rules.
    User,
    /// The database or the snapshot behind CAIRN.IN.
    Prefix,
    /// The databases among the arguments of this command.
    Arguments(&'static Spec),
}

/// Why a request is neither answered nor added to the pending batch.
pub(super) enum Detour {
    /// Something else comes first, and the request stays at hand.
    Stop(Next),
    /// It waits for EXEC.
    Queue(&'static Spec),
    Refuse(Option<&'static Spec>, WireError),
}

impl From<Next> for Detour {
    fn from(next: Next) -> Detour {
        Detour::Stop(next)
    }
}

impl Connection {
    /// The row of a request that is to be executed now, and its shard if that is not the current one. A look ahead
    /// may have made the row `known`.
    #[inline]
    pub(super) fn classify(
        &mut self,
        scratch: &mut Scratch,
        (requests, at): (Requests<'_>, usize),
        known: Option<&'static Spec>,
        is_attended: bool,
    ) -> Result<(&'static Spec, Option<Way>), Detour> {
        let (argv, mut entered, mut resolved) = (requests.argv(at), Ok(()), None);
        if self.session.lacks_numbers
            && self.session.authenticated
            && resolve(argv).is_ok_and(needs_numbers)
        {
            return Err(Next::Find(Sought::User).into());
        }
        if requests.has_prefix(at) {
            if requests.is_named(at) && !self.session.has_entered_once {
                entered =
                    self.enter_once(requests.whole(at), argv).map(|spec| resolved = Some(spec));
            }
            if let Some(words) = requests.in_database(at)
                && self.session.selected.is_none()
            {
                entered = entered.and_then(|()| self.enter_database(words, (requests, at)));
                if entered.is_ok()
                    && (self.session.selected.is_none() || words.len() - argv.len() > 2)
                {
                    return Err(Next::Find(Sought::Prefix).into());
                }
            }
        }
        let spec = match known.map_or_else(|| entered.and_then(|()| self.admit(resolved, argv)), Ok)
        {
            Ok(spec) => spec,
            Err(_) if is_http(argv) => return Err(Next::Http.into()),
            Err(refusal) => {
                return Err(Detour::Refuse(asked_for(&refusal, argv), self.spoil(refusal)));
            }
        };
        if is_attended && self.is_paused(spec, argv) {
            return Err(Next::Pause(spec).into());
        }
        if databases::has_names(spec.id, argv) && !self.session.has_replaced_names {
            return Err(Next::Find(Sought::Arguments(spec)).into());
        }
        if self.session.is_restricted
            && let Some(home) = self.session.user.home()
            && let Some(words) = databases::from_home(home, spec.id, argv)
            // An older build knows no KEEPRULES.
            && (spec.id != CommandId::DbForget || self.thread.shared.first_replica().all_have_fourth_engine())
        {
            return Err(Next::Instead(words).into());
        }
        if self.session.is_restricted && is_about_running_script(spec) {
            self.confine_to_family();
        }
        if has_newer_value(spec, argv) {
            return Err(Next::Newer.into());
        }
        // A client of Redis Cluster cannot know where the database of CAIRN.IN lies.
        if self.session.is_direct
            && self.session.selected.is_none()
            && let Some(elsewhere) = self.redirect(spec, argv)
        {
            let elsewhere = self.spoil(elsewhere);
            return Err(self.misplaced(spec, elsewhere));
        }
        if self.session.queue.is_some() && spec.timing.is_queued() {
            return Err(Detour::Queue(spec));
        }
        if needs_all_shards(spec) && self.may_have_old_map(spec) {
            return Err(Next::RefreshMap(spec).into());
        }
        if self.table.is_none() {
            return Ok((spec, None));
        }
        match self.locate(scratch, spec, argv) {
            Ok(Located::Here) => Ok((spec, None)),
            Ok(Located::There(way)) => Ok((spec, Some(way))),
            Ok(Located::Several(target)) => {
                if is_attended {
                    self.remember_keys(spec, argv);
                }
                Err(Next::FanOut(spec, target).into())
            }
            Err(refusal) => Err(self.misplaced(spec, refusal)),
        }
    }

    /// Whether shards may have been added while this node was paused or cut off, and the request would miss them.
    #[cold]
    fn may_have_old_map(&self, spec: &Spec) -> bool {
        let is_read = spec.answered_by == AnsweredBy::Read;
        // Over shards, a census of the slots shows what is missing. Any other database is whole on one shard.
        let is_checked = is_read
            && (self.table.is_some() && spec.shards != Shards::All(Merge::Any)
                || self.session.db != 0
                || self.session.takes_stale());
        !is_checked
            && !self.session.has_current_map
            && !self.thread.shared.first_replica().is_alone()
    }

    /// Refuses a request for where its keys lie. An EXEC ends its transaction all the same.
    fn misplaced(&mut self, spec: &'static Spec, refusal: WireError) -> Detour {
        if spec.id == CommandId::Exec {
            self.session.queue = None;
            self.session.watching = None;
        }
        Detour::Refuse(Some(spec), refusal)
    }

    /// The row that answers a request, if this session may ask for it.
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
        if self.session.only_listens() && !commands::is_for_subscribers(spec.id) {
            return Err(commands::not_for_subscribers(spec.name));
        }
        if self.session.is_restricted && !self.leaves_keys_to_shards(spec, argv) {
            self.check_permission(&self.session.user, spec, db, argv)?;
            if let Some(account) = self.session.account() {
                self.check_limits(account, spec, argv)?;
            }
        }
        Ok(spec)
    }

    /// Whether all members of the cluster know a command, and its database.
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
        match needed <= 1 || self.thread.shared.first_replica().takes_version(needed) {
            true => Ok(()),
            false => Err(WireError::NotUpgraded(spec.name)),
        }
    }

    /// Whether a user may execute a command of this session's client; a denial is noted.
    pub(super) fn check_permission(
        &self,
        user: &User,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Result<(), WireError> {
        user.check(spec, db, argv).map_err(|denied| self.deny(user, denied, spec, argv))
    }

    /// Notes a denial, and returns the error that tells of it.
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

    /// Whether the client may still wait for what it waits for, by what its user may do now.
    pub(super) fn judge_again(&self) -> Result<(), WireError> {
        let (name, settings) = (self.session.user.name(), self.thread.settings());
        // The connection of one who is gone is about to be closed.
        let gone = || Arc::new(User::new(name));
        let user = self.thread.shared.acl.user(name, &settings).unwrap_or_else(gone);
        let user = user.after(&self.session.user);
        let words: Vec<&[u8]> = self.waits_for.iter().map(Vec::as_slice).collect();
        self.check_permission(
            &user,
            self.last_command.spec(),
            self.waits_in,
            Argv::from(&words[..]),
        )?;
        self.client.end_judging();
        Ok(())
    }

    /// Says, once a minute at most, that somebody has sent HTTP.
    pub(super) fn warn_of_http(&self) {
        let told = &self.thread.shared.http_told_ms;
        let (now_ms, last_ms) = (clock::wall_ms(), told.load(Ordering::Relaxed));
        if now_ms.abs_diff(last_ms) < HTTP_WARNING_MS {
            return;
        }
        told.store(now_ms, Ordering::Relaxed);
        tracing::warn!(
            "closing client {}: it sends HTTP, perhaps for a web page that wants commands executed",
            self.client.address
        );
    }
}

/// Whether a shard would answer a command for its own part, without noticing that other shards were left out.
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

/// The command that a refused request asks for.
fn asked_for(refusal: &WireError, argv: Argv<'_>) -> Option<&'static Spec> {
    match refusal {
        WireError::WrongArity(name) => lookup_full(name.as_bytes()),
        _ => resolve(argv).ok(),
    }
}
