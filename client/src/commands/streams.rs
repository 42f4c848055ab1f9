//! Stream commands.
//!
//! These reads do not block. To block, use [`Client::xread_follow`], or XREADGROUP with BLOCK
//! through [`Client::call_blocking`].

use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{FromValue, List, Pairs, read};

/// An entry of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's id, as `milliseconds-sequence`.
    pub id: String,
    /// The field-value pairs. Empty if the entry was deleted after delivery.
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
}

impl FromValue for Entry {
    fn from_value(value: Value) -> Result<Self, Error> {
        let (id, fields): (String, Option<Pairs<_, _>>) = read(value)?;
        Ok(Entry { id, fields: fields.map(|fields| fields.0).unwrap_or_default() })
    }
}

/// An entry returned by XREADGROUP with CLAIM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claimed {
    /// The entry.
    pub entry: Entry,
    /// Idle time in ms; 0 for a new entry.
    pub idle_ms: u64,
    /// Number of earlier deliveries; 0 for a new entry.
    pub deliveries: u64,
}

impl FromValue for Claimed {
    fn from_value(value: Value) -> Result<Self, Error> {
        let mut parts = List::<Value>::from_value(value)?.0;
        let extra = parts.split_off(parts.len().min(2));
        let mut extra = extra.into_iter();
        let mut number = || read(extra.next().unwrap_or(Value::Null));
        let (idle_ms, deliveries) = (number()?, number()?);
        Ok(Claimed { entry: read(Value::Array(parts))?, idle_ms, deliveries })
    }
}

/// Limits on a read of several streams, which are served in the order given. 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadCaps {
    /// Maximum number of entries per stream (COUNT).
    pub count: u64,
    /// Maximum number of entries across all streams (MAXCOUNT).
    pub total_count: u64,
    /// Maximum total size in bytes (MAXSIZE). The last entry may exceed the limit.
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

/// How deleting an entry treats consumer groups' references to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum References {
    /// Keep it in the pending entries lists (KEEPREF).
    Keep,
    /// Remove it from all pending entries lists (DELREF).
    Delete,
    /// Delete the entry only if all groups have read and acknowledged it.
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

/// The result of deleting an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// The entry does not exist, or was not pending in the group.
    Missing,
    /// The entry was deleted.
    Deleted,
    /// The entry was kept, because a group still references it.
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

/// The reason why a consumer releases entries (XNACK).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nack {
    /// Not a failure: the delivery is not counted.
    Silent,
    /// This consumer failed to process them.
    Fail,
    /// No consumer can process them.
    Fatal,
}

/// The entries to keep when trimming a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep<'a> {
    /// The last N entries (`MAXLEN`).
    Last(u64),
    /// At least the last N entries (`MAXLEN ~`). Cheaper, and usually the best choice.
    About(u64),
    /// The entries with this id or a greater one (MINID).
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
    /// The group's name.
    pub group: &'a str,
    /// The consumer's name.
    pub name: &'a str,
}

/// Stream keys, each with the entries read.
type Found = Vec<(Vec<u8>, Vec<Entry>)>;

pub(crate) fn entries_by_stream(streams: Option<Pairs<Vec<u8>, List<Entry>>>) -> Found {
    let streams = streams.map(|streams| streams.0).unwrap_or_default();
    streams.into_iter().map(|(key, entries)| (key, entries.0)).collect()
}

/// Adds `STREAMS`, the keys, and then an id for each.
fn with_streams<K: AsRef<[u8]>>(cmd: Cmd, streams: &[(K, &str)]) -> Cmd {
    let cmd = cmd.arg("STREAMS").args(streams.iter().map(|(key, _)| key));
    cmd.args(streams.iter().map(|(_, id)| id))
}

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if the key holds another type, and `NOGROUP`
/// if the group is missing.
impl Client {
    /// XADD: appends an entry and returns its server-generated id.
    pub async fn xadd<F: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Result<String, Error> {
        self.call(with_fields(Cmd::new("XADD").arg(key).arg("*"), fields)).await
    }

    /// XADD: like [`Client::xadd`], but also trims the stream.
    pub async fn xadd_trimming<F: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        keep: Keep<'_>,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Result<String, Error> {
        let cmd = keep.add_to(Cmd::new("XADD").arg(key)).arg("*");
        self.call(with_fields(cmd, fields)).await
    }

    /// XADD with IDMP: appends idempotently, so a retry after a lost connection adds no duplicate.
    /// `id` identifies the entry per producer; the stream remembers it for a limited time
    /// (XCFGSET).
    pub async fn xadd_once<F: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        (producer, id): (&str, &str),
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Result<String, Error> {
        let cmd = Cmd::new("XADD").arg(key).arg("IDMP").arg(producer).arg(id).arg("*");
        self.call(with_fields(cmd, fields)).await
    }

    /// XLEN: returns the number of entries.
    pub async fn xlen(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("XLEN").arg(key)).await
    }

    /// XRANGE: returns up to `count` entries from `start` to `end`. `-` and `+` are the lowest and
    /// highest ids.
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

    /// XREVRANGE: like [`Client::xrange`], in reverse order.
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

    /// XDEL: returns the number of entries deleted.
    pub async fn xdel(
        &self,
        key: impl AsRef<[u8]>,
        ids: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("XDEL").arg(key).args(ids)).await
    }

    /// XTRIM: returns the number of entries removed.
    pub async fn xtrim(&self, key: impl AsRef<[u8]>, keep: Keep<'_>) -> Result<u64, Error> {
        self.call(keep.add_to(Cmd::new("XTRIM").arg(key))).await
    }

    /// XREAD: returns up to `count` entries of each stream, after the given id.
    pub async fn xread<K: AsRef<[u8]>>(
        &self,
        streams: &[(K, &str)],
        count: u64,
    ) -> Result<Vec<(Vec<u8>, Vec<Entry>)>, Error> {
        self.xread_capped(streams, ReadCaps { count, ..ReadCaps::default() }).await
    }

    /// Like [`Client::xread`], with limits on the whole reply.
    pub async fn xread_capped<K: AsRef<[u8]>>(
        &self,
        streams: &[(K, &str)],
        caps: ReadCaps,
    ) -> Result<Vec<(Vec<u8>, Vec<Entry>)>, Error> {
        self.call(with_streams(caps.add_to(Cmd::new("XREAD")), streams))
            .await
            .map(entries_by_stream)
    }

    /// XREADGROUP: returns up to `count` entries of each stream. The id `>` reads entries not yet
    /// delivered to the group; any other id reads this consumer's pending entries.
    pub async fn xread_group<K: AsRef<[u8]>>(
        &self,
        consumer: Consumer<'_>,
        streams: &[(K, &str)],
        count: u64,
    ) -> Result<Vec<(Vec<u8>, Vec<Entry>)>, Error> {
        self.xread_group_capped(consumer, streams, ReadCaps { count, ..ReadCaps::default() }).await
    }

    /// Like [`Client::xread_group`], with limits on the whole reply.
    pub async fn xread_group_capped<K: AsRef<[u8]>>(
        &self,
        consumer: Consumer<'_>,
        streams: &[(K, &str)],
        caps: ReadCaps,
    ) -> Result<Vec<(Vec<u8>, Vec<Entry>)>, Error> {
        let cmd = Cmd::new("XREADGROUP").arg("GROUP").arg(consumer.group).arg(consumer.name);
        self.call(with_streams(caps.add_to(cmd), streams)).await.map(entries_by_stream)
    }

    /// XACK: acknowledges entries and returns the number that were pending.
    pub async fn xack(
        &self,
        key: impl AsRef<[u8]>,
        group: &str,
        ids: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("XACK").arg(key).arg(group).args(ids)).await
    }

    /// XACKDEL: acknowledges and deletes entries. Returns the result for each.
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

    /// XDELEX: deletes entries. Returns the result for each.
    pub async fn xdel_ex(
        &self,
        key: impl AsRef<[u8]>,
        references: References,
        ids: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Deletion>, Error> {
        let cmd = Cmd::new("XDELEX").arg(key).arg(references.name());
        Ok(self.call::<List<Deletion>>(with_ids(cmd, ids)).await?.0)
    }

    /// XNACK: releases entries for other consumers of the group. Returns how many were pending.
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

    /// XREADGROUP with CLAIM: returns up to `count` entries of each stream. Claims any consumer's
    /// pending entries that have been idle for at least `idle_ms`, then reads new ones.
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

    /// XAUTOCLAIM: claims up to `count` pending entries, from `start`, that have been idle for at
    /// least `idle_ms`. Returns the next cursor (`0-0` at the end) and the entries.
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

    /// XGROUP CREATE: creates a group that reads the entries after `id` (`$` for new entries only).
    /// Creates the stream if needed.
    pub async fn xgroup_create(
        &self,
        key: impl AsRef<[u8]>,
        group: &str,
        id: &str,
    ) -> Result<(), Error> {
        self.call(Cmd::new("XGROUP CREATE").arg(key).arg(group).arg(id).arg("MKSTREAM")).await
    }

    /// XGROUP DESTROY: deletes a group and returns whether it existed.
    pub async fn xgroup_destroy(&self, key: impl AsRef<[u8]>, group: &str) -> Result<bool, Error> {
        self.call(Cmd::new("XGROUP DESTROY").arg(key).arg(group)).await
    }
}

/// Adds `IDS`, the count and the ids.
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
            let streams = entries_by_stream(read(reply).expect("streams"));
            assert_eq!(streams, [(b"s".to_vec(), vec![one.clone(), gone.clone()])]);
        }
        assert!(entries_by_stream(read(Value::Null).expect("none")).is_empty());
        let numbers = [Value::Int(20), Value::Int(3)];
        let entry = [bulk("1-0"), Value::Array(vec![bulk("f"), bulk("v")])];
        let claimed = read::<Claimed>(Value::Array([&entry[..], &numbers].concat()));
        assert_eq!(claimed.expect("claimed"), Claimed { entry: one, idle_ms: 20, deliveries: 3 });
        assert!(read::<Claimed>(Value::Array(entry.to_vec())).is_err());
    }
}
