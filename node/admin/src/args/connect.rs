//! Connection arguments. They come from the command line, the environment and the node's
//! configuration file, or from the command line of a co-located node (as for a container probe).

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use cairn_config::values::{integer, path};
use cairn_config::{
    DerivedPort, EnvIfSet, HTTP_PORT_OFFSET, Settings, colocated_node_settings,
    connection_settings, is_service_link, read_secret,
};
use cairn_tools::{Options, Tool, URL_HELP, options_for, parse_url};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};

use super::usage;

/// The address and credentials with which a tool connects to a server.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectArgs {
    /// Host name or address, or the absolute path of a Unix socket.
    pub host: String,
    pub port: u16,
    /// `None` for plaintext.
    pub tls: Option<TlsArgs>,
    /// Empty for the default user.
    pub user: String,
    /// Empty for none.
    pub password: String,
    /// A file to read the password from instead.
    pub password_file: Option<PathBuf>,
    /// The port that answers probes without a password, if there is one.
    pub http_port: Option<u16>,
}

/// Named as in redis-cli. The client certificate defaults to the node's own from the environment,
/// for health checks in its container.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TlsArgs {
    /// Use TLS; --cacert, --cert and --insecure imply it
    #[arg(long)]
    tls: bool,
    /// PEM file with the CA certificate that verifies the node; required unless it is local
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub cacert: Option<PathBuf>,
    /// Client certificate, if the node requires one
    #[arg(long, value_name = "FILE", value_parser = path, env_if_set = "CAIRN_TLS_CERT_FILE")]
    pub cert: Option<PathBuf>,
    /// The client certificate's key
    #[arg(long, value_name = "FILE", value_parser = path, env_if_set = "CAIRN_TLS_KEY_FILE")]
    pub key: Option<PathBuf>,
    /// The key's password, if it is encrypted
    #[arg(long, value_name = "PASSWORD", env_if_set = "CAIRN_TLS_KEY_FILE_PASS")]
    #[arg(hide_env_values = true)]
    pub key_pass: Option<String>,
    /// Skip verification of the server's certificate
    #[arg(long)]
    pub insecure: bool,
}

#[derive(Debug, Args)]
struct ConnectFlags {
    /// The node's host
    #[arg(long, default_value = "127.0.0.1")]
    host: String,
    /// The node's port
    #[arg(long, env_if_set = "CAIRN_PORT", default_value = "6379", value_parser = port)]
    port: std::option::Option<u16>,
    #[arg(long, short, conflicts_with = "host")]
    #[arg(help = "Connection URL: redis://[user:password@]host[:port], rediss:// over TLS")]
    url: Option<String>,
    /// The user to log in as, if not 'default'
    #[arg(long, value_name = "NAME", env_if_set = "CAIRN_USER")]
    user: Option<String>,
    /// The user's password, if it has one
    #[arg(long, value_name = "PASSWORD", env_if_set = "CAIRN_REQUIREPASS", hide_env_values = true)]
    requirepass: Option<String>,
    /// File that holds the password
    #[arg(long, value_name = "FILE", env_if_set = "CAIRN_REQUIREPASS_FILE", value_parser = path)]
    requirepass_file: Option<PathBuf>,
    /// The node's TLS port. The variable applies only if --port is 0
    #[arg(long, value_name = "PORT", env_if_set = "CAIRN_TLS_PORT", default_value = "0")]
    #[arg(value_parser = port)]
    tls_port: std::option::Option<u16>,
    #[command(flatten)]
    tls: TlsArgs,
    /// The node's configuration file, which supplies options not given here
    #[arg(long, short, value_name = "FILE", env_if_set = "CAIRN_CONFIG", value_parser = path)]
    config: Option<PathBuf>,
}

/// Parses a port, or returns `None` for a Kubernetes service link. The fields spell out the path of
/// `Option`, so that clap takes it as the value's type.
fn port(text: &str) -> Result<Option<u16>, String> {
    if is_service_link(text) { Ok(None) } else { integer(text, 0, 65535).map(Some) }
}

/// Whether the argument exists and is on the command line.
pub(super) fn is_flag(matches: &ArgMatches, id: &str) -> bool {
    matches.try_contains_id(id).is_ok()
        && matches.value_source(id) == Some(ValueSource::CommandLine)
}

/// Whether a flag asks for TLS, whatever a URL's scheme.
pub(super) fn wants_tls(matches: &ArgMatches) -> bool {
    // The files may be meant for the source of an import instead.
    let source = matches.try_get_one::<String>("source").ok().flatten();
    let source = source.and_then(|url| ConnectArgs::from_url(url, &TlsArgs::default()).ok());
    let has_files = ["cacert", "cert", "insecure"].iter().any(|id| is_flag(matches, id));
    is_flag(matches, "tls") || has_files && source.is_none_or(|source| source.tls.is_none())
}

/// Resolves all but `--url`. Explicit arguments override the co-located node's settings, or else
/// the configuration file. Also returns the TLS files, which a URL may need.
pub(super) fn resolve(matches: &ArgMatches) -> Result<(ConnectArgs, TlsArgs), String> {
    let flags = ConnectFlags::from_arg_matches(matches).map_err(|error| error.to_string())?;
    let is_flag = |id| is_flag(matches, id);
    let is_elsewhere = ["host", "port", "tls_port", "url", "config", "target"].map(is_flag);
    let colocated = if is_elsewhere.contains(&true) { None } else { colocated_node_settings() };
    // A co-located node's settings already include the variables, and its flags may override them.
    let uses_variables = colocated.is_none();
    let is_given = |id| {
        is_flag(id) || uses_variables && matches.value_source(id) == Some(ValueSource::EnvVariable)
    };
    let own = match colocated.map_or_else(|| connection_settings(flags.config.as_deref()), Ok) {
        // A bad edit of a running node's file must not fail the probe and get the node killed.
        Err(_) if !is_flag("config") => Settings::defaults(),
        own => own.map_err(|error| error.to_string())?,
    };
    let given_port = flags.port.filter(|_| is_given("port"));
    let tls_port = flags.tls_port.filter(|_| is_given("tls_port")).unwrap_or(own.tls.port);
    // Use the TLS port if the node has no other, or the flags name no other.
    let (port, is_tls) = match given_port.unwrap_or(own.port) {
        port if tls_port > 0 && (port == 0 || is_flag("tls_port") && !is_flag("port")) => {
            (tls_port, true)
        }
        port => (port, wants_tls(matches)),
    };
    let host = own_host(&own).filter(|_| !is_flag("host") && given_port.is_none());
    let (password, password_file) = match (
        flags.requirepass.filter(|_| is_given("requirepass")),
        flags.requirepass_file.filter(|_| is_given("requirepass_file")),
    ) {
        (None, None) => (own.requirepass, own.requirepass_file),
        (password, file) => (password.unwrap_or_default(), file),
    };
    let tls = TlsArgs {
        cert: flags.tls.cert.or(own.tls.cert_file),
        key: flags.tls.key.or(own.tls.key_file),
        key_pass: flags.tls.key_pass.or(Some(own.tls.key_file_pass)),
        ..flags.tls
    };
    let args = ConnectArgs {
        host: host.unwrap_or(flags.host),
        port,
        tls: is_tls.then(|| tls.clone()),
        user: flags.user.unwrap_or_default(),
        password,
        password_file,
        http_port: match own.http_port {
            DerivedPort::Auto => port.checked_add(HTTP_PORT_OFFSET),
            DerivedPort::Given(port) => Some(port),
            DerivedPort::Off => None,
        },
    };
    Ok((args, tls))
}

/// Returns the address or Unix socket of a node that does not listen on 127.0.0.1.
fn own_host(own: &Settings) -> Option<String> {
    let usual = [Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED].map(IpAddr::from);
    match own.bind.first() {
        None => Some(std::path::absolute(own.unixsocket.as_ref()?).ok()?.display().to_string()),
        Some(_) if own.bind.iter().any(|ip| usual.contains(ip)) => None,
        Some(ip) if ip.is_unspecified() => Some("::1".to_owned()),
        Some(ip) => Some(ip.to_string()),
    }
}

impl ConnectArgs {
    /// Returns `host:port`, for messages.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Returns the password, from its file if it has one.
    pub(crate) fn read_password(&self) -> Result<String, String> {
        self.password_file.as_deref().map_or_else(|| Ok(self.password.clone()), read_secret)
    }

    /// Applies a URL. The existing credentials are kept if it has none.
    pub(super) fn apply_url(
        &mut self,
        url: &str,
        tls: &TlsArgs,
        wants_tls: bool,
    ) -> Result<(), String> {
        let url = ConnectArgs::from_url(url, tls)?;
        self.http_port = url.port.checked_add(HTTP_PORT_OFFSET);
        self.tls = url.tls.or_else(|| wants_tls.then(|| tls.clone()));
        (self.host, self.port) = (url.host, url.port);
        if !(url.user.is_empty() && url.password.is_empty()) {
            (self.user, self.password, self.password_file) = (url.user, url.password, None);
        }
        Ok(())
    }
}

/// A subcommand that flattens this gets the flags, already resolved.
impl Args for ConnectArgs {
    fn augment_args(command: Command) -> Command {
        let flags = ConnectFlags::augment_args(Command::default());
        // They are accepted before and after a nested subcommand.
        let flags = flags.get_arguments().map(|arg| arg.clone().global(true));
        command.args(flags.map(|arg| arg.help_heading("Connection")))
    }

    fn augment_args_for_update(command: Command) -> Command {
        ConnectArgs::augment_args(command)
    }
}

impl FromArgMatches for ConnectArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ConnectArgs, clap::Error> {
        let (mut args, tls) = resolve(matches).map_err(usage)?;
        if let Some(url) = matches.get_one::<String>("url") {
            let applied = args.apply_url(url, &tls, wants_tls(matches));
            applied.map_err(|why| usage(format!("--url: {why}")))?;
        }
        Ok(args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        ConnectArgs::from_arg_matches(matches).map(|args| *self = args)
    }
}

/// `cairn mcp`, `db`, `model` or `tenant`, whose URL may also name several hosts and a database.
#[derive(Debug)]
pub struct ClientTool {
    pub(crate) tool: Tool,
    /// The addresses and other options from the URL.
    pub(crate) options: Options,
    /// The credentials to use if the URL has none.
    pub(crate) node: ConnectArgs,
    /// The TLS files to use if the URL specifies none.
    pub(crate) tls: Option<TlsArgs>,
}

impl ClientTool {
    pub(super) fn commands() -> Vec<Command> {
        let tools = Tool::augment_subcommands(Command::default());
        let tools = tools.get_subcommands().cloned().map(ConnectArgs::augment_args);
        tools.map(|tool| tool.mut_arg("url", |arg| arg.help(URL_HELP))).collect()
    }

    pub(super) fn new(tool: Tool, matches: &ArgMatches) -> Result<ClientTool, clap::Error> {
        let (node, tls) = resolve(matches).map_err(usage)?;
        let (options, is_tls) = match matches.get_one::<String>("url") {
            Some(url) => parse_url(url, wants_tls(matches)).map_err(usage)?,
            None => (options_for(&node.host, node.port), node.tls.is_some()),
        };
        Ok(ClientTool { tool, options, node, tls: is_tls.then_some(tls) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_link_is_not_used_as_the_port() {
        assert_eq!(port("tcp://10.0.0.1:7000"), Ok(None));
        assert_eq!(port("7000"), Ok(Some(7000)));
        assert!(port("http").is_err());
    }
}
