//! Time and reply size limits for a tenant's commands. Applying the log never depends on them.

use std::sync::OnceLock;

use cairn_protocol::WireError;
use cairn_protocol::fuel::LimitExceeded;
use cairn_store::{Db, View};

use crate::keyspace::admission::limit_of;
use crate::keyspace::database_names::name_of;

/// Lower bound of the reply limit, which is otherwise twice the tenant's memory quota.
const REPLY_BYTES_MIN: u64 = 8 << 20;

/// The settings of a tenant's user that the shard enforces.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimeRules {
    /// Time limit per script or write; 0 is unlimited.
    pub time_limit_ms: u64,
    /// CPU time per second; 0 is unlimited.
    pub cpu_ms: u64,
    /// The tenant is suspended or deleted.
    pub is_suspended: bool,
}

/// Looks up a tenant's settings by name. A deleted tenant's name is empty.
type RulesLookup = Box<dyn Fn(&[u8]) -> TimeRules + Send + Sync>;

/// Resolves tenants' time limits, which are stored in their user records.
#[derive(Default)]
pub struct TimeLimits(OnceLock<RulesLookup>);

impl TimeLimits {
    /// Installs the lookup function. Only the first call takes effect.
    pub fn set_lookup(&self, find: RulesLookup) {
        let _ = self.0.set(find);
    }

    /// Returns a tenant's settings. The caller must not hold an engine lock.
    pub fn of(&self, name: &[u8]) -> TimeRules {
        self.0.get().map(|find| find(name)).unwrap_or_default()
    }
}

/// The limits of one tenant's commands.
#[derive(Clone, Debug)]
pub struct CommandLimits {
    /// The tenant's name.
    pub name: Vec<u8>,
    /// Execution time limit, or 0 for none.
    pub time_limit_ms: u64,
    /// Size limit for replies and for the operations a script generates.
    pub reply_bytes: usize,
}

impl CommandLimits {
    /// Returns the limits stored in the pool for a tenant's database. Corruption is left for the
    /// command to report.
    pub fn of(view: &View<'_>, db: Db) -> CommandLimits {
        let name = name_of(view, db).unwrap_or_default().unwrap_or_default();
        let limit_bytes = limit_of(view, db).unwrap_or_default().map_or(u64::MAX, |it| it.0);
        CommandLimits {
            name: name.get(1..).unwrap_or_default().to_vec(),
            time_limit_ms: 0,
            reply_bytes: limit_bytes.saturating_mul(2).max(REPLY_BYTES_MIN) as usize,
        }
    }

    /// Adds the time limit. The caller must not hold an engine lock.
    #[must_use]
    pub fn with_time_limit(self, limits: &TimeLimits) -> CommandLimits {
        CommandLimits { time_limit_ms: limits.of(&self.name).time_limit_ms, ..self }
    }

    /// Returns the error for a command that exceeded a limit.
    pub fn limit_error(&self, cut_off: LimitExceeded) -> WireError {
        WireError::Custom(match cut_off {
            LimitExceeded::Time => format!(
                "TIMELIMIT the request exceeded the tenant's limit of {} ms and had no effect: \
                 split the work, or have the limit raised (CAIRN.TENANT SET)",
                self.time_limit_ms
            ),
            LimitExceeded::Bytes => format!(
                "OOM the request's reply or writes exceeded the tenant's limit of {} bytes, so \
                 it had no effect: split the work",
                self.reply_bytes
            ),
        })
    }
}
