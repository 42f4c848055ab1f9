//! Converts streams to and from the RDB format.

use cairn_protocol::compat::Rule;

use super::group::{
    self, Consumer, Group, Groups, Pending, consumer_name, consumer_pel_name, group_name,
    number_name, pending_name,
};
use super::id::StreamId;
use super::idempotent_producers::{DedupLimits, IdempotencyKey, Producers};
use super::{Progress, Stream, StreamEdit, StreamMeta};
use crate::base::failure::{Failure, Outcome};
use crate::values::hashes_and_sets::EditError;
use crate::values::rdb::downgrade::{PLACEHOLDER_CONSUMER, STREAM_WITH_NACKS};
use crate::values::rdb::stream::{APPENDIX_MAGIC, NO_PRODUCERS, NodeWriter, encode_raw_id};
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
    /// What a payload adds to `bytes`. A file has no place for it.
    pub(crate) appendix: Vec<u8>,
    /// Whether only the chosen [`Target`] can load it.
    pub(crate) is_specific: bool,
}

impl SerializedStream {
    /// Returns the bytes after the type byte of a payload.
    pub(crate) fn with_appendix(mut self) -> Vec<u8> {
        self.bytes.append(&mut self.appendix);
        self.bytes
    }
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
    let (producers, mut has_nacks) = (serialize_producers(stream)?, false);
    if let Some(groups) = stream.groups() {
        groups.each_group(&mut |(_, group)| {
            has_nacks = group.returned > 0;
            Ok(!has_nacks)
        })?;
    }
    let needs_newest = nodes.is_ambiguous() || has_nacks || producers != NO_PRODUCERS;
    let kind =
        if needs_newest && target == Target::Redis { STREAM_WITH_NACKS } else { write::STREAM };
    let is_specific = nodes.is_ambiguous() || kind == STREAM_WITH_NACKS;
    let mut out = nodes.finish();
    let StreamMeta { last, added, deleted, groups: count, .. } = stream.metadata()?;
    let first = stream.id_at(0)?.unwrap_or_default();
    push_lengths(&mut out, &[stream.len(), last.ms, last.seq, first.ms, first.seq]);
    push_lengths(&mut out, &[deleted.ms, deleted.seq, added, count]);
    if let Some(groups) = stream.groups() {
        groups.each_group(&mut |(name, group)| {
            push_group(&groups, (name, &group), kind, &mut out).map(|()| true)
        })?;
    }
    let mut appendix = Vec::new();
    match kind {
        STREAM_WITH_NACKS => out.extend_from_slice(&producers),
        _ => appendix = serialize_appendix(stream, &producers)?,
    }
    Ok(SerializedStream { kind, bytes: out, appendix, is_specific })
}

fn serialize_producers(stream: &Stream<'_>) -> cairn_store::Result<Vec<u8>> {
    let Some(Groups(tree)) = stream.groups() else { return Ok(NO_PRODUCERS.to_vec()) };
    let (Producers { memory, added, repeated, .. }, mut out) = (Producers::of(tree)?, Vec::new());
    let ids: Vec<_> =
        Producers::ids(tree)?.iter().map(|it| (it.key.exported(), it.entry)).collect();
    let by_producer = ids.chunk_by(|([one, _], _), ([next, _], _)| one == next);
    push_lengths(
        &mut out,
        &[memory.duration_s, memory.ids_max, by_producer.clone().count() as u64],
    );
    for ids in by_producer {
        let ([producer, _], _) = &ids[0];
        write::push_string(&mut out, producer);
        push_lengths(&mut out, &[ids.len() as u64]);
        for ([_, id], entry) in ids {
            write::push_string(&mut out, id);
            push_lengths(&mut out, &[entry.ms, entry.seq]);
        }
    }
    push_lengths(&mut out, &[added, repeated]);
    Ok(out)
}

/// Returns nothing if the stream has no state that needs an appendix.
fn serialize_appendix(stream: &Stream<'_>, producers: &[u8]) -> cairn_store::Result<Vec<u8>> {
    let (mut count, mut times) = (0, Vec::new());
    if let Some(groups) = stream.groups() {
        groups.each_group(&mut |(group_name, group)| {
            groups.each_consumer(group.number, &mut |(name, consumer)| {
                if consumer.active_ms != Some(consumer.seen_ms) {
                    count += 1;
                    write::push_string(&mut times, group_name);
                    write::push_string(&mut times, name);
                    push_active_time(&mut times, &consumer);
                }
                Ok(true)
            })?;
            Ok(true)
        })?;
    }
    Ok(match count == 0 && producers == NO_PRODUCERS {
        true => Vec::new(),
        false => [APPENDIX_MAGIC, producers, write::length(count).as_bytes(), &times].concat(),
    })
}

fn push_active_time(out: &mut Vec<u8>, consumer: &Consumer) {
    // `u64::MAX` means never.
    out.extend_from_slice(&consumer.active_ms.unwrap_or(u64::MAX).to_le_bytes());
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
    let has_placeholder = group.returned > 0 && kind != STREAM_WITH_NACKS;
    push_lengths(out, &[group.consumers + u64::from(has_placeholder)]);
    groups.each_consumer(group.number, &mut |(name, consumer)| {
        push_consumer(groups, group, (name, &consumer), kind, out)?;
        Ok(true)
    })?;
    let number = group::NO_CONSUMER;
    let nobody = Consumer { number, seen_ms: 0, active_ms: None, pending: group.returned };
    if kind == STREAM_WITH_NACKS {
        return push_pending_ids(groups, group, &nobody, out);
    }
    if !has_placeholder {
        return Ok(());
    }
    // NACKed entries go under a placeholder consumer, which every Redis version can load.
    let mut name = PLACEHOLDER_CONSUMER.to_vec();
    while groups.consumer(group.number, &name)?.is_some() {
        name.push(b'_');
    }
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
        push_active_time(out, consumer);
    }
    push_pending_ids(groups, group, consumer, out)
}

fn push_pending_ids(
    groups: &Groups<'_>,
    group: &Group,
    consumer: &Consumer,
    out: &mut Vec<u8>,
) -> cairn_store::Result<()> {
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
                // No real consumer was last seen at time 0.
                if seen_ms == 0
                    && name.starts_with(PLACEHOLDER_CONSUMER)
                    && Rule::FullStreamState.is_in(self.version)
                {
                    edit.mark_newer_format();
                    let number = group::NO_CONSUMER;
                    self.consumer =
                        Some((Vec::new(), Consumer { number, seen_ms, active_ms, pending: 0 }));
                    return Ok(());
                }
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
            StreamPart::ProducerLimits { duration_s, ids_max } => {
                self.end_group(edit)?;
                let max = DedupLimits::MAX;
                let (duration_s, ids_max) =
                    (duration_s.clamp(1, max.duration_s), ids_max.clamp(1, max.ids_max));
                Producers::set_limits(edit, Some(duration_s), Some(ids_max))
            }
            StreamPart::ProducerId { producer, id, entry } => {
                // As in Redis, the entry's ID stands for the arrival time.
                let (key, entry) = (IdempotencyKey::imported(producer, id), StreamId::from(entry));
                Producers::deduplicate(edit, &key, entry, entry.ms).map(drop)
            }
            StreamPart::ProducerTotals { added, repeated } => {
                // Counting continues from here, and must not overflow.
                let max = u64::MAX / 2;
                Producers::set_totals(edit, added.min(max), repeated.min(max))
            }
            StreamPart::ActiveTime { group, consumer: name, active_ms } => {
                let groups = edit.groups()?;
                let group = groups.group(group)?.ok_or_else(malformed)?.number;
                if let Some(consumer) = groups.consumer(group, name)? {
                    edit.put(
                        &consumer_name(group, name),
                        &Consumer { active_ms, ..consumer }.encode(),
                    )?;
                }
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
        if let (Some((name, consumer)), Some((_, group))) = (self.consumer.take(), &mut self.group)
        {
            if consumer.number == group::NO_CONSUMER {
                group.returned += consumer.pending;
            } else {
                edit.put(&consumer_name(group.number, &name), &consumer.encode())?;
            }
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
