//! Storage in an S3 bucket, reached through a pool of `cairn-s3` child processes.

use std::io::{self, BufReader, BufWriter};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};

use cairn_protocol::s3::{Entry, Reply, Request, read_greeting};
use parking_lot::Mutex;
use socket2::SockRef;

use super::storage::{Listed, OBJECT_BYTES_MAX, Storage};

const PROGRAM: &str = "cairn-s3";
const INSTALL: &str =
    "build it with `cargo build --release --bin cairn-s3`, and put it beside cairn or in PATH";
/// The kernel caps this at `net.core.wmem_max`.
const BUFFER_BYTES: usize = 1 << 20;

/// A prefix in a bucket. The pool grows to one process for each concurrent call.
pub(super) struct Bucket {
    url: String,
    idle: Mutex<Vec<Worker>>,
}

impl Bucket {
    /// Validates the URL and the `AWS_*` variables. Succeeds even if the server is down.
    pub(super) fn open(url: &str) -> Result<Bucket, String> {
        Ok(Bucket { url: url.to_owned(), idle: Mutex::new(vec![Worker::start(url)?]) })
    }

    fn call(&self, request: &Request<'_>) -> Result<Reply, String> {
        let idle = self.idle.lock().pop();
        // Requests are idempotent, so a new process can repeat one whose process died.
        let reply = match idle.and_then(|worker| self.call_on(worker, request).ok()) {
            Some(reply) => reply,
            None => self.call_on(Worker::start(&self.url)?, request).map_err(describe_exit)?,
        };
        reject_failure(reply)
    }

    fn call_on(&self, mut worker: Worker, request: &Request<'_>) -> io::Result<Reply> {
        request.write(&mut BufWriter::new(worker.socket.get_ref()))?;
        let reply = Reply::read(&mut worker.socket)?;
        self.idle.lock().push(worker);
        Ok(reply)
    }
}

impl Storage for Bucket {
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), String> {
        self.call(&Request::Put { name: name.into(), bytes: bytes.into() }).map(drop)
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        match self.call(&Request::Get { name: name.into(), bytes_max: OBJECT_BYTES_MAX as u64 })? {
            Reply::Object(bytes) => Ok(Some(bytes)),
            Reply::Missing => Ok(None),
            _ => Err(wrong_version()),
        }
    }

    fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, String> {
        let listed = |Entry { name, modified_ms, .. }| Listed { name, modified_ms };
        match self.call(&Request::List { dir: dir.into(), after: after.into() })? {
            Reply::Entries(entries) => Ok(entries.into_iter().map(listed).collect()),
            _ => Err(wrong_version()),
        }
    }

    fn folders(&self, dir: &str) -> Result<Vec<String>, String> {
        match self.call(&Request::Folders { dir: dir.into() })? {
            Reply::Folders(names) => Ok(names),
            _ => Err(wrong_version()),
        }
    }

    fn delete(&self, names: &[String]) -> Result<(), String> {
        self.call(&Request::Delete { names: names.to_vec() }).map(drop)
    }
}

/// A child process, and the socket that is its standard input and output.
struct Worker {
    child: Child,
    socket: BufReader<UnixStream>,
}

impl Worker {
    fn start(url: &str) -> Result<Worker, String> {
        let mut worker = Worker::spawn(url).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => format!("S3 needs the program {PROGRAM}: {INSTALL}"),
            _ => format!("cannot run {}: {error}", program().display()),
        })?;
        if !read_greeting(&mut worker.socket).map_err(describe_exit)? {
            return Err(wrong_version());
        }
        reject_failure(Reply::read(&mut worker.socket).map_err(describe_exit)?)?;
        Ok(worker)
    }

    fn spawn(url: &str) -> io::Result<Worker> {
        let (ours, theirs) = UnixStream::pair()?;
        for socket in [&ours, &theirs] {
            SockRef::from(socket).set_send_buffer_size(BUFFER_BYTES)?;
        }
        let child = Command::new(program())
            .arg(url)
            .stdin(OwnedFd::from(theirs.try_clone()?))
            .stdout(OwnedFd::from(theirs))
            // Ctrl-C must not reach the child, because the uploader then writes a last point.
            .process_group(0)
            .spawn()?;
        Ok(Worker { child, socket: BufReader::new(ours) })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the program beside this one, or else the bare name for a search in `PATH`.
fn program() -> PathBuf {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(PROGRAM));
    beside.filter(|path| path.is_file()).unwrap_or_else(|| PROGRAM.into())
}

fn reject_failure(reply: Reply) -> Result<Reply, String> {
    match reply {
        Reply::Failed(why) => Err(why),
        reply => Ok(reply),
    }
}

fn describe_exit(error: io::Error) -> String {
    format!(
        "{PROGRAM} ended unexpectedly ({}): check its output and the memory limit",
        error.kind()
    )
}

fn wrong_version() -> String {
    format!("{} belongs to another version of Cairn: {INSTALL}", program().display())
}
