//! Commands on streams.

mod add;
mod caps;
mod claim;
mod groups;
mod info;
mod nack;
mod pending;
mod range;
mod read;
mod references;
mod remove;
mod room;
#[cfg(test)]
mod tests;

pub(super) use add::{xadd, xcfgset, xsetid};
pub(super) use claim::{xautoclaim, xclaim};
pub(crate) use groups::cost_of_name;
pub(super) use groups::{create, create_consumer, delete_consumer, destroy, set_id};
pub(super) use info::{info_consumers, info_groups, info_stream};
pub(super) use nack::xnack;
pub(super) use pending::{xack, xpending};
pub(super) use range::{xlen, xrange, xrevrange};
pub(crate) use read::{Request, Start};
pub(super) use read::{xread, xreadgroup};
pub(super) use references::{xackdel, xdelex};
pub(crate) use remove::trimmed_entries;
pub(super) use remove::{xdel, xtrim};

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Proto, Writer};
use cairn_store::Store;

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;
use crate::values::stream::id::StreamId;

/// An integer.
fn int(text: &[u8]) -> Outcome<i64> {
    parse_i64(text).ok_or_else(|| WireError::NotInteger.into())
}

/// A name as C would print it.
fn text(name: &[u8]) -> String {
    let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(name).into_owned()
}

/// An error whose text names something.
fn refusal(text: String) -> Failure {
    WireError::Custom(text).into()
}

/// How often an entry was delivered. Claiming counts on where XNACK has said that it will never do.
fn shown(deliveries: u64) -> i64 {
    i64::try_from(deliveries).unwrap_or(i64::MAX)
}

/// Whether a key has a stream with that group.
fn has_group(cx: &mut WriteContext<'_>, name: &[u8], group: &[u8]) -> Outcome<bool> {
    let key = cx.key(name);
    let found = cx.read_stream(&key, |stream| match stream.groups() {
        Some(groups) => Ok(groups.group(group)?.is_some()),
        None => Ok(false),
    })?;
    Ok(found == Some(true))
}

/// There is no such key, or no such group.
fn no_group(key: &[u8], group: &[u8]) -> Failure {
    refusal(format!("NOGROUP No such key '{}' or consumer group '{}'", text(key), text(group)))
}

/// Ids that are all there is from an argument on.
fn ids<'a>(arguments: impl Iterator<Item = &'a [u8]>) -> Outcome<Vec<StreamId>> {
    arguments.map(|text| Ok(StreamId::parse(text, 0)?)).collect()
}

/// Refuses names of groups and consumers that are too long to lie under.
fn check_name(name: &[u8]) -> Outcome {
    Ok(Store::check_name(name)?)
}

/// Replies whose number shows when all are there.
struct Replies {
    bytes: Vec<u8>,
    count: usize,
    proto: Proto,
    is_suppressed: bool,
}

impl Replies {
    /// None yet; they are for `w`.
    fn new(w: &Writer<'_>) -> Replies {
        let (proto, is_suppressed) = (w.proto(), w.is_suppressed());
        Replies { bytes: Vec::new(), count: 0, proto, is_suppressed }
    }

    /// Where the next one is written.
    fn next(&mut self) -> Writer<'_> {
        if self.count == 0 && !self.is_suppressed {
            // Else the first entry has the buffer grow five times.
            self.bytes.reserve(256);
        }
        self.count += 1;
        self.more()
    }

    /// Where the last one goes on.
    fn more(&mut self) -> Writer<'_> {
        match self.is_suppressed {
            true => Writer::suppressed(),
            false => Writer::new(&mut self.bytes, self.proto),
        }
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.count = 0;
    }

    /// Answers with an array of them.
    fn reply(&self, w: &mut Writer<'_>) {
        w.array(self.count);
        w.raw(&self.bytes);
    }
}
