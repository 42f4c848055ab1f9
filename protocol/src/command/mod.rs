//! The command table and the logic derived from it. The engine and the server implement the
//! commands.
//!
//! - [`table`] has one row per command. [`spec`] defines the columns, and `execution_properties` those that
//!   control execution.
//! - [`lookup()`] finds a row by name, and [`resolve()`] validates a request against it.
//! - [`args`] parses arguments, [`keys`] finds the keys, and [`secrets`] the arguments to redact.
//! - [`blocking`] maps blocking commands to non-blocking operations.
//! - [`describe`] and [`help`] implement COMMAND and HELP.

pub mod args;
pub mod blocking;
pub mod databases;
pub mod describe;
mod execution_properties;
pub mod help;
pub mod id;
pub mod keys;
mod lookup;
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
