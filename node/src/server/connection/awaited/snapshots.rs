//! CAIRN.SNAPSHOT where the data are spread over several shards: each has its part of a snapshot, all of one
//! moment, so the leader of the first shard sees to it.

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::Rollback;
use cairn_store::layout::backup::MOMENTS;

use crate::cluster::shards::{Order, SnapshotOrder};
use crate::routing::several::Outcome;
use crate::server::connection::Connection;

impl Connection {
    /// Has a snapshot made, dropped or made the present; None when the command only asks about them.
    pub(in crate::server::connection) async fn order_snapshot(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Option<Outcome> {
        let name = argv.get(2).unwrap_or_default().to_vec();
        if name.starts_with(MOMENTS) {
            return Some(Outcome::Refused(WireError::Static(
                "ERR names that begin like this one are those of backups: choose another",
            )));
        }
        let order = match spec.id {
            CommandId::SnapshotCreate => SnapshotOrder::Create(name),
            CommandId::SnapshotDrop => SnapshotOrder::Drop(name),
            CommandId::SnapshotRollback => match argv.get(3) {
                None => SnapshotOrder::RollBack(Rollback { name, drops_later: false }),
                Some(word) if argv.len() == 4 && word.eq_ignore_ascii_case(b"droplater") => {
                    SnapshotOrder::RollBack(Rollback { name, drops_later: true })
                }
                _ => return Some(Outcome::Refused(WireError::Syntax)),
            },
            _ => return None,
        };
        let done = self.thread.shared.keeper.order(Order::Snapshot(order)).await;
        Some(match done {
            Ok(_) => Outcome::Done,
            Err(why) => Outcome::Refused(WireError::Custom(coded(&why))),
        })
    }
}

/// With a code in front, where the one who refused gave none.
fn coded(why: &str) -> String {
    let code = why.split(' ').next().unwrap_or_default();
    match !code.is_empty() && code.bytes().all(|byte| byte.is_ascii_uppercase()) {
        true => why.to_owned(),
        false => format!("ERR {why}"),
    }
}
