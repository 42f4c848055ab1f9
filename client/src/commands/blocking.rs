//! Blocking commands, such as BLPOP.
//!
//! Each blocks on a dedicated, pooled connection. It therefore does not delay other requests of the
//! same client, and concurrency is bounded only by the server's connection limit.
//!
//! # Cancellation
//! The future may be dropped at any time, as by [`tokio::select!`] or [`tokio::time::timeout`]. The
//! client then unblocks the request. An element that was already popped is put back at the same end
//! of its list, or into its sorted set; an element that [`Client::blmove`] moved stays in the
//! destination. An element in transit is lost if the connection fails, if the program exits, or if
//! several servers share one address and the client's other connection reaches a different one. For
//! a reliable queue, move each element to a processing list with [`Client::blmove`], and remove it
//! from there when it is done.
//!
//! ```no_run
//! # async fn example(client: cairn_client::Client) -> Result<(), cairn_client::Error> {
//! use std::time::Duration;
//!
//! while let Some((queue, job)) =
//!     client.blpop(["urgent", "jobs"], Some(Duration::from_secs(30))).await?
//! {
//!     println!("{} from {}", job.escape_ascii(), queue.escape_ascii());
//! }
//! # Ok(())
//! # }
//! ```

use std::time::Duration;

use cairn_protocol::command::CommandId as Id;
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Value;

use super::lists::{End, MoveOptions};
use super::millis;
use super::zsets::{Scored, ZEnd, with_keys, with_members};
use crate::client::Client;
use crate::cmd::Cmd;
use crate::dedicated_connections::Undo;
use crate::error::Error;
use crate::reply::{FromValue, List, Pairs, read};

/// `timeout` is the blocking timeout, with millisecond precision; `None` blocks indefinitely.
/// [`Options::reply_timeout`](crate::Options::reply_timeout) applies on top of it.
///
/// # Errors
/// All methods: see [`Error`]; the server's WRONGTYPE when a key holds another type. After
/// [`Error::ConnectionLost`] an element may have been popped and lost.
impl Client {
    /// BLPOP: pops the head of the first non-empty list. Returns the key and the element, or `None`
    /// on timeout.
    pub async fn blpop(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        timeout: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Vec<u8>)>, Error> {
        let cmd = Cmd::new("BLPOP").args(keys).arg(seconds(timeout));
        self.wait(cmd, timeout).await
    }

    /// BRPOP: like [`Client::blpop`], but pops the last element.
    pub async fn brpop(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        timeout: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Vec<u8>)>, Error> {
        let cmd = Cmd::new("BRPOP").args(keys).arg(seconds(timeout));
        self.wait(cmd, timeout).await
    }

    /// BLMPOP: pops up to `count` elements from the first non-empty list. Returns the key and the
    /// elements, or `None` on timeout.
    pub async fn blmpop(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        end: End,
        count: u64,
        timeout: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Vec<Vec<u8>>)>, Error> {
        let cmd = with_keys(Cmd::new("BLMPOP").arg(seconds(timeout)), keys);
        let cmd = cmd.arg(end.word()).arg("COUNT").uint(count);
        let popped: Option<(Vec<u8>, List<_>)> = self.wait(cmd, timeout).await?;
        Ok(popped.map(|(key, elements)| (key, elements.0)))
    }

    /// BLMOVE: waits for an element in `source` and moves it to `destination`, which may be the
    /// same list. Returns `None` on timeout.
    pub async fn blmove(
        &self,
        source: impl AsRef<[u8]>,
        destination: impl AsRef<[u8]>,
        from: End,
        to: End,
        timeout: Option<Duration>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let cmd = Cmd::new("BLMOVE").arg(source).arg(destination).arg(from.word()).arg(to.word());
        self.wait(cmd.arg(seconds(timeout)), timeout).await
    }

    /// BLMOVEM: like [`Client::lmove_many`], but waits for enough elements. The result is empty on
    /// timeout.
    pub async fn blmove_many(
        &self,
        source: impl AsRef<[u8]>,
        destination: impl AsRef<[u8]>,
        from: End,
        to: End,
        how: MoveOptions,
        timeout: Option<Duration>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let cmd = Cmd::new("BLMOVEM").arg(source).arg(destination).arg(from.word()).arg(to.word());
        let cmd = how.add_to(cmd.arg(seconds(timeout)));
        let moved: Option<List<_>> = self.wait(cmd, timeout).await?;
        Ok(moved.map(|list| list.0).unwrap_or_default())
    }

    /// BZPOPMIN: pops the lowest-scored member of the first non-empty sorted set. Returns the key
    /// and the member, or `None` on timeout.
    pub async fn bzpop_min(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        timeout: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Scored)>, Error> {
        self.bzpop("BZPOPMIN", keys, timeout).await
    }

    /// BZPOPMAX: like [`Client::bzpop_min`], but pops the member with the highest score.
    pub async fn bzpop_max(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        timeout: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Scored)>, Error> {
        self.bzpop("BZPOPMAX", keys, timeout).await
    }

    async fn bzpop(
        &self,
        name: &str,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        timeout: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Scored)>, Error> {
        let cmd = Cmd::new(name).args(keys).arg(seconds(timeout));
        let popped: Option<Popped> = self.wait(cmd, timeout).await?;
        Ok(popped.map(|popped| (popped.key, (popped.member, popped.score))))
    }

    /// BZMPOP: pops up to `count` members from the first non-empty sorted set. Returns the key and
    /// the members, or `None` on timeout.
    pub async fn bzmpop(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        end: ZEnd,
        count: u64,
        timeout: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Vec<Scored>)>, Error> {
        let cmd = with_keys(Cmd::new("BZMPOP").arg(seconds(timeout)), keys);
        let cmd = cmd.arg(end.word()).arg("COUNT").uint(count);
        let popped: Option<(Vec<u8>, Pairs<_, _>)> = self.wait(cmd, timeout).await?;
        Ok(popped.map(|(key, members)| (key, members.0)))
    }

    /// Sends any blocking command, such as `XREAD BLOCK`, on a dedicated connection. Dropping the
    /// future unblocks the command, but does not undo its effects; its reply is lost.
    pub async fn call_blocking<T: FromValue>(&self, cmd: Cmd) -> Result<T, Error> {
        self.call_dedicated(cmd, None, |_| None).await
    }

    async fn wait<T: FromValue>(&self, cmd: Cmd, timeout: Option<Duration>) -> Result<T, Error> {
        let undo = undo_of(&cmd);
        let limit = timeout.zip(self.options().reply_timeout);
        self.call_dedicated(cmd, limit.map(|(wait, reply)| wait.saturating_add(reply)), undo).await
    }
}

/// Formats a timeout argument in seconds, where 0 means no timeout.
fn seconds(timeout: Option<Duration>) -> String {
    let ms = timeout.map_or(0, |timeout| millis(timeout).max(1));
    format!("{}.{:03}", ms / 1000, ms % 1000)
}

/// Returns how to put back what a cancelled command has popped.
pub(crate) fn undo_of(cmd: &Cmd) -> Undo {
    match cmd.spec().map(|spec| spec.id) {
        Some(Id::BLPop) => |reply| push_back("LPUSH", reply),
        Some(Id::BRPop) => |reply| push_back("RPUSH", reply),
        Some(Id::BLMPop) if pops_left(cmd) => |reply| push_all_back("LPUSH", reply),
        Some(Id::BLMPop) => |reply| push_all_back("RPUSH", reply),
        Some(Id::BZPopMin | Id::BZPopMax) => |reply| {
            let Popped { key, member, score } = read(reply).ok()?;
            Some(add_back(key, [(member, score)]))
        },
        Some(Id::BZMPop) => |reply| {
            let (key, members): (Vec<u8>, Pairs<Vec<u8>, f64>) = read(reply).ok()?;
            Some(add_back(key, members.0))
        },
        _ => |_| None,
    }
}

/// Reads the direction of `BLMPOP timeout numkeys key... LEFT|RIGHT`.
fn pops_left(cmd: &Cmd) -> bool {
    let mut words = cmd.words();
    let end = words.nth(2).and_then(parse_u64).and_then(|keys| words.nth(keys as usize));
    end.is_some_and(|end| end.eq_ignore_ascii_case(b"LEFT"))
}

/// Undoes BLPOP by LPUSH, and BRPOP by RPUSH.
fn push_back(name: &str, reply: Value) -> Option<Cmd> {
    let (key, element): (Vec<u8>, Vec<u8>) = read(reply).ok()?;
    Some(Cmd::new(name).arg(key).arg(element))
}

/// Undoes a multi-element pop by pushing in reverse order.
fn push_all_back(name: &str, reply: Value) -> Option<Cmd> {
    let (key, elements): (Vec<u8>, List<Vec<u8>>) = read(reply).ok()?;
    Some(Cmd::new(name).arg(key).args(elements.0.into_iter().rev()))
}

/// Undoes a sorted-set pop. NX preserves a score that was set in the meantime.
fn add_back(key: Vec<u8>, members: impl IntoIterator<Item = Scored>) -> Cmd {
    let members = members.into_iter().map(|(member, score)| (score, member));
    with_members(Cmd::new("ZADD").arg(key).arg("NX"), members)
}

/// The reply of BZPOPMIN and BZPOPMAX.
struct Popped {
    key: Vec<u8>,
    member: Vec<u8>,
    score: f64,
}

impl FromValue for Popped {
    fn from_value(value: Value) -> Result<Self, Error> {
        let items = List::<Value>::from_value(value)?.0;
        let [key, member, score]: [Value; 3] = items.try_into().map_err(|items| {
            let got = format!("{} values", Vec::<Value>::len(&items));
            Error::UnexpectedReply { wanted: "a key, a member and its score", got }
        })?;
        Ok(Self { key: read(key)?, member: read(member)?, score: read(score)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Value {
        Value::Bulk(text.as_bytes().to_vec())
    }

    fn encoded(cmd: Option<Cmd>) -> String {
        let mut bytes = Vec::new();
        cmd.expect("something to undo").encode(&mut bytes);
        let text = String::from_utf8(bytes).unwrap();
        text.split("\r\n")
            .filter(|word| !word.starts_with(['$', '*']))
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn a_zero_timeout_does_not_block_forever() {
        let rows = [
            (None, "0.000"),
            (Some(Duration::ZERO), "0.001"),
            (Some(Duration::from_micros(1500)), "0.002"),
            (Some(Duration::from_millis(61_250)), "61.250"),
        ];
        for (timeout, wanted) in rows {
            assert_eq!(seconds(timeout), wanted, "{timeout:?}");
        }
    }

    #[test]
    fn undo_restores_popped_elements() {
        let one = Value::Array(vec![bulk("k"), bulk("a")]);
        assert_eq!(encoded(push_back("LPUSH", one)), "LPUSH k a ");
        let three = Value::Array(vec![bulk("a"), bulk("b"), bulk("c")]);
        let many = Value::Array(vec![bulk("k"), three]);
        let undone = |cmd| encoded(undo_of(&Cmd::new(cmd))(many.clone()));
        assert_eq!(undone("BLMPOP 0 1 k left COUNT 3"), "LPUSH k c b a ");
        assert_eq!(undone("BLMPOP 0 2 k LEFT RIGHT COUNT 3"), "RPUSH k c b a ");
        let scored = [(b"m".to_vec(), 1.5), (b"n".to_vec(), f64::INFINITY)];
        assert_eq!(encoded(Some(add_back(b"z".to_vec(), scored))), "ZADD z NX 1.5 m inf n ");
        assert!(push_back("LPUSH", Value::Null).is_none());
        assert!(push_back("LPUSH", Value::Error("WRONGTYPE x".into())).is_none());
    }
}
