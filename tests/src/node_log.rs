//! Collects a node's log, and fails the test if it reports a fault that the test does not expect.

use std::io::{BufRead, BufReader, Read};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use crate::process::eventually;

/// A fault that a node survives, and that its clients therefore may not notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A thread panicked.
    Panic,
    /// A committed operation failed and was aborted.
    AbortedOperation,
    /// The node found corrupt data.
    Corruption,
}

const MARKERS: [(Fault, &str); 4] = [
    (Fault::Panic, " panicked"),
    (Fault::AbortedOperation, " is void"),
    (Fault::Corruption, " is damaged"),
    (Fault::Corruption, ": run `cairn check --deep`"),
];

/// A node's standard error. Dropping it checks the log, so end the process first.
#[derive(Debug)]
pub struct NodeLog {
    text: Arc<Mutex<String>>,
    collector: JoinHandle<()>,
    expected: Vec<Fault>,
}

impl NodeLog {
    /// Reads `pipe` in the background.
    pub fn collect(pipe: impl Read + Send + 'static, expected: &[Fault]) -> NodeLog {
        let text = Arc::new(Mutex::new(String::new()));
        let shared = Arc::clone(&text);
        let collector = std::thread::spawn(move || {
            for line in BufReader::new(pipe).split(b'\n').map_while(Result::ok) {
                shared.lock().extend([&*String::from_utf8_lossy(&line), "\n"]);
            }
        });
        NodeLog { text, collector, expected: expected.to_vec() }
    }

    /// Adds `fault` to the expected faults.
    pub fn allow(&mut self, fault: Fault) {
        self.expected.push(fault);
    }

    /// Returns the log so far.
    pub fn text(&self) -> String {
        self.text.lock().clone()
    }

    /// Returns the complete log of a process that has exited.
    pub fn final_text(&self) -> String {
        // A child of the process may keep the pipe open.
        let _ = eventually(Duration::from_secs(2), || self.collector.is_finished());
        self.text()
    }
}

impl Drop for NodeLog {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        let text = self.final_text();
        for (fault, marker) in MARKERS {
            let is_allowed = self.expected.contains(&fault);
            assert!(
                is_allowed || !text.contains(marker),
                "unexpected {fault:?} in a node:\n{text}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use cairn_store::StoreError;

    use super::*;

    #[test]
    #[should_panic(expected = "unexpected Corruption")]
    fn a_logged_corruption_error_fails_the_test() {
        let line = StoreError::corrupt("a block", 4096).to_string();
        drop(NodeLog::collect(Cursor::new(line), &[]));
    }
}
