//! What a node and the tool that has started it tell each other.

/// Set for the child process of an import. Its password protects that process, not the data.
pub const LOADER_VARIABLE: &str = "_CAIRN_LOADER";

/// Precedes the console's address in the ready line. `cairn dev` searches for it.
pub const CONSOLE_AT: &str = "console at ";
