//! The command line when the binary is invoked as `redis-cli`, as health checks in Compose files
//! do.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command, value_parser};

use super::cli::EnvIfSet;
use super::connect_args::{ConnectArgs, connection_args, tls_args};
use super::settings::TlsSettings;
use super::url::ServerUrl;
use crate::versions;

/// Arguments of a `redis-cli` invocation.
#[derive(Debug)]
pub struct CallArgs {
    /// The node's address and credentials.
    pub node: ConnectArgs,
    /// The database to select, if any.
    pub db: Option<String>,
    /// The command and its arguments. Without any, each line of standard input is a command.
    pub words: Vec<OsString>,
    /// Whether to read the last argument from standard input.
    pub appends_input: bool,
    /// List the keys that match this pattern.
    pub scan: Option<String>,
    /// Whether to exit with code 1 on an error reply.
    pub fails_on_error: bool,
    /// Write an RDB snapshot to this file instead of running a command; `-` is standard output.
    pub rdb: Option<PathBuf>,
}

pub(super) fn call_args(args: impl IntoIterator<Item = OsString>) -> Result<CallArgs, clap::Error> {
    let flag = |name| Arg::new(name).action(ArgAction::SetTrue);
    let mut command = Command::new("redis-cli")
        .about(
            "A minimal redis-cli: sends a command, or commands from standard input, and prints \
               the replies",
        )
        .version(versions::text())
        .disable_help_flag(true)
        .arg(Arg::new("help").long("help").action(ArgAction::Help))
        .arg(Arg::new("host").short('h').default_value("127.0.0.1"))
        .arg(Arg::new("port").short('p').default_value("6379").value_parser(value_parser!(u16)))
        .arg(Arg::new("socket").short('s').value_parser(|path: &str| std::path::absolute(path)))
        .arg(Arg::new("url").short('u'))
        .arg(flag("input").short('x').help("Read the last argument from standard input"))
        .arg(flag("scan").long("scan").help("List the keys"))
        .arg(Arg::new("pattern").long("pattern").default_value("*").help("Only these keys"))
        .arg(flag("cluster").short('c').help("Ignored: every node serves all keys"))
        .arg(Arg::new("db").short('n'))
        .arg(Arg::new("user").long("user"))
        .arg(
            Arg::new("password")
                .short('a')
                .long("pass")
                .allow_hyphen_values(true)
                .env_if_set("REDISCLI_AUTH")
                .hide_env_values(true),
        )
        .arg(flag("fail").short('e').help("Exit with 1 if the reply is an error"))
        .args(["raw", "no-auth-warning"].map(|name| flag(name).long(name).help("Always so")))
        .args(connection_args())
        .arg(
            Arg::new("rdb")
                .long("rdb")
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .help("Fetch an RDB file; - is standard output"),
        )
        .arg(
            Arg::new("command")
                .num_args(1..)
                .trailing_var_arg(true)
                .value_parser(value_parser!(OsString)),
        );
    let matches = command.try_get_matches_from_mut(args)?;
    let text = |name| matches.get_one::<String>(name).cloned();
    let tls = tls_args(&matches, TlsSettings::default());
    let socket = matches.get_one::<PathBuf>("socket").map(|path| path.display().to_string());
    let mut node = ConnectArgs {
        host: socket.or_else(|| text("host")).unwrap_or_default(),
        port: matches.get_one("port").copied().unwrap_or_default(),
        tls: tls.is_requested.then(|| tls.clone()),
        user: text("user").unwrap_or_default(),
        password: text("password").unwrap_or_default(),
        ..ConnectArgs::default()
    };
    if let Some(url) = text("url") {
        let url =
            ServerUrl::parse(&url).map_err(|why| command.error(ErrorKind::ValueValidation, why))?;
        node.apply_url(url, tls);
    }
    let words = matches.get_many("command").into_iter().flatten().cloned().collect();
    Ok(CallArgs {
        node,
        db: text("db"),
        words,
        rdb: matches.get_one("rdb").cloned(),
        appends_input: matches.get_flag("input"),
        scan: text("pattern").filter(|_| matches.get_flag("scan")),
        fails_on_error: matches.get_flag("fail"),
    })
}
