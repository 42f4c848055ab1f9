//! Starts servers in memory-limited containers, loads them and verifies every reply. See README.md.

mod data;
mod measure;
mod model;
mod options;
mod replies;
mod servers;
mod soak;
mod table;

use std::io::{Error, Result};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use options::Options;
use tokio::signal::unix::{SignalKind, signal};

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

fn fail<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::other(message.into()))
}

/// Whether SIGINT or SIGTERM has arrived. The rig then prints its summary and cleans up.
fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Ordering::Relaxed)
}

#[tokio::main(flavor = "current_thread")]
async fn catch(kind: SignalKind) {
    signal(kind).expect("the signal can be caught").recv().await;
    IS_INTERRUPTED.store(true, Ordering::Relaxed);
}

fn main() -> ExitCode {
    let options = Options::from_arguments();
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        std::thread::spawn(move || catch(kind));
    }
    let result = if options.has("soak") { soak::run(&options) } else { table::run(&options) };
    result
        .inspect_err(|error| eprintln!("FAILED: {error}"))
        .map_or(ExitCode::FAILURE, |()| 0.into())
}
