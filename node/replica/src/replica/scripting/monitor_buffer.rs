//! Buffers the commands that scripts call, for MONITOR. An interrupted script runs again, so its
//! commands are emitted only when it finishes.

use cairn_protocol::command::Spec;
use cairn_protocol::op::{OpRef, encode_op, operations};
use cairn_protocol::resp::Argv;
use cairn_store::Db;

/// A long-running script's buffer is flushed at this size, since the script may never end.
const FLUSH_BYTES: usize = 1 << 20;

/// Sends one command to the MONITOR clients.
type MonitorSink = Box<dyn Fn(&OpRef<'_>)>;

/// Returns a [`MonitorSink`] if there are MONITOR clients.
pub type Monitor = Box<dyn Fn() -> Option<MonitorSink> + Send + Sync>;

/// The buffered commands of one speculation.
pub(crate) struct Trace {
    show: Option<MonitorSink>,
    ops: Vec<u8>,
}

impl Trace {
    pub(super) fn new(monitor: Option<&Monitor>) -> Trace {
        Trace { show: monitor.and_then(|monitor| monitor()), ops: Vec::new() }
    }

    pub(super) fn add(&mut self, (spec, db, argv): (&'static Spec, Db, Argv<'_>)) {
        if self.show.is_some() {
            encode_op(&mut self.ops, spec.id, db.0, argv);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.ops.len() >= FLUSH_BYTES
    }

    pub(crate) fn flush(&mut self) {
        if let Some(show) = &self.show {
            super::without_fuel_limit(|| operations(&self.ops).flatten().for_each(|op| show(&op)));
            self.ops.clear();
        }
    }
}
