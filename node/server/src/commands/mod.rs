//! Commands handled by the server rather than the engine: connection, configuration, statistics.
//!
//! If a handler returns an error, it replaces any partially written reply.

mod acl;
mod admin;
pub(super) mod all_nodes;
pub(super) mod client;
mod cluster;
pub(super) mod config;
pub(super) mod connection;
mod debug;
mod diagnostics;
mod ft_cursor;
mod hot_keys;
mod migrate;
mod pause;
mod persistence;
pub(super) mod pubsub;
mod replication;
mod scriptable;
pub mod session;
mod shards;
mod tracking;
mod transaction;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::WireError;
use cairn_protocol::cluster::pubsub::SubscriptionKind;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::ids::NodeId;
use cairn_protocol::resp::{Argv, Writer};

pub(super) use self::acl::random_password;
pub(super) use self::debug::PopulateArgs;
pub(super) use self::migrate::MigrateArgs;
pub(super) use self::persistence::Save;
pub(super) use self::scriptable::answer_script;
use cairn_cluster::membership::shards::AdminCommand;
use cairn_cluster::routing::ShardRoute;
use cairn_config::Settings;
use cairn_host::metrics::ThreadMetrics as Stats;

use super::Shared;
use super::acl::user_change::UserChange;
use super::clients::registry::{Client, ClientNames};
use super::clients::wake_list::WakeList;
use super::commands::session::Session;

/// The state available to a command handler.
pub(super) struct Context<'a> {
    pub settings: Rc<Settings>,
    pub wake_list: &'a WakeList,
    pub shared: &'a Arc<Shared>,
    pub stats: &'a Arc<Stats>,
    pub session: &'a mut Session,
    pub client: &'a Arc<Client>,
    /// The route of the current commands; `None` with a single shard.
    pub current: Option<&'a ShardRoute>,
}

impl Context<'_> {
    pub(super) fn sees_one_node(&self) -> bool {
        sees_one_node(self.session.is_direct, &self.client.names())
    }
}

/// Whether a client asks every node itself, and adds up the answers: a Redis Cluster client, or
/// Prometheus's exporter.
fn sees_one_node(is_direct: bool, names: &ClientNames) -> bool {
    is_direct || names.name == "redis_exporter"
}

/// Settings stored in the shard's replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SharedSettings {
    /// New encoding limits, as (index, value).
    pub limits: Vec<(usize, i64)>,
    /// The memory limit in bytes; 0 for the one at startup.
    pub memory: Option<u64>,
    /// On a member, all settings of the cluster that change, including the two above.
    pub of_cluster: crate::settings::Values,
    /// The previous values of the machine's settings, which a failure restores.
    pub previous: Vec<(Vec<u8>, String)>,
    /// Changes to users.
    pub users: Option<UserChange>,
}

impl SharedSettings {
    /// Creates a change that affects only users.
    fn of_users(users: UserChange) -> SharedSettings {
        SharedSettings { users: Some(users), ..SharedSettings::default() }
    }
}

/// The connection's follow-up action after a handler returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FollowUp {
    /// Continues with the next request.
    Continue,
    /// Flushes replies and closes.
    Close,
    /// Sleeps, then continues.
    Sleep(Duration),
    /// Answers WAIT or WAITAOF.
    Wait(WaitRequest),
    /// Removes a member and replies with the outcome.
    Remove {
        /// The member to remove.
        node: NodeId,
        /// Remove a member that is down even if a shard needs its replica.
        is_forced: bool,
    },
    /// Changes the shard layout and replies with the outcome.
    Admin(AdminCommand),
    /// Replies with the shard layout.
    Layout,
    /// Transfers leadership to the given or the best member, and replies with the outcome.
    TransferLeadership(Option<NodeId>),
    /// Runs DEBUG POPULATE.
    Populate(PopulateArgs),
    /// Replies with a digest of all data.
    Digest,
    /// Makes all writes durable, then replies.
    Save(Save),
    /// Sends an RDB file.
    Sync,
    /// Executes a subcommand of CAIRN.BACKUP.
    Backup,
    /// Executes CAIRN.DB DEFAULT or DEFAULTS.
    Defaults,
    /// Executes CAIRN.DELPREFIX.
    DeletePrefix,
    /// Executes a subcommand of CAIRN.ERASE.
    Erase,
    /// Sends keys to another server.
    Migrate(Box<MigrateArgs>),
    /// Passes a descriptor of the string or artifact at the command's key.
    Map,
    /// Writes or reads an artifact.
    Artifact,
    /// Executes a subcommand of CAIRN.TENANT, or the CONFIG SET of a tenant.
    Tenant,
    /// Changes replicated settings. If that fails, an error replaces the handler's reply.
    Change(SharedSettings),
    /// Runs the command on the other nodes, and merges their replies with the handler's.
    OtherNodes(Box<all_nodes::OnOtherNodes>),
    /// Has the other nodes record their commands for MONITOR.
    Monitor,
}

/// The arguments of WAIT or WAITAOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WaitRequest {
    /// Number of replicas that must have all writes acknowledged here.
    pub(super) replicas: usize,
    /// The timeout; zero waits forever.
    pub(super) longest: Duration,
    /// WAITAOF only: whether local writes must be synced to storage.
    pub(super) local: Option<bool>,
}

impl WaitRequest {
    /// Writes the reply: the number of replicas in sync and, for WAITAOF, the local sync status.
    pub(super) fn answer(local: Option<bool>, replicas: usize, w: &mut Writer<'_>) {
        if let Some(local) = local {
            w.array(2);
            w.int(local.into());
        }
        w.int(replicas as i64);
    }
}

/// Executes a server command and appends its reply to `out`.
pub(super) fn execute(
    cx: &mut Context<'_>,
    spec: &'static Spec,
    argv: Argv<'_>,
    out: &mut Vec<u8>,
) -> FollowUp {
    let from = out.len();
    run(cx, spec, argv, out).unwrap_or_else(|error| {
        out.truncate(from);
        Writer::new(out, cx.session.proto).error(&error);
        FollowUp::Continue
    })
}

fn run(
    cx: &mut Context<'_>,
    spec: &'static Spec,
    argv: Argv<'_>,
    out: &mut Vec<u8>,
) -> Result<FollowUp, WireError> {
    use CommandId as Id;
    // These commands can change the RESP version of their own reply.
    match spec.id {
        Id::Hello => return connection::hello(cx, argv, out).map(|()| FollowUp::Continue),
        Id::Reset => return connection::reset(cx, out).map(|()| FollowUp::Continue),
        _ => {}
    }
    if spec.parent == Some(Id::Client) && cx.session.has_caching_flag() {
        // CLIENT CACHING applies to the next command other than CLIENT.
        cx.session.set_caching_flag();
    }
    let w = &mut Writer::new(out, cx.session.proto);
    match spec.id {
        Id::Ping => connection::ping(cx.session.is_in_subscribed_mode(), argv, w)?,
        Id::Echo => w.bulk(&argv[1]),
        // A CAIRN.IN that is followed by a command never gets here.
        Id::In => return Err(WireError::Syntax),
        Id::Once => connection::once(cx, argv, w)?,
        Id::Select => connection::select(cx, argv, w)?,
        Id::Time => admin::time(w),
        Id::Auth => connection::auth(cx, argv, w)?,
        Id::Multi => transaction::multi(cx, w)?,
        Id::Discard => transaction::discard(cx, w)?,
        Id::Watch => transaction::watch(cx, argv, w)?,
        Id::Unwatch => transaction::unwatch(cx, w),
        Id::Quit => {
            w.ok();
            return Ok(FollowUp::Close);
        }
        Id::Subscribe => pubsub::subscribe(cx, SubscriptionKind::Channel, argv, w),
        Id::PSubscribe => pubsub::subscribe(cx, SubscriptionKind::Pattern, argv, w),
        Id::SSubscribe => pubsub::subscribe(cx, SubscriptionKind::ShardChannel, argv, w),
        Id::Unsubscribe => pubsub::unsubscribe(cx, SubscriptionKind::Channel, argv, w),
        Id::PUnsubscribe => pubsub::unsubscribe(cx, SubscriptionKind::Pattern, argv, w),
        Id::SUnsubscribe => pubsub::unsubscribe(cx, SubscriptionKind::ShardChannel, argv, w),
        Id::Publish => pubsub::publish(cx, false, argv, w),
        Id::SPublish => pubsub::publish(cx, true, argv, w),
        Id::ClientTracking => tracking::tracking(cx, argv, w)?,
        Id::ClientCaching => tracking::caching(cx, argv, w)?,
        Id::ClientTrackingInfo => tracking::info(cx, w),
        Id::ClientGetRedir => tracking::get_redir(cx, w),
        Id::Monitor => return Ok(pause::monitor(cx, w)),
        Id::AclLog
        | Id::ClientKill
        | Id::ClientList
        | Id::ClientPause
        | Id::ClientUnblock
        | Id::ClientUnpause
        | Id::CommandLogGet
        | Id::CommandLogLen
        | Id::CommandLogReset
        | Id::ConfigResetStat
        | Id::SlowLogGet
        | Id::SlowLogLen
        | Id::SlowLogReset => return all_nodes::begin(cx, spec, argv, w),
        Id::ClientId => w.int(i64::try_from(cx.client.id).unwrap_or(i64::MAX)),
        Id::ClientInfo => client::info(cx, w),
        Id::ClientCapa => client::capa(cx, argv, w),
        Id::ClientGetName => client::get_name(cx, w),
        Id::ClientSetName => client::set_name(cx, argv, w)?,
        Id::ClientSetInfo => client::set_info(cx, argv, w)?,
        Id::ClientMaintNotifications => client::maint_notifications(cx, argv, w)?,
        Id::ClientNoEvict => client::no_evict(cx, argv, w)?,
        Id::ClientNoTouch => client::no_touch(cx, argv, w)?,
        Id::ClientReply => client::reply(cx, argv, w)?,
        Id::AclCat => acl::cat(argv, w)?,
        Id::AclDelUser => return acl::del_user(argv),
        Id::AclDryRun => acl::dry_run(cx, argv, w)?,
        Id::AclGenPass => acl::gen_pass(argv, w)?,
        Id::AclGetUser => acl::get_user(cx, argv, w),
        Id::AclList => acl::list(cx, w),
        Id::AclLoad => return acl::load(cx, w),
        Id::AclSave => return acl::save(cx, w),
        Id::AclSetUser => return acl::set_user(argv, w),
        Id::AclUsers => acl::users(cx, w),
        Id::AclWhoAmI => acl::who_am_i(cx, w),
        Id::ConfigGet => config::get(cx, argv, w),
        Id::ConfigSet if cx.session.connection_permit.is_some() => return Ok(FollowUp::Tenant),
        _ if spec.parent == Some(Id::Tenant) && spec.id != Id::TenantHelp => {
            return Ok(FollowUp::Tenant);
        }
        Id::ConfigSet => return config::set(cx, argv, w),
        Id::ConfigRewrite => return config::rewrite(cx, w),
        Id::Shutdown => return admin::shutdown(cx, argv),
        Id::HotKeysStart => hot_keys::start(cx, argv, w)?,
        Id::HotKeysGet => hot_keys::get(cx, w),
        Id::HotKeysStop if cx.shared.hot_keys.stop() => w.ok(),
        Id::HotKeysStop => w.null(),
        Id::HotKeysReset => hot_keys::reset(cx, w)?,
        Id::Wait => return admin::wait(argv),
        Id::WaitAof => return admin::wait_aof(argv),
        Id::Role => replication::role(cx, w),
        Id::ReadOnly => replication::read_only(cx, true, w)?,
        Id::ReadWrite => replication::read_only(cx, false, w)?,
        Id::RaftStatus => replication::status(cx, w),
        Id::RaftRemove => return replication::remove(cx, argv),
        Id::LayoutStatus => return Ok(FollowUp::Layout),
        _ if spec.parent == Some(Id::Layout) && spec.id != Id::LayoutHelp => {
            return shards::parse_layout_change(cx, spec, argv).map(FollowUp::Admin);
        }
        Id::BackupBegin | Id::BackupNext | Id::BackupCall | Id::BackupForget => {
            return Ok(FollowUp::Backup);
        }
        Id::DbDefault | Id::DbDefaults => return Ok(FollowUp::Defaults),
        Id::DelPrefix if argv[1].is_empty() => {
            return Err(WireError::Static("ERR the prefix is empty: FLUSHDB deletes all keys"));
        }
        Id::DelPrefix => return Ok(FollowUp::DeletePrefix),
        Id::EraseHolders | Id::EraseWipe => return Ok(FollowUp::Erase),
        Id::BackupEnd => {
            cx.session.backup = None;
            w.ok();
        }
        Id::Migrate if cx.session.watching.is_some() => {
            return Err(WireError::Static(
                "ERR MIGRATE watches its keys itself: UNWATCH yours first",
            ));
        }
        Id::Migrate => return Ok(FollowUp::Migrate(Box::new(MigrateArgs::parse(argv)?))),
        Id::Map => return Ok(FollowUp::Map),
        Id::ArtifactCreate
        | Id::ArtifactWrite
        | Id::ArtifactSeal
        | Id::ArtifactAdopt
        | Id::ArtifactRead
        | Id::ArtifactStat => return Ok(FollowUp::Artifact),
        Id::Debug => return debug::run(cx, argv, w),
        Id::LatencyDoctor => diagnostics::latency_doctor(cx, w),
        Id::LatencyGraph => diagnostics::graph(cx, argv, w)?,
        Id::LatencyHistogram => diagnostics::histogram(cx, argv, w),
        Id::LatencyHistory => diagnostics::history(cx, argv, w),
        Id::LatencyLatest => diagnostics::latest(cx, w),
        Id::LatencyReset => diagnostics::reset(cx, argv, w),
        Id::FtCursor => ft_cursor::cursor(cx, argv, w)?,
        Id::ModuleList => diagnostics::modules(w),
        Id::ModuleLoad | Id::ModuleLoadEx | Id::ModuleUnload => {
            return Err(diagnostics::no_modules());
        }
        Id::Save => return persistence::save(argv, Save::Foreground),
        Id::BgSave => return persistence::save(argv, Save::Background),
        Id::BgRewriteAof => {
            let message = "Background append only file rewriting scheduled";
            return persistence::save(argv, Save::LogOnly(message));
        }
        Id::ReplicaOf | Id::SlaveOf => persistence::replica_of(cx, argv, w)?,
        Id::Failover => return persistence::failover(cx, argv),
        Id::Sync if !cx.session.is_replica => return Ok(FollowUp::Sync),
        Id::Sync | Id::PSync => return Err(persistence::refuse_replica(cx)),
        Id::ReplConf => persistence::repl_conf(cx, argv, w)?,
        // A no-op: migrations never need ASK redirects.
        Id::Asking if cx.session.is_direct => w.ok(),
        Id::Asking => return Err(replication::no_cluster()),
        _ if spec.parent == Some(Id::Cluster) => cluster::answer(cx, spec, argv, w)?,
        Id::ScriptDebug => debug::script_debug(argv, w)?,
        _ => {
            let (names, is_direct) = (cx.client.names(), cx.session.is_direct);
            let (user, tenant) = (Some(&*cx.session.user), cx.session.tenant());
            let caller = scriptable::Caller { shared: cx.shared, names, is_direct, user, tenant };
            if !scriptable::answer(&caller, spec, argv, w)? {
                w.error_text("ERR this command is not answered by the server");
            }
        }
    }
    Ok(FollowUp::Continue)
}

/// Whether a command replies with push messages, which CLIENT REPLY does not suppress.
pub(super) fn answers_by_message(command: CommandId) -> bool {
    use CommandId as Id;
    matches!(
        command,
        Id::Subscribe
            | Id::PSubscribe
            | Id::SSubscribe
            | Id::Unsubscribe
            | Id::PUnsubscribe
            | Id::SUnsubscribe
    )
}

/// Returns the error for a command that can be queued but not executed in a transaction.
pub(super) fn refusal_in_transaction(command: CommandId) -> Option<&'static str> {
    match command {
        CommandId::Monitor => Some("ERR MONITOR isn't allowed for DENY BLOCKING client"),
        CommandId::Migrate => Some("ERR MIGRATE isn't allowed in a transaction: send it by itself"),
        CommandId::SSubscribe => Some("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"),
        _ => None,
    }
}

/// Whether a RESP2 client may send the command in subscribed mode.
pub(super) fn is_for_subscribers(command: CommandId) -> bool {
    let others = matches!(command, CommandId::Ping | CommandId::Quit | CommandId::Reset);
    others || answers_by_message(command)
}

/// The error for a command that is not allowed in subscribed mode.
pub(super) fn not_for_subscribers(name: &str) -> WireError {
    WireError::Custom(format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
         allowed in this context"
    ))
}

/// Converts an argument to text for an error message.
fn lossy(arg: &[u8]) -> String {
    String::from_utf8_lossy(arg).into_owned()
}
