//! Workloads that run in addition to the clients' reads and writes.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_cluster::routing::blocking::{BlockingCaller, WaitOutcome};
use cairn_engine::{OpEnv, encode_memory};
use cairn_protocol::command::{CommandId, blocking};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::slot_map::Unit;
use cairn_replica::batch::Batch;
use cairn_store::Db;
use futures_util::future::{Either, select};
use parking_lot::Mutex;

use super::clients::{Answer, History, call, submit};
use super::invariants::Violation;
use super::member::Member;
use super::world::{World, run_on_member};

const CACHE_BYTES: u64 = 32 << 10;
const WORKERS: usize = 3;
/// Time after which a worker gives up on its node.
const WORKER_TIMEOUT: Duration = Duration::from_secs(20);

/// An additional workload for a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Clients modify JSON documents and an index on them.
    Documents,
    /// Clients swap their values using a script.
    Scripts,
    /// The clients' writes are staged, as large ones are.
    Staged,
    /// Keys with a TTL overflow the memory limit. The clients' keys have none, and must survive.
    FullCache,
    /// [Ballast](crate::ballast) keeps the nodes of a sharded cluster full.
    FullNodes,
    /// Workers block on a list of jobs.
    Jobs,
    /// Clients increment counters in pipelines, half of them with their own dedup ids.
    Counters,
}

/// A record of the jobs that were enqueued and delivered.
#[derive(Default)]
pub struct Jobs {
    acknowledged: BTreeSet<String>,
    delivered: Vec<String>,
    /// Blocking pops with an unknown outcome. Each may have consumed a job.
    doubted: usize,
}

/// Starts the clients of the run's workload.
pub fn start(world: &Arc<World>, history: &History, until: u64) -> Arc<Mutex<Jobs>> {
    let (own, jobs) = (|| Arc::clone(world), Arc::default());
    match world.plan().workload {
        None | Some(Workload::Scripts | Workload::Staged | Workload::FullNodes) => {}
        Some(Workload::Documents) => world.spawn(change_documents(own(), history.clone(), until)),
        Some(Workload::FullCache) => world.spawn(overflow(own(), history.clone(), until)),
        Some(Workload::Counters) => {
            for names in [false, true, false, true] {
                world.spawn(crate::counter_clients::count(own(), history.clone(), until, names));
            }
        }
        Some(Workload::Jobs) => {
            world.spawn(push_jobs(own(), history.clone(), Arc::clone(&jobs), until));
            for _ in 0..WORKERS {
                world.spawn(work(own(), history.clone(), Arc::clone(&jobs), until));
            }
        }
    }
    jobs
}

/// Sleeps for a think time, and picks the node for the next write. Returns `None` when time is up.
pub(crate) async fn next_member(world: &World, until: u64) -> Option<Arc<Member>> {
    while world.now() < until && !world.is_over() {
        world.sleep_us(1 + world.draw(world.plan().think_us / 4)).await;
        let members = world.members();
        if !members.is_empty() && !world.is_quiet() {
            return Some(Arc::clone(&members[world.draw(members.len() as u64) as usize]));
        }
    }
    None
}

/// A client that changes documents and their index. The check is that replica states stay equal.
async fn change_documents(world: Arc<World>, history: History, until: u64) {
    const CREATE: &str = "FT.CREATE i ON JSON PREFIX 1 d SCHEMA $.n AS n NUMERIC $.text AS text TEXT $.tags AS tags \
                          TAG $.v AS v VECTOR FLAT 6 TYPE FLOAT16 DIM 3 DISTANCE_METRIC COSINE";
    while let Some(member) = next_member(&world, until).await {
        let (key, other, n) = (world.draw(8), world.draw(8), world.draw(100));
        let command = match world.draw(12) {
            0 if n < 10 => "FT.DROPINDEX i".to_owned(),
            0 | 1 => CREATE.to_owned(),
            2 => format!("DEL d{key}"),
            3 => format!("COPY d{key} d{other} REPLACE"),
            4 => format!("PEXPIRE d{key} {n}"),
            5 => format!(r#"JSON.MERGE d{key} $ {{"n":{n},"text":null}}"#),
            6 => format!(r#"JSON.ARRAPPEND d{key} $.tags "t{n}""#),
            _ => format!(
                r#"JSON.SET d{key} $ {{"n":{n},"text":"running,w{n}","tags":[],"v":[0.{n},1,-{other}]}}"#
            ),
        };
        let answer = call(&world, &member, history.next_value(), &command).await;
        if matches!(answer, Answer::Reply(reply, _) if !reply.starts_with('-')) {
            world.count("documents and indexes changed");
        }
    }
}

async fn overflow(world: Arc<World>, history: History, until: u64) {
    let is_ok = |answer| matches!(answer, Answer::Reply(reply, _) if reply == "+OK\r\n");
    let (mut has_limit, mut written_bytes) = (false, 0);
    while let Some(member) = next_member(&world, until).await {
        let number = history.next_value();
        // Set the memory limit again if a standalone node has restarted, because startup resets it
        // to the configured value.
        has_limit &= !world.plan().is_standalone()
            || member.group.read().store().limit_bytes() == CACHE_BYTES;
        if !has_limit {
            let spec = CommandId::InternalMemory.spec();
            let fill =
                |batch: &mut Batch| batch.push_encoded(spec, |out| encode_memory(out, CACHE_BYTES));
            has_limit = is_ok(submit(&world, &member, number, |_| Unit::default(), fill).await);
            continue;
        }
        // An entry must fit in one of the simulated log's small segments.
        let bytes = 1 + world.draw(1500);
        let command = format!("SET c{number} {} EX 1000", ".".repeat(bytes as usize));
        if is_ok(call(&world, &member, number, &command).await) {
            written_bytes += bytes;
            if written_bytes > 2 * CACHE_BYTES {
                world.count("writes into a full cache");
            }
        }
        let held_bytes = member.group.read().store().content_bytes();
        if held_bytes > 2 * CACHE_BYTES {
            let what = format!("{} holds {held_bytes} bytes", member.machine.id);
            world.report_violation(Violation { invariant: "a cache stays near its limit", what });
        }
    }
}

async fn push_jobs(world: Arc<World>, history: History, jobs: Arc<Mutex<Jobs>>, until: u64) {
    while let Some(member) = next_member(&world, until).await {
        let number = history.next_value();
        let answer = call(&world, &member, number, &format!("RPUSH queue job{number}")).await;
        if matches!(answer, Answer::Reply(reply, _) if reply.starts_with(':')) {
            jobs.lock().acknowledged.insert(format!("job{number}"));
        }
    }
}

async fn work(world: Arc<World>, history: History, jobs: Arc<Mutex<Jobs>>, until: u64) {
    let words = [&b"BLPOP"[..], b"queue", b"0"];
    let attempt = blocking::parse_blocking(CommandId::BLPop.spec(), 0, Argv::from(&words));
    let op = attempt.expect("it may wait").expect("its arguments are right").op;
    while let Some(member) = next_member(&world, until).await {
        let (session, leaves) = (history.next_value(), &AtomicBool::new(false));
        let asked = BlockingCaller { session, proto: Proto::Resp2, leaves, stats: &member.stats };
        let wait = async {
            let waiting = pin!(
                member.shard.wait_for_key(op.clone(), &asked, || world.count("waits in line"))
            );
            match select(waiting, pin!(world.sleep_us(1 + world.draw(2_000_000)))).await {
                Either::Left((waited, _)) => waited,
                Either::Right(((), waiting)) => {
                    leaves.store(true, Ordering::Relaxed);
                    waiting.await
                }
            }
        };
        jobs.lock().doubted += 1;
        let Some(Ok(waited)) = run_on_member(&world, &member, WORKER_TIMEOUT, wait).await else {
            continue;
        };
        jobs.lock().doubted -= 1;
        if let WaitOutcome::Served(reply) = waited {
            jobs.lock().delivered.extend(jobs_in(&reply));
            world.count("jobs delivered");
        }
    }
}

fn jobs_in(reply: &[u8]) -> Vec<String> {
    String::from_utf8_lossy(reply)
        .lines()
        .filter(|line| line.starts_with("job"))
        .map(str::to_owned)
        .collect()
}

impl Jobs {
    /// Checks that each job went to one worker or is still queued. `member` must have applied all
    /// entries.
    ///
    /// # Errors
    /// Lists the duplicated and lost jobs.
    pub fn check(&self, member: &Member) -> Result<(), Violation> {
        let (words, mut reply) = ([&b"LRANGE"[..], b"queue", b"0", b"-1"], Vec::new());
        let (spec, at) = (CommandId::LRange.spec(), OpEnv { now_ms: 0, seed: 0 });
        let mut w = Writer::new(&mut reply, Proto::Resp2);
        member
            .group
            .read()
            .read(spec, Db(0), Argv::from(&words), &at, &mut w)
            .expect("a sound pool");
        let (waiting, mut seen) = (jobs_in(&reply), BTreeSet::new());
        let twice: Vec<_> =
            self.delivered.iter().chain(&waiting).filter(|job| !seen.insert(*job)).collect();
        let lost: Vec<_> = self.acknowledged.iter().filter(|job| !seen.contains(job)).collect();
        if twice.is_empty() && lost.len() <= self.doubted {
            return Ok(());
        }
        let what =
            format!("twice: {twice:?}; lost: {lost:?}, with {} waits in doubt", self.doubted);
        Err(Violation { invariant: "each job is taken once", what })
    }
}
