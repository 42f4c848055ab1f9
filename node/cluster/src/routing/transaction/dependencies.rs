//! Finds the commands that pass on data which their own transaction has written.
//!
//! Shards execute nothing before the commit. The node therefore predicts those inputs, by running
//! the earlier writes on [copies](super::copies) of their keys.

use std::collections::BTreeSet;

use cairn_protocol::WireError;
use cairn_protocol::command::keys::keys_and_flags;
use cairn_protocol::command::spec::{KeyFlags, Space};
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::op::OpRef;
use cairn_protocol::transaction::for_each_command;

use super::data_flow::inputs;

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

/// Whether a command may write any key. A script can reach more keys than it declares.
fn is_writing_script(op: &OpRef<'_>) -> bool {
    use CommandId::{EvalRo, EvalShaRo, FCallRo};
    let mut writes = false;
    if op.command.spec().answered_by == AnsweredBy::Script {
        for_each_command(op, &mut |op| {
            writes |= !matches!(op.command, EvalRo | EvalShaRo | FCallRo)
        });
    }
    writes
}

/// Returns the keys that a command other than a script may write.
fn written_keys<'a>(op: &OpRef<'a>) -> impl Iterator<Item = Key<'a>> + use<'a> {
    let (spec, db, argv) = (op.command.spec(), op.db, op.argv());
    let writes = !matches!(spec.answered_by, AnsweredBy::Read | AnsweredBy::Script);
    // XREADGROUP declares its keys as read-only.
    let is_written =
        move |flags: KeyFlags| !flags.contains(KeyFlags::RO) || spec.space == Space::Groups;
    let written = keys_and_flags(spec, argv).filter(move |(_, flags)| writes && is_written(*flags));
    written.filter_map(move |(at, _)| Some((db, argv.get(at)?)))
}

/// Whether a write has the same effect on a copy of its keys. The patterns of SORT read other keys.
fn is_predictable(spec: &Spec) -> bool {
    !matches!(spec.id, CommandId::Sort | CommandId::XReadGroup)
        && !spec.tips.contains(&"nondeterministic_output")
}

/// Whether a write replaces its keys, whatever they held.
fn overwrites(op: &OpRef<'_>) -> bool {
    match op.command {
        CommandId::Del | CommandId::Unlink => true,
        // With other arguments, these can fail or keep something.
        CommandId::Set => op.argv().len() == 3,
        CommandId::MSet => !op.argv().len().is_multiple_of(2),
        _ => false,
    }
}

impl<'a> Dependencies<'a> {
    /// Analyzes a transaction. Each command comes with whether it passes data between shards.
    ///
    /// # Errors
    /// The error for the client, if such a command may depend on an unpredictable write.
    pub(super) fn find(commands: &[(OpRef<'a>, bool)]) -> Result<Dependencies<'a>, WireError> {
        let end = commands.iter().rposition(|it| it.1).map_or(0, |last| last + 1);
        let (mut found, mut written) = (Dependencies::default(), BTreeSet::new());
        for (at, (op, passes_data)) in commands[..end].iter().enumerate() {
            if is_writing_script(op) {
                return Err(unpredictable_error("a script may have"));
            }
            if *passes_data && inputs(op).any(|key| written.contains(&(op.db, key))) {
                found.readers.insert(at);
            }
            written.extend(written_keys(op));
        }
        let end = found.readers.last().map_or(0, |last| last + 1);
        for (at, (op, _)) in commands[..end].iter().enumerate().rev() {
            let spec = op.command.spec();
            let is_writer = written_keys(op).any(|key| found.keys.contains(&key));
            if is_writer && !is_predictable(spec) {
                return Err(unpredictable_error(&format!(
                    "{} has",
                    spec.name.to_ascii_uppercase()
                )));
            }
            found.writers.extend(is_writer.then_some(at));
            if is_writer && overwrites(op) {
                written_keys(op).for_each(|key| _ = found.keys.remove(&key));
            } else if is_writer || found.readers.contains(&at) {
                found.keys.extend(inputs(op).map(|key| (op.db, key)));
            }
        }
        Ok(found)
    }
}

fn unpredictable_error(writer: &str) -> WireError {
    WireError::Custom(format!(
        "CROSSSLOT a command across slots cannot use a key that {writer} written in the same \
         transaction: give its keys a common {{tag}}, or send it after EXEC"
    ))
}
