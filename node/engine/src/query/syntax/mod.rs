//! The query language of FT.SEARCH and FT.AGGREGATE, in its four dialects.
//!
//! [`parse`] builds the [`ast`] and [`explain`] prints it. Nothing here depends on the store or on
//! evaluation.
//!
//! The dialects differ in precedence (`dialect_1`, `dialect_2`), and dialect 1 lacks parameters,
//! vectors, wildcards, comparisons and `ismissing`. Dialects 3 and 4 parse like dialect 2.
//!
//! Where RediSearch rejects or misreads a tag with unescaped punctuation, this parser takes it
//! literally, since escaping is its users' most common complaint.

pub(crate) mod ast;
mod attributes;
mod dialect_1;
mod dialect_2;
pub(crate) mod error;
pub(crate) mod explain;
mod fields;
mod knn;
mod numbers;
mod operands;
mod parser;
mod ranges;
mod reader;
pub(crate) mod schema;
mod tags;
#[cfg(test)]
mod tests;
mod words;

pub(crate) use parser::{Dialect, ParseOptions, parse};
