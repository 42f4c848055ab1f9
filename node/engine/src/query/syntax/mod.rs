//! The query language of FT.SEARCH and FT.AGGREGATE, in its four dialects.
//!
//! [`parse`] turns the text of a query into the tree of [`ast`], and [`explain`] prints that tree.
//! Nothing here knows the store, or how a query is evaluated.
//!
//! The dialects differ in what binds (`dialect_1`, `dialect_2`) and in what dialect 1 lacks:
//! parameters, vectors, wildcards, comparisons and `ismissing`. Dialects 3 and 4 read queries as
//! dialect 2 does.
//!
//! Where RediSearch finds a tag with unescaped punctuation wrong, or looks for another tag than the
//! one that stands there, this parser takes the tag as it stands: that backslashes are missing is
//! the first complaint of its users.

pub(crate) mod ast;
mod attributes;
mod dialect_1;
mod dialect_2;
pub(crate) mod error;
pub(crate) mod explain;
mod fields;
mod knn;
mod operands;
mod parser;
mod ranges;
mod reader;
pub(crate) mod schema;
mod tags;
#[cfg(test)]
mod tests;
mod values;
mod words;

pub(crate) use parser::{Dialect, Request, parse};
