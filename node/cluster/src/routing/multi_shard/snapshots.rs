//! Merges the shards' descriptions of their parts of a snapshot, so that clients see a single
//! snapshot.

use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::{Argv, Limits, Value, ValueDecoder, Writer};
use cairn_store::layout::backup::SNAPSHOT_PREFIX;

use super::super::router::UnknownOutcome;
use super::{CommandPart, Fanout, MergedReply};

/// Fields that are taken from one shard rather than summed.
const UNSUMMED_FIELDS: [&[u8]; 4] = [b"name", b"taken-ms", b"log-index", b"count-max"];

/// The field-value pairs with which a shard describes one snapshot or all of them, in reply order.
pub type Fields = Vec<(Vec<u8>, Value)>;

/// The merged reply of CAIRN.SNAPSHOT LIST or INFO.
#[derive(Debug)]
pub enum SnapshotDescriptions {
    /// One description per snapshot.
    All(Vec<Fields>),
    /// The description of one snapshot, or the totals.
    One(Fields),
}

impl Fanout<'_> {
    /// CAIRN.SNAPSHOT LIST and INFO: sums the shards' replies. Omits snapshots that some shard
    /// lacks, which were never complete.
    pub(super) async fn describe_snapshots(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<MergedReply, UnknownOutcome> {
        let words: Vec<Vec<u8>> = argv.iter().map(<[u8]>::to_vec).collect();
        let table = self.shards.table();
        let routes = table.map.shards.keys().filter_map(|shard| table.route(*shard));
        let parts: Vec<CommandPart> = routes.map(|route| CommandPart::of(route, &words)).collect();
        let replies = self.ask_all(spec, &parts).await?;
        let replies: Vec<Vec<u8>> = replies.into_iter().map(|answered| answered.reply).collect();
        if let Some(refusal) = replies.iter().find(|reply| reply.starts_with(b"-")) {
            return Ok(MergedReply::One(refusal.clone()));
        }
        let per_shard: Option<Vec<Vec<Fields>>> =
            replies.iter().map(|reply| entries(reply)).collect();
        let mut per_shard = per_shard.ok_or(UnknownOutcome)?.into_iter();
        let mut sums = per_shard.next().ok_or(UnknownOutcome)?;
        for shard in per_shard {
            sums.retain_mut(|sum| {
                let same = shard.iter().find(|other| {
                    other.first() == sum.first() || spec.id == CommandId::SnapshotInfo
                });
                same.map(|other| add(sum, other)).is_some()
            });
        }
        sums.retain(|fields| !is_backup_snapshot(fields));
        Ok(MergedReply::Snapshots(match spec.id {
            CommandId::SnapshotList => SnapshotDescriptions::All(sums),
            _ => SnapshotDescriptions::One(sums.into_iter().next().unwrap_or_default()),
        }))
    }
}
/// Whether this is a backup's temporary snapshot.
fn is_backup_snapshot(fields: &Fields) -> bool {
    let name = fields.iter().find(|(field, _)| field == b"name");
    name.is_some_and(|(_, name)| {
        name.as_bytes().is_some_and(|name| name.starts_with(SNAPSHOT_PREFIX))
    })
}

fn entries(reply: &[u8]) -> Option<Vec<Fields>> {
    let (_, value) = ValueDecoder::new(Limits::AUTHENTICATED).decode(reply).ok()?;
    match value? {
        // A list of maps, or one map, which RESP2 writes as a list of names and values.
        Value::Array(items)
            if items.iter().all(|item| matches!(item, Value::Array(_) | Value::Map(_))) =>
        {
            items.into_iter().map(fields).collect()
        }
        one => Some(vec![fields(one)?]),
    }
}

fn fields(value: Value) -> Option<Fields> {
    let name = |value| match value {
        Value::Bulk(name) => Some(name),
        _ => None,
    };
    match value {
        Value::Map(pairs) => {
            pairs.into_iter().map(|(key, value)| Some((name(key)?, value))).collect()
        }
        Value::Array(items) => {
            let mut items = items.into_iter();
            let mut fields = Vec::new();
            while let (Some(key), Some(value)) = (items.next(), items.next()) {
                fields.push((name(key)?, value));
            }
            Some(fields)
        }
        _ => None,
    }
}

fn add(sum: &mut Fields, other: &Fields) {
    for ((name, value), (_, more)) in sum.iter_mut().zip(other) {
        if let (Value::Int(value), Value::Int(more)) = (value, more)
            && !UNSUMMED_FIELDS.contains(&&name[..])
            && name != b"count"
        {
            *value += more;
        }
    }
}

/// Writes a snapshot's description.
pub(super) fn write_fields(fields: &Fields, w: &mut Writer<'_>) {
    w.map(fields.len());
    for (name, value) in fields {
        w.bulk(name);
        match value {
            Value::Int(number) => w.int(*number),
            Value::Bulk(text) => w.bulk(text),
            _ => w.null(),
        }
    }
}
