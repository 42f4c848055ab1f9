//! JSON documents: a binary encoding that is read in place, and JSONPath. Independent of commands.
//!
//! # Reading
//!
//! ```text
//! let path = Path::parse(b"$.tags[*]")?;         // owned
//! let Some(document) = Document::open(&view, &record)? else { .. };      // None: wrong type
//! for node in path.find(document.root()?)? {     // the matches, in RedisJSON's order
//!     match node.kind() {
//!         JsonType::String => node.string()?,        // Option<Cow<[u8]>>, unescaped
//!         JsonType::Integer | JsonType::Float => node.as_f64(),
//!         JsonType::Boolean => node.as_bool(),
//!         JsonType::Array => node.children(),        // yields Result<Node>; for an object, its values
//!         ..
//!     }
//!     node.floats(&mut numbers)?;                // reads a numeric array; false for anything else
//!     node.print(&mut text)?;                    // appends compact JSON
//! }
//! ```
//!
//! [`Path::find`] returns an error reply if a path exceeds its work budget. Everything else fails
//! only on corruption.
//!
//! # Writing
//!
//! [`parse`] converts text to the binary encoding. [`Edits`] collects edits to nodes into one
//! [`DocumentChange`], which `keyspace` stores. Nothing is modified before that, so a failed command leaves
//! the document unchanged.
//!
//! | file | contents |
//! |---|---|
//! | `binary_encoding` | the binary encoding of each JSON type |
//! | `packed_arrays` | homogeneous numeric arrays |
//! | `escape` | string escaping |
//! | `parse`, `print` | conversion from and to text |
//! | `document` | storage: inline in the key's blob, or in chunks |
//! | `node` | a value within a document |
//! | `path` | the path language |
//! | `edit`, `merge`, `assignments` | edits, as replaced byte ranges |
//! | `change` | the chunks to write for those edits |

mod assignments;
mod binary_encoding;
mod change;
mod document;
mod edit;
mod escape;
mod merge;
mod node;
mod packed_arrays;
mod parse;
mod path;
mod print;
#[cfg(test)]
mod tests;

pub(crate) use assignments::set_all;
pub(crate) use binary_encoding::{JsonType, Number};
pub(crate) use change::{CHUNK_BYTES, DocumentChange, WHOLE_BYTES_MAX};
pub(crate) use document::Document;
pub(crate) use edit::Edits;
pub(crate) use escape::{escape, push_step};
pub(crate) use merge::merge;
pub(crate) use node::{Node, bytes_of};
pub(crate) use packed_arrays::Precision;
pub(crate) use parse::{EncodedValue, parse, parse_restored};
pub(crate) use path::{Path, PathBudget, StaticStep};
pub(crate) use print::{Layout, print_number};

use crate::base::failure::Failure;

/// Maximum nesting depth, as in RedisJSON's parser. It bounds all recursion in this module.
pub(crate) const DEPTH_MAX: usize = 127;

/// Maximum encoded size of a document. Its text may be several times larger, and must fit in a
/// payload.
pub(crate) const BYTES_MAX: usize = 64 << 20;

/// Maximum encoded size of a restored document. Dumps hold JSON text, so 16-bit floats can come
/// back as doubles, at four times the size.
const RESTORED_BYTES_MAX: usize = 4 * BYTES_MAX;

fn too_long() -> Failure {
    Failure::reply("ERR a JSON document may take 64 MiB at most")
}

/// Returns the error for a write to an out-of-range array index.
pub(crate) fn out_of_range() -> Failure {
    Failure::reply("ERR array index out of range")
}

fn too_deep() -> Failure {
    Failure::reply("ERR a JSON document may be nested 127 levels deep at most")
}
