//! `cairn health`: checks whether a node is live, ready for traffic, or safe to stop.

use std::io::{self, Read, Write};
use std::time::Duration;

use cairn_cluster::compat::NODE_REMOVED;
use cairn_protocol::resp::Value;

use crate::args::{ConnectArgs, HealthArgs};
use crate::connection::{Client, open};
use crate::replies::Info;

/// Timeout of each step of `health`.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// A cheap read that succeeds only on the leader or through it.
const NEEDS_LEADER: &[u8] = b"DBSIZE";

/// The command that shows whether the node accepts writes and is a voter. It needs both to cover
/// for another node's failure or restart.
const INFO_REPLICATION: &[&[u8]] = &[b"INFO", b"replication"];

/// The result of a check that requires authentication.
enum Verdict {
    Yes,
    No(String),
    /// Authentication failed, or the user lacks permission.
    Denied,
}

/// The target and credentials of a health check.
struct Probe(ConnectArgs);

/// The reply to a probe's command.
struct Reply {
    value: Value,
    /// The command or its AUTH failed for lack of authentication or permission.
    is_denied: bool,
}

/// Checks liveness with an unauthenticated PING, or else readiness or whether the node is safe to
/// stop.
///
/// # Errors
/// The check fails.
pub fn health(args: &HealthArgs) -> Result<(), String> {
    let node = &args.node;
    if !args.ready && !args.safe_to_stop {
        // Send no password, so that a password change cannot fail the liveness check and get the
        // node restarted.
        let (user, password) = Default::default();
        let probe = Probe(ConnectArgs { user, password, password_file: None, ..node.clone() });
        return match probe.call(&[b"PING"])?.value {
            Value::Simple(text) if text == "PONG" => Ok(()),
            reply if has_error_code(&reply, &["NOAUTH", "NOPERM"]) => Ok(()),
            reply => Err(probe.unexpected(&reply)),
        };
    }
    // Read the password file only once: it may be a pipe.
    let probe =
        Probe(ConnectArgs { password: node.read_password()?, password_file: None, ..node.clone() });
    if args.ready {
        probe.conclude(probe.is_ready()?, "ready", "/ready")?;
    }
    if args.safe_to_stop {
        probe.conclude(probe.is_safe_to_stop()?, "safe to stop", "/safe-to-stop")?;
    }
    Ok(())
}

/// Whether the node on a local port answers a command that needs a leader, or asks for a password.
pub(super) fn is_serving(port: u16) -> bool {
    let probe = Probe(ConnectArgs { host: "127.0.0.1".to_owned(), port, ..ConnectArgs::default() });
    probe.call(&[NEEDS_LEADER]).is_ok_and(|Reply { value, .. }| {
        matches!(value, Value::Int(_)) || has_error_code(&value, &["NOAUTH"])
    })
}

impl Probe {
    fn call(&self, command: &[&[u8]]) -> Result<Reply, String> {
        let mut replies = Client::probe(&self.0, HEALTH_TIMEOUT, command)?;
        let is_denied =
            replies.iter().any(|reply| has_error_code(reply, &["NOAUTH", "WRONGPASS", "NOPERM"]));
        Ok(Reply { value: replies.pop().expect("a probe returns at least one reply"), is_denied })
    }

    fn unexpected(&self, reply: &Value) -> String {
        match reply {
            Value::Error(text) => format!("{} answers {text}", self.0.address()),
            _ => format!("{} gives an unexpected reply: it may not be a node", self.0.address()),
        }
    }

    fn is_ready(&self) -> Result<Verdict, String> {
        let mut reply = self.call(INFO_REPLICATION)?;
        let info = Info::from(&reply.value);
        if info.field("sharded") == Some("1") {
            // DBSIZE needs every shard, so it must not determine readiness. It is sent only to
            // detect removal: a node that was removed while down learns of that when a command is
            // rejected.
            if unready(&info).is_some()
                && let Ok(read) = self.call(&[NEEDS_LEADER])
                && matches!(&read.value, Value::Error(text) if text.contains(NODE_REMOVED))
            {
                return Err(self.unexpected(&read.value));
            }
        } else if !reply.is_denied {
            let read = self.call(&[NEEDS_LEADER])?;
            if read.is_denied {
                return Ok(Verdict::Denied);
            }
            if !matches!(read.value, Value::Int(_)) {
                return Err(self.unexpected(&read.value));
            }
            // The read may have waited for an election.
            reply = self.call(INFO_REPLICATION)?;
        }
        match &reply.value {
            _ if reply.is_denied => Ok(Verdict::Denied),
            Value::Bulk(_) => match unready(&Info::from(&reply.value)) {
                Some(why) => Ok(Verdict::No(why.to_owned())),
                None => Ok(Verdict::Yes),
            },
            other => Err(self.unexpected(other)),
        }
    }

    fn is_safe_to_stop(&self) -> Result<Verdict, String> {
        let reply = self.call(&[b"CAIRN.CLUSTER", b"STATUS"])?;
        if reply.is_denied {
            return Ok(Verdict::Denied);
        }
        let status = serde_json::from_slice(reply.value.as_bytes().unwrap_or_default());
        let status: serde_json::Value = status.map_err(|_| self.unexpected(&reply.value))?;
        match status["why_unsafe_to_stop"].as_str() {
            Some(why) => Ok(Verdict::No(why.to_owned())),
            None if status["safe_to_stop"] == true => Ok(Verdict::Yes),
            None => Err(self.unexpected(&reply.value)),
        }
    }

    /// Converts a verdict to the check's result. `what` names the checked state, and `path` is its
    /// HTTP route.
    fn conclude(&self, verdict: Verdict, what: &str, path: &str) -> Result<(), String> {
        let (node, address) = (&self.0, self.0.address());
        match verdict {
            Verdict::Yes => return Ok(()),
            Verdict::No(why) => return Err(format!("{address} is not {what}: {why}")),
            Verdict::Denied => {}
        }
        // Fall back to the HTTP probe, which needs no login but gives no reason.
        let credentials = match node.user.is_empty() && node.password.is_empty() {
            true => "a password: give it with --requirepass or CAIRN_REQUIREPASS",
            false => "another password, or another user with --user or CAIRN_USER",
        };
        match node.http_port.and_then(|port| passes_by_http(&node.host, port, path).ok()) {
            Some(true) => Ok(()),
            Some(false) => Err(format!(
                "{address} is not {what}, and reporting the reason requires {credentials}"
            )),
            None => Err(format!("{address} wants {credentials}")),
        }
    }
}

fn has_error_code(reply: &Value, codes: &[&str]) -> bool {
    matches!(reply, Value::Error(text) if codes.iter().any(|code| text.starts_with(code)))
}

/// Runs an HTTP probe and returns whether it passed.
fn passes_by_http(host: &str, port: u16, path: &str) -> io::Result<bool> {
    let server = ConnectArgs { host: host.to_owned(), port, ..ConnectArgs::default() };
    let (mut socket, address) = (open(&server, HEALTH_TIMEOUT)?, server.address());
    let head = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    socket.write_all(head.as_bytes())?;
    let mut reply = String::new();
    socket.take(64 << 10).read_to_string(&mut reply)?;
    match reply.split(' ').nth(1) {
        Some("200") => Ok(true),
        Some("503") => Ok(false),
        _ => Err(io::Error::other("no node answers there")),
    }
}

/// Extracts from INFO replication why the node is not ready.
fn unready(info: &Info) -> Option<&str> {
    info.field("unready").filter(|why| !why.is_empty())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    #[ignore = "slow"]
    fn an_unresponsive_node_is_reported_as_a_timeout() {
        let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = silent.local_addr().expect("an address").port();
        let host = "127.0.0.1".to_owned();
        let node = ConnectArgs { host, port, ..ConnectArgs::default() };
        let result = health(&HealthArgs { node, ready: true, safe_to_stop: false });
        assert_eq!(result, Err(format!("127.0.0.1:{port}: no answer within 2 s")));
    }

    #[test]
    fn a_node_is_ready_unless_it_reports_a_reason() {
        for (text, why) in [
            ("raft_voter:1\r\nunready:\r\n", None),
            ("raft_voter:0\r\nunready:the disk is full\r\n", Some("the disk is full")),
        ] {
            assert_eq!(unready(&Info::from(&Value::Bulk(text.into()))), why, "{text}");
        }
    }
}
