//! The shard map, stored for all nodes as a string in the first shard's hidden database.

use cairn_protocol::command::CommandId;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::ShardMap;
use cairn_store::{Db, View};

use crate::keyspace::system_records::SHARD_MAP;

/// Returns the shard map; None if the data is unsharded or the map's format is too new.
pub fn read_shard_map(view: &View<'_>) -> Option<ShardMap> {
    // The scrubber reports any corruption.
    let record = view.get(Db::STAGE, &view.key(SHARD_MAP)).ok()??;
    decode_shard_map(&record.value().to_vec().ok()?)
}

/// Decodes a stored shard map. Returns `None` if this build cannot parse it.
pub fn decode_shard_map(value: &[u8]) -> Option<ShardMap> {
    ShardMap::decode(str::from_utf8(value).ok()?).ok()
}

/// Appends the operation that replaces the previous revision with `map`.
pub fn encode_shard_map(out: &mut Vec<u8>, map: &ShardMap) {
    let text = map.encode();
    encode_op(
        out,
        CommandId::InternalShardMap,
        0,
        Argv::from(&[&b"_shardmap"[..], text.as_bytes()]),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::test::TestEngine;

    #[test]
    fn map_revisions_must_be_consecutive() {
        let mut fixture = TestEngine::new();
        let mut map = ShardMap::unsharded(3);
        let mut push = |revision| {
            map.revision = revision;
            let reply = fixture.internal(|out| encode_shard_map(out, &map));
            let kept = read_shard_map(&fixture.engine.store().view());
            (reply == b":1\r\n", kept.map(|map| map.revision))
        };
        assert_eq!(push(2), (false, None));
        assert_eq!(push(1), (true, Some(1)));
        assert_eq!(push(1), (false, Some(1)), "somebody else was faster");
        assert_eq!(push(2), (true, Some(2)));
    }
}
