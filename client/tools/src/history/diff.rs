//! Key and value diffs between two database states.

use cairn_client::commands::databases::Other;
use cairn_client::commands::merges::{Change, KeyChanges};
use cairn_client::{Client, Cmd, Error};

use super::comparison::{ChangedKey, is_search_entry};
use super::line_diff::{self, TEXT_BYTES_MAX};
use crate::base::Outcome;
use crate::base::json::{Json, bytes_to_json, json};

/// Maximum number of fields, members or elements shown per key.
const PARTS_MAX: u64 = 100;
/// Context shown before the first difference between two large values.
const CONTEXT_BYTES: usize = 20;

/// The two database states to compare.
pub struct Diff {
    pub new: Client,
    /// The database number of the old state; `None` for the base of a branch.
    pub old: Option<u64>,
}

impl Diff {
    /// Creates a diff from a snapshot to the current state. The default is the base for a branch,
    /// and the newest snapshot otherwise.
    pub async fn since(client: &Client, snapshot: Option<&str>) -> Outcome<Diff> {
        let old = match snapshot {
            Some(name) => Some(client.call(Cmd::new("CAIRN.DB NUMBER").arg(name)).await?),
            None if super::info(client).await?["kind"] == "branch" => None,
            None => {
                let why =
                    "there is nothing to compare with: take a snapshot first, or name a branch";
                Some(client.db_snapshots().await?.first().ok_or(why)?.db)
            }
        };
        Ok(Diff { new: client.clone(), old })
    }

    /// Returns up to `limit` changed keys from `offset`, in server order, and whether more follow.
    /// Omits search entries.
    pub async fn keys(
        &self,
        mut offset: usize,
        limit: usize,
    ) -> Result<(Vec<ChangedKey>, bool), Error> {
        let (mut keys, mut cursor) = (Vec::new(), 0);
        loop {
            let page = match self.old {
                Some(old) => self.new.db_diff(cursor, Other::Database(old)).await?,
                None => self.new.db_diff_from_base(cursor).await?,
            };
            for (mut found, change) in
                [(page.added, "added"), (page.changed, "changed"), (page.removed, "removed")]
            {
                found.retain(|key| !is_search_entry(key));
                let skipped = offset.min(found.len());
                offset -= skipped;
                keys.extend(found.into_iter().skip(skipped).map(|key| (key, change)));
            }
            cursor = page.cursor;
            let has_more = keys.len() > limit;
            if has_more || cursor == 0 {
                keys.truncate(limit);
                return Ok((keys, has_more));
            }
        }
    }

    /// Returns a key's changed values, each truncated to `bytes_max`, or `denied` without read
    /// permission.
    pub async fn values(&self, key: &[u8], bytes_max: usize) -> Result<Json, Error> {
        let cmd = Cmd::new("CAIRN.DB CHANGES").arg(key);
        let cmd = match self.old {
            Some(old) => cmd.arg("DB").uint(old),
            None => cmd.arg("BASE"),
        };
        // Fetch one extra character to detect truncation.
        let fetched_bytes = bytes_max.max(TEXT_BYTES_MAX) + 4;
        let cmd = cmd.args(["LIMIT", "0"]).uint(PARTS_MAX).arg("MAXLEN").uint(fetched_bytes as u64);
        let found: KeyChanges = match self.new.call(cmd).await {
            Err(error) if error.code() == Some("NOPERM") => return Ok(json!({"denied": true})),
            found => found?,
        };
        Ok(json!({
            "old_type": found.old_type, "new_type": found.new_type,
            "old_deadline_ms": found.old_deadline_ms, "new_deadline_ms": found.new_deadline_ms,
            "part_count": found.count,
            "parts": found.changes.iter().map(|it| part_json(it, bytes_max)).collect::<Json>(),
        }))
    }
}

pub fn part_json(change: &Change, bytes_max: usize) -> Json {
    let (old, new) = (change.old.as_deref(), change.new.as_deref());
    let mut part = json!({});
    let mut put = |name: &str, bytes: Option<&[u8]>, from: usize| {
        let Some(bytes) = bytes else { return };
        let shown = excerpt(bytes, from, bytes_max);
        part[name] = bytes_to_json(shown);
        if shown.len() < bytes.len() {
            part["is_cut"] = json!(true);
        }
    };
    put("part", change.part.as_deref(), 0);
    if let Some(patch) = old.zip(new).and_then(|(old, new)| line_diff::patch(old, new)) {
        put("patch", Some(patch.as_bytes()), 0);
    } else {
        let pairs = old.unwrap_or_default().iter().zip(new.unwrap_or_default());
        let same = pairs.take_while(|(old, new)| old == new).count();
        let from = if same < bytes_max { 0 } else { same - CONTEXT_BYTES.min(bytes_max / 2) };
        put("old", old, from);
        put("new", new, from);
    }
    part
}

/// Returns about `len` bytes starting at `from`, aligned to UTF-8 character boundaries.
pub fn excerpt(bytes: &[u8], from: usize, len: usize) -> &[u8] {
    let boundary = |at: usize| {
        let at = at.min(bytes.len());
        let is_first = |at: &usize| bytes.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
        (at.saturating_sub(3)..=at).rfind(is_first).unwrap_or(at)
    };
    &bytes[boundary(from)..boundary(from + len)]
}
