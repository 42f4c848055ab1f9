//! Logging to standard error, one line per event, at a level that CONFIG SET can change. Logging
//! never blocks or fails; see [`output`](super::nonblocking_output).

use std::backtrace::Backtrace;
use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{fmt, registry, reload};

use super::nonblocking_output::Output;

/// Log levels, named as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// Everything, for development.
    Debug,
    /// Detail that is rarely useful.
    Verbose,
    /// Events of interest to an operator.
    Notice,
    /// Only events that need attention.
    Warning,
    /// Logging is disabled.
    Nothing,
}

impl LogLevel {
    /// All levels with their names.
    pub const NAMES: [(&'static str, LogLevel); 5] = [
        ("debug", LogLevel::Debug),
        ("verbose", LogLevel::Verbose),
        ("notice", LogLevel::Notice),
        ("warning", LogLevel::Warning),
        ("nothing", LogLevel::Nothing),
    ];

    fn filter(self) -> LevelFilter {
        match self {
            LogLevel::Debug => LevelFilter::TRACE,
            LogLevel::Verbose => LevelFilter::DEBUG,
            LogLevel::Notice => LevelFilter::INFO,
            LogLevel::Warning => LevelFilter::WARN,
            LogLevel::Nothing => LevelFilter::OFF,
        }
    }
}

/// A handle for changing the log level at runtime.
pub struct LogControl {
    reload: Box<dyn Fn(LogLevel) + Send + Sync>,
}

impl std::fmt::Debug for LogControl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LogControl")
    }
}

impl LogControl {
    /// Sets the log level.
    pub fn set(&self, level: LogLevel) {
        (self.reload)(level);
    }

    /// A no-op control, for embedders that do their own logging.
    pub fn none() -> LogControl {
        LogControl { reload: Box::new(|_| {}) }
    }
}

/// Returns the filter for `level`. Libraries' INFO and DEBUG events (a thousand lines per second on
/// an idle member, plus some per commit) appear only at "debug". Their warnings start at "verbose":
/// an unreachable member causes ten per second, and the transport already logs the first.
fn filter(level: LogLevel, debug_only: &str) -> Targets {
    let with_levels =
        |libraries, ours| Targets::new().with_default(libraries).with_target("cairn", ours);
    let targets = match level {
        LogLevel::Debug => return Targets::new().with_default(level.filter()),
        LogLevel::Verbose => with_levels(LevelFilter::WARN, LevelFilter::DEBUG),
        LogLevel::Notice => with_levels(LevelFilter::ERROR, LevelFilter::INFO),
        level => Targets::new().with_default(level.filter()),
    };
    targets.with_target(debug_only, LevelFilter::OFF)
}

/// Starts logging to standard error. Later calls leave the first subscriber installed.
/// Events of the module `debug_only` appear only at "debug".
pub fn start(level: LogLevel, debug_only: &'static str) -> LogControl {
    let (filter_layer, handle) = reload::Layer::new(filter(level, debug_only));
    let lines = fmt::layer()
        .with_writer(Output::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(false);
    if registry().with(lines).with(filter_layer).try_init().is_err() {
        return LogControl::none();
    }
    // The default hook writes to stderr directly and would block on a stalled reader.
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        Output::stderr().enqueue(format!("thread '{name}' {panic}\n").as_bytes());
        // Symbolization is slow and this thread may hold an engine lock, so another thread does it.
        // Capture no other backtrace meanwhile, since that would block.
        static IS_BUSY: AtomicBool = AtomicBool::new(false);
        if IS_BUSY.swap(true, Ordering::AcqRel) {
            return;
        }
        let backtrace = Backtrace::force_capture();
        let report = move || {
            Output::stderr().enqueue(backtrace.to_string().as_bytes());
            IS_BUSY.store(false, Ordering::Release);
        };
        // The main thread's panic ends the process.
        match name {
            "main" => report(),
            _ => drop(std::thread::Builder::new().spawn(report)),
        }
    }));
    LogControl {
        reload: Box::new(move |level| {
            // Fails only if the subscriber is gone, in which case nothing can be logged.
            let _ = handle.reload(filter(level, debug_only));
        }),
    }
}

/// Prints why the process is exiting and flushes stderr.
pub fn print_exit_reason(why: &str) {
    let stderr = Output::stderr();
    stderr.enqueue(format!("cairn: {why}\n").as_bytes());
    stderr.finish();
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOISY: &str = "library::noisy";

    #[test]
    fn library_logs_need_a_more_verbose_level() {
        let text = |level| filter(level, NOISY).to_string();
        assert_eq!(text(LogLevel::Debug), "trace");
        let verbose = text(LogLevel::Verbose);
        assert!(verbose.contains("cairn=debug") && verbose.contains("warn"), "{verbose}");
        let notice = text(LogLevel::Notice);
        assert!(notice.contains("cairn=info") && notice.contains("error"), "{notice}");
    }

    #[test]
    fn a_muted_module_logs_only_at_debug() {
        let logs =
            |level, target| filter(level, NOISY).would_enable(target, &tracing::Level::ERROR);
        for level in [LogLevel::Verbose, LogLevel::Notice, LogLevel::Warning] {
            assert!(!logs(level, NOISY) && logs(level, "library::other"));
        }
        assert!(logs(LogLevel::Debug, NOISY));
    }
}
