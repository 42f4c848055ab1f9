//! The index-independent parts of search: text analysis, query syntax, expressions and pipelines.

pub(crate) mod arguments;
pub(crate) mod budget;
pub(crate) mod expression;
pub(crate) mod pipeline;
pub(crate) mod syntax;
pub(crate) mod text;
pub(crate) mod vsim_filter;
