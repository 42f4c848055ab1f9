//! Redis and Valkey processes: the oracle for differential tests, and the baseline for rigs.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::external_programs;
use crate::ports;
use crate::process;
use crate::resp::Conn;

/// A running redis-server or valkey-server. It is killed when dropped.
#[derive(Debug)]
pub struct Peer {
    child: Child,
    address: SocketAddr,
}

impl Peer {
    /// Starts Debian's redis-server without persistence, in a directory that it never writes to.
    pub fn oracle() -> Peer {
        let program = external_programs::program("redis-server");
        Peer::start(&program, Path::new("/"), &["--save", "", "--appendonly", "no"])
    }

    /// Starts `program` on a free port, with its data in `dir` and the extra options `args`.
    ///
    /// # Panics
    /// If it cannot be run, or does not respond within two minutes, which allows for loading data.
    pub fn start(program: &Path, dir: &Path, args: &[&str]) -> Peer {
        Peer::start_within(&[], program, dir, args)
    }

    /// Like [`Peer::start`], under the command prefix `within`.
    pub fn start_within(within: &[&str], program: &Path, dir: &Path, args: &[&str]) -> Peer {
        let port = ports::claim(1);
        let mut words = within.iter().map(AsRef::as_ref).chain([program.as_os_str()]);
        let child = Command::new(words.next().expect("the program at least"))
            .args(words)
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--dir"])
            .arg(dir)
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot run {}: {error}", program.display()));
        let peer = Peer { child, address: SocketAddr::from(([127, 0, 0, 1], port)) };
        let ready = process::eventually(Duration::from_secs(120), || peer.answers());
        assert!(ready, "{} does not answer", program.display());
        peer
    }

    fn answers(&self) -> bool {
        let pong = Conn::open(self.address).and_then(|mut conn| conn.call(&["PING"]));
        pong.is_ok_and(|reply| !reply.is_error())
    }

    /// Returns the client address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Opens a connection.
    pub fn connect(&self) -> Conn {
        Conn::open(self.address).expect("the peer accepts connections")
    }

    /// Kills the server with SIGKILL.
    pub fn kill9(mut self) {
        self.child.kill().expect("a child of ours can be killed");
        self.child.wait().expect("a killed child can be waited for");
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        // Ignore errors: the process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
