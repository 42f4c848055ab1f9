//! The values of all options, typed.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use cairn_engine::{Eviction, EvictionPolicy};
use cairn_protocol::command::CommandId;

use super::inert::KeptValues;
use super::notify::Notify;
use super::options::OPTIONS;
use super::password_hint::PasswordHint;
use super::redis::{Directive, Needless};
use super::redis_files::RedisFiles;
use super::slot_stats::SlotMetrics;
use super::values::{bind_text, integer, text_value};
use crate::ops::telemetry::LogLevel;

/// The least memory that a pool is any use with, in bytes.
pub const MEMORY_MIN: u64 = 16 << 20;

/// Where it listens unless told otherwise. For some clients `localhost` is the second first.
pub(super) const DEFAULT_BIND: &str = "127.0.0.1 -::1";

/// Added to `--port` for the port of the peers.
pub const PEER_PORT_OFFSET: u16 = 10_000;

/// Added to `--port` for HTTP.
pub const HTTP_PORT_OFFSET: u16 = 2000;

/// How far the direct port is above the clients' when it is not given.
pub const DIRECT_PORT_OFFSET: u16 = 1000;

/// The options of the Sentinel port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sentinel {
    /// The port.
    pub port: DerivedPort,
    /// The name by which clients ask for the master.
    pub master_name: String,
    /// Empty for none.
    pub password: String,
    /// The file that holds the password.
    pub password_file: Option<PathBuf>,
    /// Where clients reach the port; empty for the host of the data port.
    pub advertise: String,
}

/// A port that follows from the clients'.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DerivedPort {
    /// So far above the clients', if nobody else is there.
    #[default]
    Auto,
    /// None.
    Off,
    /// This one, or the node does not start; 0 lets the system choose.
    Given(u16),
}

impl DerivedPort {
    /// Reads `auto`, `no` or a port.
    pub(super) fn parse(text: &str) -> Result<DerivedPort, String> {
        Ok(match text_value(text) {
            "auto" => DerivedPort::Auto,
            "no" => DerivedPort::Off,
            text => DerivedPort::Given(integer(text, 0, 65535)?),
        })
    }
}

impl fmt::Display for DerivedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DerivedPort::Auto => f.write_str("auto"),
            DerivedPort::Off => f.write_str("no"),
            DerivedPort::Given(port) => port.fmt(f),
        }
    }
}

/// When a write counts as durable on file media.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// After the sync of the log returned.
    Always,
    /// At once; the log is synced each second.
    EverySec,
}

impl Durability {
    /// The name used by the option and by INFO.
    pub fn name(self) -> &'static str {
        match self {
            Durability::Always => "always",
            Durability::EverySec => "everysec",
        }
    }
}

/// How a leader makes sure that it still leads when it answers a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    /// By a lease.
    #[default]
    Lease,
    /// By asking a majority.
    Index,
}

impl Reads {
    /// The name used by the option.
    pub fn name(self) -> &'static str {
        match self {
            Reads::Lease => "lease",
            Reads::Index => "index",
        }
    }
}

/// What a node that does not lead calls itself before clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AnnounceRole {
    /// A replica.
    #[default]
    Auto,
    /// A master, as the leader does.
    Master,
}

impl AnnounceRole {
    /// The names used by the option.
    pub const NAMES: [(&'static str, AnnounceRole); 2] =
        [("auto", AnnounceRole::Auto), ("master", AnnounceRole::Master)];
}

/// Whether clients prove themselves with a certificate where TLS is spoken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AuthClients {
    /// Whoever has none is refused.
    #[default]
    Yes,
    /// Nobody is asked for one.
    No,
    /// Who has one must have a good one.
    Optional,
}

impl AuthClients {
    /// All of them with their names.
    pub const NAMES: [(&'static str, AuthClients); 3] =
        [("yes", AuthClients::Yes), ("no", AuthClients::No), ("optional", AuthClients::Optional)];

    /// The name used by the option.
    pub fn name(self) -> &'static str {
        let named = Self::NAMES.iter().find(|(_, value)| *value == self);
        named.map_or("yes", |(name, _)| name)
    }
}

/// The clients that may send DEBUG.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DebugClients {
    /// All.
    #[default]
    All,
    /// None.
    Nobody,
    /// Those on this machine.
    Local,
}

impl DebugClients {
    /// The names used by the option, in the order of the variants.
    pub const NAMES: [(&'static str, DebugClients); 3] =
        [("yes", DebugClients::All), ("no", DebugClients::Nobody), ("local", DebugClients::Local)];
}

/// TLS for clients: the options whose names begin with `tls-`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)] // As in [`Settings`].
pub struct TlsSettings {
    /// 0 where no TLS is spoken.
    pub port: u16,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub key_file_pass: String,
    pub ca_cert_file: Option<PathBuf>,
    pub ca_cert_dir: Option<PathBuf>,
    pub auth_clients: AuthClients,
    /// As it was given; empty for all that there are. So are the lists of ciphers.
    pub protocols: String,
    pub ciphers: String,
    pub ciphersuites: String,
    pub prefer_server_ciphers: bool,
    pub session_caching: bool,
    pub session_cache_size: usize,
    pub session_cache_timeout_seconds: u64,
}

/// How many bytes of replies may wait for a client that does not read them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimit {
    /// Closed at once above this; 0 means no limit.
    pub hard_bytes: u64,
    /// Closed when above this for `soft_seconds`; 0 means no limit.
    pub soft_bytes: u64,
    /// How long the soft limit may be exceeded.
    pub soft_seconds: u64,
}

/// The same for each class of clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimits {
    /// Those that subscribe to nothing.
    pub normal: OutputLimit,
    /// Kept, and without effect: replicas are no clients.
    pub replica: OutputLimit,
    /// Those that subscribe to something.
    pub pubsub: OutputLimit,
}

/// A limit of the connections' memory; 0 is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientMemory {
    /// So many bytes.
    Bytes(u64),
    /// A share of `maxmemory`.
    Percent(u64),
}

/// One value for each option. Built only from the rows' defaults, then changed row by row.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)] // Each field is the option of the same name; the row documents it.
pub struct Settings {
    /// Where those come from that were not given otherwise: `--config`.
    pub config_file: Option<PathBuf>,
    pub dir: PathBuf,
    /// A devdax device.
    pub pool: Option<PathBuf>,
    pub artifacts_bytes: Option<u64>,
    pub artifacts_cold: Vec<PathBuf>,
    /// Bytes; None until the composition root has asked the machine.
    pub memory: Option<u64>,
    /// Memory for the pages of pools on a disk; None: all that the machine or the container has.
    pub page_cache_bytes: Option<u64>,
    pub shards: usize,
    pub replicas: u16,
    pub zone: String,
    pub maxmemory_policy: EvictionPolicy,
    pub maxmemory_samples: usize,
    pub durability: Durability,
    pub epoch_ms: Option<u64>,
    pub epoch_ops: Option<u64>,
    /// Scrubbing, in MiB a second.
    pub scrub_mib: u64,
    pub databases: u64,
    pub approximate_vectors: bool,
    pub redis_files: RedisFiles,
    /// Empty for a node that has only its Unix socket.
    pub bind: Vec<IpAddr>,
    /// Those of them that are left out where this machine does not have them.
    pub bind_if_there: Vec<IpAddr>,
    pub port: u16,
    pub direct_port: DerivedPort,
    pub http_port: DerivedPort,
    pub http_bind: Vec<IpAddr>,
    pub http_bind_if_there: Vec<IpAddr>,
    /// None: only for callers who could use the client port.
    pub http_data: Option<bool>,
    pub tls: TlsSettings,
    /// None: beside the data. An empty path: no socket.
    pub unixsocket: Option<PathBuf>,
    pub unixsocketperm: u32,
    pub tcp_backlog: u32,
    pub tcp_keepalive_seconds: u64,
    pub timeout_seconds: u64,
    pub maxclients: u64,
    pub io_threads: Option<usize>,
    /// HOST:PORT each.
    pub join: Vec<String>,
    pub expect: u32,
    pub advertise: String,
    pub client_advertise: String,
    pub direct_advertise: String,
    /// The port for clients of Redis Sentinel.
    pub sentinel: Sentinel,
    /// Whether a node that stops names another one to its clients.
    pub names_moving_endpoint: bool,
    pub peer_port: u16,
    pub cluster_secret: String,
    pub cluster_secret_file: Option<PathBuf>,
    pub peer_ca: Option<PathBuf>,
    pub peer_cert: Option<PathBuf>,
    pub peer_key: Option<PathBuf>,
    pub reads: Reads,
    pub announce_role: AnnounceRole,
    /// The longest round trip between two nodes.
    pub peer_rtt_ms: u64,
    pub log_keep_bytes: u64,
    pub requirepass: String,
    pub requirepass_file: Option<PathBuf>,
    /// A sign that a password was meant to be set.
    pub password_hint: Option<PasswordHint>,
    pub allows_unauthenticated: bool,
    pub debug_clients: DebugClients,
    /// The commands that `rename-command NAME ""` forbids to all users.
    pub disabled_commands: Vec<CommandId>,
    pub protected_mode: bool,
    pub aclfile: Option<PathBuf>,
    /// The `user` lines of a redis.conf.
    pub users: Vec<Directive>,
    pub acllog_max_len: usize,
    /// New users may use all channels unless their rules say otherwise.
    pub users_hear_all: bool,
    pub query_buffer_limit: u64,
    /// The memory that all connections may hold together.
    pub maxmemory_clients: ClientMemory,
    pub output_limits: OutputLimits,
    pub output_stall_seconds: u64,
    pub proto_max_bulk_len: u64,
    pub notify: Notify,
    pub tracking_keys_max: u64,
    pub log_level: LogLevel,
    pub slowlog_slower_than_us: i64,
    pub slowlog_max_len: usize,
    /// Requests and replies of so many bytes are kept; `u64::MAX`: none.
    pub request_larger_than: u64,
    pub large_request_max_len: usize,
    pub reply_larger_than: u64,
    pub large_reply_max_len: usize,
    pub slot_metrics: SlotMetrics,
    pub latency_threshold_ms: u64,
    pub busy_reply_threshold_ms: u64,
    /// What CONFIG SET has set without effect.
    pub kept: KeptValues,
    /// Redis's directives that were given, and have no effect.
    pub needless: Needless,
}

impl Settings {
    /// Every option at its default.
    pub fn defaults() -> Settings {
        let mut settings = Settings::blank();
        for row in OPTIONS {
            let accepted = (row.set)(&mut settings, row.default);
            debug_assert!(accepted.is_ok(), "the default of --{} does not parse", row.name);
        }
        settings
    }

    /// Whether it listens at the addresses that nobody has chosen. Of these it goes without ::1 where another server
    /// has that: 127.0.0.1 alone is what clients were always promised.
    pub fn binds_by_default(&self) -> bool {
        bind_text(&self.bind, &self.bind_if_there) == DEFAULT_BIND
    }

    /// Whether an `aclfile` or a redis.conf says who the users are.
    pub fn names_users(&self) -> bool {
        self.aclfile.is_some() || !self.users.is_empty()
    }

    /// How keys are chosen that go when memory is full.
    pub fn eviction(&self) -> Eviction {
        Eviction { policy: self.maxmemory_policy, samples: self.maxmemory_samples }
    }

    /// Whether there is a port without TLS: `--port 0` means none beside one with TLS, and any that is
    /// free where it is the only one.
    pub fn has_plain_port(&self) -> bool {
        self.port > 0 || self.tls.port == 0
    }

    /// The port that clients are told of, from which that of the peers follows.
    pub fn client_port(&self) -> u16 {
        if self.has_plain_port() { self.port } else { self.tls.port }
    }

    /// Something for the rows to write their defaults into; never seen outside.
    fn blank() -> Settings {
        Settings {
            config_file: None,
            dir: PathBuf::new(),
            pool: None,
            artifacts_bytes: None,
            artifacts_cold: Vec::new(),
            memory: None,
            page_cache_bytes: None,
            shards: 1,
            replicas: 3,
            zone: String::new(),
            maxmemory_policy: EvictionPolicy::NoEviction,
            maxmemory_samples: 1,
            durability: Durability::Always,
            epoch_ms: None,
            epoch_ops: None,
            scrub_mib: 200,
            databases: 16,
            approximate_vectors: false,
            redis_files: RedisFiles::default(),
            bind: Vec::new(),
            bind_if_there: Vec::new(),
            port: 0,
            direct_port: DerivedPort::default(),
            http_port: DerivedPort::default(),
            http_bind: Vec::new(),
            http_bind_if_there: Vec::new(),
            http_data: None,
            tls: TlsSettings::default(),
            unixsocket: None,
            unixsocketperm: 0,
            tcp_backlog: 0,
            tcp_keepalive_seconds: 0,
            timeout_seconds: 0,
            maxclients: 0,
            io_threads: None,
            join: Vec::new(),
            expect: 0,
            advertise: String::new(),
            client_advertise: String::new(),
            direct_advertise: String::new(),
            sentinel: Sentinel::default(),
            names_moving_endpoint: true,
            peer_port: 0,
            cluster_secret: String::new(),
            cluster_secret_file: None,
            peer_ca: None,
            peer_cert: None,
            peer_key: None,
            reads: Reads::default(),
            announce_role: AnnounceRole::default(),
            peer_rtt_ms: 100,
            log_keep_bytes: 0,
            requirepass: String::new(),
            requirepass_file: None,
            password_hint: None,
            allows_unauthenticated: false,
            debug_clients: DebugClients::default(),
            disabled_commands: Vec::new(),
            aclfile: None,
            users: Vec::new(),
            acllog_max_len: 0,
            users_hear_all: false,
            protected_mode: true,
            query_buffer_limit: 0,
            maxmemory_clients: ClientMemory::Bytes(0),
            output_limits: OutputLimits::default(),
            output_stall_seconds: 0,
            proto_max_bulk_len: 0,
            notify: Notify::default(),
            tracking_keys_max: 0,
            log_level: LogLevel::Notice,
            slowlog_slower_than_us: 0,
            slowlog_max_len: 0,
            request_larger_than: 0,
            large_request_max_len: 0,
            reply_larger_than: 0,
            large_reply_max_len: 0,
            slot_metrics: SlotMetrics::default(),
            latency_threshold_ms: 0,
            busy_reply_threshold_ms: 0,
            kept: KeptValues::default(),
            needless: Needless::new(),
        }
    }
}
