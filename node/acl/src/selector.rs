//! ACL selectors: sets of command, key and channel permissions that apply together.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use cairn_protocol::command::keys::keys_and_flags;
use cairn_protocol::command::spec::KeyFlags;
use cairn_protocol::command::spec::{Merge, Shards};
use cairn_protocol::command::{Categories, CommandId, Flags, Spec, TABLE, lookup_full};
use cairn_protocol::glob;
use cairn_protocol::resp::Argv;

use super::databases::{Databases, Home};
use super::unsupported_commands::is_known_elsewhere;

/// A key pattern with its read and write permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    reads: bool,
    writes: bool,
    pattern: Vec<u8>,
}

/// Why a rule is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadRule {
    /// Malformed rule.
    Syntax,
    /// Unknown command or category.
    Unknown,
    /// All keys are allowed already.
    KeysAfterAll,
    /// All channels are allowed already.
    ChannelsAfterAll,
    /// The rule restricts the first argument of a subcommand.
    ArgumentOfSubcommand,
    /// The rule removes a password that the user does not have.
    NoSuchPassword,
    /// Malformed password hash.
    Hash,
    /// The database number is out of range.
    Database,
    /// The rule names a database that cannot be a home.
    Home,
    /// The rule would change a tenant's home.
    Tenant,
}

impl BadRule {
    /// Returns the error text, in Redis's wording.
    pub fn text(self) -> &'static str {
        match self {
            BadRule::Syntax => "Syntax error",
            BadRule::Database => "The provided database ID is out of range",
            BadRule::Home => "A home must be a database numbered 16 or higher",
            BadRule::Tenant => {
                "A tenant keeps its home, and no other user has it: see CAIRN.TENANT"
            }
            BadRule::Unknown => "Unknown command or category name in ACL",
            BadRule::KeysAfterAll => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have \
                 any effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            BadRule::ChannelsAfterAll => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not \
                 have any effect. Try 'resetchannels' to start with an empty list of channels"
            }
            BadRule::ArgumentOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            BadRule::NoSuchPassword => {
                "The password you are trying to remove from the user does not exist"
            }
            BadRule::Hash => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
                 characters"
            }
        }
    }
}

/// Why a command is denied, ordered from least to most specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The command itself.
    Command,
    /// The given database, or `None` if the command needs all databases.
    Database(Option<u64>),
    /// The database named by the argument at this position.
    DatabaseName(usize),
    /// The key at this position.
    Key(usize),
    /// The channel at this position.
    Channel(usize),
}

/// A set of permissions that apply together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    databases: Databases,
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Vec<u8>>,
    /// Whether commands that no rule mentions are allowed, including those of later builds.
    allows_others: bool,
    /// All commands are allowed, without exceptions.
    all_commands: bool,
    /// Indexed by command table row.
    commands: Vec<bool>,
    /// The permitted first arguments of otherwise forbidden commands, keyed by command table row.
    first_arguments: BTreeMap<usize, Vec<String>>,
    /// The command rules in order, without superseded ones.
    rules: Vec<(bool, String)>,
}

impl Selector {
    /// Creates a selector that allows nothing except, optionally, all channels.
    pub fn with_channel_default(all_channels: bool) -> Selector {
        Selector { all_channels, commands: vec![false; TABLE.len()], ..Selector::default() }
    }

    /// Creates a selector that allows everything.
    pub fn all() -> Selector {
        let commands = vec![true; TABLE.len()];
        let (all_keys, all_channels) = (true, true);
        let (allows_others, all_commands) = (true, true);
        Selector {
            all_keys,
            all_channels,
            allows_others,
            all_commands,
            commands,
            ..Selector::default()
        }
    }

    /// Whether the selector allows everything.
    pub fn is_all(&self) -> bool {
        self.all_keys && self.all_channels && self.all_commands && self.databases == Databases::All
    }

    /// Returns the allowed databases.
    pub fn databases(&self) -> &Databases {
        &self.databases
    }

    /// Records the number that a database name resolved to.
    pub(crate) fn set_db_number(&mut self, name: &[u8], db: u64) {
        if let Databases::Only(_, names) = &mut self.databases
            && let Some(known) = names.get_mut(name)
        {
            *known = db;
        }
    }

    /// Whether all channels are allowed.
    pub fn has_all_channels(&self) -> bool {
        self.all_channels
    }

    /// Applies a rule in ACL SETUSER syntax.
    ///
    /// # Errors
    /// Returns [`BadRule`] and leaves the selector unchanged.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), BadRule> {
        let word = rule.to_ascii_lowercase();
        match word.as_slice() {
            b"allkeys" | b"~*" => (self.all_keys, self.keys) = (true, Vec::new()),
            b"resetkeys" => (self.all_keys, self.keys) = (false, Vec::new()),
            b"allchannels" | b"&*" => (self.all_channels, self.channels) = (true, Vec::new()),
            b"resetchannels" => (self.all_channels, self.channels) = (false, Vec::new()),
            b"allcommands" | b"+@all" => self.allow_all(true),
            b"nocommands" | b"-@all" => self.allow_all(false),
            _ => match Databases::of_rule(rule) {
                Some(databases) => self.databases = databases?,
                None => return self.apply_named(rule),
            },
        }
        Ok(())
    }

    fn apply_named(&mut self, rule: &[u8]) -> Result<(), BadRule> {
        match rule.first() {
            Some(b'~' | b'%') => self.add_keys(rule),
            Some(b'&') => {
                let pattern = checked(&rule[1..])?;
                if self.all_channels {
                    return Err(BadRule::ChannelsAfterAll);
                }
                if !self.channels.iter().any(|known| known == pattern) {
                    self.channels.push(pattern.to_vec());
                }
                Ok(())
            }
            Some(sign @ (b'+' | b'-')) => {
                let name = std::str::from_utf8(&rule[1..]).map_err(|_| BadRule::Unknown)?;
                let (name, allows) = (name.to_ascii_lowercase(), *sign == b'+');
                let outcome = match name.strip_prefix('@') {
                    Some(category) => self.set_category(category, allows),
                    None => self.set_command(&name, allows),
                };
                match outcome {
                    Err(BadRule::Unknown) if is_known_elsewhere(&name) => Ok(()),
                    outcome => outcome,
                }
            }
            _ => Err(BadRule::Syntax),
        }
    }

    fn allow_all(&mut self, allows: bool) {
        (self.allows_others, self.all_commands) = (allows, allows);
        self.commands = vec![allows; TABLE.len()];
        self.first_arguments.clear();
        self.rules.clear();
    }

    /// Applies `~pattern`, or a form with permissions such as `%R~pattern`.
    fn add_keys(&mut self, rule: &[u8]) -> Result<(), BadRule> {
        let (mut reads, mut writes, mut at) = (false, false, 0);
        if rule[0] == b'%' {
            let end = rule.iter().position(|byte| *byte == b'~').ok_or(BadRule::Syntax)?;
            for letter in &rule[1..end] {
                match letter.to_ascii_uppercase() {
                    b'R' if !reads => reads = true,
                    b'W' if !writes => writes = true,
                    _ => return Err(BadRule::Syntax),
                }
            }
            if !reads && !writes {
                return Err(BadRule::Syntax);
            }
            at = end;
        } else {
            (reads, writes) = (true, true);
        }
        let pattern = checked(&rule[at + 1..])?;
        if self.all_keys {
            return Err(BadRule::KeysAfterAll);
        }
        match self.keys.iter_mut().find(|known| known.pattern == pattern) {
            Some(known) => {
                known.reads |= reads;
                known.writes |= writes;
            }
            None => self.keys.push(KeyPattern { reads, writes, pattern: pattern.to_vec() }),
        }
        Ok(())
    }

    fn set_category(&mut self, name: &str, allows: bool) -> Result<(), BadRule> {
        let category = Categories::named(name.as_bytes()).ok_or(BadRule::Unknown)?;
        for spec in TABLE.iter().filter(|spec| spec.categories.contains(category)) {
            self.set_rows(spec, allows);
        }
        self.note_rule(format!("@{name}"), allows);
        Ok(())
    }

    fn set_command(&mut self, name: &str, allows: bool) -> Result<(), BadRule> {
        let known = lookup_full(name.as_bytes()).filter(|spec| !spec.is_internal());
        if let Some(spec) = known {
            self.set_rows(spec, allows);
            self.note_rule(name.to_owned(), allows);
            return Ok(());
        }
        let (command, argument) = name.split_once('|').ok_or(BadRule::Unknown)?;
        let spec = lookup_full(command.as_bytes()).filter(|spec| !spec.is_internal());
        let spec = spec.ok_or(BadRule::Unknown)?;
        // First-argument rules can only allow, not deny.
        if !allows {
            return Err(BadRule::Unknown);
        }
        if argument.contains('|') {
            return Err(BadRule::ArgumentOfSubcommand);
        }
        if argument.is_empty() {
            return Err(BadRule::Syntax);
        }
        if spec.has_subcommands {
            return Err(BadRule::Unknown);
        }
        let allowed = self.first_arguments.entry(spec.id.row()).or_default();
        if !allowed.iter().any(|known| known == argument) {
            allowed.push(argument.to_owned());
        }
        self.note_rule(name.to_owned(), true);
        Ok(())
    }

    /// Allows or forbids a command and all its subcommands.
    fn set_rows(&mut self, spec: &Spec, allows: bool) {
        self.all_commands &= allows;
        let is_match = |row: &&Spec| row.id == spec.id || row.parent == Some(spec.id);
        // In the table, subcommands directly follow their container command.
        for row in TABLE[spec.id.row()..].iter().take_while(is_match).map(|row| row.id.row()) {
            self.commands[row] = allows;
            self.first_arguments.remove(&row);
        }
    }

    /// Appends a rule and drops those it supersedes.
    fn note_rule(&mut self, rule: String, allows: bool) {
        let is_within = |known: &str| {
            known.strip_prefix(rule.as_str()).is_some_and(|rest| rest.starts_with('|'))
        };
        self.rules.retain(|(_, known)| *known != rule && !is_within(known));
        self.rules.push((allows, rule));
    }

    /// Checks a command in database `db` for a user with the given home.
    ///
    /// # Errors
    /// The reason for the denial.
    pub fn check(
        &self,
        home: Option<&Home>,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Result<(), Denied> {
        if !self.allows_command(spec, argv) {
            return Err(Denied::Command);
        }
        self.databases.check(home, spec, db, argv)?;
        if !self.all_keys {
            // Skip shard channels, which the command table lists as keys only for routing.
            let mut keys =
                keys_and_flags(spec, argv).filter(|(_, flags)| !flags.contains(KeyFlags::NOT_KEY));
            let denied = keys.find(|(at, flags)| !self.allows_key(&argv[*at], *flags));
            if let Some((at, _)) = denied {
                return Err(Denied::Key(at));
            }
            if let Some(at) = implicit_keys_arg(spec, argv) {
                return Err(Denied::Key(at));
            }
        }
        if !self.all_channels {
            let is_pattern = spec.id == CommandId::PSubscribe;
            let mut channels = channels_of(spec.id, argv.len());
            if let Some(at) = channels.find(|at| !self.allows_channel(&argv[*at], is_pattern)) {
                return Err(Denied::Channel(at));
            }
        }
        Ok(())
    }

    /// Returns the readable key patterns, or none if the command is not allowed.
    pub fn readable(&self, spec: &Spec, argv: Argv<'_>) -> impl Iterator<Item = &[u8]> {
        let is_allowed = self.allows_command(spec, argv);
        self.keys
            .iter()
            .filter(move |known| is_allowed && known.reads)
            .map(|known| &known.pattern[..])
    }

    /// Whether the key patterns allow reading every key.
    pub fn reads_all_keys(&self) -> bool {
        self.all_keys || self.keys.iter().any(|known| known.reads && known.pattern[..] == *b"*")
    }

    pub(crate) fn allows_command(&self, spec: &Spec, argv: Argv<'_>) -> bool {
        let row = spec.id.row();
        if self.all_commands || self.commands[row] || spec.flags.contains(Flags::NO_AUTH) {
            return true;
        }
        let first = argv.get(if spec.parent.is_some() { 2 } else { 1 });
        let allowed = self.first_arguments.get(&row);
        first.zip(allowed).is_some_and(|(first, allowed)| {
            allowed.iter().any(|known| known.as_bytes().eq_ignore_ascii_case(first))
        })
    }

    fn allows_key(&self, key: &[u8], flags: KeyFlags) -> bool {
        let changes = [KeyFlags::INSERT, KeyFlags::DELETE, KeyFlags::UPDATE];
        let (reads, writes) = (
            flags.contains(KeyFlags::ACCESS),
            changes.iter().any(|change| flags.contains(*change)),
        );
        self.keys.iter().any(|known| {
            (known.reads || !reads)
                && (known.writes || !writes)
                && glob::matches(&known.pattern, key, false)
        })
    }

    /// Whether a channel is allowed. A pattern must exactly equal one of the allowed patterns.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let fits = |known: &Vec<u8>| match is_pattern {
            true => known == channel,
            false => glob::matches(known, channel, false),
        };
        self.all_channels || self.channels.iter().any(fits)
    }

    /// Formats the command rules.
    pub fn commands_text(&self) -> String {
        let mut text = if self.allows_others { "+@all" } else { "-@all" }.to_owned();
        for (allows, rule) in &self.rules {
            text.push_str(if *allows { " +" } else { " -" });
            text.push_str(rule);
        }
        text
    }

    /// Formats the key patterns.
    pub fn keys_text(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }
        let text = self.keys.iter().map(|known| {
            let how: &[u8] = match (known.reads, known.writes) {
                (true, true) => b"~",
                (true, false) => b"%R~",
                _ => b"%W~",
            };
            [how, &known.pattern].concat()
        });
        text.collect::<Vec<_>>().join(&b' ')
    }

    /// Formats the channel patterns.
    pub fn channels_text(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        let text = self.channels.iter().map(|known| [b"&", known.as_slice()].concat());
        text.collect::<Vec<_>>().join(&b' ')
    }

    /// Formats the selector as rules that reproduce it.
    pub fn describe(&self) -> Vec<u8> {
        let mut text = self.keys_text();
        if !text.is_empty() {
            text.push(b' ');
        }
        if !self.all_channels {
            text.extend_from_slice(b"resetchannels ");
        }
        let channels = self.channels_text();
        text.extend_from_slice(&channels);
        if !channels.is_empty() {
            text.push(b' ');
        }
        // Omit `alldbs`, which Redis does not know.
        if self.databases != Databases::All {
            text.extend_from_slice(self.databases.describe().as_bytes());
            text.push(b' ');
        }
        text.extend_from_slice(self.commands_text().as_bytes());
        text
    }
}

/// Rejects patterns that contain whitespace or NUL.
fn checked(pattern: &[u8]) -> Result<&[u8], BadRule> {
    match pattern.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0) {
        true => Err(BadRule::Syntax),
        false => Ok(pattern),
    }
}

/// Returns the positions of a Pub/Sub command's channel arguments.
fn channels_of(command: CommandId, count: usize) -> std::ops::Range<usize> {
    use CommandId::{PSubscribe, Publish, SPublish, SSubscribe, Subscribe};
    match command {
        Publish | SPublish => 1..2,
        Subscribe | PSubscribe | SSubscribe => 1..count,
        _ => 0..0,
    }
}

/// Whether a command reads the keys of an index.
#[inline]
pub fn is_search(spec: &Spec) -> bool {
    spec.shards == Shards::All(Merge::Documents)
}

/// Returns the position of an argument that refers to keys indirectly: a SORT pattern, a database
/// to merge or an index name. Such a command requires access to all keys. The exception is a search
/// outside a transaction or script, which is checked against its index's prefixes.
fn implicit_keys_arg(spec: &Spec, argv: Argv<'_>) -> Option<usize> {
    if is_search(spec) || spec.id == CommandId::FtDropIndex {
        return Some(1);
    }
    if spec.id == CommandId::DbMerge {
        return Some(2);
    }
    if !matches!(spec.id, CommandId::Sort | CommandId::SortRo) {
        return None;
    }
    let names = |at: usize| {
        let (word, pattern) = (argv[at - 1].to_ascii_lowercase(), &argv[at]);
        match word.as_slice() {
            b"by" => pattern.contains(&b'*'),
            b"get" => pattern != b"#",
            _ => false,
        }
    };
    (3..argv.len()).find(|at| names(*at))
}

/// Formats a denial for the client: `User ... has no permissions ...`.
pub fn denied_text(
    denied: Denied,
    user: &[u8],
    spec: &Spec,
    argv: Argv<'_>,
    in_full: bool,
) -> String {
    let mut text = String::new();
    let user = String::from_utf8_lossy(user);
    let shown = |at: usize| String::from_utf8_lossy(&argv[at]).into_owned();
    // Writing to a string cannot fail.
    let _ = match denied {
        Denied::Command => {
            write!(text, "User {user} has no permissions to run the '{}' command", spec.name)
        }
        Denied::Database(Some(db)) if in_full => {
            write!(text, "User {user} has no permissions to access database {db}")
        }
        Denied::DatabaseName(at) if in_full => {
            write!(text, "User {user} has no permissions to access database {}", shown(at))
        }
        Denied::Database(_) | Denied::DatabaseName(_) => {
            write!(text, "No permissions to access database")
        }
        Denied::Key(at) if in_full => {
            write!(text, "User {user} has no permissions to access the '{}' key", shown(at))
        }
        Denied::Channel(at) if in_full => {
            write!(text, "User {user} has no permissions to access the '{}' channel", shown(at))
        }
        Denied::Key(_) => write!(text, "No permissions to access a key"),
        Denied::Channel(_) => write!(text, "No permissions to access a channel"),
    };
    text
}
