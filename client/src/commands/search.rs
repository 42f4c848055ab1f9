//! Secondary indexes and search.

use cairn_protocol::resp::Value;

use super::hashes::Field;
use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{FromValue, List, Pairs};

/// A field of an index.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SearchField<'a> {
    /// The field of a hash, or a path in a document.
    pub path: &'a [u8],
    /// An alias for use in queries (AS).
    pub name: Option<&'a [u8]>,
    /// The field type (`TEXT`, `TAG`, `NUMERIC`, `GEO` or `VECTOR`), followed by its options, one
    /// argument each.
    pub kind: &'a [&'a str],
}

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexOn {
    /// Hashes.
    Hash,
    /// JSON documents.
    Json,
}

/// Options of FT.SEARCH. The default returns the first ten documents with all their fields.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchOptions<'a> {
    /// Return only these fields (RETURN).
    pub fields: Option<&'a [&'a [u8]]>,
    /// The field to sort by (SORTBY), and whether the order is descending.
    pub sort_by: Option<(&'a [u8], bool)>,
    /// Offset and maximum count (LIMIT).
    pub limit: Option<(u64, u64)>,
    /// Parameters that the query references as `$name` (PARAMS).
    pub params: &'a [(&'a [u8], &'a [u8])],
}

/// A key with its fields.
pub type Document = (Vec<u8>, Vec<Field>);

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Total number of matching documents, including those not returned.
    pub total: u64,
    /// The keys that are returned, each with its fields.
    pub documents: Vec<Document>,
}

impl FromValue for Found {
    fn from_value(value: Value) -> Result<Found, Error> {
        let (mut total, mut documents) = (0, Vec::new());
        if let Value::Map(parts) = value {
            // In RESP3, the reply is a map.
            for (name, part) in parts {
                match Vec::<u8>::from_value(name)?.as_slice() {
                    b"total_results" => total = u64::from_value(part)?,
                    b"results" => {
                        for Pairs(row) in List::<Pairs<Vec<u8>, Value>>::from_value(part)?.0 {
                            let (mut key, mut fields) = (Vec::new(), Vec::new());
                            for (name, part) in row {
                                match name.as_slice() {
                                    b"id" => key = Vec::from_value(part)?,
                                    b"extra_attributes" => fields = Pairs::from_value(part)?.0,
                                    _ => {}
                                }
                            }
                            documents.push((key, fields));
                        }
                    }
                    _ => {}
                }
            }
            return Ok(Found { total, documents });
        }
        let mut items = List::<Value>::from_value(value)?.0.into_iter();
        if let Some(count) = items.next() {
            total = u64::from_value(count)?;
        }
        while let (Some(key), Some(fields)) = (items.next(), items.next()) {
            documents.push((Vec::from_value(key)?, Pairs::from_value(fields)?.0));
        }
        Ok(Found { total, documents })
    }
}

/// # Errors
/// All methods: see [`Error`]; a server error if the index does not exist or the query is invalid.
impl Client {
    /// FT.CREATE: creates an index over the keys that start with one of `prefixes`.
    pub async fn ft_create(
        &self,
        index: impl AsRef<[u8]>,
        on: IndexOn,
        prefixes: &[&[u8]],
        fields: &[SearchField<'_>],
    ) -> Result<(), Error> {
        let on = if on == IndexOn::Json { "JSON" } else { "HASH" };
        let mut cmd = Cmd::new("FT.CREATE").arg(index).arg("ON").arg(on);
        if !prefixes.is_empty() {
            cmd = cmd.arg("PREFIX").uint(prefixes.len() as u64).args(prefixes);
        }
        cmd = cmd.arg("SCHEMA");
        for field in fields {
            cmd = cmd.arg(field.path);
            if let Some(name) = field.name {
                cmd = cmd.arg("AS").arg(name);
            }
            cmd = cmd.args(field.kind);
        }
        self.call(cmd).await
    }

    /// FT.DROPINDEX: drops an index. With `with_keys` (DD), also deletes the indexed keys.
    pub async fn ft_drop_index(
        &self,
        index: impl AsRef<[u8]>,
        with_keys: bool,
    ) -> Result<(), Error> {
        self.call(Cmd::new("FT.DROPINDEX").arg(index).flag("DD", with_keys)).await
    }

    /// FT._LIST: returns the names of all indexes.
    pub async fn ft_list(&self) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("FT._LIST")).await.map(|list| list.0)
    }

    /// FT.ALIASLIST: returns an index's aliases.
    pub async fn ft_alias_list(&self, index: impl AsRef<[u8]>) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("FT.ALIASLIST").arg(index)).await.map(|list| list.0)
    }

    /// FT.SEARCH, in dialect 2. Pass a vector as a parameter of little-endian bytes.
    pub async fn ft_search(
        &self,
        index: impl AsRef<[u8]>,
        query: impl AsRef<[u8]>,
        options: SearchOptions<'_>,
    ) -> Result<Found, Error> {
        let mut cmd = Cmd::new("FT.SEARCH").arg(index).arg(query);
        if let Some(fields) = options.fields {
            cmd = cmd.arg("RETURN").uint(fields.len() as u64).args(fields);
        }
        if let Some((field, is_descending)) = options.sort_by {
            cmd = cmd.arg("SORTBY").arg(field).flag("DESC", is_descending);
        }
        if let Some((offset, count)) = options.limit {
            cmd = cmd.arg("LIMIT").uint(offset).uint(count);
        }
        if !options.params.is_empty() {
            cmd = cmd.arg("PARAMS").uint(2 * options.params.len() as u64);
            for (name, value) in options.params {
                cmd = cmd.arg(name).arg(value);
            }
        }
        self.call(cmd.arg("DIALECT").arg("2")).await
    }
}
