//! How long one command of a tenant may take, and how much it may answer. No entry of the log depends on that.

use std::sync::OnceLock;

use cairn_protocol::WireError;
use cairn_protocol::fuel::CutOff;
use cairn_store::{Db, View};

use crate::keyspace::admission::limit_of;
use crate::keyspace::names::name_of;

/// A reply may have twice the bytes of its tenant's limit, and so many in any case.
const REPLY_BYTES_MIN: u64 = 8 << 20;

/// The rules of a tenant's user that its shard goes by.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimeRules {
    /// The time of one script or write; 0 is no limit.
    pub time_limit_ms: u64,
    /// Its processor time each second; 0 is no limit.
    pub cpu_ms: u64,
    /// It is suspended or deleted.
    pub is_shut_out: bool,
}

/// Gives those of the tenant with that name. A deleted tenant's name is empty.
type Find = Box<dyn Fn(&[u8]) -> TimeRules + Send + Sync>;

/// Knows the time limits of tenants, which lie in the records of their users.
#[derive(Default)]
pub struct TimeLimits(OnceLock<Find>);

impl TimeLimits {
    /// Has `find` say them; the first one does.
    pub fn find_by(&self, find: Find) {
        let _ = self.0.set(find);
    }

    /// The rules of a tenant. The caller must hold no engine.
    pub fn of(&self, name: &[u8]) -> TimeRules {
        self.0.get().map(|find| find(name)).unwrap_or_default()
    }
}

/// The limits of one tenant's commands.
#[derive(Clone, Debug)]
pub struct Allowance {
    /// The tenant's name.
    pub name: Vec<u8>,
    /// 0 is no limit.
    pub time_limit_ms: u64,
    /// For replies, and for the operations that a script comes to.
    pub reply_bytes: usize,
}

impl Allowance {
    /// That of a tenant's database, as far as the pool has it. Damage is told by the command.
    pub fn of(view: &View<'_>, db: Db) -> Allowance {
        let name = name_of(view, db).unwrap_or_default().unwrap_or_default();
        let limit_bytes = limit_of(view, db).unwrap_or_default().map_or(u64::MAX, |it| it.0);
        Allowance {
            name: name.get(1..).unwrap_or_default().to_vec(),
            time_limit_ms: 0,
            reply_bytes: limit_bytes.saturating_mul(2).max(REPLY_BYTES_MIN) as usize,
        }
    }

    /// The same with its time limit. The caller must hold no engine.
    #[must_use]
    pub fn timed_by(self, limits: &TimeLimits) -> Allowance {
        Allowance { time_limit_ms: limits.of(&self.name).time_limit_ms, ..self }
    }

    /// The reply to a command that was cut off.
    pub fn refusal(&self, cut_off: CutOff) -> WireError {
        WireError::Custom(match cut_off {
            CutOff::Time => format!(
                "TIMELIMIT this needs more than the {} ms that the tenant has for it, and nothing of it was done: \
                 divide the work, or have the limit raised (CAIRN.TENANT SET)",
                self.time_limit_ms
            ),
            CutOff::Bytes => format!(
                "OOM the reply or the writes of this come to more than the {} bytes that the tenant has for them, and \
                 nothing of it was done: divide the work",
                self.reply_bytes
            ),
        })
    }
}
