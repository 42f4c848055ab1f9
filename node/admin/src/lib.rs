//! The subcommands other than `server`:
//!
//! - `check`, `inspect` and `repair` verify, describe and salvage a node's pool and log.
//! - `health` probes a running node.
//! - `dev` runs a local cluster.
//! - `cluster` shows and changes the shard layout.
//! - `backup` writes a file, or uses the `uploader` for a `repository`. `restore` reads both.
//! - `import` and `export` move data from and to Redis or Valkey.
//! - `mcp`, `db`, `model` and `tenant` are only launched here; they live in `client/tools`.
//!
//! `args` has their command lines, and `connection` their way to a server.
//!
//! It knows a node's files and the client protocol, and must not know the server's internals.
#![forbid(unsafe_code)]

mod args;
mod backup;
mod check;
mod client_tools;
mod cluster;
mod connection;
mod dev;
mod export;
mod fetch_rdb;
mod files;
mod health;
mod import;
mod inspect;
mod redis_cli;
mod repair;
mod replies;
mod repository;
mod restore;
mod tls;
mod uploader;

pub use args::{CallArgs, Command};
pub use backup::backup;
pub use check::check;
pub use client_tools::client_tool;
pub use cluster::cluster;
pub use dev::{dev, exit_with_dev_parent};
pub use export::export;
pub use health::health;
pub use import::{import, load_redis_files};
pub use inspect::inspect;
pub use redis_cli::call;
pub use repair::repair;
pub use restore::restore;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use cairn_host::clock;
use cairn_host::units::rfc3339;
use cairn_store::pool::EPOCHS_AHEAD;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// The result of checking a node's directory, with fsck's exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// Nothing is wrong.
    Clean = 0,
    /// No data is lost, and the next start repairs the inconsistencies.
    Recoverable = 1,
    /// Something is corrupt.
    Corrupt = 4,
    /// The check could not run: no pool, a running node, a newer format or an I/O error.
    Refused = 8,
}

impl From<Verdict> for ExitCode {
    fn from(verdict: Verdict) -> ExitCode {
        ExitCode::from(verdict as u8)
    }
}

/// Prints a line, ignoring errors such as a pipe closed by `head`.
fn print_line(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Prints a line to standard error, ignoring errors.
fn eprint_line(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Prints a line with the time to standard error, for tools that run for long.
fn log_line(line: &str) {
    eprint_line(&format!("{} {line}", rfc3339(clock::wall_ms())));
}

/// Logs a problem that is being retried: at its beginning, now and then, and at its end.
#[derive(Default)]
struct ProblemLog {
    logged_at: Option<Instant>,
}

impl ProblemLog {
    const INTERVAL: Duration = Duration::from_secs(30);

    fn update(&mut self, problem: Option<String>) {
        match problem {
            Some(why) if self.logged_at.is_none_or(|at| at.elapsed() >= Self::INTERVAL) => {
                self.logged_at = Some(clock::now());
                log_line(&format!("{why}; retrying"));
            }
            None if self.logged_at.take().is_some() => log_line("the retry has succeeded"),
            _ => {}
        }
    }
}

/// Formats an epoch, explaining the gap that a crash leaves in the numbering.
fn epoch_text(epoch: u64) -> String {
    if epoch <= EPOCHS_AHEAD {
        return epoch.to_string();
    }
    format!("{epoch} (the numbers skip {EPOCHS_AHEAD} after a crash)")
}

/// Returns a progress bar, shown only on a terminal, and its update callback. `what` is the unit.
fn progress_bar(quiet: bool, what: &str) -> (ProgressBar, impl FnMut(u64, u64)) {
    let target = match quiet {
        true => ProgressDrawTarget::hidden(),
        false => ProgressDrawTarget::stderr_with_hz(5),
    };
    let bar = ProgressBar::with_draw_target(Some(0), target);
    let template = format!("{{wide_bar}} {{percent}} % of {{len}} {what}, {{eta}} left");
    bar.set_style(ProgressStyle::with_template(&template).expect("the template is valid"));
    let moved = bar.clone();
    let progress = move |seen, total| {
        moved.set_length(total);
        moved.set_position(seen);
    };
    (bar, progress)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_in_the_numbers_of_epochs_is_explained_where_it_shows() {
        assert_eq!(epoch_text(7), "7");
        assert!(epoch_text(EPOCHS_AHEAD + 2).starts_with("16777218 (the numbers skip 16777216"));
    }

    #[test]
    fn a_progress_bar_accepts_inconsistent_totals() {
        let (bar, mut progress) = progress_bar(false, "keys");
        progress(3, 0);
        progress(5, 4);
        bar.finish_and_clear();
    }
}
