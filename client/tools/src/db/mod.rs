//! `cairn db`: the command-line interface to CAIRN.DB.

mod args;
mod report_format;

use cairn_client::commands::merges::{MergeOptions, Winner};
use cairn_client::{Client, Cmd, List, Options, Value};

pub use args::Args;
use args::{DbCommand, DiffArgs, MergeArgs};

use crate::base::Outcome;
use crate::base::json::{Json, bytes_to_json, json, reply_to_json};
use crate::base::terminal::Report;
use crate::history;
use crate::history::diff::Diff;

pub async fn run(args: Args, options: Options) -> Outcome {
    let client = Client::open(options).await?;
    let report = match args.order {
        DbCommand::List { prefix, limit } => list(&client, prefix, limit).await?,
        DbCommand::Info { database } => {
            Report::fields(history::info(&client.database(database)).await?)
        }
        DbCommand::Log { database } => {
            report_format::log(history::log(&client.database(database)).await?)
        }
        DbCommand::Diff(given) => diff(&client, given).await?,
        DbCommand::Merge(given) => return merge(&client, given, args.json).await,
        DbCommand::Snapshot { database, name, replace } => {
            let handle = client.database(database);
            let note = note_if_empty(&history::info(&handle).await?);
            let db: u64 = handle.call(history::snapshot(&name, replace)).await?;
            Report::line(
                format!("took the snapshot {name}{note}"),
                json!({"snapshot": name, "db": db}),
            )
        }
        DbCommand::Rollback { database, snapshot } => {
            let undo = history::rollback(&client.database(database), &snapshot).await?;
            let kept = undo.map_or("was not kept".into(), |name| format!("is the snapshot {name}"));
            let line = format!("rolled back to {snapshot}; the state before {kept}");
            Report::line(line, json!({"snapshot": snapshot, "undo": undo}))
        }
        DbCommand::Branch { database, name, from } => {
            let (origin, from) = (client.database(&*database), from.as_deref().map(str::as_bytes));
            let db = origin.db_branch_named(&name, from, None).await?;
            let name = format!("{}/{name}", database.split('/').next().unwrap_or_default());
            Report::line(format!("made the branch {name}"), json!({"branch": name, "db": db}))
        }
        DbCommand::Drop { database, snapshot } => {
            client.database(database).db_drop(&snapshot).await?;
            Report::line(format!("dropped the snapshot {snapshot}"), json!({"dropped": snapshot}))
        }
        DbCommand::Forget { database, yes } => {
            let handle = client.database(&*database);
            let info = history::info(&handle).await?;
            if !yes && info["kind"] != "branch" {
                return Err(
                    format!("this deletes {database} with all of its history: add --yes").into()
                );
            }
            handle.db_forget().await?;
            let note = note_if_empty(&info);
            Report::line(format!("forgot {database}{note}"), json!({"forgotten": database}))
        }
    };
    report.print(args.json)
}

/// A mistyped name selects an empty database instead of failing, so point that out.
fn note_if_empty(info: &Json) -> &'static str {
    if info["keys"] == 0 { "; the database had no keys" } else { "" }
}

async fn list(client: &Client, prefix: Option<String>, limit: usize) -> Outcome<Report> {
    let (mut found, mut cursor) = (Vec::new(), "0".to_owned());
    while found.len() <= limit {
        let cmd = Cmd::new("CAIRN.DB LIST").arg(cursor).flag("PREFIX", prefix.is_some());
        let page: (String, List<Value>) =
            client.call(cmd.args(&prefix).args(["COUNT", "500"])).await?;
        found.extend(page.1.0.iter().map(reply_to_json));
        cursor = page.0;
        if cursor == "0" {
            break;
        }
    }
    let has_more = found.len() > limit;
    found.sort_by_cached_key(|it| (it["name"].as_str().map(str::to_owned), it["db"].as_u64()));
    found.truncate(limit);
    Ok(report_format::list(found, has_more))
}

async fn diff(client: &Client, args: DiffArgs) -> Outcome<Report> {
    let new = client.database(args.database);
    let mut diff = match args.against {
        Some(other) => Diff { old: Some(new.database(other).db_info().await?.db), new },
        None => Diff::since(&new, args.from.as_deref()).await?,
    };
    if let Some(snapshot) = args.to {
        diff.new = diff.new.open_snapshot(snapshot).await?;
    }
    let (mut keys, has_more) = diff.keys(0, args.limit).await?;
    keys.sort();
    let mut entries = Vec::new();
    for (key, change) in keys {
        let mut entry = match args.name_only {
            true => json!({}),
            false => diff.values(&key, args.value_bytes as usize).await?,
        };
        (entry["key"], entry["change"]) = (bytes_to_json(&key), json!(change));
        entries.push(entry);
    }
    Ok(report_format::diff(entries, has_more))
}

async fn merge(client: &Client, args: MergeArgs, as_json: bool) -> Outcome {
    let MergeArgs { branch, ours, theirs, allow_equal, dry_run, forget } = args;
    let info = history::info(&client.database(&*branch)).await?;
    let (Some(origin), Some(db)) = (info["merges_into"].as_u64(), info["db"].as_u64()) else {
        return Err(format!(
            "{branch} is not a branch, or its origin is gone: give DATABASE/BRANCH"
        )
        .into());
    };
    let origin = client.database(origin);
    let winner = ours.then_some(Winner::Ours).or(theirs.then_some(Winner::Theirs));
    let options = MergeOptions { winner, allow_equal, dry_run, forget: forget && !dry_run };
    let (merged, is_refused) = match origin.db_merge(db, options).await {
        // The error lists at most five conflicts, so get the rest from a dry run.
        Err(error) if error.code() == Some("CONFLICT") => (
            origin.db_merge(db, MergeOptions { dry_run: true, forget: false, ..options }).await?,
            true,
        ),
        merged => (merged?, false),
    };
    report_format::merge(&merged, !dry_run && !is_refused).print(as_json)?;
    if is_refused || merged.conflict_count > 0 && winner.is_none() {
        return Err(
            "there are conflicts, so nothing was merged: --ours or --theirs lets one side win"
                .into(),
        );
    }
    Ok(())
}
