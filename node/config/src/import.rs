//! The arguments of `cairn import` and `cairn export`.

use std::path::PathBuf;

use cairn_engine::{ExportOptions, Server};
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::connect_args::{ConnectArgs, TlsArgs};
use super::url::{ServerUrl, host_and_port};
use super::values;

/// Arguments of `cairn import`.
#[derive(Debug)]
pub struct ImportArgs {
    /// How to connect to the target node.
    pub node: ConnectArgs,
    /// The source of the keys.
    pub from: ImportFrom,
    /// How to handle keys that already exist.
    pub existing: ImportExisting,
    /// Skip data that the target does not support.
    pub skip_unsupported: bool,
    /// Verify the source without writing anything.
    pub check: bool,
    /// Exit once the source is idle and the replication lag is zero.
    pub until_caught_up: bool,
    /// Directory for spooling a live source's data.
    pub temp: PathBuf,
    /// Print only errors.
    pub quiet: bool,
}

/// Where keys come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportFrom {
    /// An RDB file, an AOF, or a directory containing one; `None` for standard input.
    File(Option<PathBuf>),
    /// A running server.
    Server(SourceServer),
    /// Nowhere: only restore the TTLs that a live import has postponed.
    RestoreTtls,
    /// The same, once standard input is closed.
    Guard,
}

/// The address and credentials of a Redis or Valkey server, parsed from a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceServer {
    /// Host name or address.
    pub host: String,
    /// Port of the Redis protocol.
    pub port: u16,
    /// The user name; empty for the default user.
    pub user: String,
    /// The password, empty for none.
    pub password: String,
    /// TLS options, if TLS is used.
    pub tls: Option<TlsArgs>,
}

/// How to handle keys that already exist in the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportExisting {
    /// Fail if there are any.
    Refuse,
    /// Overwrite them with the source's values.
    Replace,
    /// Leave them unchanged.
    Keep,
}

/// Arguments of `cairn export`.
#[derive(Debug)]
pub struct ExportArgs {
    /// How to connect to the node.
    pub node: ConnectArgs,
    /// A stopped node's directory to read instead of connecting.
    pub dir: Option<PathBuf>,
    /// The file to write.
    pub file: PathBuf,
    /// Properties of the server that will load the file.
    pub options: ExportOptions,
    /// Write the file even if it lacks some data.
    pub accept_loss: bool,
    /// Print only errors.
    pub quiet: bool,
}

const IMPORT_EXAMPLES: &str = "\
Examples:
  cairn import dump.rdb                               into the node on 127.0.0.1:6379
  cairn import dump.rdb --to 10.0.0.5:6379 --replace  overwrite existing keys
  cairn import appendonlydir                          all parts of an AOF
  cairn import redis://:secret@10.0.0.9:6379          a running server, including its new writes

A running server is followed until Ctrl-C: stop its writers, wait for 0 bytes behind, and point them to
Cairn. Pass a URL with a password in CAIRN_IMPORT_FROM, to hide it from other users.
Exit codes: 0 complete; 1 incomplete, the message says why; 2 usage error.";

const EXPORT_EXAMPLES: &str = "\
Examples:
  cairn export dump.rdb                     from the node on 127.0.0.1:6379, or its cluster
  cairn export dump.rdb --dir ./cairn-data  from a stopped node
  cairn export dump.rdb --for valkey-9.1    for Valkey, whose format of field TTLs differs
  cairn export acme.rdb --user acme         a tenant's own data; token in CAIRN_REQUIREPASS

Put the file where the server's `dir` and `dbfilename` say.
Exit codes: 0 success; 1 no file written, the message says why; 2 usage error.";

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn quiet() -> Arg {
    flag("quiet", "Print only errors").short('q')
}

pub(super) fn import_command(node: impl IntoIterator<Item = Arg>) -> Command {
    Command::new("import")
        .about("Import data from Redis or Valkey into a running node or cluster")
        .after_help(IMPORT_EXAMPLES)
        .arg(
            Arg::new("source")
                .value_name("SOURCE")
                .env("CAIRN_IMPORT_FROM")
                .hide_env_values(true)
                .required_unless_present("restore-ttls")
                .help(
                    "An RDB file or AOF, - for standard input, the directory of a multi-part AOF \
                     or of a Redis, or a running server: redis://[user:password@]host[:port], \
                     rediss:// over TLS",
                ),
        )
        .arg(
            Arg::new("to")
                .long("to")
                .value_name("HOST:PORT")
                .conflicts_with_all(["host", "url"])
                .help("Target node, instead of --host and --port; also accepts a URL, like SOURCE"),
        )
        .args(node)
        .arg(flag(
            "replace",
            "Overwrite keys that already exist. From a running server, also delete the keys of \
             earlier imports that it no longer has",
        ))
        .arg(flag("keep", "Keep keys that already exist; for files only").conflicts_with("replace"))
        .arg(flag(
            "skip-unsupported",
            "Skip and report unsupported data, such as module types and indexes",
        ))
        .arg(flag("check", "Verify a whole file without writing anything"))
        .arg(flag(
            "until-caught-up",
            "Exit once the source server receives no more writes and the target has caught up",
        ))
        .arg(flag(
            "restore-ttls",
            "Import nothing; restore the target's TTLs after a live import's machine or container \
             was killed",
        ))
        .arg(flag("guard", "Restore the TTLs once standard input is closed").hide(true))
        .arg(Arg::new("temp").long("temp").value_name("DIR").value_parser(values::path).help(
            "Directory for replaying an AOF and buffering a running server's data \
                     [default: the system's temporary directory]",
        ))
        .arg(quiet())
}

pub(super) fn export_command(node: impl IntoIterator<Item = Arg>) -> Command {
    Command::new("export")
        .about("Export a point-in-time RDB file that Redis and Valkey can load")
        .after_help(EXPORT_EXAMPLES)
        .arg(
            Arg::new("file")
                .value_name("FILE")
                .required(true)
                .value_parser(values::path)
                .help("Output file, which must not exist"),
        )
        .args(node)
        .arg(
            Arg::new("dir")
                .long("dir")
                .value_name("PATH")
                .value_parser(values::path)
                .help("Export from this stopped node's directory instead"),
        )
        .arg(
            Arg::new("databases")
                .long("databases")
                .value_name("N")
                .value_parser(clap::value_parser!(u64).range(1..=i32::MAX as u64))
                .help(
                    "The `databases` setting of the server that loads the file: higher numbers are \
                     replaced by free ones, and the export fails if there are too few",
                ),
        )
        .arg(
            Arg::new("for")
                .long("for")
                .value_name("SERVER")
                .value_parser(Server::ALL.map(Server::name))
                .default_value(Server::default().name())
                .help(
                    "The server that loads the file, or a later one; `older` is any before Redis \
                     7.4 and Valkey 9.0. The export prints which servers can load the file",
                ),
        )
        .arg(flag(
            "accept-loss",
            "Write the file without the data that the server cannot hold, such as artifacts, \
             indexes and snapshots",
        ))
        .arg(quiet())
}

pub(super) fn import_args(
    mut node: ConnectArgs,
    tls: TlsArgs,
    matches: &ArgMatches,
) -> Result<ImportArgs, String> {
    match matches.get_one::<String>("to") {
        Some(url) if url.contains("://") => {
            let url = ServerUrl::parse(url).map_err(|why| format!("--to: {why}"))?;
            node.apply_url(url, tls.clone());
        }
        Some(location) => {
            (node.host, node.port) =
                host_and_port(location).map_err(|why| format!("--to: {why}"))?;
        }
        None => {}
    }
    let source = matches.get_one::<String>("source").map(String::as_str).unwrap_or_default();
    let from = match matches.get_flag("restore-ttls") {
        true => ImportFrom::RestoreTtls,
        false => parse_source(source, &tls)?,
    };
    let existing = match (matches.get_flag("replace"), matches.get_flag("keep")) {
        (true, _) => ImportExisting::Replace,
        (_, true) => ImportExisting::Keep,
        _ => ImportExisting::Refuse,
    };
    let is_live = matches!(from, ImportFrom::Server(_));
    let (until_caught_up, check) = (matches.get_flag("until-caught-up"), matches.get_flag("check"));
    if is_live && existing == ImportExisting::Keep {
        return Err("--keep is for files: a running server's later writes can affect any of its \
                    keys. Use --replace, or an empty target"
            .to_owned());
    }
    if is_live && check {
        return Err("--check is for files".to_owned());
    }
    if !is_live && until_caught_up {
        return Err("--until-caught-up is for a running server: SOURCE is a file".to_owned());
    }
    Ok(ImportArgs {
        node,
        from: if matches.get_flag("guard") { ImportFrom::Guard } else { from },
        existing,
        skip_unsupported: matches.get_flag("skip-unsupported"),
        check,
        until_caught_up,
        temp: matches.get_one::<PathBuf>("temp").cloned().unwrap_or_else(std::env::temp_dir),
        quiet: matches.get_flag("quiet"),
    })
}

pub(super) fn export_args(node: ConnectArgs, matches: &ArgMatches) -> ExportArgs {
    let server = matches.get_one::<String>("for").and_then(|name| Server::named(name));
    ExportArgs {
        node,
        options: ExportOptions {
            server: server.unwrap_or_default(),
            databases: matches.get_one("databases").copied(),
        },
        accept_loss: matches.get_flag("accept-loss"),
        dir: matches.get_one::<PathBuf>("dir").cloned(),
        file: matches.get_one::<PathBuf>("file").cloned().unwrap_or_default(),
        quiet: matches.get_flag("quiet"),
    }
}

fn parse_source(source: &str, tls: &TlsArgs) -> Result<ImportFrom, String> {
    if !source.contains("://") {
        return Ok(ImportFrom::File((source != "-").then(|| PathBuf::from(source))));
    }
    let server = ServerUrl::parse(source).map_err(|why| format!("SOURCE: {why}"))?;
    let ServerUrl { host, port, user, password, is_tls } = server;
    let tls = is_tls.then(|| tls.clone());
    Ok(ImportFrom::Server(SourceServer { host, port, user, password, tls }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources() {
        let server = |host: &str, port, user: &str, password: &str| {
            let [host, user, password] = [host, user, password].map(str::to_owned);
            ImportFrom::Server(SourceServer { host, port, user, password, tls: None })
        };
        let rows = [
            ("dump.rdb", Some(ImportFrom::File(Some("dump.rdb".into())))),
            ("-", Some(ImportFrom::File(None))),
            ("redis://me:a@b@[::1]:7", Some(server("[::1]", 7, "me", "a@b"))),
            ("http://h", None),
        ];
        for (text, wanted) in rows {
            assert_eq!(parse_source(text, &TlsArgs::default()).ok(), wanted, "{text}");
        }
        let under_tls = parse_source("rediss://h", &TlsArgs::default());
        assert!(matches!(under_tls, Ok(ImportFrom::Server(SourceServer { tls: Some(_), .. }))));
    }
}
