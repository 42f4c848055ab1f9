//! Precedence between `requirepass` and the stored default user.
//!
//! A password set by a command is kept. Otherwise a node started with `requirepass` requires it. A
//! member whose file denies unauthenticated access keeps denying it, even if the cluster does not
//! load users from that file.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::metadata::{Metadata, PasswordSource};
use super::user::User;

/// The state that determines this node's effective default user.
#[derive(Debug, Default)]
pub(super) struct DefaultUser {
    /// The default user of this node's `aclfile` or `user` lines.
    configured: Mutex<Option<Arc<User>>>,
    /// The users' change count when this node first synchronized with the cluster.
    changes_at_start: OnceLock<u64>,
    cached: Mutex<Option<WithRequirepass>>,
}

/// The last result of [`DefaultUser::with_requirepass`], with its arguments.
#[derive(Debug)]
struct WithRequirepass {
    of: Arc<User>,
    password: String,
    user: Arc<User>,
}

impl DefaultUser {
    /// Records the default user from this node's configuration.
    pub(super) fn set_configured(&self, user: Option<User>) {
        *self.configured.lock() = user.map(|mut user| {
            user.set_password_source(PasswordSource::File, 0);
            Arc::new(user)
        });
    }

    /// Records the users' change count at startup. Later changes count as made during this run.
    pub(super) fn set_changes_at_start(&self, changes: u64) {
        self.changes_at_start.get_or_init(|| changes);
    }

    /// Returns the effective default user. `implicit_default` has `requirepass` and all
    /// permissions.
    pub(super) fn choose(
        &self,
        stored: Option<Arc<User>>,
        usual: Arc<User>,
        requirepass: &str,
    ) -> Arc<User> {
        let configured = self.configured.lock().clone();
        let user = match stored {
            None => usual,
            Some(stored) => {
                let Metadata { source, change, .. } = stored.metadata();
                let is_recent = self.changes_at_start.get().is_some_and(|start| change > *start);
                let is_outdated = !is_recent && configured.is_none();
                match source {
                    // A change made by a command since startup overrides `requirepass`. So `nopass`
                    // lasts until a restart, as in Redis.
                    PasswordSource::Command if is_recent => return stored,
                    _ if requirepass.is_empty() => stored,
                    PasswordSource::File if is_outdated => usual,
                    PasswordSource::Inherited if is_outdated => {
                        self.with_requirepass(stored, requirepass)
                    }
                    _ if stored.is_nopass() => self.with_requirepass(stored, requirepass),
                    _ => stored,
                }
            }
        };
        configured.filter(|configured| user.is_open() && !configured.is_open()).unwrap_or(user)
    }

    /// Returns `user` with `requirepass` as its only password.
    fn with_requirepass(&self, user: Arc<User>, requirepass: &str) -> Arc<User> {
        let mut cached = self.cached.lock();
        match &*cached {
            Some(WithRequirepass { of, password, user: derived })
                if Arc::ptr_eq(of, &user) && password == requirepass =>
            {
                Arc::clone(derived)
            }
            _ => {
                let mut derived = User::clone(&user).with_password(requirepass);
                derived.set_password_source(PasswordSource::Inherited, 0);
                let derived = Arc::new(derived);
                *cached = Some(WithRequirepass {
                    of: user,
                    password: requirepass.to_owned(),
                    user: Arc::clone(&derived),
                });
                derived
            }
        }
    }
}
