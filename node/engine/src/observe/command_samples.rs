//! Samples what a connection cannot tell from a command. A cluster learns key groups from the keys of
//! scripts, and whether sharding would break anything from their keyless calls and from large copies.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_protocol::command::Spec;
use cairn_protocol::command::keys::{copied_keys, keys_of};
use cairn_protocol::database::CLASSIC;
use cairn_protocol::op::{OpRef, encode_op, operations};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot::slot_of;
use cairn_protocol::transaction::for_each_command;
use cairn_store::{Db, View};
use parking_lot::Mutex;

/// Maximum total size of the values that a command fetches from several shards.
pub(crate) const EXPORT_BYTES_MAX: u64 = 16 << 20;
/// Number of scripts sampled after each [`CommandSamples::take`].
const SCRIPTS_MAX: usize = 32;
/// Number of keys recorded for one script.
const KEYS_MAX: usize = 64;
/// Longer keys are left out.
const KEY_BYTES_MAX: usize = 1024;

/// The keys of one script, with their databases.
pub type ScriptKeys = Vec<(u64, Vec<u8>)>;

/// The database, with one number for all above 15, the command, and whether its keys share a slot.
type SuspectKind = (u64, &'static str, bool);

/// The samples since they were last taken.
#[derive(Debug, Default)]
pub struct CommandSamples {
    wanted: AtomicUsize,
    scripts: Mutex<Vec<ScriptKeys>>,
    /// One operation of each kind.
    suspects: Mutex<BTreeMap<SuspectKind, Vec<u8>>>,
}

impl CommandSamples {
    /// Offers an operation with scripts, and the writes that they have made.
    #[inline]
    pub fn offer(&self, script: &OpRef<'_>, writes: &[u8]) {
        if self.wanted.load(Ordering::Relaxed) > 0 && !writes.is_empty() {
            self.record(script, writes);
        }
    }

    #[cold]
    fn record(&self, script: &OpRef<'_>, writes: &[u8]) {
        let mut keys = Vec::new();
        let mut add = |op: &OpRef<'_>| {
            let named = keys_of(op.command.spec(), op.argv()).filter_map(|at| op.argv().get(at));
            let named = named.filter(|key| key.len() <= KEY_BYTES_MAX);
            keys.extend(named.take(KEYS_MAX - keys.len()).map(|key| (op.db, key.to_vec())));
        };
        for_each_command(script, &mut |op| add(op));
        operations(writes).flatten().take(KEYS_MAX).for_each(|op| add(&op));
        let mut scripts = self.scripts.lock();
        scripts.push(keys);
        self.wanted.store(SCRIPTS_MAX.saturating_sub(scripts.len()), Ordering::Relaxed);
    }

    /// Offers a command that is about to run on `view`.
    #[inline]
    pub fn offer_command(&self, view: &View<'_>, spec: &Spec, db: Db, argv: Argv<'_>) {
        if spec.data_flow.is_some() {
            self.measure_copy(view, &OpRef::new(spec.id, db.0, argv));
        }
    }

    #[inline(never)]
    fn measure_copy(&self, view: &View<'_>, op: &OpRef<'_>) {
        let records = copied_keys(op).filter_map(|key| view.get(Db(op.db), &view.key(key)).ok()?);
        if records.map(|record| record.bytes()).sum::<u64>() > EXPORT_BYTES_MAX {
            self.offer_suspect(op.command.spec(), op.db, op.argv());
        }
    }

    /// Offers a script's call that has no key or names another family, or a command that copies too much.
    #[cold]
    pub(crate) fn offer_suspect(&self, spec: &'static Spec, db: u64, argv: Argv<'_>) {
        let mut suspects = self.suspects.lock();
        let mut slots = keys_of(spec, argv).map(|at| slot_of(&argv[at]));
        let is_one_slot = slots.next().is_some_and(|first| slots.all(|slot| slot == first));
        let op = suspects.entry((db.min(CLASSIC), spec.name, is_one_slot)).or_default();
        if op.is_empty() {
            encode_op(op, spec.id, db, argv);
        }
    }

    /// Returns those operations since they were last taken.
    pub fn take_suspects(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        std::mem::take(&mut *self.suspects.lock()).into_values()
    }

    /// Returns the samples, and asks for new ones.
    pub fn take(&self) -> Vec<ScriptKeys> {
        let mut scripts = self.scripts.lock();
        self.wanted.store(SCRIPTS_MAX, Ordering::Relaxed);
        std::mem::take(&mut scripts)
    }
}
