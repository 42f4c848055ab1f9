//! Storage and maintenance of search indexes.
//!
//! | step | module |
//! |---|---|
//! | An index is defined. | `definition`, `catalogue` |
//! | A write finds the indexes that cover its key. | `derived`, `cache`, `database_indexes` |
//! | The key's values become index elements. | `field_values`, `postings`, `vector`, `pending_update`, `incremental_update` |
//! | Postings are packed. | `runs`, `document_lengths` |

pub(crate) mod cache;
pub(crate) mod catalogue;
pub(crate) mod database_indexes;
pub(crate) mod definition;
pub(crate) mod derived;
pub(crate) mod document_lengths;
pub(crate) mod field_values;
pub(crate) mod incremental_update;
pub(crate) mod pending_update;
pub(crate) mod postings;
pub(crate) mod runs;
pub(crate) mod vector;
