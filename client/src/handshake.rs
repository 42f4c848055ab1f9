//! The connection handshake: protocol version, authentication, client name, library info, database
//! and cluster time.

use std::time::Instant;

use cairn_protocol::resp::{Proto, Value};

use crate::cluster_clock::Clock;
use crate::cmd::Cmd;
use crate::compat;
use crate::database_id::DatabaseId;
use crate::error::Error;
use crate::options::Options;
use crate::reply::read;
use crate::socket::Socket;

/// Performs the handshake. Falls back to RESP2 if the server lacks HELLO or RESP3.
pub(crate) async fn perform_handshake(socket: &mut Socket, options: &Options) -> Result<(), Error> {
    let refused = match socket.round_trip(&[hello(options)]).await?.pop() {
        Some(Value::Error(text)) if compat::lacks_resp3(&text) => true,
        Some(reply) => {
            read::<Value>(reply)?;
            false
        }
        None => false,
    };
    let mut required = Vec::new();
    if refused {
        required.extend(resp2_handshake(options));
    }
    let database = options.selected();
    if database != DatabaseId::Number(0) {
        required.push(database.with_text(|text| Cmd::new("SELECT").arg(text)));
    }
    if options.cache_bytes.is_some() {
        if refused {
            return Err(Error::Usage("a cache needs a server that speaks RESP3".into()));
        }
        required.push(Cmd::new("CLIENT TRACKING ON"));
    }
    let required_count = required.len();
    // Servers before 7.2 reject these commands, which is harmless.
    let optional = [
        Cmd::new("CLIENT SETINFO LIB-NAME").arg(env!("CARGO_PKG_NAME")),
        Cmd::new("CLIENT SETINFO LIB-VER").arg(env!("CARGO_PKG_VERSION")),
    ];
    let wants_time = options.once && options.retry_for.is_some();
    let time = wants_time.then(|| Cmd::new("CAIRN.ONCE"));
    let cmds: Vec<Cmd> = required.into_iter().chain(optional).chain(time).collect();
    let replies = socket.round_trip(&cmds).await?;
    let time = replies.last().filter(|_| wants_time);
    socket.clock = time.and_then(|reply| Clock::new(reply, Instant::now()));
    replies.into_iter().take(required_count).try_for_each(|reply| read::<Value>(reply).map(drop))
}

/// Builds a HELLO with credentials and name: a server that requires a password rejects HELLO
/// without it.
fn hello(options: &Options) -> Cmd {
    let mut cmd = Cmd::new("HELLO").int(if options.protocol == Some(Proto::Resp2) { 2 } else { 3 });
    if let Some(password) = &options.password {
        let username = options.username.as_deref().unwrap_or("default");
        cmd = cmd.arg("AUTH").arg(username).arg(password);
    }
    match &options.name {
        Some(name) => cmd.arg("SETNAME").arg(name),
        None => cmd,
    }
}

fn resp2_handshake(options: &Options) -> impl Iterator<Item = Cmd> {
    let auth = options
        .password
        .as_ref()
        .map(|password| Cmd::new("AUTH").args(options.username.as_ref()).arg(password));
    let name = options.name.as_ref().map(|name| Cmd::new("CLIENT SETNAME").arg(name));
    auth.into_iter().chain(name)
}
