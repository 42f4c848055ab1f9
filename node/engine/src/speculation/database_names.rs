//! Resolves database names in a script's commands. A script cannot assign a number to a new name,
//! and sees only the names on its own shard.

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, databases};
use cairn_protocol::resp::Argv;
use cairn_store::{Db, View};

use crate::keyspace::database_names::find;

/// Replaces database names with numbers. None if there is nothing to replace.
pub(super) fn with_numbers(
    view: &View<'_>,
    (home, current): (Option<u64>, Db),
    command: CommandId,
    argv: Argv<'_>,
) -> Result<Option<Vec<Vec<u8>>>, WireError> {
    let found: Vec<_> = databases::names(command, argv)
        .map(|(_, name)| find(view, name, home, current).map(|db| db.0))
        .collect();
    let words = databases::with_numbers(command, argv, &found)?;
    Ok(found.iter().any(Option::is_some).then_some(words))
}
