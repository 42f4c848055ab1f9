//! The branches that keep the tables of versions.

use cairn_client::{Cmd, Value};

use super::catalog::{Catalog, Model, VersionEntry};
use crate::base::Outcome;
use crate::base::json::reply_to_json;

/// The snapshot within a version's branch that readers use.
const BRANCH_SNAPSHOT: &str = "tables";

/// Creates a version's branch, if it has tables. If that is refused, `entry` loses them.
pub async fn keep(model: &Model<'_>, entry: &mut VersionEntry, database: Option<&str>) -> Outcome {
    let Some(tables) = &entry.tables else { return Ok(()) };
    let origin = database.map_or_else(|| model.client.clone(), |it| model.client.database(it));
    let name = format!("model-{}", entry.id);
    let branch = origin.db_branch_named(&name, Some(tables.snapshot.as_bytes()), None).await;
    if branch.as_ref().is_err_and(|error| matches!(error.code(), Some("ERR" | "NOPERM"))) {
        // Deleting the branch would be refused too, and fail every later drop.
        entry.tables = None;
    }
    origin.database(branch?).db_snapshot(BRANCH_SNAPSHOT).await?;
    Ok(())
}

/// Deletes the tables of the dropped versions that nobody serves.
pub async fn delete_retired(model: &Model<'_>) -> Outcome {
    let mut unused = model.catalog_if_any().await?.unwrap_or_default().retired;
    if !unused.is_empty() {
        // A reader takes its lease and then reads the catalog, so one of us sees the other.
        let readers = model.readers().await?;
        unused.retain(|id, _| !readers.contains_key(id));
    }
    if unused.is_empty() {
        return Ok(());
    }
    // If this database is a branch, its origin may still have the version.
    let info = model.client.call::<Value>(Cmd::new("CAIRN.DB").arg("INFO")).await?;
    let theirs = match reply_to_json(&info)["merges_into"].as_u64() {
        Some(origin) => model.client.database(origin).get(&model.key).await?.unwrap_or_default(),
        None => Vec::new(),
    };
    let theirs = String::from_utf8_lossy(&theirs);
    for (id, retired) in unused.iter().filter(|(id, _)| !theirs.contains(id.as_str())) {
        let branch = format!("{}/model-{id}", retired.family);
        match model.client.database(branch.as_str()).db_forget().await {
            Err(error) if error.code() != Some("NOSUCHDB") => return Err(error.into()),
            _ => {}
        }
    }
    let edit = |catalog: &mut Catalog| {
        catalog.retired.retain(|id, _| !unused.contains_key(id));
        Ok(())
    };
    model.change(&[], edit).await
}
