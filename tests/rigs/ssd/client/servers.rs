//! Servers in memory-limited containers, and what Linux and their logs say about them.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Error, Read, Result, Seek, SeekFrom, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::options::{MB, Options};
use crate::resp::{self, Reply, TIMEOUT};
use crate::{fail, sys};

/// The container's main process. It starts the server once for each line of input, so that a
/// restart does not include Docker's start-up.
const SUPERVISOR: &str = r#"echo; while read -r; do "$@" </dev/null; done >>/node/log 2>&1"#;
const PEER_PORT_OFFSET: u16 = 10;
/// The unit of CPU times in /proc (USER_HZ).
const TICK_US: u64 = 10_000;
const LOG_TAIL_LINES: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Product {
    Cairn,
    Kvrocks,
}

/// Returns a variable that the `run` script sets.
pub fn setting(name: &str) -> Result<String> {
    std::env::var(name).or_else(|_| fail("start this program through tests/rigs/ssd/run"))
}

fn docker_command(args: &[&str]) -> Command {
    let mut command = Command::new("docker");
    // Ctrl-C must reach only the rig, which still needs the containers for its summary.
    command.args(args).process_group(0);
    command
}

fn docker(args: &[&str]) -> Result<String> {
    let output = docker_command(args).output()?;
    if !output.status.success() {
        return fail(format!("docker {}: {}", args[0], String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().into())
}

/// Repeats `attempt` until it succeeds, or returns its last error after [`TIMEOUT`].
pub fn retry<T>(what: &str, pause: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(result) => return Ok(result),
            Err(error) if start.elapsed() > TIMEOUT || sys::is_interrupted() => {
                return fail(format!("{what}: {error}"));
            }
            Err(_) => sleep(pause),
        }
    }
}

/// Returns the number after `name` in a file with one name and number per line.
fn number_in(path: impl AsRef<Path>, name: &str) -> Result<u64> {
    let text = fs::read_to_string(&path)?;
    let mut pairs = text.lines().filter_map(|line| line.split_once(char::is_whitespace));
    let number = pairs.find(|pair| pair.0 == name).and_then(|pair| pair.1.trim().parse().ok());
    number.ok_or_else(|| Error::other(format!("no {name} in {}", path.as_ref().display())))
}

#[derive(Clone, Copy)]
pub struct Usage {
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub major_faults: u64,
    pub cpu_us: u64,
}

pub struct Node {
    pub port: u16,
    container: String,
    dir: PathBuf,
    docker_run: Child,
    supervisor_input: ChildStdin,
    supervisor_pid: u32,
    cgroup: PathBuf,
    is_cgroup_v1: bool,
}

impl Node {
    fn create(
        port: u16,
        ram_bytes: u64,
        program: &Path,
        args: &[String],
        dir: PathBuf,
    ) -> Result<Node> {
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_err() {
            return fail(format!("port {port} is in use; choose others with --port"));
        }
        let image = setting("RIG_NAME")?;
        let container = format!("{image}-{port}");
        // The image is empty: the program and its libraries come from the host.
        let mut mounts: Vec<PathBuf> = ["/usr", "/bin", "/lib", "/lib64"].map(PathBuf::from).into();
        mounts.extend(program.ancestors().nth(2).map(|prefix| prefix.join("lib")));
        mounts.push(program.into());
        mounts.retain(|path| path.exists());
        mounts.sort();
        mounts.dedup();
        let mut docker_run = docker_command(&["run", "--interactive", "--network=host"])
            .args(["--name", &container, "--label", &image])
            .arg(format!("--user={}", sys::getuid()))
            .arg(format!("--cpu-shares={}", setting("RIG_CPU_SHARES")?))
            .args([format!("--memory={ram_bytes}"), format!("--memory-swap={ram_bytes}")])
            .args(mounts.iter().map(|path| format!("--volume={0}:{0}:ro", path.display())))
            .arg(format!("--volume={}:/node", dir.display()))
            .args([&image, "/bin/bash", "-c", SUPERVISOR, "supervisor"])
            .arg(program)
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let supervisor_input = docker_run.stdin.take().expect("piped");
        let started = docker_run.stdout.as_mut().expect("piped").read_exact(&mut [0]);
        started.or_else(|_| fail("the container did not start"))?;
        let inspect = || match docker(&["inspect", "--format={{.State.Pid}}", &container])?.parse()
        {
            Ok(pid @ 1..) => Ok(pid),
            _ => fail("it is not running"),
        };
        let supervisor_pid: u32 = retry("the container", Duration::from_millis(50), inspect)?;
        let groups = fs::read_to_string(format!("/proc/{supervisor_pid}/cgroup"))?;
        let path_after = |tag| groups.lines().find_map(|line| Some(line.split_once(tag)?.1));
        let (cgroup, is_cgroup_v1) = match (path_after(":memory:"), path_after("0::")) {
            (Some(path), _) => (format!("/sys/fs/cgroup/memory{path}").into(), true),
            (None, Some(path)) => (format!("/sys/fs/cgroup{path}").into(), false),
            (None, None) => return fail("the container has no memory cgroup"),
        };
        Ok(Node {
            port,
            container,
            dir,
            docker_run,
            supervisor_input,
            supervisor_pid,
            cgroup,
            is_cgroup_v1,
        })
    }

    pub fn start(&self) -> Result<()> {
        (&self.supervisor_input).write_all(b"\n")
    }

    /// Returns the server's process ID on the host.
    pub fn pid(&self) -> Result<u32> {
        let pids = fs::read_to_string(self.cgroup.join("cgroup.procs"))?;
        let mut pids = pids.lines().filter_map(|line| line.parse().ok());
        let pid = pids.find(|&pid| pid != self.supervisor_pid);
        pid.ok_or_else(|| Error::other(format!("the server on port {} has exited", self.port)))
    }

    /// Sends SIGKILL and waits until the process is gone.
    pub fn kill(&self) -> Result<()> {
        let pid = self.pid()?;
        sys::kill_process(pid)?;
        retry("the killed server", Duration::from_millis(5), || {
            if fs::exists(format!("/proc/{pid}"))? { fail("it still runs") } else { Ok(()) }
        })
    }

    pub fn usage(&self) -> Result<Usage> {
        let pid = self.pid()?;
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // Numbered as in proc(5). The second field, the name, may contain spaces.
        let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
        let field = |number: usize| fields[number - 3].parse::<u64>().map_err(Error::other);
        Ok(Usage {
            read_bytes: number_in(format!("/proc/{pid}/io"), "read_bytes:")?,
            written_bytes: number_in(format!("/proc/{pid}/io"), "write_bytes:")?,
            major_faults: field(12)?,
            cpu_us: (field(14)? + field(15)?) * TICK_US,
        })
    }

    pub fn oom_kills(&self) -> Result<u64> {
        let file = if self.is_cgroup_v1 { "memory.oom_control" } else { "memory.events" };
        number_in(self.cgroup.join(file), "oom_kill")
    }

    /// Returns the memory that the kernel cannot reclaim by dropping cached pages.
    pub fn anonymous_bytes(&self) -> Result<u64> {
        number_in(self.cgroup.join("memory.stat"), if self.is_cgroup_v1 { "rss" } else { "anon" })
    }

    /// Reads all data files from inside the container, so that their pages count against its limit.
    pub fn cache_files(&self) -> Result<()> {
        // The server may delete a file meanwhile.
        let script = "find /node/data -type f -exec cat {} + >/dev/null; [ $? -le 1 ]";
        docker(&["exec", &self.container, "/bin/bash", "-c", script]).map(drop)
    }

    /// Returns the `name:value` lines of INFO whose names start with `prefix`.
    pub fn info(&self, prefix: &str) -> Result<Vec<String>> {
        let Reply::Text(text) = resp::call(self.port, &[b"INFO", b"everything"])? else {
            return fail("INFO failed");
        };
        let text = String::from_utf8_lossy(&text);
        Ok(text.lines().filter(|line| line.starts_with(prefix)).map(String::from).collect())
    }

    fn print_log_tail(&self) {
        let log = fs::read(self.dir.join("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let oom_kills = self.oom_kills().unwrap_or(0);
        eprintln!("--- port {}, {oom_kills} OOM kills; end of its log:", self.port);
        for line in log.lines().skip(log.lines().count().saturating_sub(LOG_TAIL_LINES)) {
            eprintln!("{line}");
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The `run` script removes whatever is left.
        if docker(&["rm", "--force", &self.container]).is_ok() {
            let _ = self.docker_run.wait();
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

fn cairn_args(options: &Options, port: u16, memory_bytes: u64) -> Vec<String> {
    let durability = if options.syncs { "always" } else { "everysec" };
    let policy = if options.is_full { "allkeys-lru" } else { "noeviction" };
    let mut line = format!(
        "--dir /node/data --bind 127.0.0.1 --port {port} --http-port no --direct-port no \
         --unixsocket no --memory {memory_bytes} --durability {durability} \
         --maxmemory-policy {policy} --shards {}",
        options.shards
    );
    if options.nodes > 1 {
        let first_peer = options.port + PEER_PORT_OFFSET;
        let peers = (first_peer..).take(options.nodes).map(|port| format!("127.0.0.1:{port}"));
        line += &format!(
            " --expect {} --join {} --peer-port {} --client-advertise 127.0.0.1:{port} \
             --cluster-secret the-secret-of-a-rig-that-listens-only-on-loopback",
            options.nodes,
            peers.collect::<Vec<_>>().join(","),
            port + PEER_PORT_OFFSET
        );
    }
    line.extend(options.scrub_rate_mib.map(|rate| format!(" --scrub-rate {rate}")));
    line.extend(options.page_cache_bytes.map(|bytes| format!(" --page-cache {bytes}")));
    line.split_whitespace()
        .chain(options.node_options.split_whitespace())
        .map(String::from)
        .collect()
}

/// Gives a fifth of the RAM to the block cache. Two column families take writes, each with two
/// write buffers of a twenty-fifth. The rest is left to compactions and the page cache.
fn kvrocks_config(options: &Options) -> String {
    let ram_mb = options.ram_bytes / MB;
    format!(
        "bind 127.0.0.1\nport {}\ndir /node/data\nlog-dir stdout\nworkers {}\n\
         rocksdb.block_cache_size {}\nrocksdb.cache_index_and_filter_blocks yes\n\
         rocksdb.write_buffer_size {}\nrocksdb.max_write_buffer_number 2\n\
         rocksdb.compression no\nrocksdb.write_options.sync {}\n",
        options.port,
        std::thread::available_parallelism().map_or(8, |cores| cores.get().max(8)),
        options.block_cache_mb.unwrap_or(ram_mb / 5),
        (ram_mb / 25).max(1),
        if options.syncs { "yes" } else { "no" }
    )
}

/// Starts the nodes, passes them to `body` with the leader first, and removes them.
pub fn with_nodes(
    options: &Options,
    product: Product,
    program: &Path,
    memory_bytes: u64,
    body: impl FnOnce(&[Node]) -> Result<()>,
) -> Result<()> {
    let count = if product == Product::Cairn { options.nodes } else { 1 };
    let mut nodes = Vec::new();
    for port in (options.port..).take(count) {
        let dir = PathBuf::from(setting("RIG_DIR")?).join(port.to_string());
        fs::create_dir_all(dir.join("data"))?;
        File::create(dir.join("log"))?;
        let args = match product {
            Product::Cairn => cairn_args(options, port, memory_bytes),
            Product::Kvrocks => {
                fs::write(dir.join("kvrocks.conf"), kvrocks_config(options))?;
                vec!["-c".into(), "/node/kvrocks.conf".into()]
            }
        };
        nodes.push(Node::create(port, options.ram_bytes, program, &args, dir)?);
    }
    let result = start_all(&mut nodes).and_then(|()| body(&nodes));
    if result.is_err() && !sys::is_interrupted() {
        nodes.iter().for_each(Node::print_log_tail);
    }
    result
}

fn start_all(nodes: &mut [Node]) -> Result<()> {
    nodes.iter().try_for_each(Node::start)?;
    for node in nodes.iter() {
        write_key(node.port, "ready", b"1")?;
    }
    nodes.sort_by_cached_key(|node| {
        node.info("raft_role:leader").map_or(true, |lines| lines.is_empty())
    });
    Ok(())
}

/// Sets a key, retrying while the node is unavailable.
pub fn write_key(port: u16, key: &str, value: &[u8]) -> Result<()> {
    retry(&format!("SET {key} on port {port}"), Duration::from_millis(50), || {
        match resp::call(port, &[b"SET", key.as_bytes(), value])? {
            reply if reply == Reply::ok() => Ok(()),
            reply => fail(format!("{reply:?}")),
        }
    })
}

pub fn print_disk_info(nodes: &[Node]) {
    for node in nodes {
        let fields = node.info("disk_").unwrap_or_default();
        if !fields.is_empty() {
            println!("INFO of port {}: {}", node.port, fields.join(" "));
        }
    }
}

/// Follows the nodes' logs, because INFO has the term of only the first shard.
pub struct Elections {
    logs: Vec<BufReader<File>>,
    terms: HashMap<String, u64>,
}

impl Elections {
    /// Ignores the elections so far.
    pub fn follow(nodes: &[Node]) -> Result<Elections> {
        let logs = nodes.iter().map(|node| File::open(node.dir.join("log")).map(BufReader::new));
        let mut elections = Elections { logs: logs.collect::<Result<_>>()?, terms: HashMap::new() };
        if elections.poll()?.is_empty() && nodes.len() > 1 {
            return fail("no log announces a leader: has the message changed?");
        }
        Ok(elections)
    }

    /// Returns one log line for each new term that has a leader.
    pub fn poll(&mut self) -> Result<Vec<String>> {
        let mut found = Vec::new();
        for log in &mut self.logs {
            let mut bytes = Vec::new();
            while log.read_until(b'\n', &mut bytes)? > 0 && bytes.ends_with(b"\n") {
                let line = String::from_utf8_lossy(&bytes);
                if let Some((shard, term)) = announced_term(&line) {
                    let known = self.terms.entry(shard.into()).or_default();
                    if term > *known {
                        *known = term;
                        found.push(line.trim_end().into());
                    }
                }
                bytes.clear();
            }
            // Read an incomplete line again next time.
            log.seek(SeekFrom::Current(-(bytes.len() as i64)))?;
        }
        Ok(found)
    }
}

fn announced_term(line: &str) -> Option<(&str, u64)> {
    let (shard, rest) = line.split_once(" is the leader")?.1.split_once(" in term ")?;
    Some((shard, rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?))
}
