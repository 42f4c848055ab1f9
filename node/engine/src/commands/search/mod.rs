//! Search index commands (FT.*).

mod config;
mod define;
mod explain;
mod find;
pub(crate) mod synonyms;
#[cfg(test)]
mod tests;

pub(crate) use config::config;
pub(crate) use define::{alias_add, alias_del, alias_update, alter, create, drop_index};
pub(crate) use explain::{explain, explain_cli};
pub(crate) use find::{aggregate, alias_list, hybrid, info, list, profile, search, tag_values};
