//! Retry policy and backoff.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use cairn_protocol::command::spec::Shards;
use cairn_protocol::command::{AnsweredBy, CommandId as Id, Flags};
use cairn_protocol::error::{Retry, code_of, retry_of};
use cairn_protocol::resp::Value;
use tokio::time::{Instant, sleep};

use crate::cmd::Cmd;
use crate::error::Error;
use crate::options::Options;

const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// A request's effect on the server. For a pipeline, the maximum over its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Effect {
    /// A read, which is always safe to retry.
    Read,
    /// A write. It is safe to retry after a transient error, which proves that it was not executed.
    Write,
    /// A request that may have taken effect even if it returns a transient error: a script can fail
    /// after writing, and a multi-shard command can be partly executed.
    Unknown,
    /// Changes connection state that later commands depend on, and that a reconnect would lose.
    Session,
}

impl Effect {
    pub(crate) fn of(cmd: &Cmd) -> Self {
        let Some(spec) = cmd.spec() else { return Self::Unknown };
        match (spec.id, spec.answered_by, spec.shards) {
            (Id::Watch | Id::Multi | Id::Select | Id::Auth | Id::Reset, ..) => Self::Session,
            (Id::Ping | Id::Echo | Id::Info | Id::Time | Id::ConfigGet, ..) => Self::Read,
            (Id::ArtifactRead | Id::ArtifactStat | Id::TenantInfo | Id::TenantList, ..) => {
                Self::Read
            }
            // FT.CURSOR is flagged read-only, but advances its cursor.
            (_, AnsweredBy::Server, _) => Self::Unknown,
            _ if spec.flags.contains(Flags::READONLY) => Self::Read,
            (_, AnsweredBy::Script, _) => Self::Unknown,
            (.., Shards::One) => Self::Write,
            (.., Shards::Split(_)) if cmd.words().nth(2).is_none() => Self::Write,
            _ => Self::Unknown,
        }
    }
}

/// Retry state of one request.
#[derive(Debug)]
pub(crate) struct RetryState {
    effect: Effect,
    retry_for: Option<Duration>,
    first_failure: Option<Instant>,
    pause: Duration,
}

impl RetryState {
    pub(crate) fn new(options: &Options, effect: Effect) -> Self {
        let retry_for = options.retry_for;
        Self { effect, retry_for, first_failure: None, pause: BACKOFF_MIN }
    }

    /// Returns whether to retry a single command. If so, sleeps for the backoff first.
    pub(crate) async fn wait_to_retry(&mut self, outcome: Result<&[Value], &Error>) -> bool {
        may_retry(self.effect, false, outcome) && self.back_off(outcome.err()).await
    }

    /// Sleeps before the next attempt. Returns false if the retry budget is exhausted.
    pub(crate) async fn back_off(&mut self, error: Option<&Error>) -> bool {
        let Some(limit) = self.retry_for else { return false };
        let spent = self.first_failure.get_or_insert_with(Instant::now).elapsed();
        let Some(left) = limit.checked_sub(spent).filter(|left| !left.is_zero()) else {
            return false;
        };
        // Jitter keeps clients that lost the same node from retrying in lockstep.
        let percent = 50 + RandomState::new().hash_one(()) % 51;
        let pause = (self.pause * percent as u32 / 100).min(left);
        self.pause = (self.pause * 2).min(BACKOFF_MAX);
        tracing::debug!(?pause, error = error.map(tracing::field::display), "retrying");
        sleep(pause).await;
        true
    }
}

/// Returns whether a retry may succeed and cannot duplicate a write, even without a stamp.
pub(crate) fn may_retry(
    effect: Effect,
    is_transaction: bool,
    outcome: Result<&[Value], &Error>,
) -> bool {
    match outcome {
        Err(Error::NotSent | Error::Connect { .. }) => true,
        // The server refused the handshake.
        Err(Error::Server(text)) => has_transient_code(text),
        Err(Error::ConnectionLost(_)) => effect == Effect::Read,
        Err(_) => false,
        Ok(replies) if effect == Effect::Read => replies.iter().any(is_transient_error),
        // MULTI was accepted and EXEC was not.
        Ok(replies @ [Value::Simple(_), .., Value::Error(_)]) if is_transaction => {
            replies.iter().any(is_transient_error)
        }
        Ok(replies) => effect == Effect::Write && replies.iter().all(is_transient_error),
    }
}

/// Whether a reply is a transient error: a retry may succeed later or on another node.
pub(crate) fn is_transient_error(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if has_transient_code(text))
}

fn has_transient_code(error: &str) -> bool {
    matches!(retry_of(code_of(error)), Retry::Later | Retry::Refresh)
}

/// Whether a reply shows that the node is partitioned or a read-only replica.
pub(crate) fn is_node_error(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if retry_of(code_of(text)) == Retry::Refresh)
}

#[cfg(test)]
mod tests {
    use super::Effect::{Read, Session, Unknown, Write};
    use super::*;

    #[test]
    fn effect_is_derived_from_the_command_table() {
        let rows: [(_, &[&str]); 4] = [
            (Read, &["get k", "PING", "EVAL_RO s 0", "XINFO STREAM k", "XREAD STREAMS k 0"]),
            (Write, &["INCR k", "GETEX k", "DEL k", "BLPOP k 0", "XREADGROUP", "XGROUP CREATE"]),
            (Unknown, &["", "NEW", "EVAL s 0", "DEL a b", "PUBLISH c m", "FT.CURSOR READ i 1"]),
            (Session, &["WATCH k", "SELECT 1"]),
        ];
        for (wanted, cmds) in rows {
            cmds.iter().for_each(|cmd| assert_eq!(Effect::of(&Cmd::new(cmd)), wanted, "{cmd}"));
        }
    }

    #[test]
    fn retry_is_allowed_only_if_no_write_was_executed() {
        let rows = [
            (Read, false, "OK -LOADING", true),
            (Read, false, "-WRONGTYPE", false),
            (Write, false, "-TRYAGAIN -CLUSTERDOWN", true),
            (Write, false, "OK -TRYAGAIN", false),
            (Write, false, "-MOVED", false),
            (Unknown, false, "-TRYAGAIN", false),
            (Unknown, true, "OK QUEUED -CLUSTERDOWN", true),
            (Write, true, "OK -READONLY -EXECABORT", true),
            (Write, true, "OK -ERR -EXECABORT", false),
            (Write, true, "-BUSY OK -ERR", false),
        ];
        let reply = |word: &str| match word.strip_prefix('-') {
            Some(code) => Value::Error(code.into()),
            None => Value::Simple(word.into()),
        };
        for (effect, is_transaction, words, wanted) in rows {
            let replies: Vec<_> = words.split(' ').map(reply).collect();
            let got = may_retry(effect, is_transaction, Ok(&replies));
            assert_eq!(got, wanted, "{effect:?} {words}");
        }
    }
}
