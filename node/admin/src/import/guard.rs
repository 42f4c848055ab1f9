//! Restores the expiry times that a live import has postponed, even if the import is killed.
//!
//! The import starts a second process, whose standard input is a pipe. If the pipe closes before
//! the import has restored the times and killed that process, the guard restores them.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cairn_host::clock;
use cairn_host::signals::{self, Signals};

use super::{REPLY_TIMEOUT, field_ttls, key_ttls, ledger};
use crate::args::ConnectArgs;
use crate::connection::Client;

/// The pause between passes. Writes that the import had sent may be applied during the first.
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// Total time to retry an unavailable target.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The import's handle to its guard. Dropping it sets the guard to work.
pub(super) struct Guard(Child);

impl Guard {
    /// Runs this process's command line again, with `--guard`.
    pub(super) fn start() -> Result<Guard, String> {
        let failed = |error| format!("cannot start the process that restores TTLs: {error}");
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        let args = std::env::args_os().skip_while(|arg| arg != "import").skip(1);
        // Its own process group keeps the terminal's signals away.
        command.arg0("cairn").args(["import", "--guard"]).args(args).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(Guard).map_err(failed)
    }

    /// Ends the guard, once the times have been restored.
    pub(super) fn dismiss(mut self) {
        // The process may already have been killed.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The guard's process.
pub(super) fn run(target: &ConnectArgs) -> Result<(), String> {
    // A signal to all of a session's processes is meant for the import. The handlers outlive this.
    drop(signals::in_runtime(Signals::install_with_hangup)?);
    io::copy(&mut io::stdin(), &mut io::sink()).map_err(|error| error.to_string())?;
    let (start, mut runs, mut passes) = (clock::now(), None, 0);
    loop {
        let restored = Client::connect(target, REPLY_TIMEOUT).and_then(|mut client| {
            // A new import needs the times postponed, and restores them itself.
            let mut is_wanted = || {
                let now = ledger::runs(&mut client)?;
                Ok(*runs.get_or_insert(now) == now)
            };
            key_ttls::restore(target, &mut is_wanted)?;
            field_ttls::restore(target, &mut is_wanted)
        });
        passes += u32::from(restored.is_ok());
        if passes == 2 || restored.is_err() && start.elapsed() > RETRY_TIMEOUT {
            return restored;
        }
        std::thread::sleep(PASS_INTERVAL);
    }
}
