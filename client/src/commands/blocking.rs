//! Commands that wait on the server until there is something: BLPOP and its kind.
//!
//! Each waits on a connection of its own, which is kept for the next. So it holds up nothing that
//! others send through the same client, and as many may wait at once as the server takes connections.
//!
//! # Waiting no longer
//! The future may be dropped at any time, as by [`tokio::select!`] or [`tokio::time::timeout`]. The
//! server is then told to end the wait. An element that it had taken out by then goes back to the
//! end of the list that it came from, or into its sorted set; one that [`Client::blmove`] moved stays
//! where it was moved to. What cannot be saved is an element on its way when the connection is lost
//! or the program ends, or when one address stands for several servers and the client's other
//! connection leads to another of them. Where each element counts, move it to a list of those in work
//! with [`Client::blmove`], and remove it from there once it is done.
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

use cairn_protocol::resp::Value;

use super::lists::{End, MoveOptions};
use super::millis;
use super::zsets::{Scored, ZEnd, with_keys, with_members};
use crate::client::Client;
use crate::cmd::Cmd;
use crate::dedicated::Undo;
use crate::error::Error;
use crate::reply::{FromValue, List, Pairs, read};

/// `patience` is how long to wait at most, to the millisecond; `None` waits for as long as it takes.
/// [`Options::reply_timeout`](crate::Options::reply_timeout) is for what the server takes beyond that.
///
/// # Errors
/// All methods: see [`Error`]; the server's WRONGTYPE when a key holds another type. After
/// [`Error::ConnectionLost`] an element may have been taken out and lost.
impl Client {
    /// BLPOP: takes the first element of the first of the lists that has one; which list, and the
    /// element. `None` when none came in time.
    pub async fn blpop(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        patience: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Vec<u8>)>, Error> {
        let cmd = Cmd::new("BLPOP").args(keys).arg(seconds(patience));
        self.wait(cmd, patience, |reply| push_back("LPUSH", reply)).await
    }

    /// BRPOP: as [`Client::blpop`], but the last element.
    pub async fn brpop(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        patience: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Vec<u8>)>, Error> {
        let cmd = Cmd::new("BRPOP").args(keys).arg(seconds(patience));
        self.wait(cmd, patience, |reply| push_back("RPUSH", reply)).await
    }

    /// BLMPOP: takes up to `count` elements from an end of the first of the lists that has any;
    /// which list, and the elements. `None` when none came in time.
    pub async fn blmpop(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        end: End,
        count: u64,
        patience: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Vec<Vec<u8>>)>, Error> {
        let cmd = with_keys(Cmd::new("BLMPOP").arg(seconds(patience)), keys);
        let cmd = cmd.arg(end.word()).arg("COUNT").uint(count);
        let undo: Undo = match end {
            End::Left => |reply| push_all_back("LPUSH", reply),
            End::Right => |reply| push_all_back("RPUSH", reply),
        };
        let popped: Option<(Vec<u8>, List<_>)> = self.wait(cmd, patience, undo).await?;
        Ok(popped.map(|(key, elements)| (key, elements.0)))
    }

    /// BLMOVE: takes an element from an end of one list, as soon as there is one, and puts it at an
    /// end of another, or of the same. `None` when none came in time.
    pub async fn blmove(
        &self,
        source: impl AsRef<[u8]>,
        destination: impl AsRef<[u8]>,
        from: End,
        to: End,
        patience: Option<Duration>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let cmd = Cmd::new("BLMOVE").arg(source).arg(destination).arg(from.word()).arg(to.word());
        self.wait(cmd.arg(seconds(patience)), patience, |_| None).await
    }

    /// BLMOVEM: as [`Client::lmove_many`], as soon as there are enough elements. Empty when they did not come in time.
    pub async fn blmove_many(
        &self,
        source: impl AsRef<[u8]>,
        destination: impl AsRef<[u8]>,
        from: End,
        to: End,
        how: MoveOptions,
        patience: Option<Duration>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let cmd = Cmd::new("BLMOVEM").arg(source).arg(destination).arg(from.word()).arg(to.word());
        let cmd = how.add_to(cmd.arg(seconds(patience)));
        let moved: Option<List<_>> = self.wait(cmd, patience, |_| None).await?;
        Ok(moved.map(|list| list.0).unwrap_or_default())
    }

    /// BZPOPMIN: takes out the member with the lowest score of the first of the sorted sets that has
    /// any; which set, and the member. `None` when none came in time.
    pub async fn bzpop_min(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        patience: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Scored)>, Error> {
        self.bzpop("BZPOPMIN", keys, patience).await
    }

    /// BZPOPMAX: as [`Client::bzpop_min`], but the member with the highest score.
    pub async fn bzpop_max(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        patience: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Scored)>, Error> {
        self.bzpop("BZPOPMAX", keys, patience).await
    }

    async fn bzpop(
        &self,
        name: &str,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        patience: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Scored)>, Error> {
        let cmd = Cmd::new(name).args(keys).arg(seconds(patience));
        let undo = |reply: Value| {
            let Popped { key, member, score } = read(reply).ok()?;
            Some(add_back(key, [(member, score)]))
        };
        let popped: Option<Popped> = self.wait(cmd, patience, undo).await?;
        Ok(popped.map(|popped| (popped.key, (popped.member, popped.score))))
    }

    /// BZMPOP: takes out up to `count` members of the first of the sorted sets that has any; which
    /// set, and the members. `None` when none came in time.
    pub async fn bzmpop(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        end: ZEnd,
        count: u64,
        patience: Option<Duration>,
    ) -> Result<Option<(Vec<u8>, Vec<Scored>)>, Error> {
        let cmd = with_keys(Cmd::new("BZMPOP").arg(seconds(patience)), keys);
        let cmd = cmd.arg(end.word()).arg("COUNT").uint(count);
        let undo = |reply: Value| {
            let (key, members): (Vec<u8>, Pairs<Vec<u8>, f64>) = read(reply).ok()?;
            Some(add_back(key, members.0))
        };
        let popped: Option<(Vec<u8>, Pairs<_, _>)> = self.wait(cmd, patience, undo).await?;
        Ok(popped.map(|(key, members)| (key, members.0)))
    }

    /// Sends any request that may wait on the server, such as `XREAD BLOCK`, on a connection of its
    /// own. If the future is dropped the server is told to end the wait; what it had done by then
    /// stays done, and its reply is lost.
    pub async fn call_blocking<T: FromValue>(&self, cmd: Cmd) -> Result<T, Error> {
        self.call_dedicated(cmd, None, |_| None).await
    }

    async fn wait<T: FromValue>(
        &self,
        cmd: Cmd,
        patience: Option<Duration>,
        undo: Undo,
    ) -> Result<T, Error> {
        let limit = patience.zip(self.options().reply_timeout);
        self.call_dedicated(cmd, limit.map(|(wait, reply)| wait.saturating_add(reply)), undo).await
    }
}

/// The server's seconds, of which 0 means for ever.
fn seconds(patience: Option<Duration>) -> String {
    let ms = patience.map_or(0, |patience| millis(patience).max(1));
    format!("{}.{:03}", ms / 1000, ms % 1000)
}

/// Undoes BLPOP by LPUSH, and BRPOP by RPUSH.
fn push_back(name: &str, reply: Value) -> Option<Cmd> {
    let (key, element): (Vec<u8>, Vec<u8>) = read(reply).ok()?;
    Some(Cmd::new(name).arg(key).arg(element))
}

/// The same for several elements: the one taken out last goes back first.
fn push_all_back(name: &str, reply: Value) -> Option<Cmd> {
    let (key, elements): (Vec<u8>, List<Vec<u8>>) = read(reply).ok()?;
    Some(Cmd::new(name).arg(key).args(elements.0.into_iter().rev()))
}

/// Undoes BZPOPMIN and its kind. A score that a member was given meanwhile is newer.
fn add_back(key: Vec<u8>, members: impl IntoIterator<Item = Scored>) -> Cmd {
    let members = members.into_iter().map(|(member, score)| (score, member));
    with_members(Cmd::new("ZADD").arg(key).arg("NX"), members)
}

/// What BZPOPMIN and BZPOPMAX answer.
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
    fn waiting_for_nothing_is_not_waiting_for_ever() {
        let rows = [
            (None, "0.000"),
            (Some(Duration::ZERO), "0.001"),
            (Some(Duration::from_micros(1500)), "0.002"),
            (Some(Duration::from_millis(61_250)), "61.250"),
        ];
        for (patience, wanted) in rows {
            assert_eq!(seconds(patience), wanted, "{patience:?}");
        }
    }

    #[test]
    fn what_was_taken_goes_back_where_it_was() {
        let one = Value::Array(vec![bulk("k"), bulk("a")]);
        assert_eq!(encoded(push_back("LPUSH", one)), "LPUSH k a ");
        let three = Value::Array(vec![bulk("a"), bulk("b"), bulk("c")]);
        let many = Value::Array(vec![bulk("k"), three]);
        assert_eq!(encoded(push_all_back("LPUSH", many)), "LPUSH k c b a ");
        let scored = [(b"m".to_vec(), 1.5), (b"n".to_vec(), f64::INFINITY)];
        assert_eq!(encoded(Some(add_back(b"z".to_vec(), scored))), "ZADD z NX 1.5 m inf n ");
        assert!(push_back("LPUSH", Value::Null).is_none());
        assert!(push_back("LPUSH", Value::Error("WRONGTYPE x".into())).is_none());
    }
}
