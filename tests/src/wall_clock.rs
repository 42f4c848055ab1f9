//! Wall clock skew through libfaketime, with the offset in a file. The monotonic clocks that leases
//! use are unaffected.

use std::path::{Path, PathBuf};

use crate::node::NodeOptions;

const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";

/// Checks that libfaketime is installed.
///
/// # Errors
/// How to install it.
pub fn available() -> Result<(), String> {
    match Path::new(LIBRARY).exists() {
        true => Ok(()),
        false => Err(format!("{LIBRARY} is missing: apt-get install faketime")),
    }
}

/// Returns the path of the file that holds a node's clock offset.
fn file(dir: &Path) -> PathBuf {
    dir.with_extension("clock")
}

/// Returns options that run the node with an adjustable wall clock.
pub fn faked(options: NodeOptions) -> NodeOptions {
    let file = file(options.dir());
    std::fs::write(&file, "+0\n").expect("a directory of the test's own");
    options
        .env("LD_PRELOAD", LIBRARY)
        .env("FAKETIME_TIMESTAMP_FILE", &file.display().to_string())
        .env("FAKETIME_NO_CACHE", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        .env("DONT_FAKE_MONOTONIC", "1")
}

/// Sets the clock offset of the node in `dir`: `+3600` is an hour ahead.
pub fn set(dir: &Path, offset: &str) {
    std::fs::write(file(dir), format!("{offset}\n")).expect("a directory of the test's own");
}
