//! JSON documents: a binary form that is read in place, and paths into it. No command is known here.
//!
//! # Reading
//!
//! ```text
//! let path = Path::parse(b"$.tags[*]")?;         // owned; path.is_single() says whether it names one place at most
//! let Some(document) = Document::open(&view, &record)? else { .. };      // None: the key has another type
//! for node in path.find(document.root()?)? {     // the matches, in RedisJSON's order
//!     match node.kind() {
//!         Kind::String => node.string()?,        // Option<Cow<[u8]>>, without escapes
//!         Kind::Integer | Kind::Float => node.as_f64(),
//!         Kind::Boolean => node.as_bool(),
//!         Kind::Array => node.children(),        // an iterator of Result<Node>; of an object, its values
//!         ..
//!     }
//!     node.floats(&mut numbers)?;                // a whole array of numbers at once; false if it is none
//!     node.print(&mut text)?;                    // appends compact JSON
//! }
//! ```
//!
//! [`Path::find`] ends with a reply when a path needs too much work. All else fails only on damage.
//!
//! # Changing
//!
//! [`parse`] turns text into the binary form. [`Edits`] collects changes to nodes, and makes one [`Change`] of them,
//! which `keyspace` stores. Nothing changes before that, so a command that fails leaves the document as it was.
//!
//! | file | has |
//! |---|---|
//! | `form` | the bytes of each kind of value |
//! | `packed` | arrays of numbers of one type |
//! | `text` | the escapes of strings |
//! | `parse`, `print` | from text, and to text |
//! | `document` | where the bytes lie: in the key's blob, or in parts |
//! | `node` | a value within a document |
//! | `path` | the path language |
//! | `edit`, `merge`, `sets` | changes, as ranges of bytes that are replaced |
//! | `change` | the parts that are written for them |

mod change;
mod document;
mod edit;
mod form;
mod merge;
mod node;
mod packed;
mod parse;
mod path;
mod print;
mod sets;
#[cfg(test)]
mod tests;
mod text;

pub(crate) use change::{Change, WHOLE_BYTES_MAX};
pub(crate) use document::Document;
pub(crate) use edit::Edits;
pub(crate) use form::{Kind, Number};
pub(crate) use merge::merge;
pub(crate) use node::{Node, bytes_of};
pub(crate) use packed::Precision;
pub(crate) use parse::{Parsed, parse, parse_restored};
pub(crate) use path::{Path, Turn, Work};
pub(crate) use print::{Layout, print_number};
pub(crate) use sets::set_all;
pub(crate) use text::{escape, push_step};

use crate::base::failure::Failure;

/// Arrays and objects within each other, as in RedisJSON's parser. All recursion here ends at this depth.
pub(crate) const DEPTH_MAX: usize = 127;

/// Bytes of a document in its binary form. Its text may be several times as long, and must fit into a payload.
pub(crate) const BYTES_MAX: usize = 64 << 20;

/// Text does not say that numbers had 16 bits. So a restored document may be four times as long as its original.
const RESTORED_BYTES_MAX: usize = 4 * BYTES_MAX;

fn too_long() -> Failure {
    Failure::reply("ERR a JSON document may take 64 MiB at most")
}

/// The error of a write to an element that does not exist.
pub(crate) fn out_of_range() -> Failure {
    Failure::reply("ERR array index out of range")
}

fn too_deep() -> Failure {
    Failure::reply("ERR a JSON document may be nested 127 levels deep at most")
}
