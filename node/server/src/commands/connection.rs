//! HELLO, AUTH, RESET, SELECT, PING, and CAIRN.ONCE without a command.

use cairn_acl::user::{DEFAULT, login_error};
use cairn_host::clock;
use cairn_host::metrics::Counter;
use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::database;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Proto, Writer};

use super::replication::leads_any_shard;
use super::{Context, client, lossy};
use crate::Shared;
use crate::acl::log::{Entry, Reason};
use crate::commands::session::{ReplyMode, Session};
use crate::stats::info::REDIS_VERSION;

/// PING [message]
pub(crate) fn ping(
    only_listens: bool,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    match argv.len() {
        1 | 2 if only_listens => {
            w.array(2);
            w.bulk(b"pong");
            w.bulk(argv.get(1).unwrap_or_default());
        }
        1 => w.simple("PONG"),
        2 => w.bulk(&argv[1]),
        _ => return Err(WireError::WrongArity("ping")),
    }
    Ok(())
}

/// CAIRN.ONCE without a wrapped command: replies with the node's time in microseconds.
pub(super) fn once(cx: &Context<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Result<(), WireError> {
    if argv.len() > 1 {
        return Err(WireError::WrongArity("cairn.once"));
    }
    w.int(cx.shared.first_replica().wall_ms() as i64 * 1000);
    Ok(())
}

/// SELECT index
pub(super) fn select(
    cx: &mut Context<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    let index = database::parse(&argv[1], database::CLASSIC)?;
    if cx.session.is_direct && index > 0 {
        return Err(WireError::Static("ERR SELECT is not allowed in cluster mode"));
    }
    cx.session.db = cx.session.database(&argv[1], &cx.shared.config.get())?;
    w.ok();
    Ok(())
}

/// AUTH [user] password
pub(super) fn auth(
    cx: &mut Context<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    let is_open = || cx.shared.acl.default_user(&cx.shared.config.get()).is_open();
    let login = credentials(argv, is_open)?;
    log_in(cx, argv, login)?;
    w.ok();
    Ok(())
}

/// Extracts the user name and password from AUTH. `is_open` tests whether the default user needs no
/// password.
pub(crate) fn credentials(
    argv: Argv<'_>,
    is_open: impl FnOnce() -> bool,
) -> Result<(&[u8], &[u8]), WireError> {
    match (argv.get(1), argv.get(2), argv.get(3)) {
        (Some(_), None, _) if is_open() => Err(WireError::Static(
            "ERR AUTH <password> called without any password configured for the default user. \
             Are you sure your configuration is correct?",
        )),
        (Some(password), None, _) => Ok((DEFAULT, password)),
        (Some(user), Some(password), None) => Ok((user, password)),
        _ => Err(WireError::Syntax),
    }
}

/// Whether a command carries a user name and password that this node would reject.
pub(crate) fn login_would_fail(shared: &Shared, spec: &Spec, argv: Argv<'_>) -> bool {
    let login = match spec.id {
        CommandId::Auth => argv.get(1).zip(argv.get(2)),
        CommandId::Hello => Hello::parse(argv, Proto::Resp2).ok().and_then(|hello| hello.login),
        _ => None,
    };
    login.is_some_and(|(name, password)| {
        !shared
            .acl
            .user(name, &shared.config.get())
            .is_some_and(|user| user.authenticates(password))
    })
}

/// Authenticates the session. As in Redis, a default user without a password accepts any password.
fn log_in(
    cx: &mut Context<'_>,
    argv: Argv<'_>,
    (name, password): (&[u8], &[u8]),
) -> Result<(), WireError> {
    let settings = cx.shared.config.get();
    let user = cx.shared.acl.user(name, &settings);
    if user
        .as_ref()
        .is_some_and(|it| it.tenant().is_some() && !it.is_on() && it.has_password(password))
    {
        return Err(WireError::Static("WRONGPASS this tenant is suspended: ask its operator"));
    }
    let Some(user) = user.clone().filter(|user| user.authenticates(password)) else {
        cx.stats.count(Counter::acl_access_denied_auth, 1);
        let denied =
            Entry::new(Reason::Auth, "toplevel", &argv[0], name, cx.client.line(clock::now()));
        cx.shared.acl.log.push(denied, clock::wall_ms(), settings.acllog_max_len);
        return Err(login_error(user.as_deref(), password));
    };
    if user.tenant().map(|it| it.db) != cx.session.account().map(|it| it.limits().db) {
        let admit =
            |tenant| cx.shared.accounts.admit((name, tenant), cx.client, settings.maxclients);
        cx.session.switch_tenant(user.tenant().map(admit).transpose()?);
    }
    cx.client.set_names(|names| names.user = name.to_vec());
    cx.session.log_in(&user);
    cx.client.set_user(&cx.session.user);
    Ok(())
}

/// The arguments of HELLO. If AUTH or SETNAME is repeated, the last one wins.
pub(crate) struct Hello<'a> {
    pub proto: Proto,
    pub name: Option<String>,
    pub login: Option<(&'a [u8], &'a [u8])>,
}

impl<'a> Hello<'a> {
    /// The error for an unauthenticated client.
    pub const NO_AUTH: WireError = WireError::Static(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
         HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
         select the RESP protocol version at the same time",
    );

    /// Parses the arguments. `proto` is the connection's current RESP version.
    pub fn parse(argv: Argv<'a>, mut proto: Proto) -> Result<Hello<'a>, WireError> {
        if let Some(version) = argv.get(1) {
            proto = match parse_i64(version) {
                Some(2) => Proto::Resp2,
                Some(3) => Proto::Resp3,
                Some(_) => return Err(WireError::NoProto),
                None => {
                    let text = "ERR Protocol version is not an integer or out of range";
                    return Err(WireError::Static(text));
                }
            };
        }
        let (mut name, mut login) = (None, None);
        let mut at = 2;
        while let Some(option) = argv.get(at) {
            match (option.to_ascii_lowercase().as_slice(), argv.len() - at - 1) {
                (b"auth", 2..) => {
                    login = argv.get(at + 1).zip(argv.get(at + 2));
                    at += 3;
                }
                (b"setname", 1..) => {
                    name = Some(client::checked_name(&argv[at + 1])?);
                    at += 2;
                }
                _ => {
                    let text = format!("ERR Syntax error in HELLO option '{}'", lossy(option));
                    return Err(WireError::Custom(text));
                }
            }
        }
        Ok(Hello { proto, name, login })
    }
}

/// HELLO [version [AUTH user password] [SETNAME name]]
pub(super) fn hello(
    cx: &mut Context<'_>,
    argv: Argv<'_>,
    out: &mut Vec<u8>,
) -> Result<(), WireError> {
    let Hello { proto, name, login } = Hello::parse(argv, cx.session.proto)?;
    if let Some(login) = login {
        log_in(cx, argv, login)?;
    }
    if !cx.session.authenticated {
        return Err(Hello::NO_AUTH);
    }
    if let Some(name) = name {
        cx.client.set_names(|names| names.name = name);
    }
    cx.session.proto = proto;
    cx.client.outbox.set_proto(proto, &mut cx.session.before_reply);
    greet(cx, &mut Writer::new(out, proto));
    Ok(())
}

/// Writes the first fields of the HELLO reply; the caller adds `more` fields.
pub(crate) fn begin_greeting(id: u64, mode: &str, more: usize, w: &mut Writer<'_>) {
    w.map(5 + more);
    // Report the server as "redis", because client libraries check this name.
    for (field, text) in [("server", "redis"), ("version", REDIS_VERSION)] {
        w.bulk(field.as_bytes());
        w.bulk(text.as_bytes());
    }
    w.bulk(b"proto");
    w.int(w.proto().number());
    w.bulk(b"id");
    w.int(i64::try_from(id).unwrap_or(i64::MAX));
    w.bulk(b"mode");
    w.bulk(mode.as_bytes());
}

fn greet(cx: &Context<'_>, w: &mut Writer<'_>) {
    let zone = &cx.settings.zone;
    let mode = if cx.session.is_direct { "cluster" } else { "standalone" };
    // Every node accepts writes, but some clients never write to a replica. Only Redis Cluster
    // clients get the real role.
    let is_replica = cx.session.is_direct && !leads_any_shard(cx.shared);
    let role = if is_replica { "replica" } else { "master" };
    begin_greeting(cx.client.id, mode, 2 + usize::from(!zone.is_empty()), w);
    w.bulk(b"role");
    w.bulk(role.as_bytes());
    w.bulk(b"modules");
    super::diagnostics::modules(w);
    if !zone.is_empty() {
        w.bulk(b"availability_zone");
        w.bulk(zone.as_bytes());
    }
}

/// RESET
pub(super) fn reset(cx: &mut Context<'_>, out: &mut Vec<u8>) -> Result<(), WireError> {
    // A preceding CLIENT REPLY SKIP still suppresses this reply, as in Redis.
    let replies = match cx.session.replies {
        ReplyMode::Skipping => ReplyMode::Skipping,
        _ => ReplyMode::On,
    };
    let is_direct = cx.session.is_direct;
    let session = Session::new(&cx.shared.acl, &cx.shared.config.get());
    *cx.session = Session { replies, is_direct, ..session };
    cx.client.set_user(&cx.session.user);
    cx.client.outbox.move_to(&mut cx.session.before_reply);
    cx.client.outbox.set_proto(cx.session.proto, &mut cx.session.before_reply);
    cx.client.set_names(|names| {
        names.name.clear();
        names.user = DEFAULT.to_vec();
    });
    cx.client.set_no_evict(false);
    cx.client.set_no_touch(false);
    cx.client.set_moving_endpoint(None);
    Writer::new(out, cx.session.proto).simple("RESET");
    Ok(())
}
