//! `cairn mcp`: exposes a database as an agent's memories and files. Stateless, so any number of
//! processes may share the database.

mod arguments;
mod compare;
mod connection;
mod deletion;
mod embedding_args;
mod files;
mod http;
mod log;
mod memories;
mod merge;
mod pagination;
mod recall;
mod search;
mod server;
mod tools;

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_client::Options;
use rmcp::ServiceExt;

use crate::base::program_name::with_program_name;
use crate::base::{Outcome, database, interrupted};
use connection::Connection;
use embedding_args::{EmbeddingArgs, KEY_VARIABLE, MODEL_VARIABLE, URL_VARIABLE};
use search::embedder::Embedder;
use server::Server;

/// The environment variables that only `cairn mcp` reads.
pub const MCP_VARIABLES: [&str; 4] =
    [http::TOKEN_VARIABLE, MODEL_VARIABLE, URL_VARIABLE, KEY_VARIABLE];

const EXAMPLES: &str = "\
Examples:
  cairn mcp --db ada                           for a host that starts it, over stdio
  cairn mcp --db ada --embeddings              the same, with recall by meaning
  cairn mcp --url redis://one,two,three/ada    with failover between nodes
  cairn mcp --db ada --http                    at http://127.0.0.1:9379/mcp";

#[derive(Debug, clap::Args)]
#[command(after_help = with_program_name(EXAMPLES))]
pub struct Args {
    /// The agent's database, unless --url names it. The agent can roll all of it back
    #[arg(long, value_name = "DATABASE", value_parser = database)]
    db: Option<String>,
    /// Serve streamable HTTP instead of stdio, at 127.0.0.1:9379 or at this address
    #[arg(long, value_name = "IP:PORT", num_args = 0..=1, default_missing_value = "127.0.0.1:9379")]
    http: Option<SocketAddr>,
    /// File with the bearer token that HTTP clients must send; required unless listening on
    /// loopback for a database that needs no credentials. Or set CAIRN_MCP_TOKEN
    #[arg(long, value_name = "FILE", requires = "http")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    embeddings: EmbeddingArgs,
}

pub async fn run(args: Args, options: Options) -> Outcome {
    let is_in_url = options.database != 0
        || options.database_number.is_some()
        || options.database_name.is_some();
    let options = match &args.db {
        Some(name) => options.database_name(name),
        None if is_in_url => options,
        // Do not default to database 0, which usually holds other programs' keys.
        None => {
            return Err(
                "give the agent a database of its own: --db NAME, or --db 0 for a tenant or a user's home"
                    .into(),
            );
        }
    };
    let source = args.embeddings.source()?;
    let access = args.http.map(|it| http::Access::new(it, args.token_file.as_deref(), &options));
    let access = access.transpose()?;
    let server = Server::start(Connection::open(options).await?, source.map(Embedder::start));
    let serving = async {
        match access {
            Some(access) => http::serve(server, access).await,
            None => {
                server.serve((tokio::io::stdin(), tokio::io::stdout())).await?.waiting().await?;
                Ok(())
            }
        }
    };
    tokio::select! {
        outcome = serving => outcome,
        outcome = interrupted() => outcome,
    }
}
