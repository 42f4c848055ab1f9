//! Signals that trigger a graceful shutdown.

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Handlers for SIGTERM and SIGINT. Once installed, neither signal kills the process.
#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// Handled only by processes that must clean up before exiting.
    hangup: Option<Signal>,
}

fn install(kind: SignalKind) -> Result<Signal, String> {
    signal(kind).map_err(|error| format!("cannot install signal handlers: {error}"))
}

impl Signals {
    /// Installs the handlers; must be called within a runtime. Signals that arrive between waits
    /// are not lost, whichever runtime waits.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub fn install() -> Result<Signals, String> {
        let (terminate, interrupt) = (SignalKind::terminate(), SignalKind::interrupt());
        Ok(Signals { terminate: install(terminate)?, interrupt: install(interrupt)?, hangup: None })
    }

    /// Like [`Signals::install`], but also handles SIGHUP (terminal closed) unless the process ignores
    /// it (`nohup`).
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub fn install_with_hangup() -> Result<Signals, String> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let hangup = match ignores_hangup(&status) {
            true => None,
            false => Some(install(SignalKind::hangup())?),
        };
        Ok(Signals { hangup, ..Signals::install()? })
    }

    /// Waits for a signal and returns its name.
    pub async fn recv(&mut self) -> &'static str {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = hangup => "SIGHUP",
        }
    }
}

/// For a tool: the first SIGTERM or SIGINT calls `stop`, and a second exits immediately.
pub fn on_stop(stop: impl FnOnce() + Send + 'static) {
    on_signal(Signals::install, stop);
}

/// Like [`on_stop`], but also when the terminal closes.
pub fn on_stop_or_hangup(stop: impl FnOnce() + Send + 'static) {
    on_signal(Signals::install_with_hangup, stop);
}

fn on_signal(install: fn() -> Result<Signals, String>, stop: impl FnOnce() + Send + 'static) {
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        // Without handlers, a signal terminates the process as usual.
        let Ok(runtime) = runtime else { return };
        runtime.block_on(async {
            let Ok(mut signals) = install() else { return };
            signals.recv().await;
            stop();
            // A terminal that closes can send several.
            while signals.recv().await == "SIGHUP" {}
            std::process::exit(1);
        });
    });
}

/// Ignores SIGHUP and SIGXFSZ. A server outlives its terminal and has no log file to reopen. A
/// write beyond `ulimit -f` then fails and is reported, as on a full disk.
///
/// # Errors
/// A handler cannot be installed.
pub fn ignore_sighup_and_sigxfsz() -> Result<(), String> {
    in_runtime(|| {
        // tokio's handler stays installed after the listener is dropped.
        drop(install(SignalKind::hangup())?);
        install(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw())).map(drop)
    })
}

/// Installs handlers on a thread that has no runtime.
///
/// # Errors
/// No runtime can be started, or `install` fails.
pub fn in_runtime<T>(install: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
    let runtime = runtime.map_err(|error| format!("cannot start a runtime: {error}"))?;
    let _within = runtime.enter();
    install()
}

/// Whether a process's status shows SIGHUP, the lowest bit of the signal mask, as ignored.
fn ignores_hangup(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_an_ignored_sighup() {
        assert!(ignores_hangup("Name:\tcairn\nSigIgn:\t0000000000001001\n"));
        assert!(!ignores_hangup("SigBlk:\t0000000000000001\nSigIgn:\t0000000000001000\n"));
    }
}
