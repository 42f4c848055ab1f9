//! Reports the slow script or write that is blocking a shard's other writes.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_engine::{CommandLimits, Engine, Risk};
use cairn_host::clock;
use cairn_protocol::command::CommandId;
use cairn_protocol::database;
use cairn_protocol::ids::ShardId;
use cairn_protocol::op::{OpRef, Ops, operations};
use cairn_raft::runtime::Executor;
use cairn_store::Db;
use parking_lot::Mutex;

use crate::capacity::leaf_operations;
use crate::logging_throttle::MessageThrottle;

/// Duration from which work is reported to the operator.
const REPORT_THRESHOLD: Duration = Duration::from_millis(100);

/// A script or write that runs on its own thread.
#[derive(Clone, Debug)]
pub struct LongWork {
    /// The blocked shard.
    pub shard: ShardId,
    /// The tenant, or a script's restricted user; otherwise empty.
    pub user: String,
    /// The command's database.
    pub db: u64,
    /// The command's name.
    pub command: &'static str,
    since: Instant,
}

impl LongWork {
    /// Returns the elapsed time in milliseconds.
    pub fn millis(&self) -> u64 {
        clock::millis(self.since.elapsed())
    }

    /// Whether it has run long enough to report.
    pub fn is_notable(&self) -> bool {
        self.since.elapsed() >= REPORT_THRESHOLD
    }
}

impl fmt::Display for LongWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.command.to_uppercase().replace('|', " "))?;
        match database::tenant(self.db) {
            Some(_) => write!(f, "of tenant {}", self.user)?,
            None if self.user.is_empty() => write!(f, "in database {}", self.db)?,
            None => write!(f, "of user {} in database {}", self.user, self.db)?,
        }
        write!(f, " has held up the writes of shard {} for {} ms", self.shard, self.millis())
    }
}

/// Holds the slow work that is running.
pub struct LongWorkTracker {
    shard: ShardId,
    executor: Arc<Executor>,
    current: Mutex<Option<LongWork>>,
    throttle: MessageThrottle,
}

/// Unwraps a script that runs as a user into the script and that user. Returns other operations
/// unchanged.
pub(super) fn with_user<'a>(op: OpRef<'a>) -> (OpRef<'a>, Option<&'a [u8]>) {
    let inner = op.argv().get(2).filter(|_| op.command == CommandId::InternalAs);
    let script = inner.and_then(|inner| operations(inner).flatten().next());
    script.map_or((op, None), |script| (script, op.argv().get(1)))
}

impl LongWorkTracker {
    pub(super) fn new(shard: ShardId, executor: &Arc<Executor>) -> LongWorkTracker {
        LongWorkTracker {
            shard,
            executor: Arc::clone(executor),
            current: Mutex::default(),
            throttle: MessageThrottle::default(),
        }
    }

    /// Returns the running slow script or write. Never blocks on the engine.
    pub fn current(&self) -> Option<LongWork> {
        self.current.lock().clone()
    }

    /// Records the first client operation that looks slow, or else the first one.
    pub(super) fn begin(&self, engine: &Engine, ops: Ops<'_>) {
        let all = || {
            leaf_operations(ops.clone())
                .map(with_user)
                .filter(|(op, _)| !op.command.spec().is_internal())
        };
        let named = all().find(|(op, _)| Risk::of(op) >= Risk::LONG).or_else(|| all().next());
        *self.current.lock() = named.map(|(op, user)| {
            let tenant = database::tenant(op.db)
                .map(|db| CommandLimits::of(&engine.store().view(), Db(db)).name);
            let user = tenant.as_deref().or(user).unwrap_or_default().escape_ascii().to_string();
            LongWork {
                shard: self.shard,
                user,
                db: op.db,
                command: op.command.spec().name,
                since: clock::now(),
            }
        });
    }

    /// Logs the running slow script or write, rate-limited per database family.
    pub(super) fn log(&self) {
        let is_news = |work: &LongWork| {
            self.throttle.should_log(self.executor.now(), &database::family(work.db).to_string())
        };
        if let Some(work) = self.current().filter(|work| work.is_notable() && is_news(work)) {
            tracing::info!("{work}");
        }
    }

    pub(super) fn end(&self) {
        self.log();
        *self.current.lock() = None;
    }
}
