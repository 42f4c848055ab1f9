//! How an index lies in the pool, and how it follows its keys.
//!
//! | step | module |
//! |---|---|
//! | An index is defined. | `definition`, `catalogue` |
//! | A write finds the indexes of its key. | `derived`, `cache`, `set` |
//! | The values of a key become elements of the index. | `document`, `postings`, `vector`, `change`, `elements` |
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
