//! `cairn health`: checks whether a node is live, ready for traffic, or safe to stop.

use std::io::{self, Read, Write};
use std::time::Duration;

use cairn_protocol::resp::encode::push_request;
use serde_json::Value;

use super::dial::Wire;
use super::peer::{auth, password};
use crate::ops::config::{HealthArgs, TlsArgs};
use crate::routing::router::NODE_REMOVED;

/// Timeout of each step of `health`.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// A cheap read that succeeds only on the leader or through it.
pub(super) const NEEDS_LEADER: &[u8] = b"DBSIZE";

/// Reports whether the node accepts writes and is a voter. Until then it cannot cover for another
/// node's failure or restart.
const INFO_REPLICATION: &[&[u8]] = &[b"INFO", b"replication"];

/// Reply size limit, above the status of the largest cluster.
const REPLY_BYTES_MAX: u64 = 8 << 20;

/// The result of a check that requires authentication.
enum Verdict {
    Yes,
    No(String),
    /// Authentication failed, or the user lacks permission.
    Refused,
}

/// The target and credentials of a health check.
struct Probe<'a> {
    args: &'a HealthArgs,
    host: &'a str,
    place: String,
    login: Vec<&'a [u8]>,
}

/// Checks liveness with an unauthenticated PING, or else readiness or whether the node is safe to
/// stop.
///
/// # Errors
/// The check fails.
pub fn health(args: &HealthArgs) -> Result<(), String> {
    let host = args.host.trim_start_matches('[').trim_end_matches(']');
    let place = format!("{}:{}", args.host, args.port);
    let probe = Probe { args, host, place, login: Vec::new() };
    if !args.ready && !args.safe_to_stop {
        // Send no password, so that a password change cannot get the node killed.
        let reply = probe.ask(&[b"PING"])?;
        let is_there = ["+PONG", "-NOAUTH", "-NOPERM"].iter().any(|word| reply.starts_with(word));
        return if is_there { Ok(()) } else { Err(probe.unexpected(&reply)) };
    }
    let password = password(args)?;
    let probe = Probe { login: auth(&args.user, &password), ..probe };
    if args.ready {
        probe.conclude(probe.is_ready()?, "ready", "/ready")?;
    }
    if args.safe_to_stop {
        probe.conclude(probe.is_safe_to_stop()?, "safe to stop", "/safe-to-stop")?;
    }
    Ok(())
}

impl Probe<'_> {
    fn ask(&self, command: &[&[u8]]) -> Result<String, String> {
        let reply = ask((self.host, self.args.port), self.args.tls.as_ref(), &self.login, command);
        reply.map_err(|error| format!("{}: {}", self.place, describe_io_error(&error)))
    }

    fn unexpected(&self, replies: &str) -> String {
        format!("{} answers {}", self.place, last_line(replies).trim_start_matches('-'))
    }

    fn is_ready(&self) -> Result<Verdict, String> {
        let mut standing = self.ask(INFO_REPLICATION)?;
        if standing.lines().any(|line| line == "sharded:1") {
            // This read needs every shard, so it must not determine readiness. It is sent because a
            // node that was removed while down finds out only when a command is rejected.
            if unready(&standing).is_some()
                && let Ok(reply) = self.ask(&[NEEDS_LEADER])
                && reply.contains(NODE_REMOVED)
            {
                return Err(self.unexpected(&reply));
            }
        } else if !is_refused(&standing) {
            let reply = self.ask(&[NEEDS_LEADER])?;
            if is_refused(&reply) {
                return Ok(Verdict::Refused);
            }
            if !last_line(&reply).starts_with(':') {
                return Err(self.unexpected(&reply));
            }
            // The read may have waited for an election.
            standing = self.ask(INFO_REPLICATION)?;
        }
        Ok(match unready(&standing) {
            _ if is_refused(&standing) => Verdict::Refused,
            None if last_line(&standing).starts_with('-') => return Err(self.unexpected(&standing)),
            None => Verdict::Yes,
            Some(why) => Verdict::No(why.to_owned()),
        })
    }

    fn is_safe_to_stop(&self) -> Result<Verdict, String> {
        let reply = self.ask(&[b"CAIRN.CLUSTER", b"STATUS"])?;
        if is_refused(&reply) {
            return Ok(Verdict::Refused);
        }
        let status: Value =
            serde_json::from_str(last_line(&reply)).map_err(|_| self.unexpected(&reply))?;
        match status["why_unsafe_to_stop"].as_str() {
            Some(why) => Ok(Verdict::No(why.to_owned())),
            None if status["safe_to_stop"] == true => Ok(Verdict::Yes),
            None => Err(format!(
                "{} runs an older build, which cannot tell whether it is safe to stop: wait for --ready on all nodes",
                self.place
            )),
        }
    }

    /// Converts a verdict to the check's result. `what` names the checked state, and `path` is its
    /// HTTP route.
    fn conclude(&self, verdict: Verdict, what: &str, path: &str) -> Result<(), String> {
        let place = &self.place;
        match verdict {
            Verdict::Yes => return Ok(()),
            Verdict::No(why) => return Err(format!("{place} is not {what}: {why}")),
            Verdict::Refused => {}
        }
        // Fall back to the HTTP probe, which needs no login but gives no reason.
        let who = match self.login.is_empty() {
            true => "a password: give it with --requirepass or CAIRN_REQUIREPASS",
            false => "another password, or another user with --user or CAIRN_USER",
        };
        match self.args.http_port.and_then(|port| passes_by_http(self.host, port, path).ok()) {
            Some(true) => Ok(()),
            Some(false) => {
                Err(format!("{place} is not {what}, and reporting the reason requires {who}"))
            }
            None => Err(format!("{place} wants {who}")),
        }
    }
}

fn last_line(replies: &str) -> &str {
    replies.trim_end().rsplit("\r\n").next().unwrap_or_default()
}

/// Whether the replies contain an authentication or permission error.
fn is_refused(replies: &str) -> bool {
    let codes = ["-NOAUTH", "-WRONGPASS", "-NOPERM"];
    replies.lines().any(|line| codes.iter().any(|code| line.starts_with(code)))
}

/// Runs an HTTP probe and returns whether it passed.
fn passes_by_http(host: &str, port: u16, path: &str) -> io::Result<bool> {
    let mut wire = Wire::dial(host, port, None, HEALTH_TIMEOUT)?;
    let head = format!("GET {path} HTTP/1.1\r\nHost: {host}:{port}\r\nConnection: close\r\n\r\n");
    wire.write_all(head.as_bytes())?;
    let mut reply = String::new();
    wire.take(64 << 10).read_to_string(&mut reply)?;
    match reply.split(' ').nth(1) {
        Some("200") => Ok(true),
        Some("503") => Ok(false),
        _ => Err(io::Error::other("no node answers there")),
    }
}

/// Extracts from INFO replication why the node is not ready. Older builds report only whether they
/// are voters.
fn unready(standing: &str) -> Option<&str> {
    let field = |name: &str| standing.lines().find_map(|line| line.strip_prefix(name));
    match field("unready:") {
        None if field("raft_voter:") == Some("0") => {
            Some("it is not a voter yet: it is still syncing")
        }
        why => why.filter(|why| !why.is_empty()),
    }
}

/// Describes an I/O error. The system's text for a timeout (EAGAIN) would be misleading.
fn describe_io_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            format!("no answer within {} s", HEALTH_TIMEOUT.as_secs())
        }
        _ => error.to_string(),
    }
}

/// Sends a command, preceded by AUTH if `login` is given, and returns the raw replies.
pub(super) fn ask(
    (host, port): (&str, u16),
    tls: Option<&TlsArgs>,
    login: &[&[u8]],
    command: &[&[u8]],
) -> io::Result<String> {
    let mut wire = Wire::dial(host, port, tls, HEALTH_TIMEOUT)?;
    let mut request = Vec::new();
    if !login.is_empty() {
        push_request(&mut request, login.iter().copied());
    }
    push_request(&mut request, command.iter().copied());
    wire.write_all(&request)?;
    wire.finish_writing()?;
    let mut reply = String::new();
    wire.take(REPLY_BYTES_MAX).read_to_string(&mut reply)?;
    Ok(reply)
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
        let args = HealthArgs { host, port, ready: true, ..HealthArgs::default() };
        let said = health(&args);
        assert_eq!(said, Err(format!("127.0.0.1:{port}: no answer within 2 s")));
    }

    #[test]
    fn a_node_is_ready_unless_it_reports_a_reason() {
        for (standing, why) in [
            ("raft_voter:1\r\nunready:\r\n", None),
            ("raft_voter:0\r\nunready:the disk is full\r\n", Some("the disk is full")),
            // Older builds report only whether they are voters.
            ("raft_voter:1\r\n", None),
            ("raft_voter:0\r\n", Some("it is not a voter yet: it is still syncing")),
        ] {
            assert_eq!(unready(standing), why, "{standing}");
        }
    }
}
