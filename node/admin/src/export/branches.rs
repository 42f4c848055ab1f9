//! Temporary branches that hold a home's databases as of one instant.
//!
//! Snapshots would not do: they displace the user's own through KEEP, and have no TTL to remove
//! them if the export is killed.

use std::collections::BTreeMap;

use cairn_host::entropy;
use cairn_protocol::database::CLASSIC;
use cairn_protocol::resp::Value;

use crate::connection::Client;
use crate::eprint_line;

/// The node deletes a branch that has not been read for this long.
const TTL_MINUTES: u64 = 10;

/// The number of each database's branch.
#[derive(Default)]
pub(super) struct Branches(BTreeMap<u64, u64>);

impl Branches {
    /// Branches the `used` databases in one transaction, which also verifies that the others are
    /// empty. Returns the reason if that is refused; some branches may then exist.
    pub(super) fn create(
        &mut self,
        client: &mut Client,
        used: &[u64],
    ) -> Result<Option<String>, String> {
        if let Value::Error(why) = client.call_raw(&[b"MULTI"])? {
            return Ok(Some(why));
        }
        let empty: Vec<u64> = (0..CLASSIC).filter(|db| !used.contains(db)).collect();
        let (id, ttl_ms) = (entropy::random_u64(), TTL_MINUTES * 60_000);
        let mut replies = Vec::new();
        for db in &empty {
            replies.push(call_in(client, *db, "DBSIZE")?);
        }
        for db in used {
            let command = format!("CAIRN.DB BRANCH NAME export-{id:016x}-{db} TTL {ttl_ms}");
            replies.push(call_in(client, *db, &command)?);
        }
        let results = match client.call_raw(&[b"EXEC"])? {
            Value::Array(results) => results,
            other => vec![other],
        };
        let (sizes, numbers) = results.split_at(empty.len().min(results.len()));
        for (db, number) in used.iter().zip(numbers) {
            if let Value::Int(number) = number {
                self.0.insert(*db, number.unsigned_abs());
            }
        }
        let is_complete =
            self.0.len() == used.len() && sizes.iter().all(|keys| *keys == Value::Int(0));
        let error = replies.into_iter().chain(results).find_map(|reply| match reply {
            Value::Error(why) => Some(why),
            _ => None,
        });
        Ok(error
            .or_else(|| (!is_complete).then(|| "an empty database has just got keys".to_owned())))
    }

    /// Returns the branch of `db`, if it has one.
    pub(super) fn of(&self, db: u64) -> Option<u64> {
        self.0.get(&db).copied()
    }

    /// Extends the TTLs. A branch that is gone causes an error when it is copied.
    pub(super) fn renew(&self, client: &mut Client) -> Result<(), String> {
        self.0.values().try_for_each(|branch| call_in(client, *branch, "EXISTS any").map(drop))
    }

    /// Deletes the branches, and warns about those that remain.
    pub(super) fn delete(&mut self, client: &mut Client) {
        for branch in std::mem::take(&mut self.0).into_values() {
            if let Ok(Value::Error(why)) | Err(why) = call_in(client, branch, "CAIRN.DB FORGET") {
                eprint_line(&format!(
                    "cannot delete the temporary branch {branch}, which expires in about \
                     {TTL_MINUTES} minutes: {why}"
                ));
            }
        }
    }
}

/// Runs a command of space-separated words in `db`, and returns its reply, even an error.
fn call_in(client: &mut Client, db: u64, command: &str) -> Result<Value, String> {
    let line = format!("CAIRN.IN {db} {command}");
    client.call_raw(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}
