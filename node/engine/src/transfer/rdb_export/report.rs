//! The servers that load an exported file, what the file needs from them, and what it omits.

use crate::values::rdb::Target;

/// The server that will load the file. Each variant covers the releases up to the next.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Server {
    /// Redis 7.0 and Valkey 7.2, which have no field TTLs.
    Older,
    /// Redis 7.4.
    Redis74,
    /// Redis 8.8.
    #[default]
    Redis88,
    /// Valkey 9.0.
    Valkey90,
    /// Valkey 9.1.
    Valkey91,
}

impl Server {
    /// All servers.
    pub const ALL: [Server; 5] =
        [Server::Redis88, Server::Redis74, Server::Valkey91, Server::Valkey90, Server::Older];

    /// Returns the name that options use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Server::Older => "older",
            Server::Redis74 => "redis-7.4",
            Server::Redis88 => "redis-8.8",
            Server::Valkey90 => "valkey-9.0",
            Server::Valkey91 => "valkey-9.1",
        }
    }

    /// Parses a [name](Server::name).
    #[must_use]
    pub fn named(name: &str) -> Option<Server> {
        Server::ALL.into_iter().find(|server| server.name() == name)
    }

    pub(super) const fn is_valkey(self) -> bool {
        matches!(self, Server::Valkey90 | Server::Valkey91)
    }

    pub(super) const fn stream_encoding(self) -> Target {
        match self {
            Server::Redis88 => Target::Redis,
            Server::Valkey91 => Target::Valkey,
            Server::Older | Server::Redis74 | Server::Valkey90 => Target::Older,
        }
    }
}

/// Statistics of an export.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExportStats {
    /// The server that the file was written for.
    pub server: Server,
    /// Keys exported, across all databases.
    pub keys: u64,
    /// Function libraries exported.
    pub libraries: u64,
    /// Tenants' function libraries, which only Cairn loads.
    pub tenant_libraries: u64,
    /// Whether the file has a format for hash field TTLs.
    pub has_field_ttls: bool,
    /// JSON documents, which need a module.
    pub documents: u64,
    /// Vector sets, which need Redis 8.
    pub vector_sets: u64,
    /// Suggestion dictionaries, which need RediSearch.
    pub suggestions: u64,
    /// Streams in an encoding that is specific to the server.
    pub specific_streams: u64,
    /// The minimum `databases` setting needed to load the file.
    pub databases: u64,
    /// A description of each renumbered database, with its number in the file.
    pub renumbered: Vec<(String, u64)>,
    /// What the file lacks.
    pub omitted: Omitted,
}

/// Counts the data that the server cannot hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Omitted {
    /// Artifacts.
    pub artifacts: u64,
    /// Keys of types that Valkey lacks.
    pub redis_only_keys: u64,
    /// Hashes exported without their field TTLs.
    pub field_ttls: u64,
    /// Streams exported without some of their `IDMP` or `XNACK` state.
    pub stream_states: u64,
    /// Index definitions.
    pub indexes: u64,
    /// Database snapshots and branches.
    pub history: u64,
    /// Databases exported without their TTL.
    pub database_ttls: u64,
}

impl Omitted {
    /// Whether keys or their expiry times are missing, rather than only state that accompanies them.
    #[must_use]
    pub const fn affects_keys(&self) -> bool {
        self.artifacts + self.redis_only_keys + self.field_ttls > 0
    }

    /// Describes each kind of omission.
    #[must_use]
    pub fn list(&self) -> Vec<String> {
        let kinds = [
            (self.artifacts, "artifacts"),
            (self.redis_only_keys, "vector sets or suggestion dictionaries"),
            (self.field_ttls, "hashes' field TTLs"),
            (self.stream_states, "streams' IDMP or XNACK state"),
            (self.indexes, "indexes"),
            (self.history, "snapshots or branches of databases"),
            (self.database_ttls, "databases' TTLs"),
        ];
        let found = kinds.into_iter().filter(|(count, _)| *count > 0);
        found.map(|(count, what)| format!("{count} {what}")).collect()
    }
}

impl ExportStats {
    /// Returns the major and minor version of the first release that loads the file.
    #[must_use]
    pub fn min_version(&self) -> [u32; 2] {
        let has_specific_streams = self.specific_streams > 0;
        match self.server {
            Server::Valkey91 if has_specific_streams => [9, 1],
            Server::Valkey90 | Server::Valkey91 if self.has_field_ttls => [9, 0],
            Server::Valkey90 | Server::Valkey91 => [7, 2],
            Server::Redis88 if has_specific_streams => [8, 8],
            _ if self.vector_sets > 0 => [8, 0],
            _ if self.has_field_ttls => [7, 4],
            _ => [7, 0],
        }
    }

    /// Describes the servers that load the file.
    #[must_use]
    pub fn requirements(&self) -> String {
        let [major, minor] = self.min_version();
        let mut text = match (self.server.is_valkey(), [major, minor]) {
            (true, _) => format!("Valkey {major}.{minor} or later"),
            (false, [7, 0]) => "Redis 7.0 or later, or Valkey".to_owned(),
            (false, _) => format!("Redis {major}.{minor} or later (not Valkey)"),
        };
        if self.specific_streams > 0 && self.server.stream_encoding() == Target::Older {
            text += ", before Redis 8.8 and Valkey 9.1, which crash on some of its streams";
        }
        for (is_needed, what) in [
            (self.documents > 0, "a JSON module".to_owned()),
            (self.suggestions > 0, "RediSearch".to_owned()),
            (
                self.databases > cairn_protocol::database::CLASSIC,
                format!("`databases {}`", self.databases),
            ),
        ] {
            if is_needed {
                text += &format!(", with {what}");
            }
        }
        text
    }
}
