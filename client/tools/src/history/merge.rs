//! Merges a branch. The server would mix two versions of a LangGraph thread and treat an item as
//! one string, so conflicts in those go through the Python package's merge script.

use std::collections::BTreeSet;

use cairn_client::commands::merges::{Conflict, MergeOptions, Merged, Winner};
use cairn_client::{List, Value};

use super::comparison::Comparison;
use super::connection::{Command, Connection, command, has_code, parse};
use super::langgraph::keys::Key;
use crate::base::{Outcome, random_id};

/// `merge.lua` documents its arguments and its reply.
const SCRIPT: &str = concat!(
    include_str!("../../../python/src/cairn_kv/langgraph/scripts/merge_fields.lua"),
    include_str!("../../../python/src/cairn_kv/langgraph/scripts/merge.lua"),
);
const MERGE_ID_TTL_MS: &str = "300000";

/// Returns the merge's counts and conflicts, and whether it was applied.
pub async fn merge(
    connection: &mut impl Connection,
    origin: &str,
    branch: &str,
    options: MergeOptions,
) -> Outcome<(Merged, bool)> {
    let without_winner = MergeOptions { winner: None, ..options };
    if !options.dry_run {
        let merged = connection.query(origin, server_merge(branch, without_winner)).await;
        if !has_code(&merged, "CONFLICT") {
            return Ok((merged?, true));
        }
    }
    let dry_run = server_merge(branch, MergeOptions { dry_run: true, ..options });
    let preview: Merged = connection.query(origin, dry_run).await?;
    let keys = langgraph_keys(connection, branch).await?;
    if keys.is_empty() {
        if options.dry_run || options.winner.is_none() {
            return Ok((preview, false));
        }
        return Ok((connection.query(origin, server_merge(branch, options)).await?, true));
    }
    let script = Script {
        id: format!("cairn:{{merge}}:write:{}{}", random_id()?, random_id()?),
        origin,
        branch,
        options,
        keys,
    };
    // This also fails for a user who may not run scripts, before the server gets a winner.
    let planned =
        summary(preview.clone(), connection.query(origin, script.phase("plan")).await?, options)?;
    if options.dry_run || planned.conflict_count > 0 && options.winner.is_none() {
        return Ok((planned, false));
    }
    // With a winner, the server merges even if the script fails, so first try without one.
    let (mut plan, mut is_merged) = script.around(connection, without_winner).await?;
    if !is_merged && options.winner.is_some() {
        (plan, is_merged) = script.around(connection, options).await?;
    }
    Ok((summary(preview, plan, options)?, is_merged))
}

fn side(options: MergeOptions) -> Option<&'static str> {
    options.winner.map(|winner| if winner == Winner::Ours { "ours" } else { "theirs" })
}

fn server_merge(branch: &str, options: MergeOptions) -> Command {
    let end = if options.dry_run { Some("DRYRUN") } else { options.forget.then_some("FORGET") };
    let flags = [side(options), options.allow_equal.then_some("ALLOWEQUAL"), end];
    ["CAIRN.DB", "MERGE", branch]
        .into_iter()
        .chain(flags.into_iter().flatten())
        .map(Vec::from)
        .collect()
}

async fn langgraph_keys(
    connection: &mut impl Connection,
    branch: &str,
) -> Outcome<BTreeSet<Vec<u8>>> {
    let mut states = Comparison { connection, new: branch, old: None };
    let (mut keys, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let (next, page) = states.page(&cursor, 1000).await?;
        let names = page.into_iter().map(|(key, _)| key);
        keys.extend(names.filter(|key| !matches!(Key::parse(key), None | Some(Key::WriteId))));
        if next == "0" {
            return Ok(keys);
        }
        cursor = next;
    }
}

/// The keys that the script is responsible for, and the outcome for each item, thread or file.
type Plan = (List<Vec<u8>>, List<Value>);

struct Script<'a> {
    id: String,
    origin: &'a str,
    branch: &'a str,
    options: MergeOptions,
    keys: BTreeSet<Vec<u8>>,
}

impl Script<'_> {
    fn phase(&self, phase: &str) -> Command {
        let mut words = command![
            "EVAL",
            SCRIPT,
            "1",
            self.id,
            phase,
            self.origin,
            self.branch,
            MERGE_ID_TTL_MS
        ];
        let allow_equal = if self.options.allow_equal { "1" } else { "0" };
        words.extend(command![side(self.options).unwrap_or_default(), allow_equal, "0", "0"]);
        words.extend(self.keys.iter().cloned());
        words
    }

    /// Runs the script around the server's merge. Also returns whether that was applied.
    async fn around(
        &self,
        connection: &mut impl Connection,
        options: MergeOptions,
    ) -> Outcome<(Plan, bool)> {
        let commands =
            vec![self.phase("before"), server_merge(self.branch, options), self.phase("after")];
        let [before, merged, after] = triple(connection.send(self.origin, commands, true).await?)?;
        let plan = parse(before).and_then(|plan| parse::<Value>(after).map(|_| plan));
        match (parse::<Value>(merged), plan) {
            (Ok(_), Ok(plan)) => Ok((plan, true)),
            (Ok(_), Err(error)) => Err(format!(
                "the branch was merged, but its items and threads may be incomplete ({error}): check them, \
                 and merge as a user who may execute all commands for keys and scripts"
            ).into()),
            (Err(error), plan) if error.code() == Some("CONFLICT") => Ok((plan?, false)),
            (Err(error), _) => Err(error.into()),
        }
    }
}

fn triple(values: Vec<Value>) -> Outcome<[Value; 3]> {
    Ok(values
        .try_into()
        .map_err(|_| "the merge had an unexpected reply: check whether it was applied")?)
}

/// Replaces the server's conflicts in items, threads and files with those that the script found.
fn summary(
    mut merged: Merged,
    (handled, outcomes): Plan,
    options: MergeOptions,
) -> Outcome<Merged> {
    let handled = BTreeSet::from_iter(handled.0);
    let unlisted = merged.conflict_count.saturating_sub(merged.conflicts.len() as u64);
    merged.conflicts.retain(|conflict| !handled.contains(&conflict.key));
    // If every listed conflict is the script's, leave it to the merge to find any others.
    let unlisted = if merged.conflicts.is_empty() { 0 } else { unlisted };
    for outcome in outcomes.0 {
        let [key, outcome, conflicts] = triple(parse::<List<Value>>(outcome)?.0)?;
        let key: Vec<u8> = parse(key)?;
        // The server has counted such an item only if it would have taken the branch's.
        let is_combined = outcome.as_bytes() == Some(b"combined");
        merged.changed += u64::from(is_combined && options.winner != Some(Winner::Theirs));
        for (_, path) in parse::<List<(Value, Vec<u8>)>>(conflicts)?.0 {
            let names: Vec<String> = serde_json::from_str(&String::from_utf8_lossy(&path))?;
            let part = (!names.is_empty()).then(|| names.join(".").into_bytes());
            let kind = if part.is_some() { "field" } else { "key" }.to_owned();
            merged.conflicts.push(Conflict { key: key.clone(), kind, part });
        }
    }
    merged.conflict_count = unlisted + merged.conflicts.len() as u64;
    Ok(merged)
}
