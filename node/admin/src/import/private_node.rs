//! A private node in a child process, into which data is loaded without being visible to clients.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use cairn_config::DEV_VARIABLE;
use cairn_host::backoff::Backoff;
use cairn_host::child_node::LOADER_VARIABLE;
use cairn_host::entropy;
use rustix::process::{Pid, Signal, kill_process};

use super::REPLY_TIMEOUT;
use super::target::MEMORY_IS_FULL;
use crate::args::{ConnectArgs, ImportArgs};
use crate::connection::Client;

/// The node opens no other ports, never evicts, and syncs everything on shutdown.
const FLAGS: &str = "--bind 127.0.0.1 --port 0 --http-port no --direct-port no --unixsocket no \
                     --maxmemory-policy noeviction --durability everysec --scrub-rate 0 --log-level warning";

/// The child process. It is killed on drop, and stops when the spawning thread exits.
pub(crate) struct PrivateNode {
    child: Child,
    log: PathBuf,
    /// Connection parameters.
    pub(crate) node: ConnectArgs,
}

impl PrivateNode {
    /// Starts the node in an empty directory.
    pub(crate) fn start(
        dir: &Path,
        memory_bytes: u64,
        databases: u64,
    ) -> Result<PrivateNode, String> {
        let failed = |error| format!("cannot start the loader process: {error}");
        let password = hex::encode(entropy::secret_32().map_err(failed)?);
        let log = dir.join("stderr");
        let for_linker = std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH");
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command.arg0("cairn").arg("server").arg("--dir").arg(dir).args(FLAGS.split_whitespace());
        command.args([
            "--memory",
            &memory_bytes.to_string(),
            "--databases",
            &databases.to_string(),
        ]);
        command.env_clear().envs(for_linker).env("CAIRN_REQUIREPASS", &password);
        command.env(LOADER_VARIABLE, "1");
        command.env(DEV_VARIABLE, std::process::id().to_string()).process_group(0);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(&log).map_err(failed)?);
        let node = ConnectArgs { host: "127.0.0.1".to_owned(), password, ..ConnectArgs::default() };
        let mut private = PrivateNode { child: command.spawn().map_err(failed)?, log, node };
        let mut ready = String::new();
        if let Some(stdout) = private.child.stdout.as_mut() {
            BufReader::new(stdout).read_line(&mut ready).map_err(failed)?;
        }
        let mut words = ready.split_whitespace().map(|word| word.trim_end_matches(':'));
        match words.find_map(|word| word.parse::<SocketAddr>().ok()) {
            Some(address) => private.node.port = address.port(),
            None => return Err(private.exit_message()),
        }
        Ok(private)
    }

    /// Returns the arguments for an import into this node.
    pub(super) fn import_args(&self, skip_unsupported: bool, quiet: bool) -> ImportArgs {
        ImportArgs::replacing(self.node.clone(), skip_unsupported, quiet)
    }

    /// Rewords an import error for the operator, who is unaware of this node. `if_full` replaces an
    /// out-of-memory error.
    pub(super) fn explain(&mut self, why: &str, if_full: &str) -> String {
        match self.child.try_wait() {
            Ok(Some(_)) => self.exit_message(),
            _ if why.contains(MEMORY_IS_FULL) => if_full.to_owned(),
            _ => why.replace(&format!("{}:{}: ", self.node.host, self.node.port), ""),
        }
    }

    /// Waits for lazy freeing, then shuts the node down gracefully. Its pool then holds all data.
    pub(crate) fn stop(mut self) -> Result<(), String> {
        let mut client = Client::connect(&self.node, REPLY_TIMEOUT)?;
        let mut backoff = Backoff::fast();
        while client.info("memory")?.number("lazyfree_pending_objects") == Some(1) {
            backoff.wait_blocking();
        }
        drop(client);
        let signalled = kill_process(Pid::from_child(&self.child), Signal::TERM);
        signalled.map_err(|error| format!("cannot stop the loader process: {error}"))?;
        match self.child.wait() {
            Ok(status) if status.success() => Ok(()),
            _ => Err(self.exit_message()),
        }
    }

    fn exit_message(&mut self) -> String {
        let status = self.child.wait().map_or_else(|error| error.to_string(), |it| it.to_string());
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let last = log.lines().next_back().unwrap_or("it logged nothing; memory may have run out");
        format!("the loader process has ended ({status}): {last}")
    }
}

impl Drop for PrivateNode {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
