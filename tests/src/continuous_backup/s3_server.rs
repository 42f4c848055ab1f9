//! A test's private MinIO or Garage process, on loopback and with one bucket.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::TIMEOUT;
use crate::cluster::SECRET;
use crate::external_programs::program;
use crate::process::eventually;
use crate::scratch::{Medium, Scratch};
use crate::{http, ports};

pub(super) const BUCKET: &str = "backups";
pub(super) const REGION: &str = "us-east-1";
/// Garage accepts only `GK` and 24 hex digits.
pub(super) const ACCESS_KEY: &str = "GK0123456789abcdef01234567";

/// A running S3 server. It is killed when dropped.
#[derive(Debug)]
pub struct S3Server {
    child: Child,
    address: SocketAddr,
    scratch: Scratch,
}

impl S3Server {
    /// Starts MinIO.
    pub fn minio(medium: Medium) -> S3Server {
        let (scratch, address) = (Scratch::new(medium), free_address());
        // MinIO takes each directory of its drive for a bucket.
        fs::create_dir_all(scratch.path().join("data").join(BUCKET)).expect("a directory");
        let mut minio = Command::new(program("minio"));
        minio.env_clear().env("HOME", scratch.path());
        minio.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
        minio.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET)]);
        minio.args(["server", "--quiet", "--address", &address.to_string()]);
        minio.arg(scratch.path().join("data"));
        let server = S3Server::spawn(&mut minio, address, scratch);
        let health = || http::get(address, "/minio/health/cluster", &[]);
        server.await_ready(|| health().is_ok_and(|response| response.status == 200));
        server
    }

    /// Starts Garage.
    pub fn garage(medium: Medium) -> S3Server {
        let (scratch, address) = (Scratch::new(medium), free_address());
        let config = scratch.path().join("garage.toml");
        fs::write(&config, garage_config(scratch.path(), address)).expect("a file");
        let garage = |line: &str| {
            let mut garage = Command::new(program("garage"));
            garage.env_clear().arg("-c").arg(&config).args(line.split(' '));
            garage
        };
        let server = S3Server::spawn(&mut garage("server"), address, scratch);
        let answers = || garage("status").output().is_ok_and(|output| output.status.success());
        server.await_ready(|| TcpStream::connect(address).is_ok() && answers());
        let run = |line: &str| {
            let output = garage(line).output().expect("garage runs");
            assert!(output.status.success(), "garage {line}: {output:?}");
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        let id = run("node id -q");
        run(&format!("layout assign -z test -c 100G {id:.64}"));
        run("layout apply --version 1");
        run(&format!("bucket create {BUCKET}"));
        run(&format!("key import --yes {ACCESS_KEY} {SECRET}"));
        run(&format!("bucket allow --read --write {BUCKET} --key {ACCESS_KEY}"));
        server
    }

    /// Returns the address of the S3 API.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the directory with the server's files.
    pub fn dir(&self) -> &Path {
        self.scratch.path()
    }

    fn spawn(command: &mut Command, address: SocketAddr, scratch: Scratch) -> S3Server {
        let log = File::create(scratch.path().join("log")).expect("a file");
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a descriptor")).stderr(log);
        S3Server { child: command.spawn().expect("the S3 server runs"), address, scratch }
    }

    fn await_ready(&self, is_ready: impl FnMut() -> bool) {
        let log = || fs::read_to_string(self.dir().join("log")).unwrap_or_default();
        assert!(eventually(TIMEOUT, is_ready), "the S3 server does not start:\n{}", log());
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // Ignore errors: the process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn free_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], ports::claim(1)))
}

fn garage_config(dir: &Path, address: SocketAddr) -> String {
    let (dir, rpc) = (dir.display(), free_address());
    format!(
        r#"metadata_dir = "{dir}/meta"
data_dir = "{dir}/data"
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = "{rpc}"
rpc_public_addr = "{rpc}"
rpc_secret = "{SECRET}"
[s3_api]
s3_region = "{REGION}"
api_bind_addr = "{address}"
"#
    )
}
