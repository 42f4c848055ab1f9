//! A Sentinel client's session: authentication, protocol and subscriptions. No I/O.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use cairn_acl::user::{DEFAULT, User, login_error};
use cairn_protocol::cluster::pubsub::SubscriptionKind;
use cairn_protocol::command::{CommandId as Id, Flags, is_http, lookup, resolve};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::{WireError, glob};

use super::cluster_view::Event;
use super::monitor::Monitor;
use super::queries;
use crate::acl::initial_sync::UserSyncState;
use crate::commands::client::checked_name;
use crate::commands::connection::{self, Hello};
use crate::commands::pubsub::{confirm, verbs};
use crate::commands::{is_for_subscribers, not_for_subscribers};

/// The commands that Redis's Sentinel shares with a data server.
const KNOWN: &str = "acl auth client command hello info ping psubscribe publish punsubscribe quit role \
                     shutdown subscribe unsubscribe";
/// Limits on one client's subscription count and name length. Sentinel has about 50 channels.
const SUBSCRIPTIONS_MAX: usize = 128;
const NAME_BYTES_MAX: usize = 128;

pub(super) struct Session {
    monitor: Rc<Monitor>,
    id: u64,
    local: SocketAddr,
    peer: SocketAddr,
    proto: Proto,
    /// The port's own default user, which has `--sentinel-password`.
    default: User,
    /// The ACL user that the client has logged in as, unless that is the default user.
    user: Option<Arc<User>>,
    is_authenticated: bool,
    name: String,
    channels: BTreeSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
    /// Whether to close the connection after sending the pending replies.
    pub is_over: bool,
}

impl Session {
    pub fn new(monitor: Rc<Monitor>, local: SocketAddr, peer: SocketAddr) -> Session {
        let default = User::implicit_default(&monitor.shared.config.get().sentinel.password);
        Session {
            id: monitor.shared.clients.next_id(),
            monitor,
            local,
            peer,
            proto: Proto::Resp2,
            is_authenticated: default.is_open(),
            default,
            user: None,
            name: String::new(),
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            is_over: false,
        }
    }

    /// Executes a request and appends its reply to `out`.
    pub async fn answer(&mut self, argv: Argv<'_>, out: &mut Vec<u8>) {
        if is_http(argv) || self.is_revoked() {
            self.is_over = true;
        } else if let Err(error) = self.run(argv, out).await {
            Writer::new(out, self.proto).error(&error);
        }
    }

    /// Appends an event, once for each subscription that it matches.
    pub fn push_event(&mut self, (channel, text): &Event, out: &mut Vec<u8>) {
        if self.is_revoked() {
            self.is_over = true;
            return;
        }
        let (mut w, channel) = (Writer::new(out, self.proto), channel.as_bytes());
        let mut push = |words: &[&[u8]]| {
            w.push(words.len());
            words.iter().for_each(|word| w.bulk(word));
        };
        if self.channels.contains(channel) {
            push(&[b"message", channel, text.as_bytes()]);
        }
        for pattern in self.patterns.iter().filter(|it| glob::matches(it, channel, false)) {
            push(&[b"pmessage", pattern, channel, text.as_bytes()]);
        }
    }

    async fn run(&mut self, argv: Argv<'_>, out: &mut Vec<u8>) -> Result<(), WireError> {
        let word = argv.get(0).unwrap_or_default();
        // SENTINEL is not in the command table, or libraries would mistake the data port for a
        // Sentinel.
        let spec = match lookup(word) {
            Some(spec) if KNOWN.split(' ').any(|name| name == spec.name) => Some(resolve(argv)?),
            _ if word.eq_ignore_ascii_case(b"sentinel") => None,
            _ => return Err(WireError::unknown_command(argv)),
        };
        if !self.is_authenticated && !spec.is_some_and(|spec| spec.flags.contains(Flags::NO_AUTH)) {
            return Err(WireError::NoAuth);
        }
        let only_listens = self.proto == Proto::Resp2 && self.subscriptions() > 0;
        if only_listens && !spec.is_some_and(|spec| is_for_subscribers(spec.id)) {
            return Err(not_for_subscribers(spec.map_or("sentinel", |spec| spec.name)));
        }
        let w = &mut Writer::new(out, self.proto);
        let Some(spec) = spec else {
            let (ends, user) = ((self.local, self.peer), self.user.as_deref());
            return queries::sentinel(&self.monitor, ends, user, argv, w).await;
        };
        match spec.id {
            Id::Hello => self.hello(argv, out)?,
            Id::Auth => {
                self.log_in(connection::credentials(argv, || self.default.is_open())?)?;
                w.ok();
            }
            Id::Ping => connection::ping(only_listens, argv, w)?,
            Id::Info => queries::info(&self.monitor, self.local, argv, w),
            Id::Role => {
                w.array(2);
                w.bulk(b"sentinel");
                w.array(1);
                w.bulk(self.monitor.name.as_bytes());
            }
            Id::Subscribe => self.subscribe(SubscriptionKind::Channel, argv, w)?,
            Id::PSubscribe => self.subscribe(SubscriptionKind::Pattern, argv, w)?,
            Id::Unsubscribe => self.unsubscribe(SubscriptionKind::Channel, argv, w),
            Id::PUnsubscribe => self.unsubscribe(SubscriptionKind::Pattern, argv, w),
            Id::ClientId => w.int(self.id as i64),
            Id::ClientGetName if self.name.is_empty() => w.null(),
            Id::ClientGetName => w.bulk(self.name.as_bytes()),
            Id::ClientSetName => {
                self.name = checked_name(&argv[2])?;
                w.ok();
            }
            // Client libraries send these commands on connect. They are no-ops here, since this
            // port has no client list, client eviction or keys.
            Id::ClientSetInfo | Id::ClientNoEvict | Id::ClientTracking => w.ok(),
            Id::Quit => {
                self.is_over = true;
                w.ok();
            }
            _ => w.error_text(&format!(
                "ERR '{}' is not supported at the Sentinel port: send it to the data port",
                spec.name
            )),
        }
        Ok(())
    }

    /// Reloads the session's ACL user, and returns whether the session must end.
    fn is_revoked(&mut self) -> bool {
        let (Some(user), shared) = (&mut self.user, &self.monitor.shared) else { return false };
        let current = shared.acl.user(user.name(), &shared.config.get());
        let current = current.filter(|current| !current.revokes_sessions_of(user));
        current.map(|current| *user = current).is_none()
    }

    fn log_in(&mut self, (name, password): (&[u8], &[u8])) -> Result<(), WireError> {
        let shared = &self.monitor.shared;
        let user = match name {
            DEFAULT => None,
            _ if shared.acl.sync_state() == UserSyncState::NotLoaded => {
                return Err(WireError::Static("LOADING this node has not loaded its users yet"));
            }
            // A user without a password must not get around the port's.
            _ => shared
                .acl
                .user(name, &shared.config.get())
                .filter(|user| !user.is_nopass() || self.default.is_open()),
        };
        let checked = if name == DEFAULT { Some(&self.default) } else { user.as_deref() };
        if !checked.is_some_and(|user| user.authenticates(password)) {
            return Err(login_error(checked, password));
        }
        self.user = user;
        self.is_authenticated = true;
        Ok(())
    }

    fn hello(&mut self, argv: Argv<'_>, out: &mut Vec<u8>) -> Result<(), WireError> {
        let hello = Hello::parse(argv, self.proto)?;
        hello.login.map_or(Ok(()), |login| self.log_in(login))?;
        if !self.is_authenticated {
            return Err(Hello::NO_AUTH);
        }
        if let Some(name) = hello.name {
            self.name = name;
        }
        self.proto = hello.proto;
        let w = &mut Writer::new(out, self.proto);
        connection::begin_greeting(self.id, "sentinel", 1, w);
        w.bulk(b"modules");
        w.array(0);
        Ok(())
    }

    fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    fn names(&mut self, subject: SubscriptionKind) -> &mut BTreeSet<Vec<u8>> {
        if subject == SubscriptionKind::Pattern { &mut self.patterns } else { &mut self.channels }
    }

    fn subscribe(
        &mut self,
        subject: SubscriptionKind,
        argv: Argv<'_>,
        w: &mut Writer<'_>,
    ) -> Result<(), WireError> {
        let names = argv.slice_from(1);
        if self.subscriptions() + names.len() > SUBSCRIPTIONS_MAX
            || names.iter().any(|name| name.len() > NAME_BYTES_MAX)
        {
            return Err(WireError::Custom(format!(
                "ERR the Sentinel port takes {SUBSCRIPTIONS_MAX} subscriptions of {NAME_BYTES_MAX} bytes \
                 each: PSUBSCRIBE * gets all events"
            )));
        }
        for name in names.iter() {
            self.names(subject).insert(name.to_vec());
            confirm(verbs(subject).0, Some(name), self.subscriptions(), w);
        }
        Ok(())
    }

    fn unsubscribe(&mut self, subject: SubscriptionKind, argv: Argv<'_>, w: &mut Writer<'_>) {
        let names: Vec<Vec<u8>> = match argv.len() {
            1 => self.names(subject).iter().cloned().collect(),
            _ => argv.iter().skip(1).map(<[u8]>::to_vec).collect(),
        };
        if names.is_empty() {
            confirm(verbs(subject).1, None, self.subscriptions(), w);
        }
        for name in names {
            self.names(subject).remove(&name);
            confirm(verbs(subject).1, Some(&name), self.subscriptions(), w);
        }
    }
}
