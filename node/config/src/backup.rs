//! The arguments of `cairn backup` and `cairn restore`.

use std::path::{Path, PathBuf};

use cairn_host::clock;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};

use super::cli::{CommandLineError, EnvIfSet};
use super::connect_args::{ConnectArgs, health_args};
use super::protections::misnamed_backup_key;
use super::time_values::{duration_ms, time_ms};
use super::values::{self, memory_value, or_auto};

const KEY_VARIABLE: &str = "CAIRN_BACKUP_KEY";
const DEFAULT_BASE_INTERVAL_MS: u64 = 6 * 3_600_000;
const DEFAULT_GRACE_MS: u64 = 3_600_000;

/// The place where backups are written or read.
#[derive(Clone, Debug)]
pub enum Backups {
    /// A single file, or the directory for one; `None` for standard input or output.
    File(Option<PathBuf>),
    /// A repository.
    Repository(RepositoryArgs),
}

/// A repository and its encryption.
#[derive(Clone, Debug)]
pub struct RepositoryArgs {
    /// The repository's location.
    pub location: Location,
    /// The key.
    pub key: Option<String>,
    /// A file to read the key from instead.
    pub key_file: Option<PathBuf>,
}

/// The location of a repository.
#[derive(Clone, Debug)]
pub enum Location {
    /// An `s3://` URL.
    Bucket(String),
    /// A directory.
    Directory(PathBuf),
}

/// A retention rule.
#[derive(Clone, Copy, Debug)]
pub enum Keep {
    /// The points of this many milliseconds before the newest.
    Millis(u64),
    /// This many backups.
    Count(usize),
}

/// Arguments of `cairn restore --db` and `--tenant`.
#[derive(Debug)]
pub struct DatabaseArgs {
    /// How to connect to the running cluster.
    pub node: ConnectArgs,
    /// The database in the backup. A tenant's starts with `@`.
    pub name: String,
    /// The database to create.
    pub new_name: Option<String>,
    /// It may already have keys.
    pub keeps_existing: bool,
    /// The directory for the downloaded shards.
    pub temp: PathBuf,
}

/// Arguments of `cairn backup`.
#[derive(Debug)]
pub struct BackupArgs {
    /// How to connect to the node.
    pub node: ConnectArgs,
    /// The destination.
    pub to: Backups,
    /// Keep uploading the log.
    pub follow: bool,
    /// Only list the backups.
    pub list: bool,
    /// The backups to retain.
    pub keep: Option<Keep>,
    /// The longest time between a shard's bases.
    pub base_interval_ms: u64,
    /// Print only errors.
    pub quiet: bool,
}

/// Arguments of `cairn restore`.
#[derive(Debug)]
pub struct RestoreArgs {
    /// The source.
    pub from: Backups,
    /// The timeline's id, or `latest`.
    pub timeline: Option<String>,
    /// The time to restore; `None` for the newest.
    pub at_ms: Option<u64>,
    /// The TTL for keys that have expired since; 0 leaves them alone.
    pub grace_ms: u64,
    /// Restore one database instead of a node.
    pub database: Option<Box<DatabaseArgs>>,
    /// This node's number, and the number of nodes that share the shards.
    pub part: (u16, u16),
    /// Keep the directory current.
    pub follow: bool,
    /// Only list the backups.
    pub list: bool,
    /// The new node's directory.
    pub dir: PathBuf,
    /// The new node's memory limit, if different from the old node's.
    pub memory: Option<u64>,
    /// Make the node the first member of a new cluster.
    pub new_cluster: bool,
    /// Succeed without changes if the directory already holds a node.
    pub once: bool,
    /// Verify the backup without writing anything.
    pub check: bool,
    /// Print only errors.
    pub quiet: bool,
}

const BACKUP_EXAMPLES: &str = "\
Examples:
  cairn backup --to /backups                          a file with the date in its name
  cairn backup --to - | zstd > cairn.backup.zst       stream it to another program
  cairn backup --to s3://bucket/prefix --keep 14      one backup in a repository
  cairn backup --to s3://bucket/prefix --follow       a restore point every second

The name of the file, or the time of the backup, is printed on success. Exit codes: 0 success;
1 failure, the message says why; 2 usage error.";

const RESTORE_EXAMPLES: &str = "\
Examples:
  cairn restore --from /backups/cairn-20260131T040000Z.backup --dir ./cairn-data
  zstd -d < cairn.backup.zst | cairn restore --from - --dir ./cairn-data
  cairn restore --from cairn.backup --check           verify only
  cairn restore --from s3://bucket/prefix --at '5m ago' --dir ./cairn-data
  cairn restore --from s3://bucket/prefix --at 2026-01-31T04:00:00Z --db ada

Exit codes: 0 success; 1 failure, and --dir is unchanged; 2 usage error.";

pub(super) fn backup_command(node: impl IntoIterator<Item = Arg>) -> Command {
    Command::new("backup")
        .about("Back up a running node or cluster, once or continuously")
        .after_help(BACKUP_EXAMPLES)
        .args(node)
        .arg(
            Arg::new("to")
                .long("to")
                .value_name("DIR|URL|-")
                .env("CAIRN_BACKUP_TO")
                .required(true)
                .value_parser(backups)
                .help(
                    "A directory, a repository (s3://bucket/prefix or file:///dir), or - for \
                     standard output",
                ),
        )
        .args([
            flag("follow", "Keep uploading the log, with a restore point every second"),
            list().conflicts_with("follow"),
            key_file(),
            option(
                "keep",
                "DURATION|N",
                "Delete older backups, or all but the last N [default: 7d with --follow]",
            )
            .env_if_set("CAIRN_BACKUP_KEEP")
            .value_parser(keep),
            option("base-every", "DURATION", "The longest time between full copies [default: 6h]")
                .requires("follow")
                .value_parser(positive_duration_ms),
        ])
        .arg(quiet())
}

pub(super) fn restore_command(dir: Arg, node: impl IntoIterator<Item = Arg>) -> Command {
    Command::new("restore")
        .about("Restore a backup into a new node's directory, or one database into a cluster")
        .after_help(RESTORE_EXAMPLES)
        .arg(
            Arg::new("from")
                .long("from")
                .value_name("FILE|DIR|URL|-")
                .env("CAIRN_RESTORE_FROM")
                .required(true)
                .value_parser(backups)
                .help("A backup file, a repository, or - for standard input"),
        )
        .arg(dir.help("The new node's directory, which must be empty or absent"))
        .arg(
            Arg::new("memory")
                .long("memory")
                .value_name("BYTES")
                .env_if_set("CAIRN_MEMORY")
                // Accept the same values as the server, which may share the variable.
                .value_parser(|text: &str| or_auto(text, memory_value))
                .help(
                    "Fail if the data exceeds this size [default: an unsharded backup's own limit]",
                ),
        )
        .arg(flag(
            "new-cluster",
            "Restore as the first member of a new cluster, which others --join, instead of a \
             standalone node",
        ))
        .arg(flag(
            "once",
            "Do nothing if --dir already holds a node, for idempotent startup scripts",
        ))
        .arg(flag("check", "Verify the whole backup without writing anything"))
        .arg(quiet())
        .next_help_heading("From a repository")
        .args([
            key_file(),
            list().conflicts_with_all(["check", "once", "at"]),
            option(
                "at",
                "TIME",
                "2026-01-31T04:00:00Z, Unix seconds, or '5m ago' [default: the newest]",
            )
            .conflicts_with("check")
            .value_parser(|text: &str| time_ms(text, clock::wall_ms())),
            option(
                "timeline",
                "ID|latest",
                "The cluster to restore, if the repository has several",
            ),
            option(
                "grace",
                "DURATION",
                "The TTL for keys that have expired since [default: 1h with --at, --db or \
                 --tenant; else 0, off]",
            )
            .value_parser(duration_ms),
            option("part", "I/N", "Restore the shards of node I of the N nodes of the new cluster")
                .requires("new-cluster")
                .value_parser(part),
            flag("follow", "Keep --dir current as a standby, until a node starts on it")
                .conflicts_with_all(["check", "list", "at", "grace", "new-cluster"]),
        ])
        .next_help_heading("Into a running cluster")
        .args([
            option("db", "NAME", "Restore this database as a new branch of itself"),
            option("tenant", "NAME", "Restore this tenant's databases as new branches"),
            option("as", "NAME", "The new branch's name, or an empty database to fill instead")
                .requires("database"),
            flag(
                "keep-existing",
                "Let --as name a database that has keys, and add only the missing ones",
            )
            .requires("as"),
            option("temp", "DIR", "Space for the database's shards [default: $TMPDIR, or /tmp]")
                .requires("database")
                .value_parser(values::path),
        ])
        .group(ArgGroup::new("database").args(["db", "tenant"]).conflicts_with_all([
            "check",
            "list",
            "follow",
            "new-cluster",
            "once",
        ]))
        .args(node)
}

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

fn quiet() -> Arg {
    flag("quiet", "Print only errors").short('q')
}

fn list() -> Arg {
    flag("list", "List the ranges of times that can be restored")
}

fn key_file() -> Arg {
    option(
        "key-file",
        "FILE",
        "File with the encryption key; CAIRN_BACKUP_KEY can hold the key itself",
    )
    // An empty variable must not disable encryption.
    .env("CAIRN_BACKUP_KEY_FILE")
    .value_parser(|text: &str| match values::text_value(text) {
        "" => Err("it is empty: name the key's file, or unset CAIRN_BACKUP_KEY_FILE".to_owned()),
        _ => values::path(text),
    })
}

fn backups(text: &str) -> Result<Backups, String> {
    let location = match values::text_value(text).split_once("://") {
        Some(("s3", _)) => Location::Bucket(values::text_value(text).to_owned()),
        Some(("file", path)) => Location::Directory(values::path(path)?),
        Some(_) => return Err("a URL must start with s3:// or file://".to_owned()),
        None => {
            return Ok(Backups::File(
                Some(values::path(text)?).filter(|path| path.as_os_str() != "-"),
            ));
        }
    };
    Ok(Backups::Repository(RepositoryArgs { location, key: None, key_file: None }))
}

fn positive_duration_ms(text: &str) -> Result<u64, String> {
    Some(duration_ms(text)?).filter(|ms| *ms > 0).ok_or_else(|| "it must be more than 0".to_owned())
}

fn keep(text: &str) -> Result<Keep, String> {
    match text.parse() {
        Ok(count @ 1..) => Ok(Keep::Count(count)),
        _ => positive_duration_ms(text).map(Keep::Millis),
    }
}

fn part(text: &str) -> Result<(u16, u16), String> {
    let numbers = text.split_once('/').and_then(|(i, n)| i.parse().ok().zip(n.parse().ok()));
    numbers
        .filter(|(i, n)| (1..=*n).contains(i))
        .ok_or_else(|| "give 1/3, 2/3 and 3/3 for three nodes".to_owned())
}

/// An empty key, as from a failed command substitution, is refused later and not ignored.
fn key() -> Option<String> {
    std::env::var_os(KEY_VARIABLE).map(|key| key.to_string_lossy().into_owned())
}

fn conflict(message: &str) -> CommandLineError {
    CommandLineError::Usage(clap::Error::raw(ErrorKind::ArgumentConflict, format!("{message}\n")))
}

/// Returns the place that the option `name` gives. A plain path is a repository if `is_repository`.
fn place(matches: &ArgMatches, name: &str, is_repository: impl Fn(&Path) -> bool) -> Backups {
    let location = match matches.get_one(name).cloned().unwrap_or(Backups::File(None)) {
        Backups::Repository(repository) => repository.location,
        Backups::File(Some(path)) if is_repository(&path) => Location::Directory(path),
        file => return file,
    };
    Backups::Repository(RepositoryArgs {
        location,
        key: key(),
        key_file: matches.get_one("key-file").cloned(),
    })
}

/// Returns the first of these options that is given.
fn first_given<'a>(matches: &ArgMatches, names: &[&'a str]) -> Option<&'a str> {
    names.iter().copied().find(|name| matches.value_source(name) > Some(ValueSource::DefaultValue))
}

pub(super) fn backup_args(matches: &ArgMatches) -> Result<BackupArgs, CommandLineError> {
    let has_key = key().is_some() || matches.contains_id("key-file");
    if !has_key && let Some(name) = misnamed_backup_key(&Vec::from_iter(std::env::vars_os())) {
        return Err(conflict(&format!(
            "Cairn does not read {name}, so the backup would not be encrypted: use {KEY_VARIABLE} \
             or {KEY_VARIABLE}_FILE, or unset it"
        )));
    }
    let needs_repository = has_key || first_given(matches, &["follow", "list", "keep"]).is_some();
    let args = BackupArgs {
        node: health_args(matches)?,
        to: place(matches, "to", |_| needs_repository),
        follow: matches.get_flag("follow"),
        list: matches.get_flag("list"),
        keep: matches.get_one("keep").copied(),
        base_interval_ms: matches
            .get_one("base-every")
            .copied()
            .unwrap_or(DEFAULT_BASE_INTERVAL_MS),
        quiet: matches.get_flag("quiet"),
    };
    match (&args.to, args.keep) {
        (Backups::File(_), _) if needs_repository => {
            Err(conflict("a key, --follow, --list and --keep need a directory or a bucket in --to"))
        }
        _ if args.node.tls.is_none()
            && matches.value_source("key") == Some(ValueSource::CommandLine) =>
        {
            Err(conflict("--key is for TLS: give the encryption key with --key-file"))
        }
        (_, Some(Keep::Count(_))) if args.follow => {
            Err(conflict("with --follow, --keep takes a duration such as 7d"))
        }
        _ => Ok(args),
    }
}

pub(super) fn restore_args(matches: &ArgMatches) -> Result<RestoreArgs, CommandLineError> {
    let option = first_given(
        matches,
        &["list", "at", "timeline", "grace", "part", "follow", "db", "tenant"],
    );
    let from = place(matches, "from", |path| path.is_dir() || option.is_some() && !path.exists());
    if let (Backups::File(_), Some(option)) = (&from, option) {
        return Err(conflict(&format!(
            "--{option} needs a repository in --from, not a single backup file"
        )));
    }
    let (database, at_ms) = (database_args(matches)?.map(Box::new), matches.get_one("at").copied());
    // After a disaster, expired locks and sessions must stay expired.
    let grace_ms = if at_ms.is_some() || database.is_some() { DEFAULT_GRACE_MS } else { 0 };
    Ok(RestoreArgs {
        from,
        timeline: matches.get_one("timeline").cloned(),
        at_ms,
        grace_ms: matches.get_one("grace").copied().unwrap_or(grace_ms),
        database,
        part: matches.get_one("part").copied().unwrap_or((1, 1)),
        follow: matches.get_flag("follow"),
        list: matches.get_flag("list"),
        dir: matches.get_one::<PathBuf>("dir").cloned().unwrap_or_default(),
        memory: matches.get_one::<Option<u64>>("memory").copied().flatten(),
        new_cluster: matches.get_flag("new-cluster"),
        once: matches.get_flag("once"),
        check: matches.get_flag("check"),
        quiet: matches.get_flag("quiet"),
    })
}

fn database_args(matches: &ArgMatches) -> Result<Option<DatabaseArgs>, CommandLineError> {
    let tenant = matches
        .get_one::<String>("tenant")
        .map(|name| format!("@{}", name.trim_start_matches('@')));
    let Some(name) = tenant.or(matches.get_one("db").cloned()) else { return Ok(None) };
    if matches.value_source("dir") == Some(ValueSource::CommandLine) {
        return Err(conflict("--db and --tenant restore into a running cluster, not into --dir"));
    }
    let temp = matches.get_one("temp").cloned().unwrap_or_else(std::env::temp_dir);
    Ok(Some(DatabaseArgs {
        node: health_args(matches)?,
        name,
        new_name: matches.get_one("as").cloned(),
        keeps_existing: matches.get_flag("keep-existing"),
        temp,
    }))
}
