//! `cairn dev`: a local cluster in one command, for experiments and application tests. Each node is
//! a separate process, so it can be killed to test failover.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cairn_cluster::membership::identity;
use cairn_config::{DEV_VARIABLE, PEER_PORT_OFFSET, read_or_make_secret};
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_host::signals::Signals;
use cairn_protocol::ids::ShardId;
use cairn_replica::recovery::pool_path;
use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};
use tokio::task::spawn_blocking;

use super::health::is_serving;
use super::print_line;
use crate::args::DevArgs;
use cairn_host::child_node::CONSOLE_AT;

/// Timeout for the cluster to form.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between checks for nodes that have exited.
const REAP_INTERVAL: Duration = Duration::from_millis(50);
/// Log lines shown for a node that fails to start.
const TAIL_LINES: usize = 5;

/// Starts the nodes, waits for SIGINT, SIGTERM or SIGHUP, and stops them.
///
/// # Errors
/// A node fails to start, or all nodes have exited.
pub fn dev(args: &DevArgs) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start a runtime: {error}"))?;
    let plan = LaunchPlan::new(args)?;
    runtime.block_on(async {
        // Install the handlers first, so that no node is orphaned.
        let mut signals = Signals::install_with_hangup()?;
        let mut nodes = Nodes::start(&plan)?;
        let ended = tokio::select! {
            ready = nodes.ready(args.port) => match ready {
                Ok(()) => nodes.watch(&mut signals).await,
                Err(why) => Err(why),
            },
            _ = signals.recv() => Ok(()),
        };
        nodes.stop(&mut signals).await;
        ended
    })
}

/// Makes this node stop when its parent `cairn dev` exits, even by `kill -9`. A no-op for other
/// nodes.
///
/// # Errors
/// The parent has already exited.
pub fn exit_with_dev_parent() -> Result<(), String> {
    let Ok(parent) = std::env::var(DEV_VARIABLE) else { return Ok(()) };
    let set = set_parent_process_death_signal(Some(Signal::TERM));
    set.map_err(|error| format!("cannot watch for the exit of `cairn dev`: {error}"))?;
    match getppid().is_some_and(|pid| pid.to_string() == parent) {
        true => Ok(()),
        false => Err("the `cairn dev` that started this node has ended".to_owned()),
    }
}

/// The parameters for launching the nodes.
struct LaunchPlan {
    dir: PathBuf,
    /// The first node was standalone, and the others will join it.
    grows: bool,
    secret: String,
    /// Each node's client port.
    ports: Vec<u16>,
    memory: String,
}

impl LaunchPlan {
    fn new(args: &DevArgs) -> Result<LaunchPlan, String> {
        let ports: Option<Vec<u16>> = (0..args.nodes)
            .map(|at| args.port.checked_add(at).filter(|port| *port < u16::MAX - PEER_PORT_OFFSET))
            .collect();
        let ports = ports.filter(|_| args.port > 0).ok_or_else(|| {
            format!("--port {} leaves no ports for the peers of {} nodes", args.port, args.nodes)
        })?;
        check_free(&ports)?;
        let dir = args.dir.clone();
        let members = (0..).take_while(|at| identity::is_in(&node_dir(&dir, *at))).count();
        if members > ports.len() {
            return Err(format!(
                "{} holds a cluster of {members} nodes: start it with --nodes {members}, or choose \
                 another --dir",
                dir.display()
            ));
        }
        fs::create_dir_all(&dir)
            .map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
        let grows = members == 0
            && ports.len() > 1
            && pool_path(&node_dir(&dir, 0), ShardId::FIRST).exists();
        Ok(LaunchPlan {
            secret: read_or_make_secret(&dir.join("secret"))?,
            dir,
            grows,
            ports,
            memory: args.memory.clone(),
        })
    }

    fn command(&self, at: usize, log: File) -> Result<Command, String> {
        let text = |error: std::io::Error| format!("cannot start a node: {error}");
        let mut command = Command::new(std::env::current_exe().map_err(text)?);
        let dir = node_dir(&self.dir, at);
        command.arg("server").arg("--dir").arg(&dir);
        command.args(["--port", &self.ports[at].to_string(), "--memory", &self.memory]);
        if self.ports.len() > 1 {
            let peer = |port: &u16| format!("127.0.0.1:{}", port + PEER_PORT_OFFSET);
            let join: Vec<String> = self.ports.iter().map(peer).collect();
            match (self.grows, at) {
                (true, 0) => command.args(["--expect", "1"]),
                (true, _) => command.args(["--join", &join[0]]),
                (false, _) => {
                    command.args(["--join", &join.join(","), "--expect", &join.len().to_string()])
                }
            };
        }
        if self.ports.len() > 1 || identity::is_in(&dir) {
            command.env("CAIRN_CLUSTER_SECRET", &self.secret);
        }
        command.env(DEV_VARIABLE, std::process::id().to_string());
        let stderr_log = log.try_clone().map_err(text)?;
        command.stdin(Stdio::null()).stdout(log).stderr(stderr_log);
        // Only this process should get Ctrl-C; it then stops the nodes.
        command.process_group(0);
        Ok(command)
    }
}

fn node_dir(dir: &Path, at: usize) -> PathBuf {
    dir.join(format!("node-{}", at + 1))
}

/// Checks that the ports are free, before anything is created or started.
fn check_free(ports: &[u16]) -> Result<(), String> {
    let taken = |port: u16, what: &str, error: std::io::Error| {
        format!(
            "cannot listen on 127.0.0.1:{port}{what}: {error}; stop the process that uses it, or \
             choose another --port"
        )
    };
    for port in ports {
        TcpListener::bind(("127.0.0.1", *port)).map_err(|error| taken(*port, "", error))?;
        // A standalone node has no peer port.
        if ports.len() > 1 {
            let peer = port + PEER_PORT_OFFSET;
            UdpSocket::bind(("127.0.0.1", peer))
                .map_err(|error| taken(peer, " (UDP, for peers)", error))?;
        }
    }
    Ok(())
}

/// A node of the local cluster.
struct DevNode {
    name: String,
    port: u16,
    log: PathBuf,
    /// The log file offset at which this run's output starts.
    log_from: u64,
    /// `None` once the process has exited.
    child: Option<Child>,
}

impl DevNode {
    fn start(plan: &LaunchPlan, at: usize) -> Result<DevNode, String> {
        let name = format!("node-{}", at + 1);
        let log = plan.dir.join(format!("{name}.log"));
        let failed = |error| format!("cannot write {}: {error}", log.display());
        let mut file = File::options().create(true).append(true).open(&log).map_err(failed)?;
        let log_from = file.seek(SeekFrom::End(0)).map_err(failed)?;
        let child = plan.command(at, file)?.spawn();
        let child = Some(child.map_err(|error| format!("cannot start {name}: {error}"))?);
        Ok(DevNode { name, port: plan.ports[at], log, log_from, child })
    }

    /// Reaps the process if it has exited. Returns its status only once.
    fn ended(&mut self) -> Option<String> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status.to_string())
    }

    /// Returns this run's log output.
    fn read_log(&self) -> String {
        let output = fs::read(&self.log).unwrap_or_default();
        let output = output.get(self.log_from as usize..).unwrap_or_default();
        String::from_utf8_lossy(output).into_owned()
    }

    /// Returns the last lines of this run's log.
    fn log_tail(&self) -> String {
        let output = self.read_log();
        let lines: Vec<&str> = output.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    /// Returns the console's URL, if any.
    fn console(&self) -> Option<String> {
        let output = self.read_log();
        output.split_once(CONSOLE_AT)?.1.split_whitespace().next().map(str::to_owned)
    }
}

struct Nodes(Vec<DevNode>);

impl Nodes {
    /// Starts all nodes. If one fails, stops those already started.
    fn start(plan: &LaunchPlan) -> Result<Nodes, String> {
        let mut nodes = Nodes(Vec::new());
        for at in 0..plan.ports.len() {
            match DevNode::start(plan, at) {
                Ok(node) => nodes.0.push(node),
                Err(why) => {
                    nodes.signal(Signal::TERM);
                    return Err(why);
                }
            }
        }
        Ok(nodes)
    }

    /// Waits until all nodes respond, and prints a summary.
    async fn ready(&mut self, port: u16) -> Result<(), String> {
        let (start, mut backoff) = (clock::now(), Backoff::slow());
        for at in 0..self.0.len() {
            let port = self.0[at].port;
            while !spawn_blocking(move || is_serving(port)).await.unwrap_or(false) {
                for node in &mut self.0 {
                    if let Some(status) = node.ended() {
                        let tail = node.log_tail();
                        return Err(format!(
                            "{} exited during startup ({status}):\n{tail}",
                            node.name
                        ));
                    }
                }
                if start.elapsed() > START_TIMEOUT {
                    return Err(format!(
                        "{} does not answer:\n{}",
                        self.0[at].name,
                        self.0[at].log_tail()
                    ));
                }
                backoff.wait().await;
            }
        }
        print_line(&match self.0.len() {
            1 => "a standalone node is ready:".to_owned(),
            n => format!("a cluster of {n} nodes is ready, and each accepts every command:"),
        });
        for node in &self.0 {
            let pid = node.child.as_ref().map_or(0, Child::id);
            print_line(&format!(
                "  {}  127.0.0.1:{}  pid {pid}  {}",
                node.name,
                node.port,
                node.log.display()
            ));
        }
        if let Some(console) = self.0.iter().find_map(DevNode::console) {
            print_line(&format!("Console: {console}"));
        }
        print_line(&format!(
            "Try `redis-cli -p {port} set greeting hello`. Ctrl-C stops them; the data is kept."
        ));
        Ok(())
    }

    /// Reports node exits until a signal arrives or all have exited.
    async fn watch(&mut self, signals: &mut Signals) -> Result<(), String> {
        loop {
            for node in &mut self.0 {
                if let Some(status) = node.ended() {
                    print_line(&format!(
                        "{} exited ({status}); stop with Ctrl-C and run `cairn dev` again to \
                         restart it",
                        node.name
                    ));
                }
            }
            if self.0.iter().all(|node| node.child.is_none()) {
                return Err("all nodes have exited".to_owned());
            }
            tokio::select! {
                _ = signals.recv() => return Ok(()),
                () = tokio::time::sleep(REAP_INTERVAL) => {}
            }
        }
    }

    /// Stops the nodes gracefully, or immediately on a second signal.
    async fn stop(&mut self, signals: &mut Signals) {
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        self.signal(Signal::TERM);
        while self.is_any_up() && start.elapsed() < STOP_TIMEOUT {
            tokio::select! {
                _ = signals.recv() => break,
                () = backoff.wait() => {}
            }
        }
        self.signal(Signal::KILL);
        for node in &mut self.0 {
            let _ = node.child.take().map(|mut child| child.wait());
        }
    }

    fn is_any_up(&mut self) -> bool {
        self.0.iter_mut().for_each(|node| drop(node.ended()));
        self.0.iter().any(|node| node.child.is_some())
    }

    fn signal(&self, signal: Signal) {
        for child in self.0.iter().filter_map(|node| node.child.as_ref()) {
            // The process may have just exited.
            let _ = kill_process(Pid::from_child(child), signal);
        }
    }
}
