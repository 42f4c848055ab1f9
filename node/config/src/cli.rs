//! The command line, built from the table of options.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::backup::{
    BackupArgs, RestoreArgs, backup_args, backup_command, restore_args, restore_command,
};
use super::client_tools::{ClientToolArgs, client_tool_args, client_tool_commands};
use super::cluster::{ClusterArgs, cluster_args, cluster_command};
use super::connect_args::{
    ConnectArgs, health_args, health_command, node_args, own_settings, tls_args,
};
use super::import::{
    ExportArgs, ImportArgs, export_args, export_command, import_args, import_command,
};
use super::load::{ConfigError, FileValues, SourcedValue, settings_from};
use super::options::{OPTIONS, OptionRow};
use super::password_hint::{PasswordHint, gives_passwords};
use super::redis::flags::{SplitCommandLine, is_invoked_as};
use super::redis_cli::{CallArgs, call_args};
use super::settings::Settings;
use super::values::{memory_value, or_auto, path, text_value};
use super::{protections, redis};
use crate::versions;

/// The parsed subcommand and its arguments.
#[derive(Debug)]
pub enum Invocation {
    /// Serve clients.
    Server(Box<Settings>),
    /// Verify a pool offline.
    Check(CheckArgs),
    /// Describe the contents of a node's directory.
    Inspect(InspectArgs),
    /// Salvage a corrupt log.
    Repair(RepairArgs),
    /// Probe a running node's liveness or readiness.
    Health(ConnectArgs),
    /// Send one command, as `redis-cli`.
    Call(CallArgs),
    /// Run a cluster on this machine.
    Dev(DevArgs),
    /// Show or change the placement of shards and replicas.
    Cluster(ClusterArgs),
    /// Take a backup of a running node.
    Backup(BackupArgs),
    /// Create a node from a backup.
    Restore(RestoreArgs),
    /// Move data from Redis or Valkey into a running node.
    Import(Box<ImportArgs>),
    /// Write a point-in-time RDB file.
    Export(ExportArgs),
    /// Run a client tool: `mcp`, `db`, `model` or `tenant`.
    ClientTool(Box<ClientToolArgs>),
}

/// Arguments of `cairn check`.
#[derive(Debug)]
pub struct CheckArgs {
    /// The node's directory.
    pub dir: PathBuf,
    /// Read every value and verify its checksum too.
    pub deep: bool,
}

/// Arguments of `cairn inspect`.
#[derive(Debug)]
pub struct InspectArgs {
    /// The node's directory.
    pub dir: PathBuf,
    /// Look at superblocks and files only, in O(1).
    pub summary: bool,
    /// Print JSON.
    pub json: bool,
}

/// Arguments of `cairn repair`.
#[derive(Debug)]
pub struct RepairArgs {
    /// The node's directory.
    pub dir: PathBuf,
    /// Discard unrecoverable data instead of only reporting it.
    pub accept_loss: bool,
}

/// Arguments of `cairn dev`.
#[derive(Debug)]
pub struct DevArgs {
    /// Number of nodes.
    pub nodes: u16,
    /// The first node's port; the others use consecutive ports.
    pub port: u16,
    /// The parent of the nodes' data directories.
    pub dir: PathBuf,
    /// Each node's `--memory` value.
    pub memory: String,
}

/// Why the command line yields no [`Invocation`].
#[derive(Debug)]
pub enum CommandLineError {
    /// A usage error, or a request for help or the version. clap supplies the output and the exit
    /// code.
    Usage(clap::Error),
    /// An invalid value, environment variable or file.
    Config(ConfigError),
}

const ABOUT: &str = "Cairn: a Redis-compatible key-value server whose data lives in persistent memory.\nA node \
restarts with all its data, and acknowledges a write once it is durable.";

const AFTER: &str = "\
Bytes take units: k, m, g, t (powers of 1000) and kb, mb, gb, tb or Ki, Mi, Gi, Ti (powers of 1024).
Every option is also an environment variable (in brackets above) and a key of the TOML file given
with --config. Precedence, highest first: flag, environment, file, default.
Redis's flags and a redis.conf are also accepted. A redis.conf overrides the environment.

Examples:
  cairn                                       a node on 127.0.0.1:6379, data in ./cairn-data
  cairn --dir /dev/shm/cairn --memory 8gb     data in memory that outlives the process
  cairn --bind 0.0.0.0 --config cairn.toml    all interfaces; the password in the file
  cairn redis.conf --maxmemory 1gb            options as redis-server takes them
  cairn check --dir ./cairn-data --deep       verify a stopped node's pool, every checksum
  cairn inspect --dir ./cairn-data            show the structure of a pool and a log
  cairn repair --dir ./cairn-data             show what is recoverable from a corrupt log
  cairn health --port 6379                    exit code 0 when the node answers PING
  cairn dev --nodes 3                         a cluster on this machine, until Ctrl-C
  cairn backup --to /backups                  back up a running node or cluster
  cairn restore --from FILE --dir ./new-data  create a node from a backup
  cairn import redis://10.0.0.9:6379          import from Redis, Valkey or a dump.rdb
  cairn export dump.rdb                       export for Redis or Valkey
  cairn tenant create acme                    create a tenant and print its URL
  cairn db diff ada/run1                      what a branch has changed
  cairn model push tiny v2 ./checkpoint       a new version of a model
  cairn mcp --db ada                          memories and files for an agent

Signals: SIGTERM and SIGINT finish accepted commands, checkpoint, and exit with 0. SIGHUP does nothing.";

const CONFIG_VARIABLE: &str = "CAIRN_CONFIG";
/// Environment variable that passes the pid of `cairn dev` to the nodes it starts.
pub const DEV_VARIABLE: &str = "CAIRN_DEV_PID";

/// The host address on which a container's ports are published, which a node cannot see itself.
pub(super) const PUBLISHED_VARIABLE: &str = "CAIRN_PUBLISHED_HOST";
/// The variables with which the container image opens a node. They must not override a TOML file
/// that restricts it.
const IMAGE_DEFAULTS: [(&str, &str); 3] = [
    ("CAIRN_BIND", "0.0.0.0 -::"),
    ("CAIRN_HTTP_BIND", "0.0.0.0 -::"),
    ("CAIRN_PROTECTED_MODE", "no"),
];

const EXIT_CODES: &str = "\
Exit codes, as fsck's: 0 clean; 1 no data lost, repaired at the next start; 4 corrupt; 8 could
not be checked (no pool, a running node, a newer format); 2 usage error.
Nothing is changed. Uses about half a percent of the pool's size in memory.";

/// Reads the command line `args` (the program's name first) and the process's environment.
pub fn parse_command_line(
    args: impl IntoIterator<Item = OsString>,
) -> Result<Invocation, CommandLineError> {
    let mut args = args.into_iter().peekable();
    if args.peek().is_some_and(|program| is_invoked_as(program, "cli")) {
        return call_args(args).map(Invocation::Call).map_err(CommandLineError::Usage);
    }
    let line = SplitCommandLine::split(args, std::io::stdin()).map_err(CommandLineError::Config)?;
    let matches = command().try_get_matches_from(&line.own).map_err(CommandLineError::Usage)?;
    let serve = |matches: &ArgMatches| {
        let settings = server_settings(matches, &line).map_err(CommandLineError::Config)?;
        Ok(Invocation::Server(Box::new(settings)))
    };
    match matches.subcommand() {
        Some((tool, _)) if tool != "server" && line.file.is_some() => {
            let advice = format!("name the file after the command: cairn {tool} --config FILE");
            Err(CommandLineError::Usage(command().error(ErrorKind::ArgumentConflict, advice)))
        }
        Some(("check", sub)) => Ok(Invocation::Check(check_args(sub))),
        Some(("inspect", sub)) => Ok(Invocation::Inspect(inspect_args(sub))),
        Some(("repair", sub)) => Ok(Invocation::Repair(repair_args(sub))),
        Some(("health", sub)) => health_args(sub).map(Invocation::Health),
        Some(("dev", sub)) => Ok(Invocation::Dev(dev_args(sub))),
        Some(("cluster", sub)) => {
            health_args(sub).map(|node| Invocation::Cluster(cluster_args(node, sub)))
        }
        Some(("backup", sub)) => backup_args(sub).map(Invocation::Backup),
        Some(("restore", sub)) => restore_args(sub).map(Invocation::Restore),
        Some(("import", sub)) => import_invocation(sub),
        Some(("export", sub)) => {
            health_args(sub).map(|node| Invocation::Export(export_args(node, sub)))
        }
        Some(("mcp" | "db" | "model" | "tenant", sub)) => {
            client_tool_args(&matches, sub).map(|args| Invocation::ClientTool(Box::new(args)))
        }
        Some((_, sub)) => serve(sub),
        None => serve(&matches),
    }
}

/// Errors omit the source, which may contain a password.
fn import_invocation(matches: &ArgMatches) -> Result<Invocation, CommandLineError> {
    let node = health_args(matches)?;
    let own = own_settings(matches).unwrap_or_else(|_| Settings::defaults());
    let args = import_args(node, tls_args(matches, own.tls), matches);
    let args = args.map_err(|why| {
        let mut command = command();
        let import = command.find_subcommand_mut("import").expect("`import` is a subcommand");
        CommandLineError::Usage(import.error(ErrorKind::ValueValidation, why))
    })?;
    Ok(Invocation::Import(Box::new(args)))
}

pub(super) fn server_settings(
    matches: &ArgMatches,
    line: &SplitCommandLine,
) -> Result<Settings, ConfigError> {
    let (path, file) = config_file(matches)?;
    let outranks_file = |it: &SourcedValue| !IMAGE_DEFAULTS.contains(&(&it.source, &it.value));
    let mut settings = settings_from(&[
        &|row| from_matches(matches, row).filter(outranks_file),
        &|row| file.get(row),
        &|row| from_matches(matches, row),
    ])?;
    let is_flag = |name: &str| {
        OPTIONS.iter().any(|row| row.name == name)
            && matches.value_source(name) == Some(ValueSource::CommandLine)
    };
    let variables: Vec<_> = std::env::vars_os().collect();
    settings.password_hint =
        empty_password(matches, &file).or_else(|| PasswordHint::of_environment(&variables));
    let directives = [&file.directives[..], &line.directives].concat();
    redis::apply(&mut settings, &directives, is_flag)?;
    let given = |name: &str| all_values(name, matches, &file, &directives);
    protections::check_server(&settings, &given, &variables)?;
    let path = line.file.as_ref().or(path);
    settings.config_file = path.map(|path| std::path::absolute(path).unwrap_or(path.clone()));
    Ok(settings)
}

/// Detects an empty password or password file in the flags or the TOML file.
fn empty_password(matches: &ArgMatches, file: &FileValues) -> Option<PasswordHint> {
    OPTIONS.iter().filter(|row| gives_passwords(row.name)).find_map(|row| {
        let given = from_matches(matches, row).or_else(|| file.get(row))?;
        text_value(&given.value).is_empty().then(|| PasswordHint::empty(&given.source, "the value"))
    })
}

/// Returns an option's values in all sources, including an empty variable.
fn all_values(
    name: &str,
    matches: &ArgMatches,
    file: &FileValues,
    directives: &[redis::Directive],
) -> Vec<SourcedValue> {
    let Some(row) = redis::row_of(name) else { return Vec::new() };
    let variable = || {
        let value = std::env::var(row.env_name()).ok()?;
        Some(SourcedValue { source: row.env_name(), value })
    };
    let directives = directives.iter().filter(|it| it.name == name).map(|it| SourcedValue {
        source: format!("{}: {name}", it.source),
        value: it.lossy_value(),
    });
    let own = from_matches(matches, row).or_else(variable).into_iter();
    own.chain(file.get(row)).chain(directives).collect()
}

/// Returns the configuration file's path and values; empty if no file is given.
pub(super) fn config_file(
    matches: &ArgMatches,
) -> Result<(Option<&PathBuf>, FileValues), ConfigError> {
    let path = matches.get_one::<PathBuf>("config");
    let file = path.map_or(Ok(FileValues::default()), |path| FileValues::read(path))?;
    Ok((path, file))
}

/// Returns an option's value from its flag or environment variable; clap gives the flag precedence.
fn from_matches(matches: &ArgMatches, row: &OptionRow) -> Option<SourcedValue> {
    let words: Vec<&str> = matches.get_many::<String>(row.name)?.map(String::as_str).collect();
    let source = match matches.value_source(row.name) {
        Some(ValueSource::EnvVariable)
            if row.name.ends_with("port") && words.iter().any(|word| is_service_link(word)) =>
        {
            return None;
        }
        Some(ValueSource::EnvVariable) => row.env_name(),
        _ => format!("--{}", row.name),
    };
    Some(SourcedValue { source, value: words.join(" ") })
}

/// Whether a value is a Kubernetes service link. For a service named `cairn`, every container in
/// the namespace gets `CAIRN_PORT=tcp://10.0.0.1:6379`, which is not a listening port. Source:
/// Kubernetes, "Discovering services".
pub(super) fn is_service_link(value: &str) -> bool {
    value.starts_with("tcp://") || value.starts_with("udp://")
}

/// Returns the `CAIRN_*` variables that match no option.
pub fn unknown_variables(variables: impl Iterator<Item = (OsString, OsString)>) -> Vec<String> {
    let text = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value));
    let is_known = |name: &str| {
        [CONFIG_VARIABLE, DEV_VARIABLE, PUBLISHED_VARIABLE].contains(&name)
            || cairn_tools::MCP_VARIABLES.contains(&name)
            || ["CAIRN_USER", "CAIRN_BACKUP_TO", "CAIRN_RESTORE_FROM", "CAIRN_IMPORT_FROM"]
                .contains(&name)
            || ["CAIRN_BACKUP_KEY", "CAIRN_BACKUP_KEY_FILE", "CAIRN_BACKUP_KEEP"].contains(&name)
            || OPTIONS.iter().any(|row| row.env_name() == name)
    };
    let is_of_a_service = |name: &str, value: &OsString| {
        ["_SERVICE_", "_PORT_"].iter().any(|part| name.contains(part))
            || value.to_str().is_some_and(is_service_link)
    };
    let unknown = variables.filter_map(text).filter(|(name, value)| {
        name.starts_with("CAIRN_") && !is_known(name) && !is_of_a_service(name, value)
    });
    unknown.map(|(name, _)| name).collect()
}

fn check_args(matches: &ArgMatches) -> CheckArgs {
    CheckArgs {
        dir: matches.get_one::<PathBuf>("dir").cloned().unwrap_or_default(),
        deep: matches.get_flag("deep"),
    }
}

fn inspect_args(matches: &ArgMatches) -> InspectArgs {
    InspectArgs {
        dir: matches.get_one::<PathBuf>("dir").cloned().unwrap_or_default(),
        summary: matches.get_flag("summary"),
        json: matches.get_flag("json"),
    }
}

fn repair_args(matches: &ArgMatches) -> RepairArgs {
    RepairArgs {
        dir: matches.get_one::<PathBuf>("dir").cloned().unwrap_or_default(),
        accept_loss: matches.get_flag("accept-loss"),
    }
}

fn dev_args(matches: &ArgMatches) -> DevArgs {
    DevArgs {
        nodes: matches.get_one::<u16>("nodes").copied().unwrap_or_default(),
        port: matches.get_one::<u16>("port").copied().unwrap_or_default(),
        dir: matches.get_one::<PathBuf>("dir").cloned().unwrap_or_default(),
        memory: matches.get_one::<String>("memory").cloned().unwrap_or_default(),
    }
}

/// Treats empty environment variables as unset, since Compose, Helm and many scripts use them that
/// way.
pub(super) trait EnvIfSet {
    /// Falls back to the environment variable `variable`, unless it is empty.
    fn env_if_set(self, variable: &str) -> Self;
}

impl EnvIfSet for Arg {
    fn env_if_set(self, variable: &str) -> Arg {
        let given = std::env::var_os(variable);
        let is_unset = given.is_some_and(|value| is_effectively_unset(variable, &value));
        if is_unset { self } else { self.env(variable.to_owned()) }
    }
}

/// Whether a variable is empty or just a pair of quotes, which env files pass on literally. A
/// secret counts as unset only if it is empty, since it may consist of quotes.
fn is_effectively_unset(variable: &str, value: &OsStr) -> bool {
    let is_secret = ["PASS", "SECRET"].iter().any(|end| variable.ends_with(end));
    value.is_empty() || !is_secret && value.to_str().is_some_and(|text| text_value(text).is_empty())
}

pub(super) fn command() -> Command {
    Command::new("cairn")
        .version(versions::text())
        .about(ABOUT)
        .after_help(AFTER)
        .args_conflicts_with_subcommands(true)
        .max_term_width(100)
        .args(server_args())
        .subcommand(
            Command::new("server")
                // Allows repeating the program name, as in `docker run redis redis-server --port
                // 7000`.
                .alias("cairn")
                .about("Run the server (the default command)")
                .args(server_args()),
        )
        .subcommand(check_command())
        .subcommand(inspect_command())
        .subcommand(repair_command())
        .subcommand(health_command())
        .subcommand(dev_command())
        .subcommand(cluster_command(node_args()))
        .subcommand(backup_command(node_args()))
        .subcommand(restore_command(dir_arg(), node_args()))
        .subcommand(import_command(node_args()))
        .subcommand(export_command(node_args()))
        .subcommands(client_tool_commands())
}

fn check_command() -> Command {
    Command::new("check")
        .about("Verify the pool and log of a stopped node")
        .after_help(EXIT_CODES)
        .arg(dir_arg())
        .arg(
            Arg::new("deep")
                .long("deep")
                .action(ArgAction::SetTrue)
                .help("Also verify every value's checksum, and check each index against its keys"),
        )
}

fn inspect_command() -> Command {
    Command::new("inspect")
        .about("Show the structure of a node's pool and log (only a summary if it is running)")
        .after_help(EXIT_CODES)
        .arg(dir_arg())
        .arg(
            Arg::new("summary")
                .long("summary")
                .action(ArgAction::SetTrue)
                .help("Superblocks and files only: O(1), whatever the pool holds"),
        )
        .arg(Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print JSON"))
}

fn repair_command() -> Command {
    Command::new("repair")
        .about("Salvage a corrupt log, or abort a stuck operation")
        .after_help(
            "Shows what is recoverable and what is lost, and changes nothing without \
             --accept-loss. The\ncorrupt log is kept beside the new one. For a cluster member, \
             prefer an empty --dir: it\nresyncs from its peers. Log repair requires a stopped \
             node with intact pools.\nExit codes: 0 intact or repaired; 4 corrupt, and nothing \
             was changed; 8 cannot be repaired;\n2 usage error.",
        )
        .arg(dir_arg())
        .arg(
            Arg::new("accept-loss")
                .long("accept-loss")
                .action(ArgAction::SetTrue)
                .help("Apply the repair and accept the data loss"),
        )
}

fn dir_arg() -> Arg {
    Arg::new("dir")
        .long("dir")
        .value_name("PATH")
        .env_if_set("CAIRN_DIR")
        .default_value("./cairn-data")
        .value_parser(path)
        .help("The node's directory")
}

fn dev_command() -> Command {
    let port = value_parser!(u16);
    Command::new("dev")
        .about("Run a local cluster until Ctrl-C, for development only")
        .arg(
            Arg::new("nodes")
                .long("nodes")
                .default_value("3")
                .value_parser(value_parser!(u16).range(1..=7))
                .help("Number of nodes, 1 to 7"),
        )
        .arg(Arg::new("port").long("port").default_value("6379").value_parser(port).help(
            "First node's port; the others use consecutive ports, and peer ports are \
                       10000 higher",
        ))
        .arg(
            Arg::new("dir")
                .long("dir")
                .value_name("PATH")
                .default_value("./cairn-dev")
                .value_parser(path)
                .help("Directory for the nodes' data, logs and secret; reused by later runs"),
        )
        .arg(
            Arg::new("memory")
                .long("memory")
                .value_name("BYTES")
                .default_value("1gb")
                .value_parser(|text: &str| or_auto(text, memory_value).map(|_| text.to_owned()))
                .help("Memory limit per node"),
        )
}

pub(super) fn config_arg() -> Arg {
    Arg::new("config")
        .long("config")
        .short('c')
        .value_name("FILE")
        .env_if_set(CONFIG_VARIABLE)
        .value_parser(path)
}

fn server_args() -> Vec<Arg> {
    let config = config_arg()
        .help_heading("Configuration")
        .help("TOML file with options by their long names, or a redis.conf");
    std::iter::once(config).chain(OPTIONS.iter().map(option_arg)).collect()
}

fn option_arg(row: &'static OptionRow) -> Arg {
    let help = match row.default {
        "" => row.help.to_owned(),
        default => format!("{} [default: {default}]", row.help),
    };
    let action = if row.several { ArgAction::Append } else { ArgAction::Set };
    Arg::new(row.name)
        .long(row.name)
        .value_name(row.value_name)
        .env_if_set(&row.env_name())
        .hide_env_values(true)
        .allow_hyphen_values(true)
        .help_heading(row.group.heading())
        .help(help)
        .action(action)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<Invocation, CommandLineError> {
        parse_command_line(std::iter::once("cairn").chain(args.iter().copied()).map(OsString::from))
    }

    fn settings(args: &[&str]) -> Settings {
        match parse(args) {
            Ok(Invocation::Server(settings)) => *settings,
            other => panic!("{args:?} gives {other:?}"),
        }
    }

    #[test]
    fn kubernetes_service_links_are_ignored() {
        let given = [
            ("CAIRN_PORT", "tcp://10.0.0.1:6379"),
            ("CAIRN_PORT_6379_TCP_PROTO", "tcp"),
            ("CAIRN_SERVICE_HOST", "10.0.0.1"),
            ("CAIRN_PEERS_PORT", "udp://10.0.0.1:16379"),
            ("CAIRN_MEMORY", "1gb"),
            ("CAIRN_CONFIG", "cairn.toml"),
            ("CAIRN_MEMROY", "1gb"),
            ("HOME", "/"),
        ];
        let given = given.map(|(name, value)| (name.into(), value.into()));
        assert_eq!(unknown_variables(given.into_iter()), ["CAIRN_MEMROY"]);
    }

    #[test]
    fn the_command_is_well_formed() {
        command().debug_assert();
    }

    #[test]
    fn connection_flags_may_precede_or_follow_a_cluster_subcommand() {
        let parsed = |args: &[&str]| match parse(args) {
            Ok(Invocation::Cluster(args)) => format!("{args:?}"),
            other => panic!("{args:?} gives {other:?}"),
        };
        let before = parsed(&["cluster", "--port", "7000", "shards", "16"]);
        assert!(before.contains("7000"), "{before}");
        assert_eq!(parsed(&["cluster", "shards", "16", "--port", "7000"]), before);
    }

    #[test]
    fn cairn_alone_is_cairn_server() {
        assert_eq!(settings(&["--port", "7000"]), settings(&["server", "--port", "7000"]));
        assert_eq!(settings(&["--port", "7000"]), settings(&["cairn", "--port", "7000"]));
        assert_eq!(settings(&[]), Settings::defaults());
    }

    #[test]
    fn a_flag_may_hold_several_addresses_and_negative_numbers() {
        let two = settings(&["--bind", "127.0.0.1", "--bind", "::1"]);
        assert_eq!(two.bind.len(), 2);
        let as_redis = settings(&["--bind", "127.0.0.1", "::1", "--databases", "32"]);
        assert_eq!((as_redis.bind, as_redis.databases), (two.bind, 16));
        assert_eq!(settings(&["--slowlog-log-slower-than", "-1"]).slowlog_slower_than_us, -1);
    }

    #[test]
    fn help_lists_every_option_with_its_variable() {
        let help = command().render_help().to_string();
        for row in OPTIONS {
            assert!(help.contains(&format!("--{}", row.name)), "--{} is missing", row.name);
            assert!(help.contains(&row.env_name()), "{} is missing", row.env_name());
        }
        let unwrapped = help.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(unwrapped.contains("[default: 6379] [env: CAIRN_PORT]"));
    }

    #[test]
    fn a_restore_reads_memory_as_the_node_does() {
        for (given, wanted) in [("auto", None), ("\"1gb\"", Some(1 << 30))] {
            let args = ["restore", "--from", "-", "--dir", "x", "--memory", given];
            match parse(&args) {
                Ok(Invocation::Restore(args)) => assert_eq!(args.memory, wanted, "{given}"),
                other => panic!("{given} gives {other:?}"),
            }
        }
    }

    #[test]
    fn a_probe_reads_the_nodes_config_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("cairn.toml");
        std::fs::write(&file, "port = 7000\nrequirepass = 'pw'\n").expect("written");
        let file = file.display().to_string();
        let probe = |more: &[&str]| match parse(&[&["health", "--config", &file], more].concat()) {
            Ok(Invocation::Health(ConnectArgs { port, password, .. })) => (port, password),
            other => panic!("{more:?} gives {other:?}"),
        };
        assert_eq!(probe(&["--ready"]), (7000, "pw".to_owned()));
        assert_eq!(probe(&["--port", "7001", "--requirepass", "x"]), (7001, "x".to_owned()));
    }

    #[test]
    fn a_variable_of_only_quotes_counts_as_unset() {
        for (variable, value, is_unset) in [
            ("CAIRN_DIR", "", true),
            ("CAIRN_DIR", "\"\"", true),
            ("CAIRN_CONFIG", " '' ", true),
            ("CAIRN_DIR", "x", false),
            ("CAIRN_REQUIREPASS", "", true),
            ("CAIRN_REQUIREPASS", "\"\"", false),
        ] {
            assert_eq!(
                is_effectively_unset(variable, value.as_ref()),
                is_unset,
                "{variable}={value}"
            );
        }
    }

    #[test]
    fn an_unknown_flag_is_a_usage_error_and_a_bad_value_a_config_error() {
        assert!(matches!(parse(&["--nope"]), Err(CommandLineError::Usage(_))));
        assert!(matches!(parse(&["--port", "x"]), Err(CommandLineError::Config(_))));
        let file = ["--config", "/no/such/file.toml"];
        assert!(matches!(parse(&file), Err(CommandLineError::Config(ConfigError::File { .. }))));
    }
}
