//! Detects mistyped names. The server treats an unknown name as an empty database.

use cairn_client::Client;

use crate::base::Outcome;
use crate::base::json::{Json, items};
use crate::base::program_name::with_program_name;
use crate::history;

/// Whether `name` is [unused](is_unused). A number always names a database.
pub fn is_missing(name: &str, info: &Json) -> bool {
    name.parse::<u64>().is_err() && is_unused(info)
}

/// Whether a database has no keys, history or settings.
pub fn is_unused(info: &Json) -> bool {
    let counters = ["keys", "bytes", "snapshots", "ttl_ms"];
    // A tenant's named database reports the tenant's quotas, and outlives its data.
    let others: &[_] =
        if info["owner"].is_null() { &["used_ms", "maxmemory", "keep"] } else { &[] };
    info["kind"] == "database"
        && info["named_keys"].is_null()
        && counters.iter().chain(others).all(|field| info[field] == 0)
        && items(&info["branches"]).is_empty()
}

/// Returns a client for a database or branch, or an error if there is none of that name.
pub async fn existing(client: &Client, name: &str) -> Outcome<Client> {
    let handle = client.database(name);
    match history::info(&handle).await {
        Ok(info) if is_missing(name, &info) => Err(no_such_database(name).into()),
        Err(error) if error.code() == Some("NOSUCHDB") => {
            Err(format!("NOSUCHDB {}", no_such_database(name)).into())
        }
        // A user may be allowed the command itself, but not CAIRN.DB INFO.
        Ok(_) | Err(cairn_client::Error::Server(_)) => Ok(handle),
        Err(error) => Err(error.into()),
    }
}

pub fn no_such_database(name: &str) -> String {
    format!(
        "there is no such database: {name}. {}",
        with_program_name("`cairn db list` shows those that exist")
    )
}
