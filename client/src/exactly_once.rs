//! Retry decisions for exactly-once requests (`CAIRN.ONCE`). No I/O.
//!
//! Once an attempt is in doubt (it may have been executed), all retries reuse its stamp. A rejected
//! retry says nothing about that attempt, so the rejection is never returned to the caller.

use cairn_protocol::Cause;
use cairn_protocol::error::code_of;
use cairn_protocol::resp::Value;

use crate::error::Error;
use crate::request::Request;
use crate::request_ids::Stamp;
use crate::retry::{is_transient_error, may_retry};

pub(crate) type Outcome = Result<Vec<Value>, Error>;

/// Permanent errors that a node may return for a retry instead of the original reply.
const PERMANENT_ERROR_CODES: [&str; 10] = [
    "NOREPLY",
    "TOOLATE",
    "MISCONF",
    "OOM",
    "TIMELIMIT",
    "NOPERM",
    "NOAUTH",
    "EXECABORT",
    "MOVED",
    "ASK",
];

/// A completed attempt.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) stamp: Option<Stamp>,
    pub(crate) outcome: Outcome,
    pub(crate) next: NextAction,
}

impl Attempt {
    /// Decides what to do after an attempt, given that no earlier attempt can have been executed.
    pub(crate) fn first(request: &Request, stamp: Option<Stamp>, outcome: Outcome) -> Self {
        Self { next: after_first(request, stamp.is_some(), &outcome), stamp, outcome }
    }

    /// Decides what to do after a retry, given that an earlier attempt may have been executed.
    pub(crate) fn retry(request: &Request, stamp: Option<Stamp>, outcome: Outcome) -> Self {
        Self { next: after_retry(request, &outcome), stamp, outcome }
    }
}

/// The next step after an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextAction {
    /// Return this attempt's outcome to the caller.
    Answer,
    /// Return the outcome of the in-doubt attempt to the caller.
    GiveUp,
    /// This attempt is not in doubt: retry.
    Retry,
    /// This attempt is in doubt: retry with the same stamp.
    Repeat,
    /// The server rejected the stamp and executed no write.
    DropStamp,
}

fn after_first(request: &Request, is_stamped: bool, outcome: &Outcome) -> NextAction {
    match outcome {
        Ok(replies) if !replies.iter().any(|reply| matches!(reply, Value::Error(_))) => {
            NextAction::Answer
        }
        _ if may_retry(request.effect, request.is_transaction, outcome.as_deref()) => {
            NextAction::Retry
        }
        Err(Error::ConnectionLost(_)) if is_stamped => NextAction::Repeat,
        Ok(replies) if is_stamped => {
            let stamped =
                || replies.iter().enumerate().filter(|(at, _)| request.carries_stamp(*at));
            if stamped().all(|(_, reply)| refuses_stamp(reply)) {
                return NextAction::DropStamp;
            }
            // Preserve order: a rejected command must not be retried if a later write has been
            // executed.
            let is_in_order =
                |first| stamped().all(|(at, reply)| at < first || is_transient_error(reply));
            match replies.iter().position(is_transient_error) {
                Some(first) if !request.is_transaction && is_in_order(first) => NextAction::Repeat,
                _ => NextAction::Answer,
            }
        }
        _ => NextAction::Answer,
    }
}

fn after_retry(request: &Request, outcome: &Outcome) -> NextAction {
    match outcome {
        Ok(replies)
            if replies.iter().any(|it| is_transient_error(it) || has_code(it, &["NOONCE"])) =>
        {
            NextAction::Retry
        }
        Ok(replies) if replies.iter().any(|it| has_code(it, &PERMANENT_ERROR_CODES)) => {
            NextAction::GiveUp
        }
        Ok(_) | Err(Error::Timeout | Error::Protocol(_)) => NextAction::Answer,
        Err(Error::ConnectionLost(_)) => NextAction::Repeat,
        Err(error) if may_retry(request.effect, request.is_transaction, Err(error)) => {
            NextAction::Retry
        }
        Err(_) => NextAction::GiveUp,
    }
}

fn refuses_stamp(reply: &Value) -> bool {
    let Value::Error(text) = reply else { return false };
    matches!(Cause::of(text), Some(Cause::DedupUnavailable | Cause::StaleStamp))
}

fn has_code(reply: &Value, codes: &[&str]) -> bool {
    matches!(reply, Value::Error(text) if codes.contains(&code_of(text)))
}
