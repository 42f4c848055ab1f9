//! How far an import is: a bar on a terminal, a line now and then elsewhere.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::ops::clock;
use crate::ops::units::human_bytes;
use crate::tools::remark;

/// Between two looks at the clock, and between two lines.
const LOOK_KEYS: u64 = 256;
const LINES: Duration = Duration::from_secs(10);

/// Tells people how far it is.
pub(super) struct Report {
    bar: ProgressBar,
    /// Lines are written instead.
    has_lines: bool,
    start: Instant,
    told: Instant,
    looks: u64,
}

impl Report {
    /// Of a source of `len` bytes, if that is known.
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

    /// So many keys and bytes have been read.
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

    /// So many bytes of an AOF have been replayed.
    pub(super) fn replayed(&mut self, bytes: u64) {
        self.looks += 1;
        if self.looks.is_multiple_of(LOOK_KEYS) {
            self.bar.set_position(bytes);
            self.say(|| format!("{} replayed", human_bytes(bytes)));
        }
    }

    /// Shows what is so now: at once in the bar, in a line if the last one is old enough.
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

    /// Says something that is to be read also when the bar is gone.
    pub(super) fn announce(&self, line: &str) {
        match self.has_lines {
            true => remark(line),
            false => self.bar.println(line),
        }
    }

    /// Since when.
    pub(super) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Takes the bar away.
    pub(super) fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
