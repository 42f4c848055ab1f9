//! Shows the progress of a layout change: as a bar on a terminal, and otherwise as periodic lines.

use std::time::{Duration, Instant};

use cairn_host::units::human_bytes;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use serde_json::Value;

use crate::{eprint_line, print_line};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between progress lines when there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// The wait fails once the change has been blocked for this long without any progress.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(30);

/// The progress display of one command.
pub(super) struct Progress {
    bar: ProgressBar,
    printed_at: Instant,
    /// Since when the change has been blocked, and the bytes that remained then.
    blocked: Option<(Instant, u64)>,
}

impl Progress {
    pub fn new() -> Progress {
        let style = ProgressStyle::with_template("{bar:30} {msg}").expect("the template is valid");
        let bar = ProgressBar::with_draw_target(Some(1), ProgressDrawTarget::stderr_with_hz(5));
        let bar = bar.with_style(style).with_finish(ProgressFinish::AndClear);
        Progress { bar, printed_at: Instant::now(), blocked: None }
    }

    /// Shows a status, and sleeps until the next is due. Fails if the change stays blocked.
    pub fn show_and_wait(&mut self, status: &Value) -> Result<(), String> {
        let bytes = status["remaining_bytes"].as_u64().unwrap_or_default();
        let blocked = advice(status, true).next();
        self.blocked.take_if(|(_, before)| blocked.is_none() || bytes < *before);
        if let Some(why) = &blocked
            && self.blocked.get_or_insert((Instant::now(), bytes)).0.elapsed() >= BLOCKED_TIMEOUT
        {
            return Err(format!("the change is blocked. {why}"));
        }
        if bytes > 0 {
            let total = self.bar.length().unwrap_or_default().max(bytes);
            self.bar.set_length(total);
            self.bar.set_position(total - bytes);
        }
        let line = blocked
            .or_else(|| remaining(status))
            .unwrap_or_else(|| "waiting for the shards".to_owned());
        if self.bar.is_hidden() && self.printed_at.elapsed() >= LINE_INTERVAL {
            self.printed_at = Instant::now();
            eprint_line(&line);
        }
        self.bar.set_message(line);
        std::thread::sleep(POLL_INTERVAL);
        Ok(())
    }

    /// Replaces the bar with the result.
    pub fn finish(self, result: &str) {
        self.bar.finish_and_clear();
        print_line(result);
    }
}

/// Describes the remaining work and its estimated duration, if there is any.
pub(super) fn remaining(status: &Value) -> Option<String> {
    let bytes = human_bytes(status["remaining_bytes"].as_u64().filter(|bytes| *bytes > 0)?);
    Some(match status["seconds_left"].as_u64() {
        None => format!("{bytes} left to copy"),
        Some(seconds @ ..120) => format!("{bytes} left to copy, about {seconds} s"),
        Some(seconds) => format!("{bytes} left to copy, about {} min", seconds.div_ceil(60)),
    })
}

/// Returns the problems that block a change, or the others, each with its remedy.
pub(super) fn advice(status: &Value, is_blocking: bool) -> impl Iterator<Item = String> {
    let all = status["advice"].as_array().into_iter().flatten();
    let selected = all.filter(move |it| it["is_blocking"] == is_blocking);
    selected.filter_map(|it| Some(format!("{} {}", it["what"].as_str()?, it["remedy"].as_str()?)))
}
