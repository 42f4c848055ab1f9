//! Encoded requests, and the replies that they are compared with.

use std::time::Duration;

use cairn_tests::resp::{Reply, push_request};

/// Longer than the 30 seconds after which Cairn gives up on a command.
pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const NIL: Reply = Reply::Bulk(b'$', None);

pub type Request = Vec<u8>;

pub fn request(words: &[&[u8]]) -> Request {
    let mut out = Vec::new();
    push_request(&mut out, words);
    out
}

pub fn ok() -> Reply {
    Reply::Line(b'+', b"OK".into())
}

pub fn integer(number: i64) -> Reply {
    Reply::Line(b':', number.to_string().into())
}

pub fn bulk(bytes: Vec<u8>) -> Reply {
    Reply::Bulk(b'$', Some(bytes))
}

pub fn array(items: Vec<Reply>) -> Reply {
    Reply::List(b'*', Some(items))
}

/// Whether this is an error that a client should retry. A cache may be out of memory until
/// eviction catches up.
pub fn is_refusal(reply: &Reply, is_cache: bool) -> bool {
    let text = if reply.is_error() { reply.text() } else { return false };
    let code = text.split(' ').next().unwrap_or_default();
    matches!(code, "TRYAGAIN" | "CLUSTERDOWN" | "LOADING") || (is_cache && code == "OOM")
}
