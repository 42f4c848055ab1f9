//! Merges a branch. The server treats strings as opaque, so files changed on both sides are merged
//! here, line by line.

use cairn_client::commands::merges::{Conflict, MergeOptions, Merged};
use cairn_client::{Client, Cmd, Error, FromValue, Pipeline, Value, Watch};

use super::compare::kind_and_name;
use super::files::{ATTEMPTS_MAX, KEY_PREFIX, WRITTEN_KEY};
use super::tools::Side;
use crate::base::Outcome;
use crate::base::json::{Json, json};
use crate::base::program_name::with_program_name;
use crate::history::comparison::ChangedKey;
use crate::history::diff::Diff;
use crate::history::line_diff;

/// Maximum number of changed keys to watch.
const KEYS_MAX: usize = 100_000;
const CONFLICTS_NAMED_MAX: usize = 10;
const TOO_LARGE: &str = "the branch has too many changes or conflicts, so nothing was merged: \
                         a person can merge it with `cairn db merge`";

pub async fn merge(main: &Client, branch: &Client, prefer: Option<Side>) -> Outcome<Json> {
    // Resolve the name once, since it may be reused for another branch meanwhile.
    let branch = branch.db_info().await?.db;
    match merge_by_keys(main, branch).await {
        Err(error) if error.code() == Some("CONFLICT") => {}
        merged => return Ok(summary(&merged?, 0, 0)),
    }
    for _ in 0..ATTEMPTS_MAX {
        if let Some(result) = merge_by_lines(main, branch, prefer).await? {
            return Ok(result);
        }
    }
    Err("others keep changing these files, so nothing was merged: try again".into())
}

async fn merge_by_keys(main: &Client, branch: u64) -> Result<Merged, Error> {
    let merge = Cmd::new("CAIRN.DB MERGE").uint(branch).arg("FORGET");
    match changes(main, branch).await? {
        Some(changed) => counts(counted(main, merge, &changed).query_atomically().await?),
        None => main.call(merge).await,
    }
}

/// Returns `None` if there are too many.
async fn changes(main: &Client, branch: u64) -> Result<Option<Vec<ChangedKey>>, Error> {
    let diff = Diff { new: main.database(branch), old: None };
    let (changed, has_more) = diff.keys(0, KEYS_MAX).await?;
    Ok((!has_more).then_some(changed))
}

/// Counts the written and the removed keys before and after `merge`, because the server's own
/// counts include search entries.
fn counted<'a>(main: &'a Client, merge: Cmd, changed: &[ChangedKey]) -> Pipeline<'a> {
    let [written, removed] = [false, true].map(|is_removed| {
        let keys = changed.iter().filter(|it| (it.1 == "removed") == is_removed);
        // EXISTS needs at least one key, and the marker never exists.
        Cmd::new("EXISTS").arg(WRITTEN_KEY).args(keys.map(|it| &it.0))
    });
    main.pipeline().cmd(written.clone()).cmd(removed.clone()).cmd(merge).cmd(written).cmd(removed)
}

/// Reads the replies to a transaction that begins with [`counted`].
fn counts(replies: Vec<Value>) -> Result<Merged, Error> {
    let mut replies = replies.into_iter();
    let mut next = || replies.next().unwrap_or(Value::Null);
    let (written_before, removed_before) = (u64::from_value(next())?, u64::from_value(next())?);
    let mut merged = Merged::from_value(next())?;
    merged.added = u64::from_value(next())?.saturating_sub(written_before);
    merged.removed = removed_before.saturating_sub(u64::from_value(next())?);
    Ok(merged)
}

/// Returns `None` if a concurrent write aborted the merge.
async fn merge_by_lines(main: &Client, branch: u64, prefer: Option<Side>) -> Outcome<Option<Json>> {
    let (watch, changed) = match watch_changes(main, branch).await {
        Err(Error::ConnectionLost(_) | Error::NotSent) => return Ok(None),
        watch => watch?.ok_or_else(|| with_program_name(TOO_LARGE))?,
    };
    let preview =
        main.db_merge(branch, MergeOptions { dry_run: true, ..MergeOptions::default() }).await?;
    if preview.conflict_count > preview.conflicts.len() as u64 {
        return Err(with_program_name(TOO_LARGE).into());
    }
    let takes_theirs = prefer == Some(Side::Branch);
    let winner = if takes_theirs { "THEIRS" } else { "OURS" };
    let merge = Cmd::new("CAIRN.DB MERGE").uint(branch).args([winner, "FORGET"]);
    let mut writes = counted(main, merge, &changed);
    let (mut conflicts, mut uncounted) = (Vec::new(), 0);
    for conflict in &preview.conflicts {
        match merged_text(main, branch, &conflict.key).await? {
            Some((text, is_new)) => {
                uncounted += u64::from(is_new && !takes_theirs);
                writes = writes.cmd(Cmd::new("SET").arg(&conflict.key).arg(text));
            }
            None => conflicts.push(conflict),
        }
    }
    if prefer.is_none() && !conflicts.is_empty() {
        return Err(conflict_message(&conflicts).into());
    }
    let merged = watch.commit(writes).await?.map(counts).transpose()?;
    Ok(merged.map(|merged| summary(&merged, uncounted, conflicts.len())))
}

/// Watches every key that could conflict. The merge forces a winner, so it would otherwise silently
/// discard a concurrent write. Returns `None` if there are too many keys.
async fn watch_changes(
    main: &Client,
    branch: u64,
) -> Result<Option<(Watch, Vec<ChangedKey>)>, Error> {
    let watch = main.database(branch).watching([WRITTEN_KEY]).await?;
    let Some(changed) = changes(main, branch).await? else { return Ok(None) };
    let keys: Vec<_> = changed.iter().map(|(key, _)| key).collect();
    for some in keys.chunks(1000) {
        watch.add(branch, some).await?;
        watch.add(main.database_id(), some).await?;
    }
    Ok(Some((watch, changed)))
}

/// Returns a file's text with both sides' changes merged, and whether it differs from the main
/// state's text.
async fn merged_text(main: &Client, branch: u64, key: &[u8]) -> Outcome<Option<(String, bool)>> {
    if !key.starts_with(KEY_PREFIX.as_bytes()) {
        return Ok(None);
    }
    let text = |bytes: Option<Vec<u8>>| String::from_utf8(bytes?).ok();
    let change = main.database(branch).db_changes(key, None, 0).await?.changes.pop();
    let Some((change, ours)) = change.zip(text(main.get(key).await?)) else { return Ok(None) };
    let merge = move || {
        let merged = line_diff::merge(text(change.old).as_deref(), &ours, &text(change.new)?)?;
        let is_new = merged != ours;
        Some((merged, is_new))
    };
    Ok(tokio::task::spawn_blocking(merge).await?)
}

fn conflict_message(conflicts: &[&Conflict]) -> String {
    let named = conflicts.iter().take(CONFLICTS_NAMED_MAX).map(|it| kind_and_name(&it.key));
    format!(
        "nothing was merged. Write the text that you want in the branch, and merge with `prefer` set to `branch`; \
         or set it to `main`. Conflicts ({}): {}",
        conflicts.len(),
        named.map(|(kind, name)| json!({kind: name})).collect::<Json>(),
    )
}

/// Summarizes a merge as JSON. `uncounted` is the number of files that this tool changed after the
/// server's merge, which `merged` does not count.
fn summary(merged: &Merged, uncounted: u64, conflicts: usize) -> Json {
    json!({
        "added": merged.added, "changed": merged.changed + uncounted, "removed": merged.removed,
        "conflicts": conflicts,
    })
}
