//! Clients that increment private counters, so that every reply reveals a duplicated or lost
//! command.

use std::sync::Arc;

use cairn_protocol::command::{AnsweredBy, resolve};
use cairn_protocol::once::{DedupId, SenderKind, WINDOW_US};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::Unit;
use cairn_replica::batch::Batch;

use crate::clients::{Answer, History, submit};
use crate::invariants::Violation;
use crate::replica_host::HostedReplica;
use crate::workloads::next_member;
use crate::world::World;

const PIPELINE: [&str; 4] =
    ["INCR {}n", "GET {}n", "RPUSH {}l x", "EVAL return(redis.call('INCR',KEYS[1])) 1 {}n"];

fn fill(batch: &mut Batch, tag: &str, once: Option<DedupId>) {
    for (command, step) in PIPELINE.iter().zip(0..) {
        let command = command.replace("{}", tag);
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let argv = Argv::from(&words[..]);
        let spec = resolve(argv).expect("a command");
        match spec.answered_by {
            AnsweredBy::Read if once.is_none() => batch.push_read(spec, 0, argv, false),
            _ => batch.push_write(spec, 0, argv, false),
        }
        batch.set_last_dedup_id(once.map(|once| DedupId { step, ..once }));
    }
}

/// Runs one client that increments its counters. If `names` is true, the client sets its own dedup
/// ids and retries on any node. Otherwise it relies on its node to retry, and switches to new keys
/// if it gets no reply.
pub(crate) async fn count(world: Arc<World>, history: History, until: u64, names: bool) {
    let (mut sender, mut done, mut time_us, mut repeats) = (history.next_value(), 0, 0, false);
    while let Some(member) = next_member(&world, until).await {
        if !repeats {
            time_us = (member.group.wall_ms() * 1000).max(time_us + 1);
        }
        let (kind, tag) = (SenderKind::Client, format!("{{{sender}}}"));
        let once =
            DedupId { kind, sender, time_us, always_records_reply: true, ..DedupId::default() };
        let fill = |batch: &mut Batch| fill(batch, &tag, names.then_some(once));
        let unit = Unit::of(0, tag.as_bytes());
        let reply = match submit(&world, &member, history.next_value(), |_| unit, fill).await {
            Answer::Reply(reply, _) => Some(reply),
            Answer::Unknown => None,
        };
        let odd = (2 * done + 1u64).to_string();
        let wanted =
            format!(":{odd}\r\n${}\r\n{odd}\r\n:{}\r\n:{}\r\n", odd.len(), done + 1, 2 * done + 2);
        let is_refusal =
            |line: &str| line.starts_with("-CLUSTERDOWN") || line.starts_with("-TRYAGAIN");
        // A request may legitimately be rejected as too old: the simulated clock skew exceeds the
        // dedup window, and a newly started node uses its own clock.
        let is_late = |it: &Arc<HostedReplica>| {
            it.group.read().store().clock_ms() * 1000 > time_us + WINDOW_US
        };
        let is_excused = |reply: &str| {
            reply.contains("-OOM")
                || names && reply.contains("-TOOLATE") && world.replicas().iter().any(is_late)
        };
        match reply {
            Some(reply) if reply == wanted => {
                world.count(if repeats { "pipelines repeated" } else { "pipelines counted" });
                (done, repeats) = (done + 1, false);
            }
            Some(reply) if reply.lines().all(is_refusal) => repeats = names,
            Some(reply) if reply.lines().all(|line| line.starts_with("-NOONCE")) => repeats = false,
            None if names => repeats = true,
            Some(reply) if !is_excused(&reply) => {
                let what = format!("{tag} was answered {reply:?}, and not {wanted:?}");
                return world.report_violation(Violation {
                    invariant: "each command is executed once",
                    what,
                });
            }
            _ => (sender, done, repeats) = (history.next_value(), 0, false),
        }
    }
}
