//! `cairn db diff`.

use cairn_client::Client;

use super::args::DiffArgs;
use super::existence::existing;
use super::report_format;
use crate::base::Outcome;
use crate::base::json::{Json, bytes_to_json, json};
use crate::base::terminal::Report;
use crate::history::comparison::Comparison;
use crate::history::connection::has_code;
use crate::history::diff::{Diff, part_json};
use crate::history::langgraph::{self, Entry};

pub async fn diff(client: &Client, args: DiffArgs, as_json: bool) -> Outcome<Report> {
    let (new, mut name) = (existing(client, &args.database).await?, args.database.clone());
    let mut diff = match &args.against {
        Some(other) => Diff { old: Some(existing(&new, other).await?.db_info().await?.db), new },
        None => Diff::since(&new, args.from.as_deref()).await?,
    };
    if let Some(snapshot) = &args.to {
        diff.new = diff.new.open_snapshot(snapshot).await?;
        name = diff.new.db_info().await?.db.to_string();
    }
    let states = &mut Comparison {
        connection: &mut client.clone(),
        new: &name,
        old: diff.old.map(|db| db.to_string()),
    };
    let is_raw = args.raw || args.name_only;
    if !is_raw && !as_json {
        let (entries, has_more) = decoded_entries(states, args.limit).await?;
        return Ok(report_format::diff(describe(&diff, states, entries, &args).await?, has_more));
    }
    let (keys, has_more) = diff.keys(0, args.limit).await?;
    let entries = keys.iter().cloned().map(|(key, change)| Entry { key, change, label: None });
    let mut report =
        report_format::diff(describe(&diff, states, entries.collect(), &args).await?, has_more);
    if !is_raw {
        let mut entries = langgraph::entries(states, keys).await?;
        entries.retain(|entry| entry.label.is_some());
        if !entries.is_empty() {
            report.json["decoded"] = describe(&diff, states, entries, &args).await?.into();
        }
    }
    Ok(report)
}

/// Returns up to `limit` entries, and whether more follow.
async fn decoded_entries(
    states: &mut Comparison<'_, Client>,
    limit: usize,
) -> Outcome<(Vec<Entry>, bool)> {
    let (mut entries, mut cursor) = (Vec::new(), "0".to_owned());
    loop {
        let (next, keys) = states.page(&cursor, 1000).await?;
        entries.extend(langgraph::entries(states, keys).await?);
        let has_more = entries.len() > limit;
        if has_more || next == "0" {
            entries.truncate(limit);
            return Ok((entries, has_more));
        }
        cursor = next;
    }
}

async fn describe(
    diff: &Diff,
    states: &mut Comparison<'_, Client>,
    mut entries: Vec<Entry>,
    args: &DiffArgs,
) -> Outcome<Vec<Json>> {
    entries.sort_by(|a, b| a.key.cmp(&b.key));
    let (mut described, bytes_max) = (Vec::new(), args.value_bytes as usize);
    for Entry { key, change, label } in entries {
        let mut entry = match label {
            None if args.name_only => json!({}),
            None => diff.values(&key, bytes_max).await?,
            Some((kind, name)) => match langgraph::details(states, &key).await {
                denied if has_code(&denied, "NOPERM") => {
                    json!({"kind": kind, "name": name, "denied": true})
                }
                details => {
                    let (rows, notes) = details?;
                    let parts: Json = rows.iter().map(|row| part_json(row, bytes_max)).collect();
                    json!({"kind": kind, "name": name, "parts": parts, "notes": notes})
                }
            },
        };
        (entry["key"], entry["change"]) = (bytes_to_json(&key), json!(change));
        described.push(entry);
    }
    Ok(described)
}
