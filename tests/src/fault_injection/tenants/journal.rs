//! The events and node logs of one cluster.

use std::time::Instant;

use parking_lot::Mutex;

/// Shared by the tenants and the fault-injecting thread.
pub(super) struct Journal {
    start: Instant,
    events: Mutex<String>,
    logs: Mutex<String>,
}

impl Journal {
    pub(super) fn new() -> Journal {
        Journal { start: Instant::now(), events: Mutex::default(), logs: Mutex::default() }
    }

    /// Adds an event.
    pub(super) fn note(&self, who: &str, what: impl AsRef<str>) {
        let seconds = self.start.elapsed().as_secs_f64();
        self.events.lock().push_str(&format!("{seconds:8.3} {who}: {}\n", what.as_ref()));
    }

    /// Adds the log of a process that is about to end.
    pub(super) fn add_log(&self, at: usize, log: &str) {
        let seconds = self.start.elapsed().as_secs_f64();
        self.logs.lock().push_str(&format!("\n--- node {at}, until {seconds:.3} ---\n{log}"));
    }

    /// Returns the first log line that reports a panic.
    pub(super) fn first_panic(&self) -> Option<String> {
        self.logs.lock().lines().find(|line| line.contains("panicked")).map(str::to_owned)
    }

    /// Saves the journal to a file, and returns a message with its path.
    pub(super) fn save(&self, seed: u64) -> String {
        let text = format!("{}{}", self.events.lock(), self.logs.lock());
        let name = format!("cairn-tenants-{seed}-");
        let file = tempfile::Builder::new().prefix(&name).suffix(".log").tempfile();
        let kept = file.and_then(|file| {
            std::fs::write(file.path(), text)?;
            Ok(file.keep()?.1)
        });
        match kept {
            Ok(path) => format!("all steps and the nodes' logs are in {}", path.display()),
            Err(error) => format!("the steps and the nodes' logs cannot be kept: {error}"),
        }
    }
}
