//! Tables of integers: which keys can hold one, and conversion to the other forms.

use cairn_protocol::compat::Rule;
use cairn_store::{Db, Key, Meta, Store, Type};

use super::WriteContext;
use crate::base::failure::Outcome;
use crate::values::integer_table::{Table, TableBuf, always_fits};
use crate::values::packed::PackedBuf;

impl WriteContext<'_> {
    /// Whether a set or sorted set at this key may be written as a table.
    #[inline]
    pub(crate) fn may_store_table(&self, key: &Key<'_>) -> bool {
        self.store.supports(Rule::CompactEncodings) && always_fits(key.bytes.len())
    }

    /// Replaces the key with a table that is not empty. `refusable` subjects the write to the memory
    /// limits.
    pub(crate) fn put_table(
        &mut self,
        key: &Key<'_>,
        meta: Meta,
        table: &TableBuf,
        refusable: bool,
    ) -> Outcome {
        if refusable {
            self.reserve(Store::cost(key.bytes.len(), table.as_bytes().len() as u64))?;
        }
        self.put(key, meta, table.as_bytes())
    }

    /// Returns the table at the key in packed form, or `None` if it does not fit. A missing key is
    /// empty.
    pub(super) fn table_as_packed(&mut self, key: &Key<'_>) -> Outcome<Option<PackedBuf>> {
        let mut buf = PackedBuf::new();
        let fits = self.find(key, |record| {
            Ok(Table::of(record)?.is_some_and(|table| table.copy_to_packed(&mut buf)))
        })?;
        Ok(fits.unwrap_or(true).then_some(buf))
    }

    /// If the source is a table and the destination's name is too long to share a blob with every
    /// table, copies it as a tree and returns true. Notifies nobody.
    #[inline]
    pub(super) fn copy_table_as_tree(
        &mut self,
        from: (Db, &Key<'_>),
        to: (Db, &Key<'_>),
    ) -> Outcome<bool> {
        if always_fits(to.1.bytes.len()) { Ok(false) } else { self.copy_if_table(from, to) }
    }

    #[cold]
    fn copy_if_table(
        &mut self,
        (db, from): (Db, &Key<'_>),
        (to_db, to): (Db, &Key<'_>),
    ) -> Outcome<bool> {
        let record = self.store.get(db, from)?;
        let Some(record) = record.filter(|it| matches!(it.ty(), Type::Set | Type::ZSet)) else {
            return Ok(false);
        };
        let Some(table) = Table::of(&record)? else { return Ok(false) };
        let (meta, mut buf) = (record.meta, TableBuf::new(record.ty()));
        buf.load(&table);
        self.store.inner.build(to_db, to, meta, |edit| buf.view().copy_to_tree(edit))?;
        Ok(true)
    }
}
