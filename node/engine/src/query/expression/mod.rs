//! The expressions of APPLY and FILTER in FT.AGGREGATE.
//!
//! An expression is read once and evaluated for each row. A row is anything that knows the values
//! of its properties; nothing here knows where they come from.
//!
//! Evaluation fails only where the budget of the query ends. A value that cannot be computed is [`Value::Null`], as the
//! documentation of RediSearch has it. (Its releases refuse the whole command if one document lacks a property.)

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
