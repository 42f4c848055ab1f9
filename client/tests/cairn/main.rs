//! The optional features against a real node, whose binary `CAIRN_BIN` names. They are tested apart
//! from `cairn-tests`, so that the workspace never compiles their dependencies.
#![cfg(target_os = "linux")]
// Not `required-features`, with which `cargo test --test '*'` would fail.
#![cfg(all(feature = "mmap", feature = "redis"))]

mod failover;
mod mapping;
mod porting;
#[expect(dead_code, reason = "the e2e tests use the rest")]
#[path = "../../../tests/tests/e2e/rust_client/proxy.rs"]
mod proxy;

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

type TestResult = Result<(), Box<dyn std::error::Error>>;

/// A standalone node, which is killed on drop.
struct Node {
    process: Child,
    address: SocketAddr,
    dir: TempDir,
}

impl Node {
    fn start(args: &[&str]) -> Self {
        let built = concat!(env!("CARGO_TARGET_TMPDIR"), "/../debug/cairn");
        let mut command = Command::new(std::env::var_os("CAIRN_BIN").unwrap_or(built.into()));
        let dir = TempDir::new().unwrap();
        command.args("--port 0 --http-port no --direct-port no --memory 256mb --dir".split(' '));
        command.arg(dir.path().join("data")).args(args).env_clear();
        let process = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut process = process.expect("run `cargo build`, or set CAIRN_BIN to an absolute path");
        let mut ready = String::new();
        BufReader::new(process.stdout.as_mut().unwrap()).read_line(&mut ready).unwrap();
        let address = ready.split_whitespace().find_map(|it| it.trim_end_matches(':').parse().ok());
        Self { process, address: address.unwrap_or_else(|| panic!("{command:?} failed")), dir }
    }

    /// A loaded machine must not look like an unresponsive node.
    fn url(&self) -> String {
        format!("redis://{}?silence_timeout=0&connect_timeout=0", self.address)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("it ends")
}
