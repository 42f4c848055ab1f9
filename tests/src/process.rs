//! Process statistics and signals.

use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub use cairn_protocol::seeds::setting;

/// The unit of times in `/proc`.
pub const TICK: Duration = Duration::from_millis(10);

/// Returns a field of `/proc/PID/status`, such as `VmRSS` or `RssAnon`, in bytes, or 0 if it is
/// absent.
pub fn status_bytes(pid: u32, field: &str) -> u64 {
    status_number(pid, field).unwrap_or(0) * 1024
}

fn status_number(pid: u32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let rest = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Returns a field of `/proc/PID/stat`, numbered as in proc(5), or 0 if the process is gone.
pub fn stat_field(pid: u32, number: usize) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The second field, the name in parentheses, may contain any character.
    let mut rest = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    rest.nth(number - 3).and_then(|field| field.parse().ok()).unwrap_or(0)
}

/// Returns a process's user and system CPU time so far, in seconds.
pub fn cpu_seconds(pid: u32) -> f64 {
    (stat_field(pid, 14) + stat_field(pid, 15)) as f64 * TICK.as_secs_f64()
}

/// Sends SIGTERM to a process.
pub fn terminate(pid: u32) {
    signal(pid, "TERM");
}

/// Kills a process and then its tracer, which would keep it from exiting during an injected delay.
pub fn kill_with_tracer(pid: u32) {
    let tracer = status_number(pid, "TracerPid").filter(|tracer| *tracer > 0);
    signal(pid, "KILL");
    signal(tracer.expect("a traced process") as u32, "KILL");
}

/// Sends a signal by name. Uses the shell's `kill` builtin, which is always available and needs no
/// unsafe code.
pub fn signal(pid: u32, name: &str) {
    let sent = Command::new("sh").args(["-c", &format!("kill -{name} {pid}")]).status();
    assert!(sent.is_ok_and(|status| status.success()), "cannot send SIG{name} to {pid}");
}

/// Sends SIGSTOP and waits until all threads have stopped, which happens asynchronously.
///
/// # Panics
/// If they do not stop within ten seconds.
pub fn pause(pid: u32) {
    signal(pid, "STOP");
    let is_stopped = |stat: String| {
        // The state follows the name, which may contain any character.
        stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with(['T', 't']))
    };
    let are_stopped = || {
        let threads =
            std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let mut stats =
            threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
        stats.all(is_stopped)
    };
    assert!(eventually(Duration::from_secs(10), are_stopped), "{pid} does not stop");
}

/// Waits up to `patience` for a process to exit.
pub fn wait(child: &mut Child, patience: Duration) -> Option<ExitStatus> {
    let start = Instant::now();
    loop {
        if let Some(status) = child.try_wait().expect("a child can be waited for") {
            return Some(status);
        }
        if start.elapsed() > patience {
            return None;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Polls `condition` until it holds or `timeout` has passed. Returns whether it holds.
#[must_use]
pub fn eventually(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > timeout {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    true
}

/// Sets a flag on drop, so that the threads of a scope stop even if the test panics.
#[derive(Debug)]
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Asserts that `took` is below `limit`.
///
/// # Panics
/// If it is not.
#[track_caller]
pub fn assert_in_time(took: Duration, limit: Duration) {
    assert!(took < limit, "it took {took:?}, not {limit:?}");
}

/// Returns this process's soft limit on open files.
pub fn open_files_max() -> u64 {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let soft = line.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    soft.unwrap_or(1024)
}
