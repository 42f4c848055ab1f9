//! The keys that a batch's scripts read, for client-side caching. Scripts run on the leader, which
//! reports these keys if the client is on another node.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_protocol::command::Spec;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::resp::Argv;
use parking_lot::Mutex;

/// Maximum size of a report. Without one, the client's whole cache is invalidated.
const REPORT_BYTES_MAX: usize = 256 << 10;

/// Tracks the reads of one batch's scripts for a local client.
pub trait ReadTracker: Send + Sync {
    /// Tracks the keys that a local script is about to read.
    fn track(&self, spec: &'static Spec, argv: Argv<'_>);
    /// Tracks a key that a script has read on another node, and that may have changed since.
    fn track_late(&self, key: &[u8]);
    /// Records whether the reads behind the batch's replies are all tracked. At first they are not.
    fn set_complete(&self, is_complete: bool);
}

/// Receives the reads of a batch's scripts.
pub enum ReadHook {
    /// The client is on this node.
    Tracker(Arc<dyn ReadTracker>),
    /// The client's node has asked for a report.
    Report(Box<Mutex<Report>>),
}

/// The keys that scripts have read for another node's client.
#[derive(Default)]
pub struct Report {
    /// False if the replies come from a deduplication record.
    has_run: bool,
    keys: BTreeSet<Box<[u8]>>,
    len_bytes: usize,
}

impl std::fmt::Debug for ReadHook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReadHook")
    }
}

impl ReadHook {
    /// Records that a script runs here, or that the batch is rejected without running.
    pub(super) fn mark_complete(&self) {
        match self {
            ReadHook::Tracker(tracker) => tracker.set_complete(true),
            ReadHook::Report(report) => report.lock().has_run = true,
        }
    }

    /// Records a command that a script is about to run.
    pub(super) fn note(&self, spec: &'static Spec, argv: Argv<'_>) {
        let mut report = match self {
            ReadHook::Tracker(tracker) => return tracker.track(spec, argv),
            ReadHook::Report(report) => report.lock(),
        };
        for position in keys_of(spec, argv) {
            if report.len_bytes <= REPORT_BYTES_MAX && report.keys.insert(argv[position].into()) {
                report.len_bytes += size_of::<u32>() + argv[position].len();
            }
        }
    }

    /// Returns the encoded report, if it is complete.
    pub(super) fn encode_report(&self) -> Option<Vec<u8>> {
        let ReadHook::Report(report) = self else { return None };
        let Report { has_run, keys, len_bytes } = &*report.lock();
        (*has_run && *len_bytes <= REPORT_BYTES_MAX).then(|| {
            let lengths = std::iter::once(keys.len()).chain(keys.iter().map(|key| key.len()));
            let lengths = lengths.flat_map(|len| (len as u32).to_le_bytes());
            lengths.chain(keys.iter().flat_map(|key| key.iter().copied())).collect()
        })
    }

    /// Tracks the keys that the leader has reported; `None` if its answer had no report.
    pub(super) fn take_report(&self, keys: Option<Vec<&[u8]>>) {
        if let ReadHook::Tracker(tracker) = self {
            tracker.set_complete(keys.is_some());
            keys.into_iter().flatten().for_each(|key| tracker.track_late(key));
        }
    }
}
