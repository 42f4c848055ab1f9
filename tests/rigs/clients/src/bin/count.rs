//! Load generator for fault-injection rigs: `count cairn|redis-rs URL CLIENTS KEY_PREFIX`. See
//! README.md.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use cairn_client::{Client, Cmd, Value};
use redis::aio::MultiplexedConnection;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const PAUSE: Duration = Duration::from_millis(5);
/// Request timeout, so that a hung request does not hang the rig.
const WAIT_MAX: Duration = Duration::from_secs(120);
const LONG_BYTES: usize = 2 << 20;
const ROUNDS_PER_LONG_VALUE: u64 = 200;
const COMPLAINTS_MAX: u64 = 10;
const SCRIPT: &str = "redis.call('RPUSH', KEYS[2], ARGV[1]) return redis.call('INCR', KEYS[1])";

static IS_ENDING: AtomicBool = AtomicBool::new(false);
static OPERATIONS: AtomicU64 = AtomicU64::new(0);
static ERRORS: AtomicU64 = AtomicU64::new(0);
static WRONG: AtomicU64 = AtomicU64::new(0);
static LONGEST_WAIT_MS: AtomicU64 = AtomicU64::new(0);

enum Library {
    Cairn(Client),
    RedisRs(MultiplexedConnection),
}

impl Library {
    async fn connect(name: &str, url: &str) -> Outcome<Self> {
        match name {
            "cairn" => Ok(Self::Cairn(Client::connect(url).await?)),
            "redis-rs" => {
                // The default timeouts are shorter than an election.
                let config = redis::AsyncConnectionConfig::new()
                    .set_connection_timeout(Some(WAIT_MAX))
                    .set_response_timeout(None);
                let client = redis::Client::open(url)?;
                Ok(Self::RedisRs(
                    client.get_multiplexed_async_connection_with_config(&config).await?,
                ))
            }
            _ => Err("the library is cairn or redis-rs".into()),
        }
    }

    /// Sends the commands and returns each reply as text.
    async fn send(&mut self, steps: &[Step], is_atomic: bool) -> Outcome<Vec<String>> {
        match self {
            Self::Cairn(client) => {
                let cmd = |step: &Step| Cmd::new(step.name).args(&step.args);
                let all = || steps.iter().fold(client.pipeline(), |all, step| all.cmd(cmd(step)));
                let replies = match steps {
                    _ if is_atomic => all().query_atomically().await?,
                    [step] => vec![client.call(cmd(step)).await?],
                    _ => all().query().await?,
                };
                Ok(replies.into_iter().map(our_text).collect())
            }
            Self::RedisRs(connection) => {
                let mut all = redis::pipe();
                if is_atomic {
                    all.atomic();
                }
                for step in steps {
                    all.cmd(step.name).arg(&step.args);
                }
                let replies: Vec<redis::Value> = all.query_async(connection).await?;
                replies.into_iter().map(their_text).collect()
            }
        }
    }
}

fn our_text(reply: Value) -> String {
    match reply {
        Value::Int(number) => number.to_string(),
        Value::Bulk(bytes) => String::from_utf8_lossy(&bytes).into(),
        Value::Array(items) => items.into_iter().map(our_text).collect::<Vec<_>>().join(" "),
        other => format!("{other:?}"),
    }
}

fn their_text(reply: redis::Value) -> Outcome<String> {
    Ok(match reply {
        redis::Value::Array(_) => redis::from_redis_value::<Vec<String>>(reply)?.join(" "),
        _ => redis::from_redis_value::<String>(reply)?,
    })
}

/// A command, and the reply that the model expects.
struct Step {
    name: &'static str,
    args: Vec<String>,
    wanted: String,
}

fn step(name: &'static str, args: &[&str], wanted: impl Display) -> Step {
    Step { name, args: args.iter().map(ToString::to_string).collect(), wanted: wanted.to_string() }
}

/// The expected state of a counter and of a list of consecutive numbers from 1. Their keys share a
/// hash tag.
struct Model {
    counter: String,
    count: u64,
    list: String,
    len: u64,
}

impl Model {
    fn new(tag: &str) -> Self {
        Self { counter: format!("{{{tag}}}:n"), count: 0, list: format!("{{{tag}}}:list"), len: 0 }
    }

    fn incr(&mut self) -> Step {
        self.count += 1;
        step("INCR", &[&self.counter], self.count)
    }

    fn push(&mut self) -> Step {
        self.len += 1;
        step("RPUSH", &[&self.list, &self.len.to_string()], self.len)
    }

    fn script(&mut self) -> Step {
        (self.count, self.len) = (self.count + 1, self.len + 1);
        step("EVAL", &[SCRIPT, "2", &self.counter, &self.list, &self.len.to_string()], self.count)
    }

    fn get(&self) -> Step {
        step("GET", &[&self.counter], self.count)
    }

    fn llen(&self) -> Step {
        step("LLEN", &[&self.list], self.len)
    }

    fn range(&self) -> Step {
        let all: Vec<_> = (1..=self.len).map(|number| number.to_string()).collect();
        step("LRANGE", &[&self.list, "0", "-1"], all.join(" "))
    }
}

/// Counts a failure and prints the first few. Returns `None` so that the caller stops, since its
/// model may no longer match the server.
fn complain(total: &AtomicU64, why: impl Display) -> Option<()> {
    if total.fetch_add(1, Relaxed) < COMPLAINTS_MAX {
        eprintln!("{why}");
    }
    None
}

async fn check(library: &mut Library, steps: &[Step], is_atomic: bool) -> Option<()> {
    let began = Instant::now();
    let outcome = timeout(WAIT_MAX, library.send(steps, is_atomic)).await;
    LONGEST_WAIT_MS.fetch_max(began.elapsed().as_millis() as u64, Relaxed);
    OPERATIONS.fetch_add(1, Relaxed);
    let names: Vec<_> = steps.iter().map(|step| step.name).collect();
    let replies = match outcome.unwrap_or_else(|late| Err(late.into())) {
        Ok(replies) => replies,
        Err(error) => return complain(&ERRORS, format!("error: {names:?}: {error}")),
    };
    for (at, Step { args, wanted, .. }) in steps.iter().enumerate() {
        let (got, key) = (replies.get(at).map_or("no reply", String::as_str), &args[0]);
        if got != wanted {
            let why = format!("wrong: {names:?}[{at}] {key}: {got:.60} instead of {wanted:.60}");
            return complain(&WRONG, why);
        }
    }
    sleep(PAUSE).await;
    Some(())
}

/// Runs the workload on new keys until shutdown or a failure. Uses two hash tags, so a pipeline may
/// span shards.
async fn count(library: &mut Library, tag: &str, first_round: u64) -> Option<()> {
    let (mut a, mut b) = (Model::new(&format!("{tag}:a")), Model::new(&format!("{tag}:b")));
    for round in first_round.. {
        check(library, &[a.incr()], false).await?;
        check(library, &[a.push()], false).await?;
        check(library, &[b.script()], false).await?;
        let pipeline = [a.get(), a.incr(), b.llen(), b.push(), a.get(), a.script(), a.llen()];
        check(library, &pipeline, false).await?;
        check(library, &[b.incr(), b.get(), b.push()], true).await?;
        if round % ROUNDS_PER_LONG_VALUE == 0 {
            let (key, long) =
                (format!("{tag}:long"), format!("{round:016}").repeat(LONG_BYTES / 16));
            check(library, &[step("APPEND", &[&key, &long], LONG_BYTES)], false).await?;
            check(library, &[step("GET", &[&key], long)], false).await?;
            check(library, &[step("DEL", &[&key], 1)], false).await?;
        }
        if IS_ENDING.load(Relaxed) {
            break;
        }
    }
    check(library, &[a.get(), a.range(), b.get(), b.range()], false).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let [name, url, clients, prefix] = &args[..] else {
        return Err("usage: count cairn|redis-rs URL CLIENTS KEY_PREFIX".into());
    };
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        IS_ENDING.store(true, Relaxed);
    });
    let (clients, mut tasks) = (clients.parse::<u64>()?, JoinSet::new());
    for client in 0..clients {
        let mut library = Library::connect(name, url).await?;
        let prefix = format!("{prefix}:{client}");
        // Start each client at a different round, so that they do not all send large values at
        // once.
        let first_round = client * ROUNDS_PER_LONG_VALUE / clients;
        tasks.spawn(async move {
            for failures in 0u64.. {
                count(&mut library, &format!("{prefix}:{failures}"), first_round).await;
                if IS_ENDING.load(Relaxed) {
                    break;
                }
                sleep(Duration::from_secs(1)).await;
            }
        });
    }
    tasks.join_all().await;
    let [operations, errors, wrong, wait] =
        [&OPERATIONS, &ERRORS, &WRONG, &LONGEST_WAIT_MS].map(|total| total.load(Relaxed));
    println!(
        r#"{{"operations":{operations},"errors":{errors},"wrong":{wrong},"longest_wait_ms":{wait}}}"#
    );
    Ok(())
}
