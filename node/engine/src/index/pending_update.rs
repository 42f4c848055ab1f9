//! Index updates for a changed key. They are collected before any is applied, since any field may
//! cause the document to be rejected.

use cairn_store::Edit;

use super::definition::Definition;
use super::postings::{DocId, Elements, Postings};
use super::runs::PostingLists;
use super::vector::approximate::Approximate;
use super::vector::quantized_codes;

/// Pending index updates for one document. They take about as much heap memory as they will take in
/// the index.
#[derive(Default)]
pub(crate) struct IndexUpdate {
    put: Elements,
    gone: Elements,
    /// Net change in the element count.
    more: i64,
    /// The new quantized vectors of each vector field.
    codes: Vec<(usize, Vec<u8>)>,
    pub(crate) words: i64,
    /// Total bytes inserted.
    pub(crate) new_bytes: u64,
}

impl IndexUpdate {
    /// Diffs a field's old and new postings, skipping unchanged elements.
    pub(crate) fn replace(&mut self, field: usize, old: Postings, new: Postings) {
        cairn_protocol::fuel::burn(old.len as usize + new.len as usize + 1);
        self.words += i64::from(new.len) - i64::from(old.len);
        if !old.codes.is_empty() || !new.codes.is_empty() {
            self.new_bytes += new.codes.len() as u64;
            self.codes.push((field, new.codes));
        }
        let mut old = old.elements.iter().peekable();
        self.more += new.elements.iter().len() as i64 - old.len() as i64;
        for (name, value) in new.elements.iter() {
            while let Some((gone, _)) = old.next_if(|(had, _)| *had < name) {
                self.gone.push(&[gone], &[]);
            }
            if old.next_if(|(had, _)| *had == name).is_none_or(|(_, had)| had != value) {
                self.new_bytes += (name.len() + value.len()) as u64;
                self.put.push(&[name], value);
            }
        }
        old.for_each(|(gone, _)| self.gone.push(&[gone], &[]));
    }

    pub(crate) fn apply(
        &self,
        edit: &mut Edit<'_>,
        lists: &mut PostingLists,
        definition: &Definition,
        number: DocId,
    ) -> cairn_store::Result<()> {
        for (field, codes) in &self.codes {
            let codes = Some(&codes[..]).filter(|codes| !codes.is_empty());
            match Approximate::of(definition, *field) {
                Some(field) => field.put(edit, number, codes)?,
                None => quantized_codes::put(edit, &quantized_codes::head(*field, number), codes)?,
            }
        }
        let gone = self.gone.iter().map(|(name, _)| (name, None));
        let put = self.put.iter().map(|(name, value)| (name, Some(value)));
        lists.change(edit, (number, self.more), gone.chain(put))
    }
}
