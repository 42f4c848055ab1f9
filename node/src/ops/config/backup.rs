//! The arguments of `cairn backup` and `cairn restore`.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::cli::EnvIfSet;
use super::connect_args::ConnectArgs;
use super::values::{self, memory_value, or_auto};

/// Arguments of `cairn backup`.
#[derive(Debug)]
pub struct BackupArgs {
    /// How to connect to the node.
    pub node: ConnectArgs,
    /// The output directory; `None` for standard output.
    pub to: Option<PathBuf>,
    /// Print only errors.
    pub quiet: bool,
}

/// Arguments of `cairn restore`.
#[derive(Debug)]
pub struct RestoreArgs {
    /// The backup's path; `None` for standard input.
    pub from: Option<PathBuf>,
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
  cairn backup --to - | aws s3 cp - s3://bucket/cairn.backup

The name of the file is printed on success. Exit codes: 0 success; 1 no backup written, the
message says why; 2 usage error.";

const RESTORE_EXAMPLES: &str = "\
Examples:
  cairn restore --from /backups/cairn-20260131T040000Z.backup --dir ./cairn-data
  zstd -d < cairn.backup.zst | cairn restore --from - --dir ./cairn-data
  cairn restore --from cairn.backup --check           verify only

Exit codes: 0 success; 1 failure, and --dir is unchanged; 2 usage error.";

pub(super) fn backup_command(node: impl IntoIterator<Item = Arg>) -> Command {
    Command::new("backup")
        .about("Take a point-in-time backup of a running node or cluster")
        .after_help(BACKUP_EXAMPLES)
        .args(node)
        .arg(
            Arg::new("to")
                .long("to")
                .value_name("DIR|-")
                .env("CAIRN_BACKUP_TO")
                .required(true)
                .value_parser(values::path)
                .help("Destination directory, or - for standard output"),
        )
        .arg(quiet())
}

pub(super) fn restore_command(dir: Arg) -> Command {
    let flag = |name, help| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    Command::new("restore")
        .about("Restore a backup into a new node's data directory")
        .after_help(RESTORE_EXAMPLES)
        .arg(
            Arg::new("from")
                .long("from")
                .value_name("FILE|-")
                .env("CAIRN_RESTORE_FROM")
                .required(true)
                .value_parser(values::path)
                .help("The backup, or - for standard input"),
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
}

fn quiet() -> Arg {
    let help = "Print only errors";
    Arg::new("quiet").long("quiet").short('q').action(ArgAction::SetTrue).help(help)
}

/// Returns a path argument, or `None` if it is absent or `-`.
fn path(matches: &ArgMatches, name: &str) -> Option<PathBuf> {
    matches.get_one::<PathBuf>(name).filter(|path| path.as_os_str() != "-").cloned()
}

pub(super) fn backup_args(node: ConnectArgs, matches: &ArgMatches) -> BackupArgs {
    BackupArgs { node, to: path(matches, "to"), quiet: matches.get_flag("quiet") }
}

pub(super) fn restore_args(matches: &ArgMatches) -> RestoreArgs {
    RestoreArgs {
        from: path(matches, "from"),
        dir: matches.get_one::<PathBuf>("dir").cloned().unwrap_or_default(),
        memory: matches.get_one::<Option<u64>>("memory").copied().flatten(),
        new_cluster: matches.get_flag("new-cluster"),
        once: matches.get_flag("once"),
        check: matches.get_flag("check"),
        quiet: matches.get_flag("quiet"),
    }
}
