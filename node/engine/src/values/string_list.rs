//! A growable list of byte strings in a single buffer.

use cairn_protocol::fuel;
use cairn_protocol::resp::Writer;
use cairn_store::Value;

/// Byte strings, in insertion order.
#[derive(Debug, Default)]
pub(crate) struct StringList {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl StringList {
    pub(crate) fn push(&mut self, text: &[u8]) {
        fuel::burn_bytes(text.len());
        fuel::need_memory(self.memory_bytes() + text.len());
        self.bytes.extend_from_slice(text);
        self.ends.push(self.bytes.len());
    }

    /// Appends a value that may be stored in chunks.
    pub(crate) fn push_value(&mut self, value: Value<'_>) -> cairn_store::Result<()> {
        fuel::need_memory(self.memory_bytes() + value.len() as usize);
        value.read(0..value.len(), |chunk| self.bytes.extend_from_slice(chunk))?;
        self.ends.push(self.bytes.len());
        Ok(())
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&self.ends[..])
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn get(&self, index: usize) -> &[u8] {
        let start = if index == 0 { 0 } else { self.ends[index - 1] };
        fuel::burn_bytes(self.ends[index] - start);
        &self.bytes[start..self.ends[index]]
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        (0..self.len()).map(|index| self.get(index))
    }

    /// Writes each string as a bulk string, without an array header.
    pub(crate) fn reply(&self, w: &mut Writer<'_>) {
        for text in self.iter() {
            w.bulk(text);
        }
    }
}
