//! The `compare` tool: a diff in terms of memories and files.

use cairn_client::Client;

use super::pagination::Page;
use super::{files, memories};
use crate::base::Outcome;
use crate::base::json::{Json, items, json};
use crate::history::diff::{Diff, excerpt};

const CHANGES_PER_PAGE: usize = 100;
const VALUE_BYTES_MAX: usize = 2 << 10;
const KEY_BYTES_MAX: usize = 600;

/// Classifies a key as a `memory`, a `file` or another program's `key`, and returns that kind with
/// the name minus its prefix.
pub fn kind_and_name(key: &[u8]) -> (&'static str, String) {
    let key = String::from_utf8_lossy(excerpt(key, 0, KEY_BYTES_MAX));
    let memory = key.strip_prefix(memories::KEY_PREFIX).map(|id| ("memory", id));
    let file = key.strip_prefix(files::KEY_PREFIX).map(|path| ("file", path));
    let (kind, name) = memory.or(file).unwrap_or(("key", &key));
    (kind, name.to_owned())
}

pub async fn compare(db: &Client, snapshot: Option<&str>, offset: u32) -> Outcome<Json> {
    let diff = Diff::since(db, snapshot).await?;
    let (keys, has_more) = diff.keys(offset as usize, CHANGES_PER_PAGE).await?;
    let mut page = Page::default();
    for (key, change) in keys {
        let (kind, name) = kind_and_name(&key);
        // List other programs' keys, since a rollback would change them too, but hide their values
        // from the agent.
        let values =
            if kind == "key" { Json::Null } else { diff.values(&key, VALUE_BYTES_MAX).await? };
        let text =
            items(&values["parts"]).iter().find(|it| it.get("part").is_none_or(|it| it == "text"));
        let mut entry = text.and_then(Json::as_object).cloned().unwrap_or_default();
        entry.remove("part");
        entry.extend([(kind.to_owned(), json!(name)), ("change".to_owned(), json!(change))]);
        page.push(entry.into());
        if page.is_full {
            break;
        }
    }
    let mut result = page.finish("changes", offset, has_more);
    // Name the snapshot, since a rollback, a schedule or another agent may have taken the newest
    // one.
    if let Some(old) = db.db_snapshots().await?.iter().find(|it| Some(it.db) == diff.old) {
        result["since_snapshot"] = json!(String::from_utf8_lossy(&old.name));
    }
    Ok(result)
}
