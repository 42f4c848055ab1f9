//! Import progress: a bar on a terminal, periodic lines otherwise.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use cairn_host::clock;
use cairn_host::units::human_bytes;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::eprint_line;

/// Keys between progress updates, and the interval between lines.
const KEYS_PER_UPDATE: u64 = 256;
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Reports progress to the user.
pub(super) struct ProgressReporter {
    bar: ProgressBar,
    /// Print lines instead of the bar.
    prints_lines: bool,
    start: Instant,
    printed_at: Instant,
    updates: u64,
}

impl ProgressReporter {
    /// `len` is the size of the source in bytes, if known.
    pub(super) fn new(quiet: bool, len: Option<u64>) -> ProgressReporter {
        let target = match quiet {
            true => ProgressDrawTarget::hidden(),
            false => ProgressDrawTarget::stderr_with_hz(5),
        };
        let bar = ProgressBar::with_draw_target(len, target);
        let template = match len {
            Some(_) => "{wide_bar} {percent} %, {msg}, {eta} left",
            None => "{spinner} {msg}",
        };
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        let (start, prints_lines) = (clock::now(), !quiet && !io::stderr().is_terminal());
        ProgressReporter {
            bar: bar.with_style(style),
            prints_lines,
            start,
            printed_at: start,
            updates: 0,
        }
    }

    /// Records the total keys and bytes read.
    pub(super) fn progress(&mut self, keys: u64, bytes: u64) {
        self.updates += 1;
        if !self.updates.is_multiple_of(KEYS_PER_UPDATE) {
            return;
        }
        self.bar.set_position(bytes);
        let seconds = self.start.elapsed().as_secs_f64().max(0.001);
        let rate = human_bytes((bytes as f64 / seconds) as u64);
        self.set_status(|| format!("{keys} keys, {} at {rate}/s", human_bytes(bytes)));
    }

    /// Records the total AOF bytes replayed.
    pub(super) fn replayed(&mut self, bytes: u64) {
        self.updates += 1;
        if self.updates.is_multiple_of(KEYS_PER_UPDATE) {
            self.bar.set_position(bytes);
            self.set_status(|| format!("{} replayed", human_bytes(bytes)));
        }
    }

    /// Shows the current status in the bar, or as a rate-limited line.
    pub(super) fn set_status(&mut self, text: impl FnOnce() -> String) {
        if self.prints_lines {
            if self.printed_at.elapsed() >= LINE_INTERVAL {
                self.printed_at = clock::now();
                eprint_line(&text());
            }
        } else if !self.bar.is_hidden() {
            self.bar.set_message(text());
        }
    }

    /// Prints a message that remains after the bar is cleared.
    pub(super) fn announce(&self, line: &str) {
        match self.prints_lines {
            true => eprint_line(line),
            false => self.bar.println(line),
        }
    }

    /// Returns the time since the start.
    pub(super) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Clears the bar.
    pub(super) fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
