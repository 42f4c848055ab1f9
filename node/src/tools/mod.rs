//! The commands beside `server`: `check` verifies a stopped node's pool and log, `inspect` shows what
//! they are made of, `repair` keeps what can be kept of a damaged log, `health` asks a running node,
//! `dev` runs a cluster on this machine, `cluster` shows and changes how data lie over shards, `backup` keeps one moment of a running node, `restore` makes a
//! new one of it. `import` brings data out of Redis or Valkey, and `export` writes them for these.
//! `mcp`, `db`, `model` and `tenant` are only started here: `client/tools` has them.

mod backup;
mod call;
mod check;
mod client_tools;
mod cluster;
mod dev;
mod dial;
mod export;
mod files;
mod health;
mod import;
mod inspect;
mod peer;
mod repair;
mod restore;
mod snapshot;

pub use backup::backup;
pub use call::call;
pub use check::check;
pub use client_tools::client_tool;
pub use cluster::cluster;
pub use dev::{dev, stay_with_dev};
pub use export::export;
pub use health::health;
pub use import::{import, load_redis_files};
pub use inspect::inspect;
pub use repair::repair;
pub use restore::restore;

use std::io::{self, Write};
use std::process::ExitCode;

use cairn_store::pool::EPOCHS_AHEAD;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// What became of looking at a node's directory; the exit codes are those of fsck.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// Nothing is wrong.
    Clean = 0,
    /// Nothing is lost, and the next start mends what is not as it should be.
    Mendable = 1,
    /// Something is damaged.
    Damaged = 4,
    /// Nothing could be looked at: no pool, a running node, a newer format, a refusal of the system.
    Refused = 8,
}

impl From<Verdict> for ExitCode {
    fn from(verdict: Verdict) -> ExitCode {
        ExitCode::from(verdict as u8)
    }
}

/// Prints a line. A reader that went away, as `head` does, has seen what it wanted.
fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Prints a line that nobody waits for to standard error, which may be closed, or full.
fn remark(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// An epoch for people, who wonder at the gap that a crash leaves in their numbers.
fn epoch_text(epoch: u64) -> String {
    if epoch <= EPOCHS_AHEAD {
        return epoch.to_string();
    }
    format!("{epoch} (the numbers skip {EPOCHS_AHEAD} after a crash)")
}

/// A bar on a terminal, for what takes a while; nothing elsewhere. `what` is counted.
fn progress_bar(quiet: bool, what: &str) -> (ProgressBar, impl FnMut(u64, u64)) {
    let target = match quiet {
        true => ProgressDrawTarget::hidden(),
        false => ProgressDrawTarget::stderr_with_hz(5),
    };
    let bar = ProgressBar::with_draw_target(Some(0), target);
    let template = format!("{{wide_bar}} {{percent}} % of {{len}} {what}, {{eta}} left");
    bar.set_style(ProgressStyle::with_template(&template).expect("a template of indicatif's"));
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
    fn a_progress_bar_takes_whatever_a_walk_says() {
        let (bar, mut progress) = progress_bar(false, "keys");
        progress(3, 0);
        progress(5, 4);
        bar.finish_and_clear();
    }
}
