//! Stops a build of the server for any system but Linux.
//!
//! This is a separate crate because rustc continues after `compile_error!`: in `cairn-store`, errors about missing
//! system calls would bury the message.
#![forbid(unsafe_code)]

#[cfg(not(target_os = "linux"))]
compile_error!(
    "the Cairn server runs only on Linux. On this system, run it in a container: see docker/README.md.\n\
     The client tools (mcp, db, model, tenant) do not need Linux: cargo install --locked --path client/tools"
);
