//! The command line when the binary is invoked as `redis-cli`, as health checks in Compose files
//! do.

use std::ffi::OsString;
use std::path::PathBuf;

use cairn_config::{EnvIfSet, versions};
use clap::{ArgAction, CommandFactory, FromArgMatches, Parser};

use super::connect::wants_tls;
use super::{ConnectArgs, TlsArgs, usage};

/// Arguments of a `redis-cli` invocation.
#[derive(Debug, Parser)]
#[command(name = "redis-cli", disable_help_flag = true)]
#[command(about = "A minimal redis-cli: sends a command, or commands from standard input, and \
                   prints the replies")]
pub struct CallArgs {
    #[arg(skip)]
    pub(crate) node: ConnectArgs,
    #[arg(long, action = ArgAction::Help)]
    help: (),
    #[arg(short, default_value = "127.0.0.1")]
    host: String,
    #[arg(short, default_value_t = 6379)]
    port: u16,
    #[arg(short, value_parser = |path: &str| std::path::absolute(path))]
    socket: Option<PathBuf>,
    #[arg(short)]
    url: Option<String>,
    /// Read the last argument from standard input
    #[arg(short = 'x')]
    pub(crate) appends_input: bool,
    /// List the keys
    #[arg(long)]
    pub(crate) scan: bool,
    /// Only these keys
    #[arg(long, default_value = "*")]
    pub(crate) pattern: String,
    /// Ignored: every node serves all keys
    #[arg(short)]
    cluster: bool,
    #[arg(short = 'n')]
    pub(crate) db: Option<String>,
    #[arg(long)]
    user: Option<String>,
    #[arg(short = 'a', long, allow_hyphen_values = true)]
    #[arg(env_if_set = "REDISCLI_AUTH", hide_env_values = true)]
    pass: Option<String>,
    /// Exit with 1 if the reply is an error
    #[arg(short = 'e')]
    pub(crate) fails_on_error: bool,
    /// Always so
    #[arg(long)]
    raw: bool,
    /// Always so
    #[arg(long)]
    no_auth_warning: bool,
    #[command(flatten)]
    tls: TlsArgs,
    /// Fetch an RDB file; - is standard output
    #[arg(long, value_name = "FILE")]
    pub(crate) rdb: Option<PathBuf>,
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    pub(crate) words: Vec<OsString>,
}

impl CallArgs {
    /// Parses a command line, which begins with the program's name.
    ///
    /// # Errors
    /// A usage error, or a request for help or the version.
    pub fn from_line(line: impl IntoIterator<Item = OsString>) -> Result<CallArgs, clap::Error> {
        let matches = CallArgs::command().version(versions::text()).try_get_matches_from(line)?;
        let (mut args, wants_tls) = (CallArgs::from_arg_matches(&matches)?, wants_tls(&matches));
        args.node = ConnectArgs {
            host: args.socket.as_ref().map_or(args.host.clone(), |it| it.display().to_string()),
            port: args.port,
            tls: wants_tls.then(|| args.tls.clone()),
            user: args.user.take().unwrap_or_default(),
            password: args.pass.take().unwrap_or_default(),
            ..ConnectArgs::default()
        };
        if let Some(url) = &args.url {
            args.node.apply_url(url, &args.tls, wants_tls).map_err(usage)?;
        }
        Ok(args)
    }
}
