//! The changes to an index that follow from a changed key. They are gathered before the first is made, since any field
//! may keep the document out.

use cairn_store::Edit;

use super::postings::{Number, Postings};
use super::vector::codes;

/// Those of one document. They take about as much of the heap as of the index.
#[derive(Default)]
pub(crate) struct Change {
    /// The names and values of the elements, back to back.
    bytes: Vec<u8>,
    /// The lengths of each name and of its value. An element without a value goes.
    lens: Vec<(u32, Option<u16>)>,
    /// The codes that vector fields have from now on.
    codes: Vec<(usize, Vec<u8>)>,
    pub(crate) words: i64,
    /// The bytes of all that is put in.
    pub(crate) new_bytes: u64,
}

impl Change {
    /// Has the new postings of a field take the place of its old ones. Elements that stay as they are cost nothing.
    pub(crate) fn replace(&mut self, field: usize, mut old: Postings, new: Postings) {
        self.words += i64::from(new.len) - i64::from(old.len);
        if !old.codes.is_empty() || !new.codes.is_empty() {
            self.new_bytes += new.codes.len() as u64;
            self.codes.push((field, new.codes));
        }
        for (name, value) in &new.elements {
            if old.elements.remove(name).as_ref() != Some(value) {
                self.new_bytes += (name.len() + value.len()) as u64;
                self.push(name, Some(value));
            }
        }
        old.elements.keys().for_each(|name| self.push(name, None));
    }

    fn push(&mut self, name: &[u8], value: Option<&[u8]>) {
        self.lens.push((name.len() as u32, value.map(|value| value.len() as u16)));
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(value.unwrap_or_default());
    }

    pub(crate) fn make(&self, edit: &mut Edit<'_>, number: Number) -> cairn_store::Result<()> {
        for (field, codes) in &self.codes {
            let codes = Some(&codes[..]).filter(|codes| !codes.is_empty());
            codes::put(edit, &codes::head(*field, number), codes)?;
        }
        let mut rest = &self.bytes[..];
        let mut take = |len: usize| rest.split_off(..len).expect("pushed with its length");
        for &(name_len, value_len) in &self.lens {
            let name = take(name_len as usize);
            match value_len {
                Some(len) => edit.put_named(name, take(len.into()))?,
                None => edit.remove_named(name)?,
            };
        }
        Ok(())
    }
}
