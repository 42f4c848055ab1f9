//! The result of deleting a memory or a file. It names the states that still hold a copy.

use cairn_client::{Client, Cmd, Value};

use crate::base::Outcome;
use crate::base::json::{Json, json, reply_to_json};
use crate::base::program_name::with_program_name;
use crate::history;

const NAMED_MAX: usize = 20;
const NOTE: &str = "this is not an erasure: snapshots, branches and backups keep their copies, and \
                    a rollback or merge can bring one back. To remove it everywhere, a person can \
                    run `cairn db erase DATABASE --only KEY`";

/// Describes the deletion of `key` from `main` or one of its branches.
pub async fn report(main: &Client, name: &str, key: &str) -> Json {
    let mut result = json!({"deleted": name, "key": key, "note": with_program_name(NOTE)});
    // The key is deleted, so a user who may not see the history still gets a result.
    if let Ok(mut holders) = holders(main, key).await {
        if holders.len() > NAMED_MAX {
            result["still_in_count"] = json!(holders.len());
        }
        holders.truncate(NAMED_MAX);
        result["still_in"] = json!(holders);
    }
    result
}

async fn holders(main: &Client, key: &str) -> Outcome<Vec<Json>> {
    let info = main.db_info().await?;
    let mut states = Vec::new();
    for db in [info.db].into_iter().chain(info.branches) {
        let handle = if db == info.db { main.clone() } else { main.database(db) };
        let about = history::info(&handle).await?;
        let label = match about["name"].as_str().and_then(|it| it.split_once('/')) {
            _ if db == info.db => json!({}),
            Some((_, name)) => json!({"branch": name}),
            None => json!({"branch": db}),
        };
        states.push((db, if db == info.db { json!({"state": "main"}) } else { label.clone() }));
        for snapshot in handle.db_snapshots().await? {
            let mut label = label.clone();
            label["snapshot"] = json!(String::from_utf8_lossy(&snapshot.name));
            states.push((snapshot.db, label));
        }
    }
    // Unlike EXISTS, this does not extend a branch's TTL.
    let compare =
        |db| Cmd::new("CAIRN.DB CHANGES").args([key, "DB"]).uint(db).args(["MAXLEN", "1"]);
    let reads = states.iter().fold(main.pipeline(), |all, (db, _)| all.cmd(compare(*db)));
    let replies = reads.query::<Vec<Value>>().await?.into_iter().zip(states);
    let holders = replies.filter(|(reply, _)| reply_to_json(reply)["old_type"] != "none");
    Ok(holders.map(|(_, (_, label))| label).collect())
}
