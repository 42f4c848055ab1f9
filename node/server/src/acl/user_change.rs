//! The changes that commands and a node's start make to the stored users.

use std::collections::BTreeSet;

use cairn_acl::metadata::PasswordSource;
use cairn_acl::stored_users::{self, Rules};
use cairn_acl::user::{DEFAULT, User, is_about_passwords};
use cairn_config::Settings;
use cairn_host::entropy;
use cairn_protocol::WireError;

use super::config_history::{History, Ledger, PASSWORD, name_of, shorten};
use super::configured::Configured;
use super::password_check;
use super::user_store::{Draft, UserStore};
use crate::Shared;

/// How many differing users a warning names.
const REPORTED_MAX: usize = 10;

/// A change as the client gave it. It is applied to the leader's version of the users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserChange {
    /// ACL SETUSER.
    Set {
        /// The user's name.
        name: Vec<u8>,
        /// The rules to apply, in order.
        rules: Vec<Vec<u8>>,
    },
    /// ACL DELUSER of these names.
    Delete(Vec<Vec<u8>>),
    /// CONFIG SET requirepass.
    Password {
        /// The new password; empty for none.
        new: String,
        /// This node's previous setting, which is restored on failure.
        previous: String,
    },
    /// ACL LOAD of these users.
    Load(Vec<User>),
    /// ACL SAVE or CONFIG REWRITE has written these users.
    Saved(Rules),
}

impl UserStore<'_> {
    /// Makes a change and waits until the live nodes enforce it. Returns the count for ACL DELUSER.
    pub async fn apply(&self, change: &UserChange) -> Result<Option<usize>, WireError> {
        match change {
            UserChange::Set { name, rules } => self.set_user(name, rules).await?,
            UserChange::Delete(names) => return self.delete_users(names).await.map(Some),
            UserChange::Password { new, previous } => {
                self.set_password(new).await.inspect_err(|_| {
                    let pair = (&b"requirepass"[..], previous.as_bytes());
                    // Cannot fail: the setting has had this value.
                    let _ = self.shared.config.set(&[pair], |_| Ok(()));
                })?;
                self.remember_passwords().await?;
            }
            UserChange::Load(users) => self.load(users).await?,
            UserChange::Saved(rules) => {
                let users = rules.iter().map(|(name, it)| stored_users::parse_stored(name, it));
                self.record(&Vec::from_iter(users)).await?;
            }
        }
        Ok(None)
    }

    async fn set_user(&self, name: &[u8], rules: &[Vec<u8>]) -> Result<(), WireError> {
        let settings = self.shared.config.get();
        let all_channels = settings.default_all_channels;
        let edit = |draft: &mut Draft| {
            let mut user = match name {
                DEFAULT if rules.iter().any(|rule| is_about_passwords(rule)) => {
                    draft.default_user(&settings).with_password_source(PasswordSource::Command)
                }
                DEFAULT => draft.default_user(&settings),
                _ => draft.get(name).unwrap_or_else(|| {
                    User::with_channel_default(all_channels, name).with_id(entropy::random_u64())
                }),
            };
            for rule in rules {
                user.apply_with_channel_default(all_channels, rule).map_err(|why| {
                    let (rule, why) = (String::from_utf8_lossy(rule), why.text());
                    WireError::Custom(format!("ERR Error in ACL SETUSER modifier '{rule}': {why}"))
                })?;
            }
            draft.set(name, Some(user));
            Ok(())
        };
        self.update(&[name], edit).await?;
        if name == DEFAULT { self.remember_passwords().await } else { Ok(()) }
    }

    async fn delete_users(&self, names: &[Vec<u8>]) -> Result<usize, WireError> {
        let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        let edit = |draft: &mut Draft| {
            for name in &names {
                if draft.get(name).is_some_and(|user| user.tenant().is_some()) {
                    return Err(WireError::Static(
                        "ERR this user is a tenant: CAIRN.TENANT DELETE removes it with its data",
                    ));
                }
                draft.set(name, None);
            }
            Ok(())
        };
        self.update(&names, edit).await
    }

    async fn set_password(&self, password: &str) -> Result<(), WireError> {
        let edit = |draft: &mut Draft| {
            let user = draft.default_user(&self.shared.config.get());
            draft.set(DEFAULT, Some(user.with_password(password, PasswordSource::Command)));
            Ok(())
        };
        self.update(&[DEFAULT], edit).await.map(drop)
    }

    /// Records the default user's passwords, so that none is mistaken for a new `requirepass` later.
    async fn remember_passwords(&self) -> Result<(), WireError> {
        let user = self.shared.acl.default_user(&self.shared.config.get());
        let remember = |ledger: &mut Ledger| {
            user.passwords().iter().for_each(|hash| ledger.remember(PASSWORD, shorten(hash)));
        };
        self.update_ledger(&[PASSWORD.to_owned()], remember).await
    }

    async fn load(&self, users: &[User]) -> Result<(), WireError> {
        self.catch_up(self.read(&[]).await?.changes).await;
        let (settings, stored) = (self.shared.config.get(), self.shared.acl.stored_rules());
        let (names, configured) =
            (all_names(&stored, users), of_node(self.shared, &settings, users));
        let edit = |draft: &mut Draft| {
            configured.load(&names, draft);
            Ok(())
        };
        self.update(&names, edit).await?;
        self.record(users).await
    }

    /// Records that this node's file has `users`, so that its next start sees no change.
    async fn record(&self, users: &[User]) -> Result<(), WireError> {
        let settings = self.shared.config.get();
        let history = History::read(&settings.dir).unwrap_or_default();
        let configured = of_node(self.shared, &settings, users);
        let items = configured.items(Some(&history));
        let next = self.update_ledger(&items, |ledger| configured.record(&history, ledger)).await?;
        next.write(&settings.dir);
        Ok(())
    }

    async fn read_ledger(&self, items: &[String]) -> Result<Ledger, WireError> {
        let keys: Vec<_> = items.iter().map(|item| Ledger::key(item)).collect();
        Ok(Ledger::new(items, self.read_records(&keys).await?))
    }

    async fn write_ledger(&self, ledger: &Ledger) -> Result<bool, WireError> {
        Ok(!self.replace(&ledger.replacements(), false).await?.contains(&false))
    }

    async fn update_ledger<T>(
        &self,
        items: &[String],
        edit: impl Fn(&mut Ledger) -> T,
    ) -> Result<T, WireError> {
        loop {
            let mut ledger = self.read_ledger(items).await?;
            let outcome = edit(&mut ledger);
            if self.write_ledger(&ledger).await? {
                return Ok(outcome);
            }
        }
    }

    /// Stores what the operator has changed in this node's configuration, which defines `users`.
    ///
    /// # Errors
    /// That failed, or clients would get in without a password that the data needs.
    pub async fn apply_configuration(&self, users: &[User]) -> Result<(), String> {
        let (shared, settings) = (self.shared, self.shared.config.get());
        let (configured, history) =
            (of_node(shared, &settings, users), History::read(&settings.dir));
        let items = configured.items(history.as_ref());
        let names = names_at_start(shared, &configured, history.as_ref());
        let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        let failed = |why| format!("cannot store the configured users and password: {why}");
        loop {
            // The users are read first and written first. So if the ledger lacks a change, either
            // no other node has brought it, or the users that were read do not have it yet.
            let mut draft = self.read(&names).await.map_err(failed)?;
            let mut ledger = self.read_ledger(&items).await.map_err(failed)?;
            self.catch_up(draft.changes).await;
            let history = history.as_ref().filter(|_| draft.changes > 0);
            let next = configured.start(history, is_pristine(shared), &mut ledger, &mut draft);
            let default = draft.default_user(&settings);
            password_check::before_serving(shared, users, &default, history.is_some())?;
            if !self.commit(&draft).await.map_err(failed)?.contains(&false)
                && self.write_ledger(&ledger).await.map_err(failed)?
            {
                next.write(&settings.dir);
                report_differences(shared, &configured, users);
                return Ok(());
            }
        }
    }
}

/// What [`UserStore::apply_configuration`] would do, judging by this node's copy of the users.
pub(super) struct Preview {
    /// The default user afterwards.
    pub default: User,
    /// Whether any user's rules would change.
    pub changes_users: bool,
    /// Whether the node has a [`History`].
    pub has_history: bool,
}

impl Preview {
    pub fn new(shared: &Shared, users: &[User]) -> Preview {
        let (settings, acl) = (shared.config.get(), &shared.acl);
        let (configured, history) =
            (of_node(shared, &settings, users), History::read(&settings.dir));
        let items = configured.items(history.as_ref());
        let names = names_at_start(shared, &configured, history.as_ref());
        let stored = names.iter().filter_map(|name| acl.stored_user(name, None));
        let stored = stored.map(|user| (user.name().to_vec(), user.encode()));
        let mut draft = Draft::new(acl.changes(), stored.collect());
        let records = {
            let engine = shared.first_replica().read_data();
            let read =
                |item: &String| stored_users::record(engine.store().view(), &Ledger::key(item));
            items.iter().map(read).collect()
        };
        let (mut ledger, before) = (Ledger::new(&items, records), draft.default_user(&settings));
        let valid = history.as_ref().filter(|_| draft.changes > 0);
        configured.start(valid, is_pristine(shared), &mut ledger, &mut draft);
        let default = draft.default_user(&settings);
        let changes_users =
            default.describe() != before.describe() || draft.edited().any(|name| name != DEFAULT);
        Preview { default, changes_users, has_history: history.is_some() }
    }
}

fn of_node<'a>(shared: &Shared, settings: &'a Settings, users: &'a [User]) -> Configured<'a> {
    Configured::new(settings, users, shared.first_replica().is_standalone())
}

/// Returns the names of the users that a start may change.
fn names_at_start(
    shared: &Shared,
    configured: &Configured<'_>,
    history: Option<&History>,
) -> BTreeSet<Vec<u8>> {
    let mut names: BTreeSet<Vec<u8>> =
        configured.items(history).iter().map(|item| name_of(item)).collect();
    if configured.may_be_upgraded(history) {
        names.extend(shared.acl.stored_rules().into_keys());
    }
    names
}

/// Whether nothing but `requirepass` has ever changed the users.
fn is_pristine(shared: &Shared) -> bool {
    let acl = &shared.acl;
    let is_of_option = |user: &User| user.metadata().source == PasswordSource::Option;
    acl.changes() == 0
        || acl.changes() == 1
            && acl.stored_user(DEFAULT, None).is_some_and(|user| is_of_option(&user))
            && acl.stored_rules().len() == 1
}

/// Returns the names of the stored users, the configured ones and the default user.
fn all_names<'a>(stored: &'a Rules, users: &'a [User]) -> Vec<&'a [u8]> {
    let names = stored.keys().map(Vec::as_slice).chain(users.iter().map(User::name));
    BTreeSet::from_iter(names.chain([DEFAULT])).into_iter().collect()
}

/// Warns about the users that ACL LOAD would change.
fn report_differences(shared: &Shared, configured: &Configured<'_>, users: &[User]) {
    if !shared.config.get().defines_users() {
        return;
    }
    let stored = shared.acl.stored_rules();
    let mut draft = Draft::new(0, stored.clone());
    configured.load(&all_names(&stored, users), &mut draft);
    let rules = |user: Option<User>| user.as_ref().map(User::describe);
    let differing = draft.edited().filter(|it| rules(draft.get(it)) != rules(draft.stored(it)));
    let names: Vec<_> = differing.map(|name| format!("'{}'", name.escape_ascii())).collect();
    if !names.is_empty() {
        tracing::warn!(
            "{} stored users differ from this node's file, and stay as they are: {}. ACL LOAD \
             applies the file",
            names.len(),
            names[..names.len().min(REPORTED_MAX)].join(", ")
        );
    }
}
