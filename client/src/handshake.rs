//! The first words on a connection: protocol, user, name, library, database.

use cairn_protocol::resp::Value;

use crate::cmd::Cmd;
use crate::error::Error;
use crate::options::Options;
use crate::reply::read;
use crate::socket::Socket;

/// Introduces the client. Servers that know no HELLO, or not version 3, are spoken to in RESP2.
pub(crate) async fn introduce(socket: &mut Socket, options: &Options) -> Result<(), Error> {
    let refused = match socket.ask(&[hello(options)]).await?.pop() {
        Some(Value::Error(text)) if is_old(&text) => true,
        Some(reply) => {
            read::<Value>(reply)?;
            false
        }
        None => false,
    };
    let mut required = Vec::new();
    if refused {
        required.extend(old_hello(options));
    }
    let database = options.selected();
    if database != 0 {
        required.push(Cmd::new("SELECT").uint(database));
    }
    if options.cache_bytes.is_some() {
        if refused {
            return Err(Error::Usage("a cache needs a server that speaks RESP3".into()));
        }
        required.push(Cmd::new("CLIENT TRACKING ON"));
    }
    let required_count = required.len();
    // Servers before 7.2 refuse these; nothing depends on them.
    let optional = [
        Cmd::new("CLIENT SETINFO LIB-NAME").arg(env!("CARGO_PKG_NAME")),
        Cmd::new("CLIENT SETINFO LIB-VER").arg(env!("CARGO_PKG_VERSION")),
    ];
    let cmds: Vec<Cmd> = required.into_iter().chain(optional).collect();
    let replies = socket.ask(&cmds).await?;
    replies.into_iter().take(required_count).try_for_each(|reply| read::<Value>(reply).map(drop))
}

/// Everything in one request: a server that wants a password refuses a HELLO without it.
fn hello(options: &Options) -> Cmd {
    let mut cmd = Cmd::new("HELLO 3");
    if let Some(password) = &options.password {
        let username = options.username.as_deref().unwrap_or("default");
        cmd = cmd.arg("AUTH").arg(username).arg(password);
    }
    match &options.name {
        Some(name) => cmd.arg("SETNAME").arg(name),
        None => cmd,
    }
}

fn old_hello(options: &Options) -> impl Iterator<Item = Cmd> {
    let auth = options
        .password
        .as_ref()
        .map(|password| Cmd::new("AUTH").args(options.username.as_ref()).arg(password));
    let name = options.name.as_ref().map(|name| Cmd::new("CLIENT SETNAME").arg(name));
    auth.into_iter().chain(name)
}

fn is_old(text: &str) -> bool {
    text.starts_with("NOPROTO") || text.to_ascii_lowercase().starts_with("err unknown command")
}
