//! Stream commands.
//!
//! Reads here do not wait. [`Client::xread_follow`] does, and so does XREADGROUP with BLOCK through
//! [`Client::call_blocking`].

use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{FromValue, List, Pairs, read};

/// An entry of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its id: `milliseconds-number`.
    pub id: String,
    /// Its fields with their values; none when it was deleted after it had been delivered.
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
}

impl FromValue for Entry {
    fn from_value(value: Value) -> Result<Self, Error> {
        let (id, fields): (String, Option<Pairs<_, _>>) = read(value)?;
        Ok(Entry { id, fields: fields.map(|fields| fields.0).unwrap_or_default() })
    }
}

/// An entry that XREADGROUP has found for somebody who takes over what others have left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claimed {
    /// The entry.
    pub entry: Entry,
    /// For how long it was pending; 0 for a new one.
    pub idle_ms: u64,
    /// How often it had been delivered; 0 for a new one.
    pub deliveries: u64,
}

impl FromValue for Claimed {
    fn from_value(value: Value) -> Result<Self, Error> {
        let mut parts = List::<Value>::from_value(value)?.0;
        let beside = parts.split_off(parts.len().min(2));
        let mut beside = beside.into_iter();
        let mut number = || read(beside.next().unwrap_or(Value::Null));
        let (idle_ms, deliveries) = (number()?, number()?);
        Ok(Claimed { entry: read(Value::Array(parts))?, idle_ms, deliveries })
    }
}

/// Caps on a read of several streams, which are served in the order given; 0 is no cap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadCaps {
    /// Entries of each stream (COUNT).
    pub count: u64,
    /// Entries of all streams (MAXCOUNT).
    pub total_count: u64,
    /// Bytes of all entries (MAXSIZE). The last entry may go beyond them.
    pub total_bytes: u64,
}

impl ReadCaps {
    fn add_to(self, cmd: Cmd) -> Cmd {
        let caps =
            [("COUNT", self.count), ("MAXCOUNT", self.total_count), ("MAXSIZE", self.total_bytes)];
        caps.into_iter()
            .filter(|(_, cap)| *cap > 0)
            .fold(cmd, |cmd, (name, cap)| cmd.arg(name).uint(cap))
    }
}

/// What is done where groups know of an entry that is to be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum References {
    /// It stays pending for whoever was delivered it.
    Keep,
    /// All groups forget it.
    Delete,
    /// It is deleted only if all groups have read and acknowledged it.
    Acked,
}

impl References {
    fn name(self) -> &'static str {
        match self {
            Self::Keep => "KEEPREF",
            Self::Delete => "DELREF",
            Self::Acked => "ACKED",
        }
    }
}

/// What became of an entry that was to be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// There was none, or it was not pending for the group.
    Missing,
    /// It is deleted.
    Deleted,
    /// It stays, for some group has not done with it.
    Referenced,
}

impl FromValue for Deletion {
    fn from_value(value: Value) -> Result<Self, Error> {
        match value {
            Value::Int(-1) => Ok(Self::Missing),
            Value::Int(1) => Ok(Self::Deleted),
            Value::Int(2) => Ok(Self::Referenced),
            other => crate::reply::unexpected("-1, 1 or 2", &other),
        }
    }
}

/// What a consumer says of entries that it gives back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nack {
    /// Nothing: the delivery does not count.
    Silent,
    /// It has failed with them.
    Fail,
    /// Everybody will.
    Fatal,
}

/// What trimming a stream leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep<'a> {
    /// The last so many entries.
    Last(u64),
    /// Those, and some more if that is less work: what is best for most.
    About(u64),
    /// The entries from this id on.
    From(&'a str),
}

impl Keep<'_> {
    fn add_to(self, cmd: Cmd) -> Cmd {
        match self {
            Self::Last(count) => cmd.arg("MAXLEN").uint(count),
            Self::About(count) => cmd.arg("MAXLEN").arg("~").uint(count),
            Self::From(id) => cmd.arg("MINID").arg(id),
        }
    }
}

/// A consumer of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer<'a> {
    /// The group.
    pub group: &'a str,
    /// Its own name in it.
    pub name: &'a str,
}

/// Streams with what was found of each.
type Found = Vec<(Vec<u8>, Vec<Entry>)>;

pub(crate) fn found(streams: Option<Pairs<Vec<u8>, List<Entry>>>) -> Found {
    let streams = streams.map(|streams| streams.0).unwrap_or_default();
    streams.into_iter().map(|(key, entries)| (key, entries.0)).collect()
}

/// Adds keys, and behind them an id for each.
fn with_streams<K: AsRef<[u8]>>(cmd: Cmd, streams: &[(K, &str)]) -> Cmd {
    let cmd = cmd.arg("STREAMS").args(streams.iter().map(|(key, _)| key));
    cmd.args(streams.iter().map(|(_, id)| id))
}

/// # Errors
/// All methods: see [`Error`]; the server's WRONGTYPE when the key holds another type, and its NOGROUP
/// when there is no such group.
impl Client {
    /// XADD: puts an entry behind all others, under an id of the server's; which that is.
    pub async fn xadd<F: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Result<String, Error> {
        self.call(with_fields(Cmd::new("XADD").arg(key).arg("*"), fields)).await
    }

    /// XADD that trims the stream as well.
    pub async fn xadd_trimming<F: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        keep: Keep<'_>,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Result<String, Error> {
        let cmd = keep.add_to(Cmd::new("XADD").arg(key)).arg("*");
        self.call(with_fields(cmd, fields)).await
    }

    /// XADD with IDMP: an entry that is there once though it is sent again, as it is after a broken connection. `id`
    /// is its name among those of the producer; the stream remembers it for a while (XCFGSET).
    pub async fn xadd_once<F: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        (producer, id): (&str, &str),
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Result<String, Error> {
        let cmd = Cmd::new("XADD").arg(key).arg("IDMP").arg(producer).arg(id).arg("*");
        self.call(with_fields(cmd, fields)).await
    }

    /// XLEN: how many entries there are.
    pub async fn xlen(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("XLEN").arg(key)).await
    }

    /// XRANGE: up to `count` entries from `start` to `end`; `-` and `+` are the first and the last.
    pub async fn xrange(
        &self,
        key: impl AsRef<[u8]>,
        (start, end): (&str, &str),
        count: u64,
    ) -> Result<Vec<Entry>, Error> {
        let cmd = Cmd::new("XRANGE").arg(key).arg(start).arg(end).arg("COUNT").uint(count);
        let entries: Option<List<Entry>> = self.call(cmd).await?;
        Ok(entries.map(|entries| entries.0).unwrap_or_default())
    }

    /// XREVRANGE: as [`Client::xrange`], the last entry first.
    pub async fn xrange_reverse(
        &self,
        key: impl AsRef<[u8]>,
        (start, end): (&str, &str),
        count: u64,
    ) -> Result<Vec<Entry>, Error> {
        let cmd = Cmd::new("XREVRANGE").arg(key).arg(end).arg(start).arg("COUNT").uint(count);
        let entries: Option<List<Entry>> = self.call(cmd).await?;
        Ok(entries.map(|entries| entries.0).unwrap_or_default())
    }

    /// XDEL: how many of these entries there were.
    pub async fn xdel(
        &self,
        key: impl AsRef<[u8]>,
        ids: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("XDEL").arg(key).args(ids)).await
    }

    /// XTRIM: how many entries went.
    pub async fn xtrim(&self, key: impl AsRef<[u8]>, keep: Keep<'_>) -> Result<u64, Error> {
        self.call(keep.add_to(Cmd::new("XTRIM").arg(key))).await
    }

    /// XREAD: up to `count` entries of each stream that stand behind the id given with it.
    pub async fn xread<K: AsRef<[u8]>>(
        &self,
        streams: &[(K, &str)],
        count: u64,
    ) -> Result<Vec<(Vec<u8>, Vec<Entry>)>, Error> {
        self.xread_capped(streams, ReadCaps { count, ..ReadCaps::default() }).await
    }

    /// As [`Client::xread`], with caps on the whole reply.
    pub async fn xread_capped<K: AsRef<[u8]>>(
        &self,
        streams: &[(K, &str)],
        caps: ReadCaps,
    ) -> Result<Vec<(Vec<u8>, Vec<Entry>)>, Error> {
        self.call(with_streams(caps.add_to(Cmd::new("XREAD")), streams)).await.map(found)
    }

    /// XREADGROUP: up to `count` entries of each stream that nobody of the group was given, with the id
    /// `>`; with another one those that this consumer was given and has not acknowledged.
    pub async fn xread_group<K: AsRef<[u8]>>(
        &self,
        consumer: Consumer<'_>,
        streams: &[(K, &str)],
        count: u64,
    ) -> Result<Vec<(Vec<u8>, Vec<Entry>)>, Error> {
        self.xread_group_capped(consumer, streams, ReadCaps { count, ..ReadCaps::default() }).await
    }

    /// As [`Client::xread_group`], with caps on the whole reply.
    pub async fn xread_group_capped<K: AsRef<[u8]>>(
        &self,
        consumer: Consumer<'_>,
        streams: &[(K, &str)],
        caps: ReadCaps,
    ) -> Result<Vec<(Vec<u8>, Vec<Entry>)>, Error> {
        let cmd = Cmd::new("XREADGROUP").arg("GROUP").arg(consumer.group).arg(consumer.name);
        self.call(with_streams(caps.add_to(cmd), streams)).await.map(found)
    }

    /// XACK: how many of these entries were pending for the group.
    pub async fn xack(
        &self,
        key: impl AsRef<[u8]>,
        group: &str,
        ids: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("XACK").arg(key).arg(group).args(ids)).await
    }

    /// XACKDEL: acknowledges entries and deletes them; what became of each.
    pub async fn xack_del(
        &self,
        key: impl AsRef<[u8]>,
        group: &str,
        references: References,
        ids: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Deletion>, Error> {
        let cmd = Cmd::new("XACKDEL").arg(key).arg(group).arg(references.name());
        Ok(self.call::<List<Deletion>>(with_ids(cmd, ids)).await?.0)
    }

    /// XDELEX: deletes entries; what became of each.
    pub async fn xdel_ex(
        &self,
        key: impl AsRef<[u8]>,
        references: References,
        ids: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Deletion>, Error> {
        let cmd = Cmd::new("XDELEX").arg(key).arg(references.name());
        Ok(self.call::<List<Deletion>>(with_ids(cmd, ids)).await?.0)
    }

    /// XNACK: gives entries back, for others of the group to take; how many were pending.
    pub async fn xnack(
        &self,
        key: impl AsRef<[u8]>,
        group: &str,
        mode: Nack,
        ids: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        let mode = match mode {
            Nack::Silent => "SILENT",
            Nack::Fail => "FAIL",
            Nack::Fatal => "FATAL",
        };
        self.call(with_ids(Cmd::new("XNACK").arg(key).arg(group).arg(mode), ids)).await
    }

    /// XREADGROUP with CLAIM: up to `count` entries of each stream, first those that were pending for at least
    /// `idle_ms`, whoever has them, then what is new.
    pub async fn xread_group_claiming<K: AsRef<[u8]>>(
        &self,
        consumer: Consumer<'_>,
        keys: &[K],
        count: u64,
        idle_ms: u64,
    ) -> Result<Vec<(Vec<u8>, Vec<Claimed>)>, Error> {
        let cmd = Cmd::new("XREADGROUP").arg("GROUP").arg(consumer.group).arg(consumer.name);
        let cmd = cmd.arg("COUNT").uint(count).arg("CLAIM").uint(idle_ms);
        let streams: Vec<(&K, &str)> = keys.iter().map(|key| (key, ">")).collect();
        let found: Option<Pairs<Vec<u8>, List<Claimed>>> =
            self.call(with_streams(cmd, &streams)).await?;
        let streams = found.map(|found| found.0).unwrap_or_default();
        Ok(streams.into_iter().map(|(key, entries)| (key, entries.0)).collect())
    }

    /// XAUTOCLAIM: takes over up to `count` entries from `start` on that others were given so many
    /// milliseconds ago and have not acknowledged; where to go on, `0-0` at the end, and the entries.
    pub async fn xautoclaim(
        &self,
        key: impl AsRef<[u8]>,
        consumer: Consumer<'_>,
        idle_ms: u64,
        (start, count): (&str, u64),
    ) -> Result<(String, Vec<Entry>), Error> {
        let cmd = Cmd::new("XAUTOCLAIM").arg(key).arg(consumer.group).arg(consumer.name);
        let cmd = cmd.uint(idle_ms).arg(start).arg("COUNT").uint(count);
        let mut parts = self.call::<List<Value>>(cmd).await?.0.into_iter();
        let mut part = || parts.next().unwrap_or(Value::Null);
        Ok((read(part())?, read::<List<Entry>>(part())?.0))
    }

    /// XGROUP CREATE: makes a group that reads what stands behind `id` (`$`: what comes), and the stream
    /// if there is none.
    pub async fn xgroup_create(
        &self,
        key: impl AsRef<[u8]>,
        group: &str,
        id: &str,
    ) -> Result<(), Error> {
        self.call(Cmd::new("XGROUP CREATE").arg(key).arg(group).arg(id).arg("MKSTREAM")).await
    }

    /// XGROUP DESTROY: whether there was such a group.
    pub async fn xgroup_destroy(&self, key: impl AsRef<[u8]>, group: &str) -> Result<bool, Error> {
        self.call(Cmd::new("XGROUP DESTROY").arg(key).arg(group)).await
    }
}

/// Adds ids behind their number.
fn with_ids(cmd: Cmd, ids: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Cmd {
    let ids: Vec<_> = ids.into_iter().collect();
    cmd.arg("IDS").uint(ids.len() as u64).args(ids)
}

fn with_fields<F: AsRef<[u8]>, V: AsRef<[u8]>>(
    cmd: Cmd,
    fields: impl IntoIterator<Item = (F, V)>,
) -> Cmd {
    fields.into_iter().fold(cmd, |cmd, (field, value)| cmd.arg(field).arg(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_read_in_both_protocols() {
        let bulk = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let fields = Value::Array(vec![bulk("f"), bulk("v")]);
        let entries = Value::Array(vec![
            Value::Array(vec![bulk("1-0"), fields]),
            Value::Array(vec![bulk("2-0"), Value::Null]),
        ]);
        let list = Value::Array(vec![Value::Array(vec![bulk("s"), entries.clone()])]);
        let map = Value::Map(vec![(bulk("s"), entries)]);
        let one = Entry { id: "1-0".into(), fields: vec![(b"f".to_vec(), b"v".to_vec())] };
        let gone = Entry { id: "2-0".into(), fields: vec![] };
        for reply in [list, map] {
            let streams = found(read(reply).expect("streams"));
            assert_eq!(streams, [(b"s".to_vec(), vec![one.clone(), gone.clone()])]);
        }
        assert!(found(read(Value::Null).expect("none")).is_empty());
        let numbers = [Value::Int(20), Value::Int(3)];
        let entry = [bulk("1-0"), Value::Array(vec![bulk("f"), bulk("v")])];
        let claimed = read::<Claimed>(Value::Array([&entry[..], &numbers].concat()));
        assert_eq!(claimed.expect("claimed"), Claimed { entry: one, idle_ms: 20, deliveries: 3 });
        assert!(read::<Claimed>(Value::Array(entry.to_vec())).is_err());
    }
}
