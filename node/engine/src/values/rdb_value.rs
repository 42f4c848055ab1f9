//! A value in RDB serialization, as used by DUMP, RDB files and key migration.

use cairn_store::{Record, Tree, Value, View};

use super::module::vector_set::VectorSet;
use super::rdb::{Target, downgrade, hash_field_ttls, hnsw_graph, payload, write};
use super::stream::rdb_format::{self, SerializedStream};
use super::typed::{ChunkVisitor, RdbChunk, TypedValue, string};
use crate::base::failure::Outcome;

pub(crate) enum RdbValue<'a> {
    /// The RDB type and the stored value.
    Stored(u8, TypedValue<'a>),
    /// A hash with field TTLs, and its earliest expiry time.
    Expiring(Tree<'a>, u64),
    /// The RDB type and the serialized body.
    Ready(u8, Vec<u8>),
}

impl<'a> RdbValue<'a> {
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<RdbValue<'a>> {
        if let Some(tree) = view.tree(record)
            && let Some(earliest_ms) = tree.next_expiry()?
        {
            return Ok(RdbValue::Expiring(tree, earliest_ms));
        }
        let value = TypedValue::of(view, record)?;
        Ok(RdbValue::Stored(value.kind()?, value))
    }

    /// Returns the RDB version that the value requires.
    pub(crate) fn version(&self) -> u16 {
        match self.kind() {
            hash_field_ttls::KIND => hash_field_ttls::VERSION,
            downgrade::STREAM_WITH_NACKS => downgrade::NACK_VERSION,
            _ => payload::VERSION,
        }
    }

    /// Returns the number of elements.
    pub(crate) fn len(&self) -> u64 {
        match self {
            RdbValue::Stored(_, value) => value.len(),
            RdbValue::Expiring(tree, _) => tree.len(),
            RdbValue::Ready(..) => 1,
        }
    }

    /// Returns the RDB type byte.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            RdbValue::Stored(kind, _) | RdbValue::Ready(kind, _) => *kind,
            RdbValue::Expiring(..) => hash_field_ttls::KIND,
        }
    }

    /// Returns the value as a vector set, if it is one.
    pub(crate) fn vectors(&self) -> Option<VectorSet<'a>> {
        if let RdbValue::Stored(_, TypedValue::Module(value)) = self {
            value.vectors().ok()
        } else {
            None
        }
    }

    /// Adds the HNSW graph that Redis requires in a vector set.
    pub(crate) fn with_graph(self) -> Outcome<RdbValue<'a>> {
        let (Some(set), kind) = (self.vectors(), self.kind()) else { return Ok(self) };
        Ok(hnsw_graph::serialize(&set)?.map_or(self, |bytes| RdbValue::Ready(kind, bytes)))
    }

    /// Like [`Self::materialize`], for a client's DUMP.
    pub(crate) fn for_dump(self) -> Outcome<RdbValue<'a>> {
        let RdbValue::Stored(_, TypedValue::Stream(stream)) = &self else {
            return self.materialize();
        };
        let stream = rdb_format::serialize_stream(stream, Target::Redis)?;
        Ok(RdbValue::Ready(stream.kind, stream.with_appendix()))
    }

    /// Serializes a stream for a file of `target`. Also returns whether only that target can read it.
    pub(crate) fn for_target(self, target: Target) -> Outcome<(RdbValue<'a>, bool)> {
        let RdbValue::Stored(_, TypedValue::Stream(stream)) = &self else {
            return Ok((self, false));
        };
        let SerializedStream { kind, bytes, is_specific, .. } =
            rdb_format::serialize_stream(stream, target)?;
        Ok((RdbValue::Ready(kind, bytes), is_specific))
    }

    /// Serializes the value now if it cannot be streamed, so that repeated passes are cheap.
    pub(crate) fn materialize(self) -> Outcome<RdbValue<'a>> {
        let RdbValue::Stored(kind, value) = &self else { return Ok(self) };
        let kind = *kind;
        Ok(value.serialize_whole()?.map_or(self, |bytes| RdbValue::Ready(kind, bytes)))
    }

    /// Calls `each` with the chunks of the body, between the type byte and the footer.
    pub(crate) fn for_each_chunk(&self, each: &mut ChunkVisitor<'_>) -> Outcome {
        match self {
            RdbValue::Stored(_, value) => value.for_each_chunk(each),
            RdbValue::Ready(_, bytes) => Ok(each(RdbChunk::Short(bytes))?),
            RdbValue::Expiring(tree, earliest_ms) => {
                each(RdbChunk::Short(&earliest_ms.to_le_bytes()))?;
                each(RdbChunk::Short(write::length(tree.len()).as_bytes()))?;
                Ok(tree.for_each_ordered(&mut |field| {
                    each(RdbChunk::Short(
                        hash_field_ttls::encode_expiry(field.deadline_ms(), *earliest_ms)
                            .as_bytes(),
                    ))?;
                    string(Value::Inline(&field.key()?), each)?;
                    string(field.value(), each).map(|()| true)
                })?)
            }
        }
    }

    /// Returns the value's DUMP payload, without the losses of converting it for Redis.
    pub(crate) fn into_payload(self) -> Outcome<Vec<u8>> {
        let value = self.materialize()?;
        let mut bytes = vec![value.kind()];
        value.for_each_chunk(&mut |chunk| match chunk {
            RdbChunk::Short(short) => {
                bytes.extend_from_slice(short);
                Ok(())
            }
            RdbChunk::Long(value) => {
                value.read(0..value.len(), |part| bytes.extend_from_slice(part))
            }
        })?;
        Ok(payload::seal(bytes, value.version()))
    }
}
