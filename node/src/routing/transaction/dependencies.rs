//! Finds the commands that pass on data which their own transaction has written.
//!
//! Shards execute nothing before the commit. The node therefore predicts those inputs, by running
//! the earlier writes on [copies](super::copies) of their keys.

use std::collections::BTreeSet;

use cairn_protocol::WireError;
use cairn_protocol::command::keys::keys_and_flags;
use cairn_protocol::command::spec::{KeyFlags, Shards};
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::op::OpRef;
use cairn_protocol::slot::hash_tag;

use super::data_flow::inputs;
use crate::routing::target_shards::for_each_key;

/// A database and a key.
type Key<'a> = (u64, &'a [u8]);

/// Commands are identified by their position in the transaction.
#[derive(Default)]
pub(super) struct Dependencies<'a> {
    /// The commands that read an earlier command's result.
    pub(super) readers: BTreeSet<usize>,
    /// The commands that those results depend on.
    pub(super) writers: BTreeSet<usize>,
    /// The keys to copy.
    pub(super) keys: BTreeSet<Key<'a>>,
}

/// Something that a command may write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Written<'a> {
    Key(Key<'a>),
    /// A script may write all keys with this hash tag.
    Tag(Key<'a>),
}

fn writes<'a>(op: &OpRef<'a>) -> Vec<Written<'a>> {
    let (spec, argv, mut all) = (op.command.spec(), op.argv(), Vec::new());
    match spec.answered_by {
        AnsweredBy::Read => {}
        AnsweredBy::Script => {
            for_each_key(op, &mut |db, key| all.push(Written::Tag((db, hash_tag(key)))))
        }
        _ => {
            let written = keys_and_flags(spec, argv).filter(|(_, it)| !it.contains(KeyFlags::RO));
            all.extend(written.filter_map(|(at, _)| Some(Written::Key((op.db, argv.get(at)?)))));
        }
    }
    all
}

/// Returns the writes that would change a command's inputs.
fn reads<'a>(op: &OpRef<'a>) -> impl Iterator<Item = Written<'a>> + use<'a> {
    let db = op.db;
    inputs(op).flat_map(move |key| [Written::Key((db, key)), Written::Tag((db, hash_tag(key)))])
}

/// Whether a write has the same effect on a copy of its keys. The patterns of SORT read other keys.
fn is_predictable(spec: &Spec) -> bool {
    spec.answered_by != AnsweredBy::Script
        && spec.id != CommandId::Sort
        && !spec.tips.contains(&"nondeterministic_output")
}

impl<'a> Dependencies<'a> {
    /// Analyzes a transaction. Each command comes with whether it passes data between shards.
    ///
    /// # Errors
    /// The error for the client, if such a command depends on an unpredictable write.
    pub(super) fn find(commands: &[(OpRef<'a>, bool)]) -> Result<Dependencies<'a>, WireError> {
        let end = commands.iter().rposition(|it| it.1).map_or(0, |last| last + 1);
        let (mut found, mut written) = (Dependencies::default(), BTreeSet::new());
        for (at, (op, passes_data)) in commands[..end].iter().enumerate() {
            if *passes_data && reads(op).any(|it| written.contains(&it)) {
                found.readers.insert(at);
            }
            written.extend(writes(op));
        }
        let (end, mut needed) = (found.readers.last().map_or(0, |last| last + 1), BTreeSet::new());
        for (at, (op, _)) in commands[..end].iter().enumerate().rev() {
            let spec = op.command.spec();
            let is_writer = writes(op).iter().any(|it| needed.contains(it));
            if is_writer && !is_predictable(spec) {
                return Err(unpredictable_error(spec));
            }
            found.writers.extend(is_writer.then_some(at));
            // The keys of MSET and DEL do not affect each other.
            let is_per_key = matches!(spec.shards, Shards::Split(_)) && spec.data_flow.is_none();
            if found.readers.contains(&at) || is_writer && !is_per_key {
                needed.extend(reads(op));
                found.keys.extend(inputs(op).map(|key| (op.db, key)));
            }
        }
        Ok(found)
    }
}

fn unpredictable_error(spec: &Spec) -> WireError {
    let writer = match spec.answered_by {
        AnsweredBy::Script => "a script".to_owned(),
        _ => spec.name.to_ascii_uppercase(),
    };
    WireError::Custom(format!(
        "CROSSSLOT a command across slots cannot use a key that {writer} has written in the same \
         transaction: give its keys a common {{tag}}, or send it after EXEC"
    ))
}
