//! The arguments of `cairn import` and `cairn export`.

use std::path::PathBuf;

use cairn_config::values::path;
use cairn_engine::Server;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgMatches, Args, value_parser};

use super::ConnectArgs;
use super::connect::{resolve, wants_tls};
use super::url::host_and_port;

pub(super) const IMPORT_EXAMPLES: &str = "\
Examples:
  cairn import dump.rdb                               into the node on 127.0.0.1:6379
  cairn import dump.rdb --to 10.0.0.5:6379 --replace  overwrite existing keys
  cairn import appendonlydir                          all parts of an AOF
  cairn import redis://:secret@10.0.0.9:6379          a running server, including its new writes

A running server is followed until Ctrl-C: stop its writers, wait for 0 bytes behind, and point them to
Cairn. Pass a URL with a password in CAIRN_IMPORT_FROM, to hide it from other users.
Exit codes: 0 complete; 1 incomplete, the message says why; 2 usage error.";

pub(super) const EXPORT_EXAMPLES: &str = "\
Examples:
  cairn export dump.rdb                     from the node on 127.0.0.1:6379, or its cluster
  cairn export dump.rdb --dir ./cairn-data  from a stopped node
  cairn export dump.rdb --for valkey-9.1    for Valkey, whose format of field TTLs differs
  cairn export acme.rdb --user acme         a tenant's own data; token in CAIRN_REQUIREPASS

Put the file where the server's `dir` and `dbfilename` say.
Exit codes: 0 success; 1 no file written, the message says why; 2 usage error.";

const SOURCE_HELP: &str = "An RDB file or AOF, - for standard input, the directory of a multi-part \
    AOF or of a Redis, or a running server: redis://[user:password@]host[:port], rediss:// over TLS";

/// Arguments of `cairn import`.
#[derive(Debug, Default, Args)]
pub struct ImportArgs {
    // It depends on `source` and `target`, so it must be read before clap takes those away.
    #[command(flatten)]
    pub(crate) node: ConnectArgs,
    #[arg(env = "CAIRN_IMPORT_FROM", hide_env_values = true, help = SOURCE_HELP)]
    #[arg(required_unless_present = "restore_ttls")]
    source: Option<String>,
    #[arg(skip)]
    pub(crate) from: ImportFrom,
    /// Target node, instead of --host and --port; also accepts a URL, like SOURCE
    #[arg(long = "to", value_name = "HOST:PORT", conflicts_with_all = ["host", "url"])]
    target: Option<String>,
    /// Overwrite keys that already exist. From a running server, also delete the keys of earlier
    /// imports that it no longer has
    #[arg(long)]
    replace: bool,
    /// Keep keys that already exist; for files only
    #[arg(long, conflicts_with = "replace")]
    keep: bool,
    /// Skip and report unsupported data, such as module types and indexes
    #[arg(long)]
    pub(crate) skip_unsupported: bool,
    /// Verify a whole file without writing anything
    #[arg(long)]
    pub(crate) check: bool,
    /// Exit once the source server receives no more writes and the target has caught up
    #[arg(long)]
    pub(crate) until_caught_up: bool,
    /// Import nothing; restore the target's TTLs after a live import's machine or container was
    /// killed
    #[arg(long)]
    restore_ttls: bool,
    /// Restore the TTLs once standard input is closed
    #[arg(long, hide = true)]
    guard: bool,
    /// Directory for replaying an AOF and buffering a running server's data [default: $TMPDIR, or
    /// /tmp]
    #[arg(long, value_name = "DIR", value_parser = path)]
    temp: Option<PathBuf>,
    /// Print only errors
    #[arg(long, short)]
    pub(crate) quiet: bool,
}

/// Where keys come from.
#[derive(Debug, Default)]
pub(crate) enum ImportFrom {
    /// An RDB file, an AOF, or a directory containing one; `None` for standard input.
    File(Option<PathBuf>),
    /// A running server.
    Server(Box<ConnectArgs>),
    /// Nowhere: only restore the TTLs that a live import has postponed.
    #[default]
    RestoreTtls,
    /// The same, once standard input is closed.
    Guard,
}

/// How to handle keys that already exist in the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImportExisting {
    /// Fail if there are any.
    Refuse,
    /// Overwrite them with the source's values.
    Replace,
    /// Leave them unchanged.
    Keep,
}

impl ImportArgs {
    /// Returns the arguments for loading a file into `node`, over the keys that it has.
    pub(crate) fn replacing(node: ConnectArgs, skip_unsupported: bool, quiet: bool) -> ImportArgs {
        let from = ImportFrom::File(None);
        ImportArgs { node, from, replace: true, skip_unsupported, quiet, ..ImportArgs::default() }
    }

    pub(crate) fn existing(&self) -> ImportExisting {
        match (self.replace, self.keep) {
            (true, _) => ImportExisting::Replace,
            (_, true) => ImportExisting::Keep,
            _ => ImportExisting::Refuse,
        }
    }

    pub(crate) fn temp(&self) -> PathBuf {
        self.temp.clone().unwrap_or_else(std::env::temp_dir)
    }

    /// Parses the target and the source. That is not left to clap, whose errors would quote a
    /// password.
    pub(super) fn resolve(&mut self, matches: &ArgMatches) -> Result<(), String> {
        let (node, (_, tls)) = (&mut self.node, resolve(matches)?);
        let applied = match &self.target {
            Some(url) if url.contains("://") => node.apply_url(url, &tls, wants_tls(matches)),
            Some(address) => host_and_port(address).map(|it| (node.host, node.port) = it),
            None => Ok(()),
        };
        applied.map_err(|why| format!("--to: {why}"))?;
        self.from = match self.source.as_deref().filter(|_| !self.restore_ttls) {
            None => ImportFrom::RestoreTtls,
            Some(_) if self.guard => ImportFrom::Guard,
            Some(url) if url.contains("://") => {
                let source = ConnectArgs::from_url(url, &tls);
                ImportFrom::Server(source.map_err(|why| format!("SOURCE: {why}"))?.into())
            }
            Some(path) => ImportFrom::File((path != "-").then(|| path.into())),
        };
        let why = match self.from {
            ImportFrom::Server(_) if self.keep => {
                "--keep is for files: a running server's later writes can affect any of its keys. \
                 Use --replace, or an empty target"
            }
            ImportFrom::Server(_) if self.check => "--check is for files",
            ImportFrom::File(_) | ImportFrom::RestoreTtls if self.until_caught_up => {
                "--until-caught-up is for a running server: SOURCE is a file"
            }
            _ => return Ok(()),
        };
        Err(why.to_owned())
    }
}

/// Arguments of `cairn export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    pub(crate) node: ConnectArgs,
    /// Output file, which must not exist
    #[arg(value_parser = path)]
    pub(crate) file: PathBuf,
    /// Export from this stopped node's directory instead
    #[arg(long, value_name = "PATH", value_parser = path)]
    pub(crate) dir: Option<PathBuf>,
    /// The `databases` setting of the server that loads the file: higher numbers are replaced by
    /// free ones, and the export fails if there are too few
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..=i32::MAX as u64))]
    pub(crate) databases: Option<u64>,
    /// The server that loads the file, or a later one; `older` is any before Redis 7.4 and Valkey
    /// 9.0. The export prints which servers can load the file
    #[arg(long = "for", default_value = Server::default().name())]
    #[arg(value_parser = PossibleValuesParser::new(Server::ALL.map(Server::name))
        .map(|name| Server::named(&name).unwrap_or_default()))]
    pub(crate) server: Server,
    /// Write the file without the data that the server cannot hold, such as artifacts, indexes and
    /// snapshots
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// Print only errors
    #[arg(long, short)]
    pub(crate) quiet: bool,
}
