//! Connection arguments of the tools. They come from the command line, the environment and the
//! node's configuration file, or from the command line of a co-located node (as for a container
//! probe).

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use cairn_host::lock_file;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::cli::{
    CommandLineError, EnvIfSet, command, config_arg, config_file, is_service_link, server_settings,
};
use super::load::{ConfigError, settings_from};
use super::redis;
use super::redis::flags::{SplitCommandLine, is_invoked_as};
use super::settings::{DerivedPort, HTTP_PORT_OFFSET, Settings, TlsSettings};
use super::url::ServerUrl;
use super::values::{integer, path};

/// The address and credentials with which a tool connects to a node, plus the flags of `cairn
/// health`.
#[derive(Clone, Debug, Default)]
pub struct ConnectArgs {
    /// Host name or address, or the absolute path of a Unix socket.
    pub host: String,
    /// Port of the Redis protocol.
    pub port: u16,
    /// TLS options, if TLS is used.
    pub tls: Option<TlsArgs>,
    /// User for AUTH, empty for the default one.
    pub user: String,
    /// Password for AUTH, empty for none.
    pub password: String,
    /// A file to read the password from instead.
    pub password_file: Option<PathBuf>,
    /// The port that answers probes without a password, if there is one.
    pub http_port: Option<u16>,
    /// Check readiness (the node serves committed data), not just liveness.
    pub ready: bool,
    /// Check whether the node can safely be stopped temporarily.
    pub safe_to_stop: bool,
}

/// TLS options for a tool's connection to a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsArgs {
    /// A flag asks for TLS, whatever a URL's scheme.
    pub is_requested: bool,
    /// The CA certificates that verify the node.
    pub cacert: Option<PathBuf>,
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// The client certificate's private key.
    pub key: Option<PathBuf>,
    /// The key's password, if it is encrypted.
    pub key_pass: String,
    /// Skip verification of the server's certificate.
    pub insecure: bool,
}

pub(super) fn health_command() -> Command {
    Command::new("health")
        .about("Exit with 0 when a node answers: a probe for containers")
        .arg(Arg::new("host").long("host").default_value("127.0.0.1").help("The node's host"))
        .arg(
            Arg::new("port")
                .long("port")
                .env_if_set("CAIRN_PORT")
                .default_value("6379")
                .value_parser(health_port)
                .help("Its port"),
        )
        .arg(
            Arg::new("url")
                .long("url")
                .short('u')
                .value_name("URL")
                .conflicts_with("host")
                .help("Connection URL: redis://[user:password@]host[:port], rediss:// over TLS"),
        )
        .arg(
            Arg::new("user")
                .long("user")
                .value_name("NAME")
                .env_if_set("CAIRN_USER")
                .help("The user to log in as, if not 'default'"),
        )
        .arg(
            Arg::new("requirepass")
                .long("requirepass")
                .env_if_set("CAIRN_REQUIREPASS")
                .hide_env_values(true)
                .help("The user's password, if it has one"),
        )
        .arg(
            Arg::new("requirepass-file")
                .long("requirepass-file")
                .value_name("FILE")
                .env_if_set("CAIRN_REQUIREPASS_FILE")
                .value_parser(path)
                .help("File that holds the password"),
        )
        .arg(
            Arg::new("tls-port")
                .long("tls-port")
                .env_if_set("CAIRN_TLS_PORT")
                .default_value("0")
                .value_parser(health_tls_port)
                .help("Its TLS port. The variable applies only if --port is 0"),
        )
        .args(connection_args())
        .arg(
            config_arg()
                .help("The node's configuration file, which supplies options not given here"),
        )
        .arg(Arg::new("ready").long("ready").action(ArgAction::SetTrue).help(
            "Check that the node is ready for traffic: it reaches a majority of its cluster, and \
             has a current replica of each of its shards that has a leader",
        ))
        .arg(Arg::new("safe-to-stop").long("safe-to-stop").action(ArgAction::SetTrue).help(
            "Check that the node can be stopped safely: every shard keeps a majority without it, \
             and no replica is being rebuilt",
        ))
}

/// Returns the TLS arguments, named as in redis-cli. The client certificate defaults to the node's
/// own from the environment, for health checks in its container.
pub(super) fn connection_args() -> [Arg; 6] {
    let file = |name: &'static str| Arg::new(name).long(name).value_name("FILE").value_parser(path);
    let flag = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
    [
        flag("tls").help("Speak TLS; --cacert, --cert and --insecure imply it"),
        file("cacert").help(
            "PEM file with the CA certificate that verifies the node; required unless it is local",
        ),
        file("cert")
            .env_if_set("CAIRN_TLS_CERT_FILE")
            .help("Client certificate, if the node requires one"),
        file("key").env_if_set("CAIRN_TLS_KEY_FILE").help("Its key"),
        Arg::new("key-pass")
            .long("key-pass")
            .env_if_set("CAIRN_TLS_KEY_FILE_PASS")
            .hide_env_values(true)
            .help("The key's password, if it is encrypted"),
        flag("insecure").help("Skip verification of the server's certificate"),
    ]
}

/// Returns the connection arguments of `health`, for use by other tools.
pub(super) fn node_args() -> Vec<Arg> {
    let args = health_command();
    let is_probe = |arg: &Arg| arg.get_id() == "ready" || arg.get_id() == "safe-to-stop";
    args.get_arguments().filter(|arg| !is_probe(arg)).cloned().collect()
}

/// Parses a probe's port, ignoring Kubernetes service links.
fn health_port(text: &str) -> Result<u16, String> {
    if is_service_link(text) { Ok(Settings::defaults().port) } else { integer(text, 0, 65535) }
}

fn health_tls_port(text: &str) -> Result<u16, String> {
    if is_service_link(text) { Ok(0) } else { integer(text, 0, 65535) }
}

/// Resolves the connection arguments. Explicit ones override the co-located node's settings, or
/// else the configuration file.
pub(super) fn health_args(matches: &ArgMatches) -> Result<ConnectArgs, CommandLineError> {
    let (mut args, tls) = args_without_url(matches)?;
    if let Some(url) = matches.get_one::<String>("url") {
        let url = ServerUrl::parse(url).map_err(|why| {
            CommandLineError::Usage(
                command().error(ErrorKind::ValueValidation, format!("--url: {why}")),
            )
        })?;
        args.apply_url(url, tls);
    }
    Ok(args)
}

/// Like `health_args`, but ignores `--url` and also returns the TLS files that a URL may need.
pub(super) fn args_without_url(
    matches: &ArgMatches,
) -> Result<(ConnectArgs, TlsArgs), CommandLineError> {
    let colocated = colocated_node_settings(matches);
    let own = match (&colocated, own_settings(matches)) {
        (Some(own), _) => own.clone(),
        // A bad edit of a running node's file must not fail the probe and get the node killed.
        (None, Err(_)) if matches.value_source("config") == Some(ValueSource::EnvVariable) => {
            Settings::defaults()
        }
        (None, own) => own.map_err(CommandLineError::Config)?,
    };
    // Ignore environment variables if there is a co-located node. Its settings already include
    // them, and its flags may override them.
    let is_given = |name: &str| match matches.value_source(name) {
        Some(ValueSource::EnvVariable) => {
            let mut words = matches.get_raw(name).into_iter().flatten();
            colocated.is_none() && !words.any(|word| word.to_str().is_some_and(is_service_link))
        }
        source => source == Some(ValueSource::CommandLine),
    };
    let port = |name, own| match is_given(name) {
        true => matches.get_one::<u16>(name).copied().unwrap_or_default(),
        false => own,
    };
    let tls = tls_args(matches, own.tls.clone());
    let is_flag = |name| matches.value_source(name) == Some(ValueSource::CommandLine);
    // Use the TLS port if the node has no other, or the flags name no other.
    let (port, is_tls) = match (port("port", own.port), port("tls-port", own.tls.port)) {
        (0, tls_port @ 1..) => (tls_port, true),
        (_, tls_port @ 1..) if is_flag("tls-port") && !is_flag("port") => (tls_port, true),
        (port, _) => (port, tls.is_requested),
    };
    let text = |name| matches.get_one::<String>(name).cloned();
    let host =
        own_host(&own).filter(|_| !is_given("host") && !is_given("port")).or_else(|| text("host"));
    let password = text("requirepass").filter(|_| is_given("requirepass"));
    let file = matches.get_one::<PathBuf>("requirepass-file").cloned();
    let file = file.filter(|_| is_given("requirepass-file"));
    let (password, password_file) = match (password, file) {
        (None, None) => (own.requirepass, own.requirepass_file),
        (password, file) => (password.unwrap_or_default(), file),
    };
    let http_port = match own.http_port {
        DerivedPort::Auto => port.checked_add(HTTP_PORT_OFFSET),
        DerivedPort::Given(port) => Some(port),
        DerivedPort::Off => None,
    };
    // Only the probe has these flags.
    let has_flag = |name| matches.try_get_one::<bool>(name).ok().flatten() == Some(&true);
    let args = ConnectArgs {
        host: host.unwrap_or_default(),
        port,
        tls: is_tls.then(|| tls.clone()),
        user: text("user").unwrap_or_default(),
        password,
        password_file,
        http_port,
        ready: has_flag("ready"),
        safe_to_stop: has_flag("safe-to-stop"),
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
    /// Applies a URL. The existing credentials are kept if it has none.
    pub(super) fn apply_url(&mut self, url: ServerUrl, tls: TlsArgs) {
        self.http_port = url.port.checked_add(HTTP_PORT_OFFSET);
        self.tls = (url.is_tls || tls.is_requested).then_some(tls);
        (self.host, self.port) = (url.host, url.port);
        if !(url.user.is_empty() && url.password.is_empty()) {
            (self.user, self.password, self.password_file) = (url.user, url.password, None);
        }
    }
}

/// Returns the settings of the co-located node, unless the arguments name another. That node holds
/// the lock on `CAIRN_DIR` or is the container's PID 1.
fn colocated_node_settings(matches: &ArgMatches) -> Option<Settings> {
    let is_other = |name| matches.value_source(name) == Some(ValueSource::CommandLine);
    let others = ["host", "port", "tls-port", "url", "config"];
    // Only `import` has `--to`.
    let is_target = matches.try_contains_id("to").is_ok_and(|_| is_other("to"));
    if is_target || others.iter().any(|name| is_other(name)) {
        return None;
    }
    let dir = std::env::var_os("CAIRN_DIR").filter(|dir| !dir.is_empty())?;
    let holder = lock_file::holder(&Path::new(&dir).join(lock_file::LOCK_FILE));
    [holder.as_str(), "1"].into_iter().find_map(|pid| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        settings_from_cmdline(&line)
    })
}

/// Parses a process's NUL-separated command line. Returns `None` unless it is a node.
fn settings_from_cmdline(line: &[u8]) -> Option<Settings> {
    let words = line.strip_suffix(b"\0")?.split(|byte| *byte == 0);
    let words: Vec<OsString> = words.map(|word| OsString::from_vec(word.to_vec())).collect();
    if Path::new(words.first()?).file_name()? != "cairn" && !is_invoked_as(&words[0], "server") {
        return None;
    }
    let line = SplitCommandLine::split(words, std::io::empty()).ok()?;
    let matches = command().try_get_matches_from(&line.own).ok()?;
    match matches.subcommand() {
        None => server_settings(&matches, &line).ok(),
        Some(("server", sub)) => server_settings(sub, &line).ok(),
        Some(_) => None,
    }
}

/// Reads the connection-related settings from a node's configuration file.
pub(super) fn own_settings(matches: &ArgMatches) -> Result<Settings, ConfigError> {
    const ROWS: [&str; 9] = [
        "unixsocket",
        "port",
        "requirepass",
        "requirepass-file",
        "tls-port",
        "tls-cert-file",
        "tls-key-file",
        "tls-key-file-pass",
        "http-port",
    ];
    let (_, file) = config_file(matches)?;
    let mut settings = settings_from(&[&|row| file.get(row).filter(|_| ROWS.contains(&row.name))])?;
    let mut directives = file.directives;
    directives.retain(|it| it.name == "dir" || ROWS.contains(&&*it.name));
    redis::apply(&mut settings, &directives, |_| false)?;
    Ok(settings)
}

pub(super) fn tls_args(matches: &ArgMatches, own: TlsSettings) -> TlsArgs {
    let file = |name| matches.get_one::<PathBuf>(name).cloned();
    let is_flag = |name| matches.value_source(name) == Some(ValueSource::CommandLine);
    // The files may be meant for the source of an import instead.
    let source = matches.try_get_one::<String>("source").ok().flatten();
    let has_tls_source = source.is_some_and(|url| ServerUrl::parse(url).is_ok_and(|it| it.is_tls));
    TlsArgs {
        is_requested: is_flag("tls")
            || !has_tls_source && ["cacert", "cert", "insecure"].into_iter().any(is_flag),
        cacert: file("cacert"),
        cert: file("cert").or(own.cert_file),
        key: file("key").or(own.key_file),
        key_pass: matches.get_one::<String>("key-pass").cloned().unwrap_or(own.key_file_pass),
        insecure: matches.get_flag("insecure"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_link_is_not_used_as_the_port() {
        assert_eq!(health_port("tcp://10.0.0.1:7000"), Ok(6379));
        assert_eq!(health_port("7000"), Ok(7000));
        assert!(health_port("http").is_err());
    }

    #[test]
    fn a_probe_in_a_container_knows_the_flags_of_its_node() {
        let settings = |line: &str| settings_from_cmdline(line.replace(' ', "\0").as_bytes());
        let of = |line| settings(line).map(|settings| (settings.port, settings.requirepass));
        assert_eq!(of("/cairn --port 7000 --requirepass pw "), Some((7000, "pw".to_owned())));
        assert_eq!(of("/cairn server --port 7001 "), Some((7001, String::new())));
        assert_eq!(of("/cairn "), Some((6379, String::new())));
        for other in ["/cairn health --port 7000 ", "/sbin/init --port 7000 ", "/cairn --nope ", ""]
        {
            assert_eq!(of(other), None, "{other}");
        }
    }
}
