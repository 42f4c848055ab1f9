//! Finds the commit for `cairn --version`. No crate depends on this one, so a new commit recompiles
//! nothing else.

use std::path::Path;
use std::process::Command;

/// `git archive` replaces this with the commit: see .gitattributes.
const ARCHIVED_COMMIT: &str = "$Format:%H$";
const DIGITS: usize = 10;

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    let commit = std::env::var("SOURCE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let archived = || (!ARCHIVED_COMMIT.starts_with('$')).then(|| ARCHIVED_COMMIT.to_owned());
    if let Some(commit) = commit.or_else(archived).or_else(checked_out_commit) {
        println!("cargo::rustc-env=BUILT_FROM_COMMIT={commit:.DIGITS$}");
    }
}

fn checked_out_commit() -> Option<String> {
    // The reflog grows whenever HEAD moves, and the directory `reftable` holds it in that format.
    for name in ["HEAD", "logs/HEAD", "reftable"] {
        let path = rev_parse(&["--git-path", name])?;
        // Cargo would rerun this script on every build for a missing file.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    rev_parse(&["HEAD"])
}

fn rev_parse(args: &[&str]) -> Option<String> {
    // A copy of the source inside another repository must not show that one's commit.
    let mut git = Command::new("git");
    let output = git.args(["--git-dir=../.git", "rev-parse"]).args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
