//! A redis-server as the oracle, for the tests of this crate and of the engine.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// A redis-server child process, killed on drop.
pub struct Server {
    process: Child,
    /// The path of the server's Unix socket.
    pub socket: PathBuf,
    pub stream: UnixStream,
}

/// Returns a unique socket path. Unlike a free port, it cannot be taken by another process in the
/// meantime.
fn socket_path() -> PathBuf {
    static LAST: AtomicU32 = AtomicU32::new(0);
    let (process, number) = (std::process::id(), LAST.fetch_add(1, Ordering::Relaxed));
    std::env::temp_dir().join(format!("cairn-oracle-{process}-{number}.sock"))
}

impl Server {
    pub fn start() -> Server {
        let socket = socket_path();
        let args = ["--port", "0", "--save", "", "--appendonly", "no", "--unixsocket"];
        let process =
            Command::new("redis-server").args(args).arg(&socket).stdout(Stdio::null()).spawn();
        let process = process.expect("redis-server is installed");
        let give_up = Instant::now() + Duration::from_secs(10);
        let stream = loop {
            match UnixStream::connect(&socket) {
                Ok(stream) => break stream,
                Err(error) => assert!(Instant::now() < give_up, "redis-server: {error}"),
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        Server { process, socket, stream }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = std::fs::remove_file(&self.socket);
    }
}
