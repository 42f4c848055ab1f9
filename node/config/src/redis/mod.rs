//! Redis- and Valkey-style options: redis.conf directives and the equivalent flags.
//!
//! [`file`] and [`flags`] parse directives. This module applies each one, records it as
//! [`ignored`], or rejects it.

pub(super) mod file;
pub(super) mod flags;
mod ignored;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use cairn_engine::LIMITS;
use cairn_protocol::command::lookup;

use super::fixed_params::FIXED_PARAMS;
use super::load::ConfigError;
use super::no_op_params::{InertValues, LATENCY_PERCENTILES};
use super::options::{OPTIONS, OptionRow};
use super::password_hint::{PasswordHint, gives_passwords};
use super::settings::{DerivedPort, MIN_MEMORY_BYTES, Settings};
use super::values::memory_value;

/// A line of a redis.conf, or a flag with its values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directive {
    /// Its origin, for error messages.
    pub source: String,
    /// The name, in lower case.
    pub name: String,
    /// The arguments, unquoted. As in Redis, they may be any bytes.
    pub args: Vec<Vec<u8>>,
}

impl Directive {
    /// Whether the directive comes directly from `file`, which must be an absolute path.
    pub fn is_in(&self, file: &Path) -> bool {
        let path =
            self.source.rsplit_once(':').and_then(|(path, _)| std::path::absolute(path).ok());
        path.is_some_and(|path| path == file)
    }

    /// Returns the arguments joined by spaces, with invalid UTF-8 replaced.
    pub fn lossy_value(&self) -> String {
        String::from_utf8_lossy(&self.args.join(&b' ')).into_owned()
    }

    /// Returns the arguments joined by spaces, for a setting that is text.
    fn value(&self) -> Result<String, String> {
        String::from_utf8(self.args.join(&b' ')).map_err(|_| NOT_UTF8.to_owned())
    }

    fn is_empty_password(&self) -> bool {
        gives_passwords(&self.name) && self.args.len() == 1 && self.lossy_value().trim().is_empty()
    }

    /// Builds an error. It omits the arguments, which may hold a password.
    fn refused(&self, reason: &str) -> ConfigError {
        ConfigError::Directive {
            source: self.source.clone(),
            reason: format!("{}: {reason}", self.name),
        }
    }
}

fn path_of(arg: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(arg))
}

const NOT_UTF8: &str = "its value is not UTF-8: save the file as UTF-8";

/// The names of ignored directives, grouped by reason.
pub type IgnoredDirectives = BTreeMap<&'static str, BTreeSet<String>>;

/// Directives that accumulate. For all others the last occurrence wins.
const REPEATED: [&str; 5] =
    ["user", "loadmodule", "rename-command", "client-output-buffer-limit", "save"];

/// Ignored directives that take multiple arguments, apart from `save`.
const MULTI_ARG: &str = "loadmodule replicaof slaveof oom-score-adj-values rdma-bind \
                       shutdown-on-sigint shutdown-on-sigterm";

/// Directives that are unbounded in Redis and clamped to these ranges here.
const CLAMPED: [(&str, RangeInclusive<u64>); 4] = [
    ("maxmemory", MIN_MEMORY_BYTES..=u64::MAX),
    ("slowlog-max-len", 0..=100_000),
    ("acllog-max-len", 0..=100_000),
    ("tcp-backlog", 1..=i32::MAX as u64),
];

/// Substrings of the file names of modules whose commands are built in.
const MODULES: [&str; 2] = ["json", "search"];

/// Directives that CONFIG GET does not list, as (name, only accepted value, advice for other
/// values).
const UNSUPPORTED: [(&str, Option<&str>, &str); 9] = [
    ("gopher-enabled", Some("no"), "have clients use the Redis protocol"),
    ("loadmodule", None, "JSON and search are built in; leave other modules out"),
    ("sentinel", None, "start the nodes of the cluster with --sentinel-port instead"),
    ("preload-file", Some(""), "`cairn import FILE` loads a dump"),
    ("unixsocketgroup", Some(""), "run the node in that group"),
    ("tls-auth-clients-user", Some("off"), "have clients log in with AUTH"),
    ("rdma-port", Some("0"), "have clients use TCP"),
    ("import-mode", Some("no"), "`cairn import` copies data from another server"),
    ("cluster-databases", Some("1"), "use `databases`"),
];

/// The option that a directive sets.
pub(super) fn row_of(name: &str) -> Option<&'static OptionRow> {
    let name = match name {
        "appendfsync" => "durability",
        "availability-zone" => "zone",
        name => name,
    };
    OPTIONS.iter().find(|row| row.config_name == name || row.name == name)
}

/// Returns the default of the encoding limit `name`.
fn default_of_limit(name: &str) -> Option<i64> {
    LIMITS
        .iter()
        .find(|limit| limit.name == name || limit.alias == Some(name))
        .map(|limit| limit.default)
}

pub(super) fn is_known(name: &str) -> bool {
    ["include", "user", "rename-command"].contains(&name)
        || row_of(name).is_some()
        || default_of_limit(name).is_some()
        || ignored::reason(name).is_some()
        || InertValues::default().get(name).is_some()
        || FIXED_PARAMS.iter().any(|fact| fact.name == name)
        || UNSUPPORTED.iter().any(|(known, ..)| *known == name)
}

/// Applies directives to `settings`, skipping the options for which `is_fixed` is true.
pub(super) fn apply(
    settings: &mut Settings,
    directives: &[Directive],
    is_fixed: impl Fn(&str) -> bool,
) -> Result<(), ConfigError> {
    let last =
        |name: &str| directives.iter().rfind(|it| it.name == name).filter(|_| !is_fixed(name));
    let dir =
        last("dir").and_then(|dir| dir.args.first()).map_or(Path::new(""), |dir| path_of(dir));
    for (at, directive) in directives.iter().enumerate() {
        let name = directive.name.as_str();
        // An empty password must not override one set elsewhere.
        if directive.is_empty_password() {
            settings.password_hint = Some(PasswordHint::empty(&directive.source, name));
            continue;
        }
        let overrides = |later: &Directive| later.name == name && !later.is_empty_password();
        if !REPEATED.contains(&name) && directives[at + 1..].iter().any(overrides) {
            continue;
        }
        let outcome = match row_of(name) {
            Some(row) if is_fixed(row.name) => Ok(()),
            Some(row) => {
                value_for(row, directive, dir).and_then(|value| (row.set)(settings, &value))
            }
            None => apply_other(settings, directive),
        };
        outcome.map_err(|reason| directive.refused(&reason))?;
    }
    if let Some(port) = last("port").filter(|_| settings.port == 0 && settings.tls.port == 0) {
        serve_socket_only(settings).map_err(|reason| port.refused(reason))?;
    }
    if let Some(user) = last("user").filter(|_| settings.aclfile.is_some()) {
        return Err(user.refused("there is an aclfile, too: move the users there"));
    }
    // The container image exposes the console to its network. If `bind` restricts the client
    // addresses, undo that by restoring the console's default address.
    let is_private = last("bind").is_some() && settings.bind.iter().all(|ip| !ip.is_unspecified());
    if is_private && last("http-bind").is_none() && !is_fixed("http-bind") {
        settings.http_bind = Settings::defaults().http_bind;
    }
    Ok(())
}

/// Applies Redis's `port 0`, which disables TCP.
fn serve_socket_only(settings: &mut Settings) -> Result<(), &'static str> {
    if settings.unixsocket.as_ref().is_none_or(|path| path.as_os_str().is_empty()) {
        return Err("nothing is left to listen on: name a port, a tls-port or a unixsocket");
    }
    if !settings.join.is_empty() {
        return Err("a member of a cluster needs a TCP port: name one");
    }
    settings.bind.clear();
    if settings.http_port == DerivedPort::Auto {
        settings.http_port = DerivedPort::Off;
    }
    Ok(())
}

/// Applies `rename-command NAME ""`.
fn disable_command(settings: &mut Settings, args: &[Vec<u8>]) -> Result<(), String> {
    let [name, new_name] = args else { return Err("it takes a command and \"\"".to_owned()) };
    if !new_name.is_empty() {
        return Err(
            "a command cannot be renamed: forbid the command by renaming it to \"\", or by \
                    ACL rules"
                .to_owned(),
        );
    }
    let spec = lookup(name).ok_or("there is no such command")?;
    settings.disabled_commands.push(spec.id);
    Ok(())
}

/// Converts a directive's arguments to its option's value.
fn value_for(row: &OptionRow, directive: &Directive, dir: &Path) -> Result<String, String> {
    let takes_several =
        row.several || row.value_name.contains(' ') || row.name == "cluster-slot-stats-enabled";
    if directive.args.is_empty() || directive.args.len() > 1 && !takes_several {
        return Err("it takes one value; quote a value that is empty or contains spaces".to_owned());
    }
    let value = directive.value()?;
    let is_path =
        ["FILE", "PATH"].contains(&row.value_name) && !["", "auto", "no"].contains(&&*value);
    Ok(match &*directive.name {
        "maxmemory" if memory_value(&value) == Ok(0) => "auto".to_owned(),
        name if let Some((_, range)) = CLAMPED.iter().find(|(known, _)| *known == name) => {
            let clamp = |number: u64| number.clamp(*range.start(), *range.end()).to_string();
            memory_value(&value).map_or(value, clamp)
        }
        "appendfsync" if value.eq_ignore_ascii_case("no") => "everysec".to_owned(),
        // Redis changes its working directory to `dir`, so resolve relative paths against it.
        name if is_path && name != "dir" => dir.join(value).display().to_string(),
        _ => value,
    })
}

/// Applies a directive that has no corresponding option.
fn apply_other(settings: &mut Settings, directive: &Directive) -> Result<(), String> {
    let (name, value) = (directive.name.as_str(), directive.lossy_value());
    let kept = settings.kept.set(name, &value);
    let reason = if name == "user" {
        if directive.args.first().is_some_and(|user| user.iter().any(u8::is_ascii_whitespace)) {
            return Err(
                "a name cannot contain spaces: give the name and each rule as a word".to_owned()
            );
        }
        settings.users.push(directive.clone());
        return Ok(());
    } else if name == "rename-command" {
        return disable_command(settings, &directive.args);
    } else if name == LATENCY_PERCENTILES {
        return kept.unwrap_or(Ok(()));
    } else if name == "loadmodule" && directive.args.first().is_some_and(|path| is_built_in(path)) {
        "JSON and search are built in"
    } else if let Some(default) = default_of_limit(name) {
        if value.parse() == Ok(default) { ignored::ALREADY } else { ignored::ENCODINGS }
    } else if let Some(reason) = ignored::reason(name) {
        reason
    } else if let Some(fact) = FIXED_PARAMS.iter().find(|fact| fact.name == name) {
        let value = if value.eq_ignore_ascii_case("no one") { "" } else { &value };
        fact.validate(value).map_err(|why| format!("leave it out. {why}"))?;
        ignored::ALREADY
    } else if let Some((_, holds, advice)) = UNSUPPORTED.iter().find(|(known, ..)| *known == name) {
        if !holds.is_some_and(|holds| holds.eq_ignore_ascii_case(&value)) {
            return Err(format!("not supported: {advice}"));
        }
        ignored::ALREADY
    } else if kept.is_some() {
        ignored::TUNING
    } else {
        return Err("no such directive is known: correct it, or leave it out".to_owned());
    };
    if has_stray_words(directive, &value) {
        return Err(
            "stray words follow it: give each option separately, and a file first".to_owned()
        );
    }
    if settings.redis_files.apply(name, &value)? {
        return directive.value().map(drop);
    }
    settings.ignored_directives.entry(reason).or_default().insert(name.to_owned());
    Ok(())
}

/// Whether an ignored directive has unexpected extra arguments. They may be a misplaced password or
/// file name, which must not be dropped silently.
fn has_stray_words(directive: &Directive, value: &str) -> bool {
    let has_too_many = match directive.name.as_str() {
        "save" => value.contains(char::is_alphabetic),
        name => directive.args.len() > 1 && !MULTI_ARG.split(' ').any(|known| known == name),
    };
    has_too_many || value.contains(" --")
}

fn is_built_in(module_path: &[u8]) -> bool {
    let file = path_of(module_path).file_name().unwrap_or_default().to_string_lossy();
    MODULES.iter().any(|module| file.contains(module))
}
