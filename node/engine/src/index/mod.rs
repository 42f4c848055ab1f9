//! Storage and maintenance of search indexes.
//!
//! | step | module |
//! |---|---|
//! | An index is defined. | `definition`, `catalogue` |
//! | A write finds the indexes that cover its key. | `derived`, `cache`, `set` |
//! | The key's values become index elements. | `document`, `postings`, `vector`, `change`, `elements` |
//! | Postings are packed. | `runs`, `lengths` |

pub(crate) mod cache;
pub(crate) mod catalogue;
pub(crate) mod change;
pub(crate) mod definition;
pub(crate) mod derived;
pub(crate) mod document;
pub(crate) mod elements;
pub(crate) mod lengths;
pub(crate) mod postings;
pub(crate) mod runs;
pub(crate) mod set;
pub(crate) mod vector;
