//! Large arguments, staged ahead of their command.

use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Argv;
use cairn_store::Db;

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;
use crate::values::string;

/// Runs a command with staged arguments, then drops the stages regardless of the outcome.
pub(crate) fn apply_staged(
    cx: &mut WriteContext<'_>,
    op: &OpRef<'_>,
    write: impl FnOnce(&mut WriteContext<'_>, Argv<'_>) -> Outcome,
) -> Outcome {
    let staged = || (0..op.argv().len()).filter(|&i| op.staged(i).is_some());
    let argv = op.argv();
    let mut all_there = true;
    for position in staged() {
        let key = cx.key(&argv[position]);
        all_there &= cx.store.get(Db::STAGE, &key)?.is_some();
    }
    let outcome = if !all_there {
        Err(missing())
    } else if op.command.spec().space.adopts_values() {
        write(cx, argv)
    } else {
        let copies = staged_arguments(cx, op)?;
        let args: Vec<&[u8]> = argv
            .iter()
            .zip(&copies)
            .map(|(given, copy)| copy.as_deref().unwrap_or(given))
            .collect();
        write(cx, Argv::from(&args[..]))
    };
    drop_stages(cx, op)?;
    outcome
}

pub(crate) fn drop_stages(cx: &mut WriteContext<'_>, op: &OpRef<'_>) -> Outcome {
    let argv = op.argv();
    for position in (0..argv.len()).filter(|&i| op.staged(i).is_some()) {
        let key = cx.key(&argv[position]);
        cx.store.remove_record(&key)?;
    }
    Ok(())
}

/// Returns a contiguous copy of each staged argument, and `None` for the others.
fn staged_arguments(cx: &WriteContext<'_>, op: &OpRef<'_>) -> Outcome<Vec<Option<Vec<u8>>>> {
    let argv = op.argv();
    (0..argv.len())
        .map(|position| {
            if op.staged(position).is_none() {
                return Ok(None);
            }
            let key = cx.key(&argv[position]);
            match cx.store.get(Db::STAGE, &key)? {
                Some(record) => Ok(Some(string::bytes(&record)?.into_owned())),
                None => Err(missing()),
            }
        })
        .collect()
}

/// The error for a staged argument that was dropped midway, as after a leader change.
pub const LOST_STAGE: &str =
    "TRYAGAIN a large argument was lost in transit: send the command again";

pub(crate) fn missing() -> Failure {
    Failure::reply(LOST_STAGE)
}
