//! Judges the attempts at a request that may carry `CAIRN.ONCE`. Pure.
//!
//! Once an attempt may have been executed, all later ones have its stamp. A refusal of those says
//! nothing about it, and so never reaches the caller.

use cairn_protocol::error::code_of;
use cairn_protocol::resp::Value;

use crate::error::Error;
use crate::request::Request;
use crate::retry::{is_refusal, may_repeat};
use crate::stamps::Stamp;

pub(crate) type Outcome = Result<Vec<Value>, Error>;

/// A node may answer a repetition with these instead of the first reply, and waiting does not help.
const FINAL_REFUSALS: [&str; 10] = [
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

/// An attempt that has ended.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) stamp: Option<Stamp>,
    pub(crate) outcome: Outcome,
    pub(crate) next: Next,
}

impl Attempt {
    /// An attempt while none before it is in doubt.
    pub(crate) fn first(request: &Request, stamp: Option<Stamp>, outcome: Outcome) -> Self {
        Self { next: after_first(request, stamp.is_some(), &outcome), stamp, outcome }
    }

    /// The repetition of an attempt that is in doubt.
    pub(crate) fn repetition(request: &Request, stamp: Option<Stamp>, outcome: Outcome) -> Self {
        Self { next: after_repetition(request, &outcome), stamp, outcome }
    }
}

/// The next step after an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The caller gets this outcome.
    Answer,
    /// The caller gets the outcome of the attempt in doubt.
    GiveUp,
    /// This attempt has raised no doubt: try again.
    Retry,
    /// This attempt is in doubt: try again with its stamp.
    Repeat,
    /// The server has refused the stamp, and executed no write.
    DropStamp,
}

fn after_first(request: &Request, is_stamped: bool, outcome: &Outcome) -> Next {
    match outcome {
        Ok(replies) if !replies.iter().any(|reply| matches!(reply, Value::Error(_))) => {
            Next::Answer
        }
        _ if may_repeat(request.effect, request.is_transaction, outcome.as_deref()) => Next::Retry,
        Err(Error::ConnectionLost(_)) if is_stamped => Next::Repeat,
        Ok(replies) if is_stamped => {
            let stamped =
                || replies.iter().enumerate().filter(|(at, _)| request.carries_stamp(*at));
            if stamped().all(|(_, reply)| refuses_stamp(reply)) {
                return Next::DropStamp;
            }
            // A refused command must not be executed after a write that stands behind it.
            let is_in_order = |first| stamped().all(|(at, reply)| at < first || is_refusal(reply));
            match replies.iter().position(is_refusal) {
                Some(first) if !request.is_transaction && is_in_order(first) => Next::Repeat,
                _ => Next::Answer,
            }
        }
        _ => Next::Answer,
    }
}

fn after_repetition(request: &Request, outcome: &Outcome) -> Next {
    match outcome {
        Ok(replies) if replies.iter().any(|it| is_refusal(it) || has_code(it, &["NOONCE"])) => {
            Next::Retry
        }
        Ok(replies) if replies.iter().any(|it| has_code(it, &FINAL_REFUSALS)) => Next::GiveUp,
        Ok(_) | Err(Error::Timeout | Error::Protocol(_)) => Next::Answer,
        Err(Error::ConnectionLost(_)) => Next::Repeat,
        Err(error) if may_repeat(request.effect, request.is_transaction, Err(error)) => Next::Retry,
        Err(_) => Next::GiveUp,
    }
}

fn refuses_stamp(reply: &Value) -> bool {
    // A script may well answer a TOOLATE of its own, after its writes.
    has_code(reply, &["NOONCE"])
        || matches!(reply, Value::Error(text) if text.starts_with("TOOLATE the time is over a minute"))
}

fn has_code(reply: &Value, codes: &[&str]) -> bool {
    matches!(reply, Value::Error(text) if codes.contains(&code_of(text)))
}
