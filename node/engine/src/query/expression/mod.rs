//! APPLY and FILTER expressions in FT.AGGREGATE.
//!
//! An expression is parsed once and evaluated per row. A row is any source of property values.
//!
//! Evaluation fails only if the query's budget runs out. A value that cannot be computed is
//! [`Value::Null`], as RediSearch documents. (Its releases instead reject the whole command if a
//! document lacks a property.)

pub(crate) mod calendar;
mod evaluate;
mod functions;
mod parser;
#[cfg(test)]
mod tests;
mod tree;
mod value;

pub(crate) use evaluate::Row;
pub(crate) use parser::parse;
pub(crate) use tree::Expression;
pub(crate) use value::{VALUE_BYTES, Value, print_number};
