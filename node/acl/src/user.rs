//! An ACL user: passwords and permissions.

use std::sync::Arc;

use cairn_protocol::WireError;
use cairn_protocol::command::{AnsweredBy, CommandId, Flags, Spec, TABLE};
use cairn_protocol::resp::Argv;
use ring::digest::{SHA256, digest};

use super::databases::{Databases, Home};
use super::metadata::{Metadata, PasswordSource};
use super::selector::{BadRule, Denied, Selector};
use super::tenant::Tenant;

/// The user of unauthenticated clients.
pub const DEFAULT: &[u8] = b"default";

/// The `sanitize-payload` flag. Accepted for compatibility; RESTORE always validates its payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Sanitize {
    #[default]
    Unspecified,
    Always,
    Never,
}

/// An ACL user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: Vec<u8>,
    identity: u64,
    metadata: Metadata,
    /// Commands disabled for all users on this node. Not part of the rules.
    disabled: Vec<CommandId>,
    is_on: bool,
    /// `nopass`: any password is accepted.
    is_open: bool,
    sanitize: Sanitize,
    /// The database that the user sees as database 0.
    home: Option<Home>,
    /// Set if the user is a tenant.
    tenant: Option<Tenant>,
    /// The hex-encoded SHA-256 hash of each password.
    passwords: Vec<String>,
    /// The root selector comes first. A command is allowed if any selector allows it.
    selectors: Vec<Selector>,
}

impl User {
    /// Creates a user without permissions.
    pub fn new(name: &[u8]) -> User {
        User::with_channel_default(false, name)
    }

    /// Creates a user without permissions, except for all channels if `all_channels`.
    pub fn with_channel_default(all_channels: bool, name: &[u8]) -> User {
        User {
            name: name.to_vec(),
            identity: identity(name, 0),
            metadata: Metadata::default(),
            disabled: Vec::new(),
            is_on: false,
            is_open: false,
            sanitize: Sanitize::default(),
            home: None,
            tenant: None,
            passwords: Vec::new(),
            selectors: vec![Selector::with_channel_default(all_channels)],
        }
    }

    /// Creates the implicit default user: all permissions, and `password` unless it is empty.
    pub fn implicit_default(password: &str) -> User {
        let passwords = (!password.is_empty()).then(|| hash(password.as_bytes()));
        User {
            is_on: true,
            is_open: password.is_empty(),
            passwords: passwords.into_iter().collect(),
            selectors: vec![Selector::all()],
            metadata: Metadata { source: PasswordSource::Option, ..Metadata::default() },
            ..User::new(DEFAULT)
        }
    }

    /// Parses the output of [`User::encode`].
    pub fn read(name: &[u8], stored: &[u8]) -> Result<User, BadRule> {
        let (metadata, rules) = Metadata::detach(stored);
        let mut user = User { metadata, ..User::new(name) }.with_id(metadata.id);
        for rule in split_rules(&rules).ok_or(BadRule::Syntax)? {
            match Tenant::of_rule(&rule) {
                Some(tenant) => user.set_tenant(tenant),
                None => user.apply(&rule)?,
            }
        }
        Ok(user)
    }

    /// Encodes the user's rules and metadata for storage.
    pub fn encode(&self) -> Vec<u8> {
        self.metadata.attach(self.describe())
    }

    /// Returns the metadata stored with the rules.
    pub fn metadata(&self) -> Metadata {
        self.metadata
    }

    /// Sets the [id](Metadata::id).
    #[must_use]
    pub fn with_id(mut self, id: u64) -> User {
        (self.metadata.id, self.identity) = (id, identity(&self.name, id));
        self
    }

    /// Records where the password was set.
    #[must_use]
    pub fn with_password_source(mut self, source: PasswordSource) -> User {
        self.metadata.source = source;
        self
    }

    /// Disables these commands, regardless of the rules.
    #[must_use]
    pub fn without_commands(self, disabled: &[CommandId]) -> User {
        User { disabled: disabled.to_vec(), ..self }
    }

    /// Replaces all passwords with `password`, or sets `nopass` if it is empty.
    #[must_use]
    pub fn with_password(mut self, password: &str, source: PasswordSource) -> User {
        self.is_open = password.is_empty();
        self.passwords =
            self.is_open.then(Vec::new).unwrap_or_else(|| vec![hash(password.as_bytes())]);
        self.with_password_source(source)
    }

    /// Replaces all passwords with those of `other`.
    #[must_use]
    pub fn with_passwords_of(self, other: &User) -> User {
        User { is_open: other.is_open, passwords: other.passwords.clone(), ..self }
            .with_password_source(other.metadata.source)
    }

    /// Creates a new tenant's user, without a password.
    pub fn of_tenant(name: &[u8], tenant: Tenant) -> User {
        let mut user = User { is_on: true, selectors: vec![Selector::all()], ..User::new(name) };
        user.set_tenant(tenant);
        user
    }

    /// Returns the tenant settings, if the user is a tenant.
    #[inline]
    pub fn tenant(&self) -> Option<&Tenant> {
        self.tenant.as_ref()
    }

    /// Makes the user a tenant and sets its home.
    pub fn set_tenant(&mut self, tenant: Tenant) {
        let alias = Some(cairn_protocol::database_name::of_tenant(&self.name));
        (self.tenant, self.home) = (Some(tenant), Some(Home { db: tenant.db, name: None, alias }));
    }

    /// Returns the tenant's family number if `name` is its `@name` alias.
    pub fn home_by_alias(&self, name: &[u8]) -> Option<u64> {
        self.home.as_ref()?.by_alias(name)
    }

    /// Adds a password and retains only the `kept` newest existing ones.
    pub fn renew_password(&mut self, password: &str, kept: usize) {
        self.passwords.drain(..self.passwords.len().saturating_sub(kept));
        self.add_password(hash(password.as_bytes()));
    }

    /// Whether the user is enabled.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Enables or disables the user.
    pub fn set_on(&mut self, is_on: bool) {
        self.is_on = is_on;
    }

    /// Whether connections authenticated as `earlier` must be closed: the user was recreated, or is
    /// a tenant that is suspended or has none of its former tokens.
    pub fn revokes_sessions_of(&self, earlier: &User) -> bool {
        let has_token =
            self.is_open || earlier.passwords.iter().any(|it| self.passwords.contains(it));
        self.identity != earlier.identity
            || self.tenant.or(earlier.tenant).is_some()
                && (self.home != earlier.home || !self.is_on || !has_token)
    }

    /// Whether the user is restricted to certain databases.
    pub fn is_db_restricted(&self) -> bool {
        self.home.is_some() || self.selectors.iter().all(|it| *it.databases() != Databases::All)
    }

    /// Whether this user may redirect messages to a connection of `other`. Denied if they are
    /// restricted to different databases.
    pub fn may_reach(&self, other: &User) -> bool {
        let bounds = |user: &User| {
            user.describe_home().unwrap_or_else(|| {
                user.selectors.iter().map(|it| it.databases().describe()).collect()
            })
        };
        !self.is_db_restricted() || self.name == other.name || bounds(self) == bounds(other)
    }

    /// Returns the user name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns a hash of the user's name and id, which is the same on all nodes.
    pub fn identity(&self) -> u64 {
        self.identity
    }

    /// Whether `nopass` is set.
    pub fn is_nopass(&self) -> bool {
        self.is_open
    }

    /// Whether clients can authenticate as this user without a password.
    pub fn is_open(&self) -> bool {
        self.is_on && self.is_open
    }

    /// Whether a client can access keys without a password. A user limited to PING for health
    /// checks does not count.
    pub fn is_open_to_keys(&self) -> bool {
        let is_on_keys = |spec: &&Spec| !spec.keys.is_empty() && !spec.is_internal();
        self.is_open() && TABLE.iter().filter(is_on_keys).any(|spec| self.has_command(spec))
    }

    /// Whether a client without a password could reach tenants' data, or grant itself the right to.
    pub fn exposes_tenants(&self) -> bool {
        let reaches = |spec: &&Spec| {
            let is_on_data = spec.answered_by != AnsweredBy::Server || !spec.keys.is_empty();
            !spec.is_internal()
                && (spec.flags.contains(Flags::ADMIN) || is_on_data && !self.is_db_restricted())
        };
        self.is_open() && TABLE.iter().filter(reaches).any(|spec| self.has_command(spec))
    }

    /// Whether the user has all permissions, so that checks can be skipped.
    pub fn is_unrestricted(&self) -> bool {
        self.home.is_none()
            && self.disabled.is_empty()
            && self.selectors.iter().any(Selector::is_all)
    }

    /// Returns the database that the user sees as database 0. The user is confined to its family.
    pub fn home(&self) -> Option<u64> {
        self.home.as_ref().map(|home| home.db)
    }

    /// Returns the name of the home database.
    pub fn home_name(&self) -> Option<&[u8]> {
        self.home.as_ref()?.name.as_deref()
    }

    /// Formats the home as in a rule.
    pub fn describe_home(&self) -> Option<String> {
        self.home.as_ref().map(Home::describe)
    }

    /// Iterates over the database names in the user's rules, each with its number or a placeholder.
    /// Only the names are stored.
    pub fn named_databases(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let listed = self.selectors.iter().flat_map(|selector| selector.databases().names());
        self.home_name().zip(self.home()).into_iter().chain(listed)
    }

    /// Returns the number or placeholder for a database name in the rules.
    pub fn number_of(&self, name: &[u8]) -> Option<u64> {
        self.named_databases().find(|(known, _)| *known == name).map(|(_, db)| db)
    }

    /// Returns the user with its database names resolved by `find`.
    #[must_use]
    pub fn with_numbers(self: &Arc<User>, find: impl Fn(&[u8]) -> Option<u64>) -> Arc<User> {
        let mut user = Arc::clone(self);
        for (name, known) in self.named_databases() {
            let Some(db) = find(name).filter(|db| *db != known) else { continue };
            let User { home, selectors, .. } = Arc::make_mut(&mut user);
            home.iter_mut().filter(|it| it.name.as_deref() == Some(name)).for_each(|it| it.db = db);
            selectors.iter_mut().for_each(|selector| selector.set_db_number(name, db));
        }
        user
    }

    /// Returns the user with the database numbers that `earlier` had already resolved.
    #[must_use]
    pub fn with_numbers_from(self: &Arc<User>, earlier: &User) -> Arc<User> {
        self.with_numbers(|name| earlier.number_of(name))
    }

    /// Whether any selector allows access to `db`.
    pub fn may_use(&self, db: u64) -> bool {
        self.selectors.iter().any(|selector| selector.databases().allow(self.home(), db))
    }

    /// Whether `password` authenticates this user.
    pub fn authenticates(&self, password: &[u8]) -> bool {
        self.has_password(password) && self.is_on
    }

    /// Whether `password` matches, even if the user is disabled.
    pub fn has_password(&self, password: &[u8]) -> bool {
        let given = hash(password);
        // Compare every hash in constant time.
        let same = |known: &String| {
            known.bytes().zip(given.bytes()).fold(0, |all, (a, b)| all | (a ^ b)) == 0
        };
        let found = self.passwords.iter().filter(|known| same(known)).count() > 0;
        self.is_open || found
    }

    /// Applies a rule in the format of [`User::describe`].
    ///
    /// # Errors
    /// Returns [`BadRule`] if the rule is invalid.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), BadRule> {
        self.apply_with_channel_default(false, rule)
    }

    /// Applies an ACL SETUSER rule. With `all_channels`, new selectors allow all channels.
    ///
    /// # Errors
    /// [`BadRule`].
    pub fn apply_with_channel_default(
        &mut self,
        all_channels: bool,
        rule: &[u8],
    ) -> Result<(), BadRule> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"nopass" => (self.is_open, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.is_open, self.passwords) = (false, Vec::new()),
            b"sanitize-payload" => self.sanitize = Sanitize::Always,
            b"skip-sanitize-payload" => self.sanitize = Sanitize::Never,
            b"clearselectors" => self.selectors.truncate(1),
            b"reset" if self.tenant.is_some() => return Err(BadRule::Tenant),
            b"reset" => {
                let (new, metadata) =
                    (User::with_channel_default(all_channels, &self.name), self.metadata);
                *self = User { sanitize: Sanitize::Always, metadata, ..new }.with_id(metadata.id);
            }
            _ => match Home::of_rule(rule) {
                Some(_) if self.tenant.is_some() => return Err(BadRule::Tenant),
                Some(home) => self.home = home?,
                None => return self.apply_other(all_channels, rule),
            },
        }
        Ok(())
    }

    fn apply_other(&mut self, all_channels: bool, rule: &[u8]) -> Result<(), BadRule> {
        let rest = &rule[1..];
        match rule[0] {
            b'>' => self.add_password(hash(rest)),
            b'#' => self.add_password(checked_hash(rest)?),
            b'<' => self.remove_password(&hash(rest))?,
            b'!' => self.remove_password(&checked_hash(rest)?)?,
            b'(' => {
                let rules = rest.strip_suffix(b")").ok_or(BadRule::Syntax)?;
                let mut selector = Selector::with_channel_default(all_channels);
                for rule in rules.split(u8::is_ascii_whitespace).filter(|rule| !rule.is_empty()) {
                    selector.apply(rule)?;
                }
                self.selectors.push(selector);
            }
            _ => self.selectors[0].apply(rule)?,
        }
        Ok(())
    }

    fn add_password(&mut self, hash: String) {
        self.is_open = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: &str) -> Result<(), BadRule> {
        let at = self.passwords.iter().position(|known| known == hash);
        self.passwords.remove(at.ok_or(BadRule::NoSuchPassword)?);
        Ok(())
    }

    /// Checks whether the user may execute a command in a database.
    ///
    /// # Errors
    /// The most specific denial among the selectors.
    pub fn check(&self, spec: &'static Spec, db: u64, argv: Argv<'_>) -> Result<(), Denied> {
        let mut worst = Denied::Command;
        if !self.may_have(spec) {
            return Err(worst);
        }
        for selector in &self.selectors {
            match selector.check(self.home.as_ref(), spec, db, argv) {
                Ok(()) => return Ok(()),
                Err(denied) => worst = worst.max(denied),
            }
        }
        Err(worst)
    }

    /// Whether the user may execute a command with some key, in some database.
    pub fn has_command(&self, spec: &Spec) -> bool {
        let words: Vec<&[u8]> = spec.name.split('|').map(str::as_bytes).collect();
        self.may_have(spec)
            && self.selectors.iter().any(|it| it.allows_command(spec, Argv::from(&words[..])))
    }

    /// Whether rules can grant the command at all: it is neither disabled nor withheld from this
    /// user as a tenant.
    #[inline]
    fn may_have(&self, spec: &Spec) -> bool {
        (self.tenant.is_none() || spec.is_for_tenants())
            && !self.disabled.contains(&spec.parent.unwrap_or(spec.id))
    }

    /// Returns the key patterns that the user may read with this command.
    pub fn readable(&self, spec: &Spec, db: u64, argv: Argv<'_>) -> Vec<Vec<u8>> {
        let applicable = self.selectors.iter().filter(|it| it.databases().allow(self.home(), db));
        let patterns = applicable.flat_map(|selector| selector.readable(spec, argv));
        patterns.map(<[u8]>::to_vec).collect()
    }

    /// Whether the user may subscribe to a channel, or to a pattern.
    pub fn may_subscribe(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().any(|selector| selector.allows_channel(channel, is_pattern))
    }

    /// Whether all channels are allowed.
    pub fn has_all_channels(&self) -> bool {
        self.selectors.iter().any(Selector::has_all_channels)
    }

    /// Returns the flags for ACL GETUSER.
    pub fn flags(&self) -> Vec<&'static str> {
        let sanitize = match self.sanitize {
            Sanitize::Unspecified => None,
            Sanitize::Always => Some("sanitize-payload"),
            Sanitize::Never => Some("skip-sanitize-payload"),
        };
        let mut flags = vec![if self.is_on { "on" } else { "off" }];
        flags.extend(self.is_open.then_some("nopass"));
        flags.extend(sanitize);
        flags
    }

    /// Returns the password hashes.
    pub fn passwords(&self) -> &[String] {
        &self.passwords
    }

    /// Returns the selectors, starting with the root selector.
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Formats the user as rules, as in ACL LIST.
    pub fn describe(&self) -> Vec<u8> {
        let mut text = self.flags().join(" ").into_bytes();
        if let Some(tenant) = &self.tenant {
            text.splice(..0, format!("{} ", tenant.describe()).bytes());
        } else if let Some(home) = self.describe_home() {
            text.extend_from_slice(format!(" home={home}").as_bytes());
        }
        for password in &self.passwords {
            text.extend_from_slice(b" #");
            text.extend_from_slice(password.as_bytes());
        }
        for (at, selector) in self.selectors.iter().enumerate() {
            text.extend_from_slice(if at == 0 { b" " } else { b" (" });
            text.extend_from_slice(&selector.describe());
            if at > 0 {
                text.push(b')');
            }
        }
        text
    }
}

/// Returns the error for a failed login. It explains a password that is right except for a final
/// line break, which files and secret stores often add.
pub fn login_error(user: Option<&User>, password: &[u8]) -> WireError {
    let bare_len = password.iter().rposition(|byte| !b"\r\n".contains(byte)).map_or(0, |at| at + 1);
    let accepts = |end: &str| {
        user.is_some_and(|it| it.authenticates(&[&password[..bare_len], end.as_bytes()].concat()))
    };
    let hint = match ["", "\n", "\r\n", "\r"].map(accepts) {
        [true, ..] => "The password that was sent ends in a line break: remove it.",
        accepted if accepted.contains(&true) => {
            "The server's password ends in a line break: remove it from the server's secret."
        }
        _ => return WireError::WrongPass,
    };
    WireError::Custom(format!("{} {hint}", WireError::WrongPass))
}

fn identity(name: &[u8], id: u64) -> u64 {
    cairn_store::hash::siphash13(&[id, 0], name)
}

/// Whether a rule adds or removes passwords.
pub fn is_about_passwords(rule: &[u8]) -> bool {
    matches!(rule.first(), Some(b'>' | b'<' | b'#' | b'!'))
        || [&b"nopass"[..], b"resetpass", b"reset"].iter().any(|it| rule.eq_ignore_ascii_case(it))
}

/// Returns a password's SHA-256 in hexadecimal, as `ACL LIST` shows it.
pub fn hash(password: &[u8]) -> String {
    hex::encode(digest(&SHA256, password))
}

fn checked_hash(text: &[u8]) -> Result<String, BadRule> {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    match text.len() == 64 && text.iter().all(is_digit) {
        true => Ok(String::from_utf8_lossy(text).into_owned()),
        false => Err(BadRule::Hash),
    }
}

/// Splits a line into rules, keeping each parenthesized selector together. Returns `None` if one is
/// unclosed.
pub fn split_rules(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    merge_selectors(words).ok()
}

/// Joins the words of each parenthesized selector.
///
/// # Errors
/// The first word of an unclosed selector.
pub fn merge_selectors<'a>(words: impl Iterator<Item = &'a [u8]>) -> Result<Vec<Vec<u8>>, Vec<u8>> {
    let (mut rules, mut open) = (Vec::new(), None::<(Vec<u8>, Vec<u8>)>);
    for word in words {
        let (whole, first) = match open.take() {
            Some((mut whole, first)) => {
                whole.push(b' ');
                whole.extend_from_slice(word);
                (whole, first)
            }
            None if word.first() == Some(&b'(') => (word.to_vec(), word.to_vec()),
            None => {
                rules.push(word.to_vec());
                continue;
            }
        };
        match word.last() == Some(&b')') {
            true => rules.push(whole),
            false => open = Some((whole, first)),
        }
    }
    match open {
        Some((_, first)) => Err(first),
        None => Ok(rules),
    }
}
