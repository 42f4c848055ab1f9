//! `cairn-tools`: the client commands of `cairn`, without the server.
#![forbid(unsafe_code)]

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use cairn_client::Tls;
use cairn_tools::{Options, Tool};
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};

const PROGRAM: &str = env!("CARGO_BIN_NAME");
const DEFAULT_PORT: u16 = 6379;

/// Client commands for a running Cairn server
#[derive(Parser)]
#[command(name = PROGRAM, version)]
struct CommandLine {
    #[command(subcommand)]
    tool: Tool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

// The server's binary has the same flags, but takes their defaults from a local node's configuration.
#[derive(clap::Args)]
#[command(next_help_heading = "Connection")]
struct ConnectionArgs {
    /// Host name or address of a node
    #[arg(long, global = true, default_value = "127.0.0.1")]
    host: String,
    /// Port of the node
    #[arg(long, global = true, env = "CAIRN_PORT", default_value_t = DEFAULT_PORT, value_parser = port)]
    port: u16,
    #[arg(long, short, global = true, conflicts_with = "host", help = cairn_tools::URL_HELP)]
    url: Option<String>,
    /// The user to log in as, if not 'default'
    #[arg(long, global = true, env = "CAIRN_USER", value_name = "NAME")]
    user: Option<String>,
    /// The user's password
    #[arg(long, global = true, env = "CAIRN_REQUIREPASS", hide_env_values = true)]
    requirepass: Option<String>,
    /// File that holds the password
    #[arg(long, global = true, env = "CAIRN_REQUIREPASS_FILE", value_name = "FILE")]
    requirepass_file: Option<String>,
    /// Use TLS; --cacert and --cert imply it
    #[arg(long, global = true)]
    tls: bool,
    /// PEM file with the certificate authorities to trust, instead of the system's
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// PEM file with a client certificate
    #[arg(long, global = true, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// PEM file with the client certificate's unencrypted key
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

/// Parses a port. An empty value counts as unset, as does the `CAIRN_PORT=tcp://...` that
/// Kubernetes sets for a service named `cairn`.
fn port(text: &str) -> Result<u16, std::num::ParseIntError> {
    if text.is_empty() || text.contains("://") { Ok(DEFAULT_PORT) } else { text.parse() }
}

impl ConnectionArgs {
    /// Builds the connection options. Credentials and TLS files in the URL take precedence over the
    /// flags.
    fn options(&self) -> Result<Options, Box<dyn Error>> {
        let wants_tls = self.tls || self.cacert.is_some() || self.cert.is_some();
        let (mut options, needs_tls) = match &self.url {
            Some(url) => cairn_tools::parse_url(url, wants_tls).unwrap_or_else(|why| {
                CommandLine::command().error(ErrorKind::ValueValidation, why).exit()
            }),
            None => (cairn_tools::options_for(&self.host, self.port), wants_tls),
        };
        if options.password.is_none() {
            options.username = self.user.clone().filter(|user| !user.is_empty());
            // Authenticate a named user even without a password, or the client would act as the
            // default user.
            options.password =
                Some(self.password()?).filter(|it| !it.is_empty() || options.username.is_some());
        }
        if needs_tls {
            let tls = self.cacert.as_ref().map_or_else(Tls::system, Tls::trusting)?;
            options.tls = Some(match (&self.cert, &self.key) {
                (Some(cert), Some(key)) => tls.identity(cert, key)?,
                _ => tls,
            });
        }
        Ok(options)
    }

    fn password(&self) -> Result<String, String> {
        let Some(file) = self.requirepass_file.as_ref().filter(|file| !file.is_empty()) else {
            return Ok(self.requirepass.clone().unwrap_or_default());
        };
        match std::fs::read_to_string(file).as_deref().map(str::trim) {
            Ok("") => Err(format!("the password file {file} is empty")),
            Ok(password) => Ok(password.to_owned()),
            Err(error) => Err(format!("cannot read the password file {file}: {error}")),
        }
    }
}

fn main() -> ExitCode {
    cairn_tools::set_program_name(PROGRAM);
    let CommandLine { tool, connection } = CommandLine::parse();
    match connection.options().and_then(|options| Ok(tool.run(options)?)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("{PROGRAM}: {why}");
            ExitCode::FAILURE
        }
    }
}
