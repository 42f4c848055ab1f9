//! Checks whether a session may run a command: authentication, permissions and cluster version.

use std::sync::Arc;

use cairn_acl::selector::{Denied, denied_text, is_search};
use cairn_acl::user::User;
use cairn_host::clock;
use cairn_host::metrics::Counter;
use cairn_protocol::WireError;
use cairn_protocol::command::{AnsweredBy, Flags, Spec, resolve};
use cairn_protocol::resp::Argv;

use super::caller::Caller;
use super::tenant_limits::check_limits;
use crate::acl::log::{self, Entry};
use crate::commands;

/// Admits or denies one client's commands.
#[derive(Clone, Copy)]
pub(super) struct Admission<'a> {
    caller: &'a Caller,
}

impl<'a> Admission<'a> {
    #[inline(always)]
    pub(super) fn new(caller: &'a Caller) -> Self {
        Admission { caller }
    }

    /// Resolves a request's command and checks that this session may run it.
    #[inline]
    pub(super) fn admit(
        self,
        resolved: Option<&'static Spec>,
        argv: Argv<'_>,
    ) -> Result<&'static Spec, WireError> {
        let spec = resolved.map_or_else(|| resolve(argv), Ok)?;
        if !self.caller.session.authenticated && !spec.flags.contains(Flags::NO_AUTH) {
            return Err(WireError::NoAuth);
        }
        let db = self.caller.session.db_of_command();
        if !self.caller.thread.shared.first_replica().accepts_version(spec.engine_version) {
            return Err(WireError::NotUpgraded(spec.name));
        }
        if self.caller.session.monitoring.is_some() && spec.answered_by != AnsweredBy::Server {
            return Err(WireError::Static("ERR Replica can't interact with the keyspace"));
        }
        if self.caller.session.is_in_subscribed_mode() && !commands::is_for_subscribers(spec.id) {
            return Err(commands::not_for_subscribers(spec.name));
        }
        if self.caller.session.is_restricted && !self.defers_key_check_to_shards(spec, argv) {
            self.check_permission(&self.caller.session.user, spec, db, argv)?;
            if let Some(account) = self.caller.session.account() {
                check_limits(self.caller, account, spec, argv)?;
            }
        }
        Ok(spec)
    }

    /// Checks `user`'s permissions for a command, and records a denial.
    pub(super) fn check_permission(
        self,
        user: &User,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Result<(), WireError> {
        user.check(spec, db, argv).map_err(|denied| self.deny(user, denied, spec, argv))
    }

    /// Counts and logs a denial, and returns its error.
    pub(super) fn deny(
        self,
        user: &User,
        denied: Denied,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> WireError {
        self.caller.thread.stats.count(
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
        let context = if self.caller.session.queue.is_some() { "multi" } else { "toplevel" };
        let now = clock::now();
        self.caller.note_activity_of(spec.id, now);
        let entry = Entry::new(reason, context, &object, user.name(), self.caller.client.line(now));
        let max_len = self.caller.thread.settings().acllog_max_len;
        self.caller.thread.shared.acl.log.push(entry, clock::wall_ms(), max_len);
        WireError::NoPerm(denied_text(denied, user.name(), spec, argv, false))
    }

    /// Returns the user with the changes since the command began.
    pub(super) fn current_user(self) -> Arc<User> {
        let (name, settings) = (self.caller.session.user.name(), self.caller.thread.settings());
        // A deleted user has no permissions; its connection is about to be closed.
        let gone = || Arc::new(User::new(name));
        let user = self.caller.thread.shared.acl.user(name, &settings).unwrap_or_else(gone);
        user.with_numbers_from(&self.caller.session.user)
    }

    /// Rechecks the pending blocking command against the user's current permissions.
    pub(super) fn recheck_blocked_permission(
        self,
        db: u64,
        args: &[Vec<u8>],
    ) -> Result<(), WireError> {
        let user = self.current_user();
        let words: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        self.check_permission(&user, self.caller.last_command.spec(), db, Argv::from(&words[..]))?;
        self.caller.client.finish_acl_recheck();
        Ok(())
    }

    /// Whether to leave a search's key permission check to the shards, which know the index's
    /// prefixes. Never in a transaction, which cannot pass the user's key patterns to the shards.
    pub(super) fn defers_key_check_to_shards(self, spec: &'static Spec, argv: Argv<'_>) -> bool {
        is_search(spec)
            && self.caller.session.queue.is_none()
            && matches!(
                self.caller.session.user.check(spec, self.caller.session.db, argv),
                Err(Denied::Key(_))
            )
    }
}
