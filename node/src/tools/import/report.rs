//! Import progress: a bar on a terminal, periodic lines otherwise.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::ops::clock;
use crate::ops::units::human_bytes;
use crate::tools::remark;

/// Keys between progress updates, and the interval between lines.
const LOOK_KEYS: u64 = 256;
const LINES: Duration = Duration::from_secs(10);

/// Reports progress to the user.
pub(super) struct Report {
    bar: ProgressBar,
    /// Print lines instead of the bar.
    has_lines: bool,
    start: Instant,
    told: Instant,
    looks: u64,
}

impl Report {
    /// `len` is the size of the source in bytes, if known.
    pub(super) fn new(quiet: bool, len: Option<u64>) -> Report {
        let target = match quiet {
            true => ProgressDrawTarget::hidden(),
            false => ProgressDrawTarget::stderr_with_hz(5),
        };
        let bar = ProgressBar::with_draw_target(len, target);
        let template = match len {
            Some(_) => "{wide_bar} {percent} %, {msg}, {eta} left",
            None => "{spinner} {msg}",
        };
        let style = ProgressStyle::with_template(template).expect("a template of indicatif's");
        let (start, has_lines) = (clock::now(), !quiet && !io::stderr().is_terminal());
        Report { bar: bar.with_style(style), has_lines, start, told: start, looks: 0 }
    }

    /// Records the total keys and bytes read.
    pub(super) fn progress(&mut self, keys: u64, bytes: u64) {
        self.looks += 1;
        if !self.looks.is_multiple_of(LOOK_KEYS) {
            return;
        }
        self.bar.set_position(bytes);
        let seconds = self.start.elapsed().as_secs_f64().max(0.001);
        let rate = human_bytes((bytes as f64 / seconds) as u64);
        self.say(|| format!("{keys} keys, {} at {rate}/s", human_bytes(bytes)));
    }

    /// Records the total AOF bytes replayed.
    pub(super) fn replayed(&mut self, bytes: u64) {
        self.looks += 1;
        if self.looks.is_multiple_of(LOOK_KEYS) {
            self.bar.set_position(bytes);
            self.say(|| format!("{} replayed", human_bytes(bytes)));
        }
    }

    /// Shows the current status in the bar, or as a rate-limited line.
    pub(super) fn say(&mut self, text: impl FnOnce() -> String) {
        if self.has_lines {
            if self.told.elapsed() >= LINES {
                self.told = clock::now();
                remark(&text());
            }
        } else if !self.bar.is_hidden() {
            self.bar.set_message(text());
        }
    }

    /// Prints a message that remains after the bar is cleared.
    pub(super) fn announce(&self, line: &str) {
        match self.has_lines {
            true => remark(line),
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
