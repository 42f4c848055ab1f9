//! The workload's requests as commands, and what their replies say about the outcome.

use cairn_protocol::error::code_of;

use super::bank;
use super::list_append::ListOp;
use crate::resp::Reply;

/// A request that must execute atomically.
#[derive(Clone, Debug)]
pub enum Request {
    /// Changes the balances of distinct accounts by amounts that sum to zero.
    Transfer(Vec<(String, i64)>),
    /// Resets the token lists.
    CreateTokens,
    /// Moves a token from one list to another.
    MoveToken([String; 2]),
    /// Reads all balances with MGET.
    Balances,
    /// Reads all balances and token lists in a transaction.
    Audit {
        /// Whether the tokens are known to have been created.
        has_tokens: bool,
    },
    /// Appends to lists and reads them.
    Lists(Vec<ListOp>),
}

/// A request's outcome, as its client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was executed, with one reply per command.
    Replies(Vec<Reply>),
    /// It was executed.
    ReplyLost,
    /// It was not executed.
    Refused,
    /// It may take effect at any later time, or never.
    Unknown,
    /// No correct server sends this reply.
    Unexpected(Reply),
}

impl Request {
    /// Returns the commands, with spaces between arguments. More than one need MULTI.
    pub fn commands(&self) -> Vec<String> {
        match self {
            Request::Transfer(changes) => bank::transfer(changes),
            Request::CreateTokens => bank::create_tokens(),
            Request::MoveToken([from, to]) => vec![format!("LMOVE {from} {to} LEFT RIGHT")],
            Request::Balances => vec![bank::read_balances()],
            Request::Audit { .. } => bank::audit(),
            Request::Lists(ops) => ops.iter().map(ListOp::command).collect(),
        }
    }

    /// Whether this is one command on one key.
    pub fn is_single_key(&self) -> bool {
        matches!(self, Request::Lists(ops) if ops.len() == 1)
    }

    /// Interprets the reply to EXEC, or to the only command.
    pub fn outcome(&self, reply: Reply) -> Outcome {
        if reply.is_error() {
            let text = reply.text();
            return match code_of(&text) {
                "NOREPLY" => Outcome::ReplyLost,
                "TRYAGAIN" | "CLUSTERDOWN" | "OOM" | "NOONCE" => Outcome::Refused,
                "MISCONF" | "TOOLATE" => Outcome::Unknown,
                _ => Outcome::Unexpected(reply),
            };
        }
        match self.commands().len() {
            1 => Outcome::Replies(vec![reply]),
            count if reply.items().len() == count && !reply.items().iter().any(Reply::is_error) => {
                Outcome::Replies(reply.items().to_vec())
            }
            _ => Outcome::Unexpected(reply),
        }
    }
}
