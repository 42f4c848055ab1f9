//! The internal commands from which a node builds commands that span shards.

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, lookup_full};
use cairn_protocol::number::IntText;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::transaction::TransactionId;
use cairn_store::{Record, Type};

use super::keys::restore;
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{ReadContext, Touch, WriteContext};
use crate::observe::command_samples::EXPORT_BYTES_MAX;
use crate::observe::events::EventName;
use crate::values::rdb_value::RdbValue;

/// Checks the total size of the values that a command fetches from several shards.
///
/// # Errors
/// The error for the client.
pub fn check_export_size(bytes: u64) -> Result<(), WireError> {
    if bytes <= EXPORT_BYTES_MAX {
        return Ok(());
    }
    Err(WireError::Custom(format!(
        "CROSSSLOT these values have {bytes} bytes, and a command can pass {EXPORT_BYTES_MAX} \
         between shards: give the keys a common {{tag}}"
    )))
}

/// A key's value in transit. The default is a missing key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exported<'a> {
    /// Its size in the pool.
    pub size_bytes: u64,
    /// 0 if it has no TTL.
    expiry_ms: u64,
    payload: &'a [u8],
}

impl<'a> Exported<'a> {
    /// Decodes an element of the reply to `_export`.
    pub fn decode(bytes: &'a [u8]) -> Option<Exported<'a>> {
        let (size_bytes, rest) = bytes.split_first_chunk()?;
        let (expiry_ms, payload) = rest.split_first_chunk()?;
        let [size_bytes, expiry_ms] = [*size_bytes, *expiry_ms].map(u64::from_le_bytes);
        Some(Exported { size_bytes, expiry_ms, payload })
    }

    /// Whether the key exists.
    pub fn exists(&self) -> bool {
        !self.payload.is_empty()
    }

    /// Appends the operation that stores the value at `key` on behalf of `command`.
    pub fn encode_import(&self, out: &mut Vec<u8>, command: CommandId, db: u64, key: &[u8]) {
        let (expiry, command) = (IntText::unsigned(self.expiry_ms), command.spec().name);
        let words = [b"_import", key, expiry.as_bytes(), self.payload, command.as_bytes()];
        encode_op(out, CommandId::InternalImport, db, Argv::from(&words));
    }
}

/// _EXPORT key [key ...]
pub(super) fn export(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let records = argv.iter().skip(1).map(|key| cx.find(key, Touch::Use));
    let records = records.collect::<Outcome<Vec<_>>>()?;
    let bytes = records.iter().flatten().map(Record::bytes).sum();
    check_export_size(bytes)?;
    cx.check_copy_budget(bytes)?;
    cairn_protocol::fuel::need_memory(bytes as usize);
    w.array(records.len());
    for record in records {
        match record {
            None => w.null(),
            // Its file would be unreferenced in between.
            Some(record) if record.artifact().is_some() => return Err(WireError::CrossSlot.into()),
            Some(record) => {
                let header =
                    [record.bytes(), record.deadline_ms().unwrap_or(0)].map(u64::to_le_bytes);
                w.bulk(
                    &[header.as_flattened(), &RdbValue::of(&cx.view, &record)?.into_payload()?]
                        .concat(),
                );
            }
        }
    }
    Ok(())
}

/// _IMPORT key expiry payload command
///
/// An empty payload deletes the key. The keyspace event is that of `command`.
pub(super) fn import(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    cx.command = lookup_full(&argv[4]).ok_or(WireError::Syntax)?.id;
    let deletes = argv[3].is_empty();
    match cx.command {
        CommandId::Rename | CommandId::RenameNx => {
            cx.set_event(if deletes { EventName::RENAME_FROM } else { EventName::RENAME_TO })
        }
        CommandId::Move => {
            cx.set_event(if deletes { EventName::MOVE_FROM } else { EventName::MOVE_TO })
        }
        _ => {}
    }
    if !deletes {
        let words = [&argv[0], &argv[1], &argv[2], &argv[3], b"REPLACE", b"ABSTTL"];
        return restore(cx, Argv::from(&words), w);
    }
    let key = cx.key(&argv[1]);
    if cx.exists(&key)? {
        cx.remove(&key)?;
    }
    w.ok();
    Ok(())
}

/// _VERSION [key ...]
///
/// Without keys, the version changes with each transaction across shards, and is null during one.
pub(super) fn version(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let versions = cx.versions.ok_or(Failure::reply("ERR a pinned root has no key versions"))?;
    let mut version = versions.base();
    if argv.len() == 1 {
        if !cx.units.locks().is_empty() {
            w.null();
            return Ok(());
        }
        version = version.wrapping_add(versions.steps);
    }
    for name in argv.iter().skip(1) {
        // Keys and fields expire without a write.
        let key = cx.view.key(name);
        let expired = match cx.view.get(cx.db, &key)? {
            Some(record) if cx.exists(&record)? => cx
                .view
                .tree(&record)
                .filter(|_| record.ty() == Type::Hash)
                .map_or(0, |it| it.expired()),
            _ => 1 << 16,
        };
        version = version.wrapping_add(versions.of(key.hash)).wrapping_add(expired << 32);
    }
    w.bulk(&version.to_le_bytes());
    Ok(())
}

/// _READY operation. The replica evaluates the operation, and decides whether the client gets this
/// reply.
pub(super) fn ready(_: &mut ReadContext<'_>, _: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    w.ok();
    Ok(())
}

/// _PREPARED
pub(super) fn prepared(cx: &mut ReadContext<'_>, _: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let ids: Vec<u8> = cx.units.locks().parts().flat_map(|part| part.step.id.to_bytes()).collect();
    w.bulk(&ids);
    Ok(())
}

/// Appends an operation that makes the entry's next prepare step of `id` reserve `growth_bytes`. Only
/// the leader can measure or estimate what a part adds.
pub fn encode_reserve(out: &mut Vec<u8>, id: TransactionId, growth_bytes: u64) {
    let words = [&b"_reserve"[..], &id.to_bytes(), &growth_bytes.to_le_bytes()];
    encode_op(out, CommandId::InternalReserve, 0, Argv::from(&words));
}

/// _RESERVE id bytes
pub(super) fn reserve(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let id = TransactionId::decode_all(&argv[1]).next();
    let growth_bytes = argv[2].first_chunk().copied().map(u64::from_le_bytes);
    cx.admission.part_growth = Some(id.zip(growth_bytes).ok_or(WireError::Syntax)?);
    w.ok();
    Ok(())
}

/// _STOREDPART, outside a commit step.
pub(super) fn stored_part(_: &mut WriteContext<'_>, _: Argv<'_>, _: &mut Writer<'_>) -> Outcome {
    Err(WireError::Syntax.into())
}
