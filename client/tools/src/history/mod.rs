//! A database's snapshots and branches, and the differences between them.

pub mod comparison;
pub mod connection;
pub mod console;
pub mod diff;
pub mod langgraph;
pub mod line_diff;
pub mod merge;

use std::cmp::Reverse;

use cairn_client::{Client, Cmd, Error};
use cairn_protocol::Cause;

use crate::base::Outcome;
use crate::base::json::{Json, items, json, reply_to_json};

/// Names of the snapshots taken before a rollback so that it can be undone. There are several, so
/// that a second rollback does not overwrite the first one's snapshot.
const UNDO_SNAPSHOT_NAMES: [&str; 3] =
    ["before-rollback", "before-rollback-2", "before-rollback-3"];

pub async fn info(client: &Client) -> Result<Json, Error> {
    Ok(reply_to_json(&client.call(Cmd::new("CAIRN.DB INFO")).await?))
}

/// Returns the database's snapshots and its family's branches, newest first.
pub async fn log(client: &Client) -> Outcome<Vec<Json>> {
    let entry = |kind: &str, it: &Json| {
        json!({
            "kind": kind, "name": it["name"], "db": it["db"], "made_ms": it["made_ms"],
            "keys": it["keys"], "bytes": it["bytes"],
        })
    };
    let snapshots = reply_to_json(&client.call(Cmd::new("CAIRN.DB SNAPSHOTS")).await?);
    let mut log: Vec<_> = items(&snapshots).iter().map(|it| entry("snapshot", it)).collect();
    for branch in client.db_info().await?.branches {
        match info(&client.database(branch)).await {
            Err(error) if error.code() == Some("NOSUCHDB") => {}
            branch_info => log.push(entry("branch", &branch_info?)),
        }
    }
    log.sort_by_key(|it| Reverse((it["made_ms"].as_u64(), it["db"].as_u64())));
    Ok(log)
}

pub fn snapshot(name: &str, replace: bool) -> Cmd {
    Cmd::new("CAIRN.DB SNAPSHOT").arg(name).flag("REPLACE", replace)
}

/// Rolls back to a snapshot. Returns the name of the undo snapshot, if one could be taken.
pub async fn rollback(client: &Client, name: &str) -> Outcome<Option<&'static str>> {
    // Check the name first, so that a typo does not overwrite an undo snapshot.
    client.open_snapshot(name).await?;
    if let Some((undo, replace)) = next_undo(client, name).await? {
        let both = client.pipeline().cmd(snapshot(undo, replace));
        match both.cmd(Cmd::new("CAIRN.DB ROLLBACK").arg(name)).execute_atomically().await {
            Ok(replies) => {
                let mut replies = replies.ok_or("the node did not roll back: try again")?;
                replies.pop().transpose()?;
                return Ok(replies.iter().all(Result::is_ok).then_some(undo));
            }
            // Roll back without an undo snapshot: that may be how the user frees space.
            Err(Error::Server(why)) if is_out_of_space(&why) => {}
            Err(error) => return Err(error.into()),
        }
    }
    client.db_rollback(name).await?;
    Ok(None)
}

/// Whether a transaction was rejected for lack of space.
fn is_out_of_space(why: &str) -> bool {
    let cause = why.trim_start_matches("EXECABORT Transaction discarded because of: ");
    Cause::of(cause).is_some_and(Cause::is_out_of_space)
}

/// Returns the name of the undo snapshot for a rollback to `target`, and whether it replaces the
/// oldest undo snapshot.
async fn next_undo(client: &Client, target: &str) -> Outcome<Option<(&'static str, bool)>> {
    // At the KEEP limit, another snapshot would evict one of the user's.
    let keep = info(client).await?["keep"].as_u64().filter(|keep| *keep > 0).unwrap_or(u64::MAX);
    let snapshots = client.db_snapshots().await?;
    let count = snapshots.len() as u64;
    let taken: Vec<_> = snapshots
        .iter()
        .filter_map(|it| UNDO_SNAPSHOT_NAMES.into_iter().find(|undo| it.name == undo.as_bytes()))
        .collect();
    let free = UNDO_SNAPSHOT_NAMES.into_iter().find(|undo| count < keep && !taken.contains(undo));
    let oldest = taken.into_iter().rfind(|undo| count <= keep && *undo != target);
    Ok(free.or(oldest).map(|undo| (undo, free.is_none())))
}
