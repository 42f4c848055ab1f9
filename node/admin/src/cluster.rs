//! `cairn cluster`: shows and changes the placement of shards and replicas.

mod progress;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use cairn_host::units::human_bytes;
use cairn_protocol::database::CLASSIC;
use cairn_protocol::resp::Value as Reply;
use serde_json::Value;

use self::progress::{Progress, advice, remaining};
use super::{eprint_line, print_line};
use crate::args::{ClusterAction, ClusterArgs, ConnectArgs};
use crate::connection::Client;

/// Reply timeout. The node may first have to find the coordinator.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// The layout counts as stable after this long without a change; the coordinator runs more often.
const STABLE_AFTER: Duration = Duration::from_secs(3);

/// Shows the layout, or requests a change and waits for it to finish.
///
/// # Errors
/// The node is unreachable or returns an error.
pub fn cluster(args: &ClusterArgs) -> Result<(), String> {
    let mut node =
        Poller { client: Client::connect(&args.node, REPLY_TIMEOUT)?, server: &args.node };
    match &args.action {
        ClusterAction::Status { json } => {
            let status = status(&mut node.client)?;
            print_line(if *json { format!("{status:#}") } else { text(&status) }.trim_end());
            Ok(())
        }
        ClusterAction::Shards { count, databases, yes } => {
            if count != "1" {
                let status = status(&mut node.client)?;
                let is_first = items(&status["shards"]).len() <= 2;
                confirm_sharding(&status, is_first, databases, *yes)?;
            }
            let mut words = vec!["shards", count];
            words.extend((!databases.is_empty()).then_some("databases"));
            let done = node.request(&words, databases)?;
            // The reply to `auto` has the count if it changes.
            let chosen = done.split_once("resharding to ").and_then(|(_, it)| it.split(' ').next());
            let count = chosen.unwrap_or(count).parse();
            count.map_or(Ok(()), |count| await_resharding(&mut node, count))
        }
        ClusterAction::ShardDb { db, yes } => {
            confirm_sharding(&status(&mut node.client)?, false, std::slice::from_ref(db), *yes)?;
            node.request(&["shard-db", db], &[])?;
            await_migration(&mut node, |it| !is_whole(it, db), &format!("database {db} is sharded"))
        }
        ClusterAction::UnshardDb { db } => {
            node.request(&["unshard-db", db], &[])?;
            await_migration(&mut node, |it| is_whole(it, db), &format!("database {db} is whole"))
        }
        ClusterAction::AddGroup { patterns, db } => {
            change_group(&mut node, &["group", "add", db], patterns, "the keys are together")
        }
        ClusterAction::RemoveGroup { pattern, db } => {
            change_group(&mut node, &["group", "remove", db, pattern], &[], "the keys are spread")
        }
        ClusterAction::Discard { shards } => {
            node.request(&["discard"], shards)?;
            await_replacement(&mut node, shards)
        }
        ClusterAction::Drain { node: name } => {
            let number = drain(&mut node, name)?;
            let done = format!("{name} is empty: `cairn cluster remove {name}` removes it");
            await_empty(&mut node, &number, &done)
        }
        ClusterAction::Remove { nodes } => remove(&mut node, nodes),
        ClusterAction::Rebalance => await_rebalance(&mut node),
        ClusterAction::Replicas { count } => node.request(&["replicas", count], &[]).map(drop),
        ClusterAction::Undrain { node: name } => node.request(&["undrain", name], &[]).map(drop),
        ClusterAction::AcceptCopies => node.request(&["accept-copies"], &[]).map(drop),
        ClusterAction::Move { shard, from, to } => {
            node.request(&["move", shard, from, to], &[]).map(drop)
        }
    }
}

/// Starts to drain a node, and returns its id.
fn drain(node: &mut Poller<'_>, name: &str) -> Result<String, String> {
    let done = node.request(&["drain", name], &[])?;
    Ok(done.split(' ').find(|word| word.parse::<u64>().is_ok()).unwrap_or(name).to_owned())
}

/// Drains all the nodes at once, so that no replica moves twice, and then removes them.
fn remove(node: &mut Poller<'_>, names: &[String]) -> Result<(), String> {
    let status = node.status()?;
    let own = node.client.info("all")?;
    let mut leaving = BTreeMap::new();
    for name in names {
        let mut members = items(&status["nodes"]).iter();
        let member = members.find(|it| it["node"] == **name || it["address"] == **name);
        let member =
            member.ok_or_else(|| format!("{name} is no member: see `cairn cluster status`"))?;
        let id = member["node"].as_str().unwrap_or_default();
        if own.field("raft_node") == Some(id) {
            return Err(format!("{name} cannot remove itself: connect to a node that stays"));
        }
        leaving.insert(id, (name, member["is_draining"] == true));
    }
    if items(&status["shards"]).len() > 1 {
        let mut begun = Vec::new();
        let drained = leaving.iter().try_for_each(|(id, (_, was_draining))| {
            drain(node, id).map(|_| begun.extend((!was_draining).then_some(*id)))
        });
        let emptied = drained.and_then(|()| {
            let mut all = leaving.iter();
            all.try_for_each(|(id, (name, _))| await_empty(node, id, &format!("{name} is empty")))
        });
        if emptied.is_err() {
            for id in begun {
                node.request(&["undrain", id], &[])?;
            }
            return emptied.map_err(|why| format!("no node was removed: {why}"));
        }
    }
    leaving.iter().try_for_each(|(id, (name, _))| {
        node.client.call(&[b"CAIRN.RAFT", b"REMOVE", id.as_bytes()])?;
        print_line(&format!("{name} was removed"));
        Ok(())
    })
}

/// Names the commands that sharding would reject, and asks at a terminal whether to proceed. A script
/// must confirm that it breaks them. The first split can divide database 0 too.
fn confirm_sharding(
    status: &Value,
    is_first_split: bool,
    databases: &[String],
    is_confirmed: bool,
) -> Result<(), String> {
    let warnings = databases.iter().map(|db| {
        cross_slot_warning(status, db).unwrap_or_else(|| {
            format!("Database {db} will have no snapshots or branches of its own.")
        })
    });
    let of_zero = cross_slot_warning(status, "0").filter(|_| is_first_split);
    let warnings: Vec<String> = of_zero.into_iter().chain(warnings).collect();
    warnings.iter().for_each(|warning| eprint_line(warning));
    if warnings.is_empty() || is_confirmed {
        return Ok(());
    }
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        let mut all = databases.iter().map(String::as_str).chain(is_first_split.then_some("0"));
        return match all.any(|db| cross_slot_warning(status, db).is_some()) {
            true => Err("nothing was changed: add --yes to shard the data anyway".to_owned()),
            false => Ok(()),
        };
    }
    eprint_line("Shard the data anyway? [y/N]");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|error| format!("standard input: {error}"))?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("nothing was changed".to_owned()),
    }
}

fn cross_slot_warning(status: &Value, db: &str) -> Option<String> {
    let names: Vec<&str> =
        items(&status["cross_slot_commands"][db]).iter().filter_map(Value::as_str).collect();
    (!names.is_empty()).then(|| {
        format!(
            "Clients recently sent commands that fail once database {db} is sharded: {}.",
            names.join(", ")
        )
    })
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn status(node: &mut Client) -> Result<Value, String> {
    let Reply::Bulk(text) = node.call(&[b"CAIRN.CLUSTER", b"STATUS"])? else {
        return Err(format!("{}: it reports no shard status", node.address()));
    };
    serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", node.address()))
}

/// Requests a change, and reads the status while it is in progress.
struct Poller<'a> {
    client: Client,
    server: &'a ConnectArgs,
}

impl Poller<'_> {
    /// Sends `CAIRN.CLUSTER` with `words` and `list`. Prints and returns the reply.
    fn request(&mut self, words: &[&str], list: &[String]) -> Result<String, String> {
        let words = ["CAIRN.CLUSTER"].iter().chain(words).map(|word| word.as_bytes());
        let words: Vec<&[u8]> = words.chain(list.iter().map(String::as_bytes)).collect();
        let Reply::Simple(text) = self.client.call(&words)? else { return Ok(String::new()) };
        print_line(&text);
        Ok(text)
    }

    /// Reconnects once, since a node with a Sentinel port closes its clients during a long election.
    fn status(&mut self) -> Result<Value, String> {
        let polled = status(&mut self.client).or_else(|_| {
            self.client = Client::connect(self.server, REPLY_TIMEOUT)?;
            status(&mut self.client)
        });
        polled.map_err(|why| {
            format!(
                "{why}; the change continues: follow it with `cairn cluster rebalance` on any node"
            )
        })
    }
}

/// Shows progress until resharding is complete.
fn await_resharding(node: &mut Poller<'_>, count: usize) -> Result<(), String> {
    let (mut progress, mut has_started) = (Progress::new(), false);
    loop {
        let status = node.status()?;
        let shards = items(&status["shards"]).iter();
        let with_slots = shards.filter(|shard| shard["slots"][0].is_array()).count();
        match status["is_moving"] == true {
            true => has_started = true,
            false if with_slots == count || has_started && status["is_auto"] == true => break,
            false if has_started => {
                return Err(format!(
                    "another change has intervened: there are {with_slots} shards"
                ));
            }
            // This node does not have the new map yet.
            false => {}
        }
        progress.show_and_wait(&status)?;
    }
    progress.finish("resharding is complete");
    Ok(())
}

/// Shows progress until the status `has_change` and no keys are migrating.
fn await_migration(
    node: &mut Poller<'_>,
    has_change: impl Fn(&Value) -> bool,
    done: &str,
) -> Result<(), String> {
    let mut progress = Progress::new();
    loop {
        let status = node.status()?;
        if status["is_moving"] == false && has_change(&status) {
            break;
        }
        progress.show_and_wait(&status)?;
    }
    progress.finish(done);
    Ok(())
}

/// Waits until the slots of the discarded shards are served again.
fn await_replacement(node: &mut Poller<'_>, lost: &[String]) -> Result<(), String> {
    let is_lost = |shard: &Value| lost.contains(&shard["shard"].to_string());
    let are_replaced = |status: &Value| !items(&status["shards"]).iter().any(is_lost);
    await_migration(node, are_replaced, "the slots are available again")
}

/// Requests a change of the key groups, and waits until their keys are in place.
fn change_group(
    node: &mut Poller<'_>,
    words: &[&str],
    list: &[String],
    done: &str,
) -> Result<(), String> {
    let before = node.status()?["key_group_revision"].as_u64();
    node.request(words, list)?;
    await_migration(node, |status| status["key_group_revision"].as_u64() > before, done)
}

fn is_whole(status: &Value, db: &str) -> bool {
    let has = |list: &str| items(&status[list]).iter().any(|it| it.as_u64() == db.parse().ok());
    if db == "0" { has("whole_databases") } else { !has("sharded_databases") }
}

/// Shows progress until a node has no replicas except that of the first shard, which every node
/// has.
fn await_empty(node: &mut Poller<'_>, number: &str, done: &str) -> Result<(), String> {
    let mut progress = Progress::new();
    loop {
        let status = node.status()?;
        let mut shards = items(&status["shards"]).iter().skip(1);
        let is_on = |shard: &Value| {
            let on = ["nodes", "voters"].map(|list| shard[list].as_array().into_iter().flatten());
            on.into_iter().flatten().any(|node| node == number)
        };
        if !shards.any(is_on) {
            break;
        }
        progress.show_and_wait(&status)?;
    }
    progress.finish(done);
    Ok(())
}

/// Waits until the layout is stable. Rebalancing is automatic and moves a few replicas at a time.
fn await_rebalance(node: &mut Poller<'_>) -> Result<(), String> {
    let mut progress = Progress::new();
    let (mut placement, mut since) = (Vec::new(), Instant::now());
    loop {
        let status = node.status()?;
        let shards = status["shards"].as_array().map_or(&[][..], Vec::as_slice);
        let is_placed = |shard: &&Value| is_same_set(&shard["nodes"], &shard["voters"]);
        let (placed, all) = (shards.iter().filter(is_placed).count(), shards.len());
        let now: Vec<Value> = shards.iter().map(|shard| shard["nodes"].clone()).collect();
        if now != placement || placed < all || status["is_moving"] != false {
            (placement, since) = (now, Instant::now());
        }
        if since.elapsed() >= STABLE_AFTER {
            let unreachable = status["nodes"].as_array().into_iter().flatten();
            let unreachable: Vec<&str> = unreachable
                .filter(|node| node["answers"] == false)
                .filter_map(|node| node["address"].as_str())
                .collect();
            if !unreachable.is_empty() {
                return Err(format!(
                    "{} is unreachable, and replicas are waiting for it: they are rebuilt \
                     elsewhere once it has been down for ten minutes, if there are enough nodes",
                    unreachable.join(", ")
                ));
            }
            if let Some(blocked) = advice(&status, true).next() {
                return Err(blocked);
            }
            break;
        }
        progress.show_and_wait(&status)?;
    }
    progress.finish("all replicas are in place");
    Ok(())
}

fn is_same_set(one: &Value, other: &Value) -> bool {
    let (one, other) = (one.as_array(), other.as_array());
    let Some((one, other)) = one.zip(other) else { return false };
    one.len() == other.len() && one.iter().all(|item| other.contains(item))
}

/// Formats the status for humans.
fn text(status: &Value) -> String {
    let mut out = String::new();
    let list = |name: &str| status[name].as_array().map_or(&[][..], Vec::as_slice);
    let number = |of: &Value, name: &str| of[name].as_u64().unwrap_or_default();
    let mut names = Vec::new();
    // Writing to a string does not fail.
    let _ = writeln!(
        out,
        "{:<22} {:>10} {:>10} {:>8} {:>7}  state",
        "node", "used", "capacity", "replicas", "leaders"
    );
    for node in list("nodes") {
        let address = node["address"].as_str().unwrap_or_default();
        names.push((node["node"].as_str().unwrap_or_default(), address));
        let state = match () {
            // Do not change "silent": released `docker/cluster` scripts match it.
            () if node["answers"] == false => "silent",
            () if node["is_draining"] == true => "draining",
            () => "online",
        };
        let _ = writeln!(
            out,
            "{address:<22} {:>10} {:>10} {:>8} {:>7}  {state}",
            human_bytes(number(node, "used_bytes")),
            human_bytes(number(node, "capacity_bytes")),
            number(node, "replicas"),
            number(node, "leads"),
        );
    }
    let name = |id: &Value| {
        let id = id.as_str().unwrap_or("nobody");
        names.iter().find(|(node, _)| *node == id).map_or(id, |(_, address)| *address).to_owned()
    };
    let _ = writeln!(
        out,
        "\n{:>5} {:>10} {:>10} {:>6} {:>8}  leader, replicas",
        "shard", "keys", "used", "slots", "incoming"
    );
    for shard in list("shards") {
        let slots = shard["slots"].as_array().into_iter().flatten();
        let count = slots.map(|run| run[1].as_u64().zip(run[0].as_u64()));
        let assigned: u64 = count.flatten().map(|(last, first)| last + 1 - first).sum();
        let count = number(shard, "slots_held");
        let unknown = || "?".to_owned();
        let on: Vec<String> = shard["nodes"].as_array().into_iter().flatten().map(name).collect();
        let _ = writeln!(
            out,
            "{:>5} {:>10} {:>10} {count:>6} {:>8}  {}, {}",
            number(shard, "shard"),
            shard["keys"].as_u64().map_or_else(unknown, |keys| keys.to_string()),
            shard["bytes"].as_u64().map_or_else(unknown, human_bytes),
            assigned.saturating_sub(count),
            name(&shard["leader"]),
            on.join(" "),
        );
    }
    if list("shards").len() > 1 {
        out.push_str("\nShard 0 is on all nodes. It stores the users and the shard map.\n");
    }
    if let Some(operation) = status["operation"].as_str() {
        let _ = writeln!(out, "An operation on all shards is under way: {operation}.");
    }
    if list("shards").len() > 1 {
        let all = (0..CLASSIC).map(|db| db.to_string());
        let sharded = Vec::from_iter(all.filter(|db| !is_whole(status, db))).join(", ");
        let sharded = if sharded.is_empty() { "none" } else { &sharded };
        let _ = writeln!(out, "Sharded databases: {sharded}.");
    }
    for group in list("key_groups") {
        let patterns: Vec<_> = items(&group["patterns"]).iter().filter_map(Value::as_str).collect();
        let place = match group["state"].as_str().unwrap_or_default() {
            "together" => format!("on shard {}", group["shard"]),
            "gathering" => format!("migrating to shard {}", group["shard"]),
            "spreading" => "being removed".to_owned(),
            _ => "kept together when the database is sharded, if small enough".to_owned(),
        };
        let origin = if group["learned"] == true { "Learned key group" } else { "Key group" };
        let _ =
            writeln!(out, "{origin} in database {}, {place}: {}", group["db"], patterns.join(" "));
    }
    if status["is_auto"] == true {
        out.push_str("The number of shards follows the data.\n");
    }
    let remaining = remaining(status).map(|text| format!("Rebalancing: {text}."));
    let advice = advice(status, true).chain(advice(status, false));
    for line in remaining.into_iter().chain(advice).chain(cross_slot_warning(status, "0")) {
        let _ = writeln!(out, "{line}");
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_ends_with_progress_and_advice() {
        let advice = json!([{"what": "Stuck.", "remedy": "Add a node.", "is_blocking": true}]);
        let text = text(&json!({"remaining_bytes": 100, "seconds_left": 150, "advice": advice}));
        assert!(text.ends_with(" left to copy, about 3 min.\nStuck. Add a node.\n"), "{text}");
    }

    #[test]
    fn a_status_is_printed_as_two_tables() {
        let status = json!({
            "nodes": [
                {"node": "7", "address": "a:1", "used_bytes": 2048, "capacity_bytes": 4096,
                 "replicas": 2, "leads": 1, "answers": true, "is_draining": true},
            ],
            "shards": [{"shard": 3, "leader": "7", "nodes": ["7", "8"], "keys": 12, "bytes": 100,
                        "slots": [[0, 9], [20, 20]], "slots_held": 7}],
        });
        let text = text(&status);
        let lines: Vec<Vec<&str>> =
            text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1][0], "a:1");
        assert!(lines[1].ends_with(&["draining"]));
        assert!(!text.contains("Shard 0"));
        let last = lines.last().expect("a shard");
        assert_eq!((last[0], last[1]), ("3", "12"));
        assert!(last.ends_with(&["7", "4", "a:1,", "a:1", "8"]), "{last:?}");
        // A status of any shape must not cause a panic.
        assert!(super::text(&json!({})).starts_with("node"));
    }
}
