//! Commands on streams.

mod add;
mod claim;
mod delete_policy;
mod groups;
mod info;
mod nack;
mod pending;
mod quota;
mod range;
mod read;
mod remove;
mod reply_budget;
#[cfg(test)]
mod tests;

pub(super) use add::{xadd, xcfgset, xsetid};
pub(super) use claim::{xautoclaim, xclaim};
pub(super) use delete_policy::{xackdel, xdelex};
pub(crate) use groups::cost_of_name;
pub(super) use groups::{create, create_consumer, delete_consumer, destroy, set_id};
pub(super) use info::{info_consumers, info_groups, info_stream};
pub(super) use nack::xnack;
pub(super) use pending::{xack, xpending};
pub(super) use range::{xlen, xrange, xrevrange};
pub(crate) use read::{ReadStart, StreamReadRequest};
pub(super) use read::{xread, xreadgroup};
pub(crate) use remove::trimmed_entries;
pub(super) use remove::{xdel, xtrim};

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Proto, Writer};
use cairn_store::Store;

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;
use crate::values::stream::id::StreamId;

fn int(text: &[u8]) -> Outcome<i64> {
    parse_i64(text).ok_or_else(|| WireError::NotInteger.into())
}

/// Converts a name to text, truncating it at the first NUL as C would.
fn text(name: &[u8]) -> String {
    let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(name).into_owned()
}

/// Creates an error reply with a formatted message.
fn custom_error(text: String) -> Failure {
    WireError::Custom(text).into()
}

/// Clamps a delivery count to `i64`. Claims can increment it past the maximum that XNACK FATAL
/// sets.
fn clamp_deliveries(deliveries: u64) -> i64 {
    i64::try_from(deliveries).unwrap_or(i64::MAX)
}

/// Whether key `name` holds a stream with consumer group `group`.
fn has_group(cx: &mut WriteContext<'_>, name: &[u8], group: &[u8]) -> Outcome<bool> {
    let key = cx.key(name);
    let found = cx.read_stream(&key, |stream| match stream.groups() {
        Some(groups) => Ok(groups.group(group)?.is_some()),
        None => Ok(false),
    })?;
    Ok(found == Some(true))
}

/// Returns the NOGROUP error for a missing key or group.
fn no_group(key: &[u8], group: &[u8]) -> Failure {
    custom_error(format!("NOGROUP No such key '{}' or consumer group '{}'", text(key), text(group)))
}

/// Parses all `arguments` as stream IDs.
fn parse_ids<'a>(arguments: impl Iterator<Item = &'a [u8]>) -> Outcome<Vec<StreamId>> {
    arguments.map(|text| Ok(StreamId::parse(text, 0)?)).collect()
}

/// Rejects group and consumer names that are too long for a tree key.
fn check_name(name: &[u8]) -> Outcome {
    Ok(Store::check_name(name)?)
}

/// Buffers the elements of a reply whose length is not known in advance.
struct DeferredArray {
    bytes: Vec<u8>,
    count: usize,
    proto: Proto,
    is_suppressed: bool,
}

impl DeferredArray {
    /// Creates an empty buffer with the settings of `w`.
    fn new(w: &Writer<'_>) -> DeferredArray {
        let (proto, is_suppressed) = (w.proto(), w.is_suppressed());
        DeferredArray { bytes: Vec::new(), count: 0, proto, is_suppressed }
    }

    /// Starts a new element, and returns a writer for it.
    fn next(&mut self) -> Writer<'_> {
        if self.count == 0 && !self.is_suppressed {
            // Otherwise the first entry reallocates the buffer five times.
            self.bytes.reserve(256);
        }
        self.count += 1;
        self.continue_last()
    }

    /// Returns a writer that continues the last element.
    fn continue_last(&mut self) -> Writer<'_> {
        match self.is_suppressed {
            true => Writer::suppressed(),
            false => Writer::new(&mut self.bytes, self.proto),
        }
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.count = 0;
    }

    /// Writes the elements as an array.
    fn reply(&self, w: &mut Writer<'_>) {
        w.array(self.count);
        w.raw(&self.bytes);
    }
}
