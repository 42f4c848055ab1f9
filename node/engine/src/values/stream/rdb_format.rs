//! Converts streams to and from the RDB format.

use super::group::{
    self, Consumer, Group, Groups, Pending, consumer_name, consumer_pel_name, group_name,
    number_name, pending_name,
};
use super::id::StreamId;
use super::idempotent_producers::Producers;
use super::{Progress, Stream, StreamEdit, StreamMeta};
use crate::base::failure::{Failure, Outcome};
use crate::values::hashes_and_sets::EditError;
use crate::values::rdb::downgrade::{PLACEHOLDER_CONSUMER, STREAM_WITH_NACKS};
use crate::values::rdb::stream::{NodeWriter, encode_raw_id};
use crate::values::rdb::{EntriesRead, EntryId, RdbError, StreamPart, Target, write};

/// Largest entry that Redis can load: the maximum listpack size.
const ENTRY_BYTES_MAX: u64 = 1 << 30;

impl From<EntryId> for StreamId {
    fn from((ms, seq): EntryId) -> StreamId {
        StreamId { ms, seq }
    }
}

impl From<StreamId> for EntryId {
    fn from(StreamId { ms, seq }: StreamId) -> EntryId {
        (ms, seq)
    }
}

fn push_lengths(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|number| out.extend_from_slice(write::length(*number).as_bytes()));
}

/// An RDB-encoded stream.
pub(crate) struct SerializedStream {
    pub(crate) kind: u8,
    /// The bytes after the type byte.
    pub(crate) bytes: Vec<u8>,
    /// Whether only the chosen [`Target`] can load it.
    pub(crate) is_specific: bool,
}

pub(crate) fn serialize_stream(stream: &Stream<'_>, target: Target) -> Outcome<SerializedStream> {
    let (mut nodes, mut is_too_long) = (NodeWriter::new(target), false);
    stream.walk(0, u64::MAX, false, &mut |entry| {
        is_too_long = entry.stored.len() > ENTRY_BYTES_MAX;
        if is_too_long {
            return Ok(false);
        }
        entry.with_strings(|id, strings| nodes.push(id.into(), strings))?;
        Ok(true)
    })?;
    if is_too_long {
        return Err(Failure::reply(
            "ERR the stream has an entry of more than 1 GiB, which no Redis could restore",
        ));
    }
    let is_specific = nodes.is_ambiguous();
    let kind =
        if is_specific && target == Target::Redis { STREAM_WITH_NACKS } else { write::STREAM };
    let mut out = nodes.finish();
    let StreamMeta { last, added, deleted, groups: count, .. } = stream.metadata()?;
    let first = stream.id_at(0)?.unwrap_or_default();
    push_lengths(&mut out, &[stream.len(), last.ms, last.seq, first.ms, first.seq]);
    push_lengths(&mut out, &[deleted.ms, deleted.seq, added, count]);
    if let Some(groups) = stream.groups() {
        groups.each_group(&mut |(name, group)| {
            push_group(&groups, (name, &group), kind, &mut out)?;
            if kind == STREAM_WITH_NACKS {
                // The NACK list is empty, since those entries are written under a placeholder
                // consumer.
                push_lengths(&mut out, &[0]);
            }
            Ok(true)
        })?;
    }
    if kind == STREAM_WITH_NACKS {
        // Producers are omitted, as in the older RDB type.
        let memory = Producers::default().memory;
        push_lengths(&mut out, &[memory.duration_s, memory.ids_max, 0, 0, 0]);
    }
    Ok(SerializedStream { kind, bytes: out, is_specific })
}

fn push_group(
    groups: &Groups<'_>,
    (name, group): (&[u8], &Group),
    kind: u8,
    out: &mut Vec<u8>,
) -> cairn_store::Result<()> {
    write::push_string(out, name);
    push_lengths(out, &[group.last.ms, group.last.seq, group.entries_read.unwrap_or(u64::MAX)]);
    push_lengths(out, &[group.pending]);
    groups.each_pending(group.number, StreamId::MIN, &mut |(id, pending)| {
        out.extend_from_slice(&encode_raw_id(id.into()));
        out.extend_from_slice(&pending.delivered_ms.to_le_bytes());
        push_lengths(out, &[pending.deliveries]);
        Ok(true)
    })?;
    push_lengths(out, &[group.consumers + u64::from(group.returned > 0)]);
    groups.each_consumer(group.number, &mut |(name, consumer)| {
        push_consumer(groups, group, (name, &consumer), kind, out)?;
        Ok(true)
    })?;
    if group.returned == 0 {
        return Ok(());
    }
    // NACKed entries go under a placeholder consumer, which every Redis version can load.
    let mut name = PLACEHOLDER_CONSUMER.to_vec();
    while groups.consumer(group.number, &name)?.is_some() {
        name.push(b'_');
    }
    let number = group::NO_CONSUMER;
    let nobody = Consumer { number, seen_ms: 0, active_ms: None, pending: group.returned };
    push_consumer(groups, group, (&name, &nobody), kind, out)
}

fn push_consumer(
    groups: &Groups<'_>,
    group: &Group,
    (name, consumer): (&[u8], &Consumer),
    kind: u8,
    out: &mut Vec<u8>,
) -> cairn_store::Result<()> {
    write::push_string(out, name);
    out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
    if kind == STREAM_WITH_NACKS {
        // `u64::MAX` means never.
        out.extend_from_slice(&consumer.active_ms.unwrap_or(u64::MAX).to_le_bytes());
    }
    push_lengths(out, &[consumer.pending]);
    groups.each_consumer_pending(group.number, consumer.number, StreamId::MIN, &mut |id| {
        out.extend_from_slice(&encode_raw_id(id.into()));
        Ok(true)
    })
}

/// Builds a stream from decoded RDB parts, in order.
pub(crate) struct StreamBuilder {
    /// The engine version whose rules apply.
    version: u16,
    totals: StreamMeta,
    /// The current group and its name.
    group: Option<(Vec<u8>, Group)>,
    /// The current consumer and its name.
    consumer: Option<(Vec<u8>, Consumer)>,
}

impl StreamBuilder {
    pub(crate) fn new(version: u16) -> StreamBuilder {
        StreamBuilder { version, totals: StreamMeta::default(), group: None, consumer: None }
    }

    /// Adds the next part.
    pub(crate) fn add(
        &mut self,
        edit: &mut StreamEdit<'_, '_>,
        part: StreamPart<'_>,
    ) -> Result<(), EditError> {
        match part {
            StreamPart::Entry(id, strings) => edit.push(id.into(), strings.iter().copied()),
            StreamPart::Totals { last, added, deleted } => {
                let (last, deleted) = (last.into(), deleted.into());
                self.totals = StreamMeta { last, added, deleted, ..StreamMeta::default() };
                edit.set_metadata(self.totals)
            }
            StreamPart::Group { name, last, read } => {
                self.end_group(edit)?;
                let last = last.into();
                let entries_read = match read {
                    EntriesRead::Known(read) => read,
                    EntriesRead::NotStored => Progress::of(&edit.stream()?)?.entries_up_to(last),
                };
                let number = self.totals.next_group;
                self.totals.groups += 1;
                self.totals.next_group += 1;
                let group = Group {
                    number,
                    last,
                    entries_read,
                    consumers: 0,
                    next_consumer: 0,
                    pending: 0,
                    returned: 0,
                };
                edit.check_legacy_name_limit(self.version, &group_name(name))?;
                // Store the group now to detect a duplicate name. It is stored again once its
                // counts are known.
                require_new(edit.put(&group_name(name), &group.encode())?)?;
                self.group = Some((name.to_vec(), group));
                Ok(())
            }
            StreamPart::Consumer { name, seen_ms, active_ms } => {
                self.end_consumer(edit)?;
                let Some((_, group)) = &mut self.group else { return Err(malformed()) };
                let number = group.next_consumer;
                group.next_consumer += 1;
                group.consumers += 1;
                let consumer = Consumer { number, seen_ms, active_ms, pending: 0 };
                let under = consumer_name(group.number, name);
                edit.check_legacy_name_limit(self.version, &under)?;
                require_new(edit.put(&under, &consumer.encode())?)?;
                edit.put(&number_name(group.number, number), name)?;
                self.consumer = Some((name.to_vec(), consumer));
                Ok(())
            }
            StreamPart::Pending { id, delivered_ms, deliveries } => {
                let (Some((_, group)), Some((_, consumer))) = (&mut self.group, &mut self.consumer)
                else {
                    return Err(malformed());
                };
                let id = id.into();
                let pending = Pending { consumer: consumer.number, delivered_ms, deliveries };
                require_new(edit.put(&pending_name(group.number, id), &pending.encode())?)?;
                edit.put(&consumer_pel_name(group.number, consumer.number, id), &[])?;
                group.pending += 1;
                consumer.pending += 1;
                Ok(())
            }
        }
    }

    /// Finishes the stream. Call this after the last part.
    pub(crate) fn end(mut self, edit: &mut StreamEdit<'_, '_>) -> Result<(), EditError> {
        self.end_group(edit)?;
        edit.set_metadata(self.totals)
    }

    fn end_group(&mut self, edit: &mut StreamEdit<'_, '_>) -> Result<(), EditError> {
        self.end_consumer(edit)?;
        if let Some((name, group)) = self.group.take() {
            edit.put(&group_name(&name), &group.encode())?;
        }
        Ok(())
    }

    fn end_consumer(&mut self, edit: &mut StreamEdit<'_, '_>) -> Result<(), EditError> {
        if let (Some((name, consumer)), Some((_, group))) = (self.consumer.take(), &self.group) {
            edit.put(&consumer_name(group.number, &name), &consumer.encode())?;
        }
        Ok(())
    }
}

fn malformed() -> EditError {
    Failure::from(RdbError::Malformed).into()
}

/// Rejects duplicates as malformed.
fn require_new(is_new: bool) -> Result<(), EditError> {
    if is_new { Ok(()) } else { Err(malformed()) }
}
