//! Which slots of database 0 a shard answers for.

use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::slot::SLOTS;

use crate::base::failure::Outcome;
use crate::keyspace::ReadContext;
use crate::keyspace::units::Holding;

/// `_slots`: one string with the first and the last slot of each run, two bytes each.
pub(crate) fn slots(cx: &mut ReadContext<'_>, _: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let own = cx.units.runs().filter(|(run, held)| *held == Holding::Own && run.first.db() == 0);
    let ends = own.flat_map(|(run, _)| [run.first.get(), run.last.get().min(SLOTS - 1)]);
    w.bulk(&ends.flat_map(u16::to_le_bytes).collect::<Vec<u8>>());
    Ok(())
}

/// The first and the last slot of each run in a reply to `_slots`; None for any other reply.
pub fn slots_in(reply: &[u8]) -> Option<Vec<(u16, u16)>> {
    let line = reply.strip_prefix(b"$")?.iter().position(|&byte| byte == b'\n')?;
    let runs = reply.get(line + 2..)?.strip_suffix(b"\r\n")?.chunks_exact(4);
    let slot = |low, high| u16::from_le_bytes([low, high]);
    Some(runs.map(|run| (slot(run[0], run[1]), slot(run[2], run[3]))).collect())
}
