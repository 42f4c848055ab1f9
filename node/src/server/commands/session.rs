//! What a connection has agreed on with its client: protocol, database, login, what is answered.
//! No IO; the connection owns one and the commands of this room change it.

use std::sync::Arc;

use cairn_engine::Touch;
use cairn_protocol::once::Once;
use cairn_protocol::resp::{Limits, Proto};
use cairn_protocol::{WireError, database};

use crate::artifacts::{ArtifactsBackup, Draft};
use crate::cluster::shards::SpreadBackup;
use crate::ops::config::Settings;
use crate::server::acl::Acl;
use crate::server::acl::user::User;
use crate::server::clients::account::Account;
use crate::server::clients::accounts::Seat;
use crate::server::clients::queue::{Queue, Watching};
use crate::server::messages::monitor::Monitoring;
use crate::server::messages::pubsub::subscriber::Subscriber;
use crate::server::messages::tracking::Tracked;
use crate::shard::backup::Backup;

/// Which replies are sent, as CLIENT REPLY asked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// All but that of the next command.
    SkipNext,
    /// Not that of the command now running.
    Skipping,
}

/// The artifact that a connection writes.
#[derive(Debug)]
pub struct OwnDraft {
    /// The database of its key.
    pub db: u64,
    /// Its key.
    pub key: Vec<u8>,
    /// Its file.
    pub draft: Arc<Draft>,
    /// Its bytes in a tenant's account.
    pub held: Option<crate::server::clients::holdings::HeldDraft>,
}

/// A backup on its way to a connection's client.
#[derive(Debug)]
pub struct TakenBackup {
    /// The pools, until all of them are taken.
    pub pools: Option<TakenPools>,
    /// The artifacts that they name, if they name any.
    pub artifacts: Option<ArtifactsBackup>,
}

/// The pools of such a backup.
#[derive(Debug)]
pub enum TakenPools {
    /// Of the one shard there is.
    One(Arc<Backup>),
    /// Of all shards.
    Spread(Box<SpreadBackup>),
}

/// A connection's state between commands.
#[derive(Debug)]
pub struct Session {
    /// It has come by the direct port, and expects a node of Redis Cluster.
    pub is_direct: bool,
    /// RESP2 until HELLO 3.
    pub proto: Proto,
    /// The database of the running command: the one that SELECT chose, unless CAIRN.IN has named another.
    pub db: u64,
    /// The one that SELECT chose, while CAIRN.IN has named another.
    pub selected: Option<u64>,
    /// The name that CAIRN.ONCE has given the command at hand, until it is used up.
    pub once: Option<Once>,
    /// That prefix has been read.
    pub has_entered_once: bool,
    /// The databases that the command at hand names have been looked up.
    pub has_replaced_names: bool,
    /// The shard map was refreshed for the command at hand.
    pub has_current_map: bool,
    /// Its user's rules name databases that have not been looked up.
    pub lacks_numbers: bool,
    /// May it run commands?
    pub authenticated: bool,
    /// Who it is, ...
    pub user: Arc<User>,
    /// ... whether there is something that this user may not do, ...
    pub is_restricted: bool,
    /// ... and of which of [`Acl::version`] that is known.
    pub(crate) acl_version: u64,
    /// Its place among the connections of its tenant.
    pub seat: Option<Seat>,
    /// The memory of the keys that it watches.
    pub watched_bytes: usize,
    /// Which replies are sent.
    pub replies: ReplyMode,
    /// What was queued since MULTI.
    pub queue: Option<Box<Queue>>,
    /// What WATCH asked for.
    pub watching: Option<Watching>,
    /// Reads may be answered by any replica, from what it has (READONLY).
    pub readonly: bool,
    /// Whether reads count as uses of their keys (CLIENT NO-TOUCH).
    pub touch: Touch,
    /// The backup that it takes.
    pub backup: Option<Box<TakenBackup>>,
    /// It has acted as a replica, so it would take a snapshot for the start of a stream of writes.
    pub is_replica: bool,
    /// The artifact that it writes.
    pub draft: Option<Box<OwnDraft>>,
    /// What it subscribes to.
    pub subscriber: Option<Box<Subscriber>>,
    /// Which keys it is told of that it keeps.
    pub tracked: Option<Tracked>,
    /// Whether it is shown what is executed.
    pub monitoring: Option<Monitoring>,
    /// CLIENT CACHING was said: 2 until that command ends, 1 until the next does.
    pub(crate) caching: u8,
    /// Messages that are to be sent before the reply to the command that is running.
    pub before_reply: Vec<u8>,
}

impl Session {
    /// A new connection's, which must log in where a password is set.
    pub fn new(acl: &Acl, settings: &Settings) -> Session {
        let acl_version = acl.version();
        let user = acl.default_user(settings);
        Session {
            is_direct: false,
            proto: Proto::Resp2,
            db: user.home().unwrap_or(0),
            selected: None,
            once: None,
            has_entered_once: false,
            has_replaced_names: false,
            has_current_map: false,
            lacks_numbers: lacks_numbers(&user),
            authenticated: user.is_open(),
            is_restricted: !user.is_all_powerful(),
            user,
            acl_version,
            seat: None,
            watched_bytes: 0,
            replies: ReplyMode::On,
            queue: None,
            watching: None,
            readonly: false,
            touch: Touch::Use,
            backup: None,
            is_replica: false,
            draft: None,
            subscriber: None,
            tracked: None,
            monitoring: None,
            caching: 0,
            before_reply: Vec::new(),
        }
    }

    /// Its client has logged in as `user`.
    pub fn log_in(&mut self, user: &Arc<User>) {
        self.authenticated = true;
        self.become_user(user.after(&self.user));
    }

    /// Its client becomes another tenant's, or no tenant's. It keeps nothing of the former.
    pub fn change_seat(&mut self, seat: Option<Seat>) {
        (self.subscriber, self.tracked, self.monitoring) = (None, None, None);
        (self.watching, self.draft, self.backup, self.seat) = (None, None, None, seat);
    }

    /// The account of the tenant that it has logged in as.
    #[inline]
    pub fn account(&self) -> Option<&Arc<Account>> {
        self.seat.as_ref().map(|seat| &seat.account)
    }

    /// The tenant in whose database it is.
    pub fn tenant(&self) -> Option<u64> {
        database::tenant(self.db)
    }

    /// The memory of its subscriptions, its transaction and its watched keys.
    #[inline]
    pub fn kept_bytes(&self) -> usize {
        let queued =
            self.queue.as_ref().map_or(0, |queue| queue.bytes() + size_of_val(queue.commands()));
        let watched = if self.watching.is_some() { self.watched_bytes } else { 0 };
        queued + watched + self.subscriber.as_ref().map_or(0, |subscriber| subscriber.bytes)
    }

    /// Takes note of the number of a name in its user's rules.
    pub fn learn_number(&mut self, name: &[u8], db: u64) {
        self.become_user(self.user.with_numbers(|known| (known == name).then_some(db)));
    }

    fn become_user(&mut self, user: Arc<User>) {
        self.is_restricted = !user.is_all_powerful();
        self.lacks_numbers = lacks_numbers(&user);
        if user.home() != self.user.home() {
            *self.selected.as_mut().unwrap_or(&mut self.db) = user.home().unwrap_or(0);
        }
        self.user = user;
    }

    /// The database that its client means by a number.
    ///
    /// # Errors
    /// As [`database::parse`].
    pub fn database(&self, number: &[u8], settings: &Settings) -> Result<u64, WireError> {
        Ok(database::seen_from(self.user.home(), database::parse(number, settings.databases)?))
    }

    /// The database in which the running command is executed, now or when its transaction is.
    #[inline]
    pub fn db_of_command(&self) -> u64 {
        match &self.queue {
            Some(queue) if self.selected.is_none() => queue.db(),
            _ => self.db,
        }
    }

    /// Takes over what has become of its user.
    #[inline]
    pub fn follow(&mut self, acl: &Acl, settings: &Settings) {
        if self.acl_version != acl.version() {
            self.acl_version = acl.version();
            // The connection of one who is gone is closed; what it has sent already is not executed.
            let gone = || Arc::new(User::new(self.user.name()));
            let user =
                acl.user(self.user.name(), settings).filter(|user| !user.shuts_out(&self.user));
            let user = user.unwrap_or_else(gone).after(&self.user);
            if !user.is_all_powerful() && user.selectors() != self.user.selectors()
                || user.home() != self.user.home()
            {
                // What it has queued was judged by other rules.
                self.queue.iter_mut().for_each(|queue| queue.fail());
            }
            self.become_user(user);
        }
    }

    /// Whether it may only change its subscriptions: in RESP2 a client could not tell messages from
    /// replies.
    #[inline]
    pub fn only_listens(&self) -> bool {
        self.subscriber.is_some() && self.proto == Proto::Resp2
    }

    /// To be called after each command: moves a skip on to the command it is meant for.
    #[inline]
    pub fn end_command(&mut self) {
        (self.once, self.has_entered_once) = (None, false);
        (self.has_replaced_names, self.has_current_map) = (false, false);
        if let Some(db) = self.selected.take() {
            self.db = db;
        }
        self.replies = match self.replies {
            ReplyMode::SkipNext => ReplyMode::Skipping,
            ReplyMode::Skipping => ReplyMode::On,
            other => other,
        };
        if self.caching > 0 && self.queue.is_none() {
            self.caching -= 1;
        }
    }

    /// Takes note that CLIENT CACHING was said of the next command, which this is not.
    pub fn say_caching(&mut self) {
        self.caching = 2;
    }

    /// Whether CLIENT CACHING was said of the running command.
    pub fn has_said_caching(&self) -> bool {
        self.caching > 0
    }

    /// Whether a read may be old. EXEC relies on what was read behind WATCH, also after READONLY.
    pub fn takes_stale(&self) -> bool {
        self.readonly && self.watching.is_none()
    }

    /// Whether the running command's reply is dropped.
    pub fn is_silent(&self) -> bool {
        matches!(self.replies, ReplyMode::Off | ReplyMode::Skipping)
    }

    /// What the client may send, which is little before it has logged in.
    pub fn limits(&self, settings: &Settings) -> Limits {
        let to_usize = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        if !self.authenticated {
            return Limits::UNAUTHENTICATED;
        }
        Limits {
            max_bulk_bytes: to_usize(settings.proto_max_bulk_len),
            max_query_bytes: to_usize(settings.query_buffer_limit),
            ..Limits::AUTHENTICATED
        }
    }
}

fn lacks_numbers(user: &User) -> bool {
    user.named_databases().any(|(_, db)| database::is_placeholder(db))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skip_silences_exactly_the_next_command() {
        let mut session = Session::new(&Acl::default(), &Settings::defaults());
        session.replies = ReplyMode::SkipNext; // CLIENT REPLY SKIP, which answers nothing itself
        session.end_command();
        assert!(session.is_silent());
        session.end_command();
        assert!(!session.is_silent());
    }

    #[test]
    fn off_lasts() {
        let mut session = Session::new(&Acl::default(), &Settings::defaults());
        session.replies = ReplyMode::Off;
        for _ in 0..3 {
            session.end_command();
            assert!(session.is_silent());
        }
    }

    #[test]
    fn a_password_makes_sessions_log_in_and_keeps_their_limits_low() {
        let mut settings = Settings::defaults();
        assert!(Session::new(&Acl::default(), &settings).authenticated);
        settings.requirepass = "secret".into();
        let session = Session::new(&Acl::default(), &settings);
        assert!(!session.authenticated);
        assert_eq!(session.limits(&settings), Limits::UNAUTHENTICATED);
    }
}
