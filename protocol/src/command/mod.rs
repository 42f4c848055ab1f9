//! The command table and what follows from it.
//!
//! [`table`] holds one row a command, [`spec`] says what stands in one, and `execution` which of it the
//! engine and the server go by; [`lookup()`] finds rows by name, [`resolve()`] checks a request against its
//! row, [`keys`] says which arguments are keys, [`secrets`] which are nobody's business, [`args`] reads
//! arguments, [`newer`] which forms of writes came later, [`blocking`] says what is tried for a command that may wait, [`describe`] and [`help`] answer COMMAND and HELP. What a command *does* is the engine's and
//! the server's.

pub mod args;
pub mod blocking;
pub mod databases;
pub mod describe;
mod execution;
pub mod help;
pub mod id;
pub mod keys;
mod lookup;
pub mod newer;
mod resolve;
pub mod secrets;
pub mod spec;
pub mod table;

pub use args::Args;
pub use id::CommandId;
pub use lookup::{lookup, lookup_full, lookup_subcommand};
pub use resolve::{is_http, resolve};
pub use spec::{AnsweredBy, Categories, Flags, Spec};
pub use table::TABLE;
