//! Compares the client's performance with redis-rs and fred: `compare URL [CASE]`. See README.md.
//!
//! Each library runs in its own process, so that none inherits another's heap. The processes
//! alternate in short turns, so that background load affects them equally.

use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use fred::bytes::Bytes;
use fred::prelude::{ClientLike, KeysInterface};
use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const LIBRARIES: [&str; 3] = ["cairn-client", "redis-rs", "fred"];
const TURN: Duration = Duration::from_millis(60);
const PAGE_BYTES: usize = 4096;
const TURNS: usize = 41;

struct Case {
    name: &'static str,
    callers: usize,
    value_bytes: usize,
    sets: bool,
    gets: bool,
}

const SMALL: Case = Case { name: "1 caller", callers: 1, value_bytes: 64, sets: true, gets: true };
const CASES: &[Case] = &[
    SMALL,
    Case { name: "64 callers", callers: 64, ..SMALL },
    Case { name: "1,024 callers", callers: 1024, ..SMALL },
    Case { name: "SET of 1 MB", value_bytes: 1 << 20, gets: false, ..SMALL },
    Case { name: "GET of 1 MB", value_bytes: 1 << 20, sets: false, ..SMALL },
];

/// A client library under test. Each passes values in its cheapest type.
trait Library: Clone + Send + 'static {
    async fn open(url: &str) -> Outcome<Self>;
    fn write(&mut self, key: &Bytes, value: &Bytes) -> impl Future<Output = Outcome<()>> + Send;
    /// Reads a key and returns the value's length.
    fn read(&mut self, key: &Bytes) -> impl Future<Output = Outcome<usize>> + Send;
}

impl Library for cairn_client::Client {
    async fn open(url: &str) -> Outcome<Self> {
        Ok(Self::connect(url).await?)
    }

    async fn write(&mut self, key: &Bytes, value: &Bytes) -> Outcome<()> {
        Ok(self.set_owned(key, value.clone()).await?)
    }

    async fn read(&mut self, key: &Bytes) -> Outcome<usize> {
        Ok(self.get(key).await?.unwrap_or_default().len())
    }
}

impl Library for MultiplexedConnection {
    async fn open(url: &str) -> Outcome<Self> {
        // The other libraries have no per-request timeout either.
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
        let tcp = redis::io::tcp::TcpSettings::default().set_nodelay(true);
        let server = url.parse::<redis::ConnectionInfo>()?.set_tcp_settings(tcp);
        Ok(redis::Client::open(server)?
            .get_multiplexed_async_connection_with_config(&config)
            .await?)
    }

    async fn write(&mut self, key: &Bytes, value: &Bytes) -> Outcome<()> {
        Ok(self.set(&key[..], &value[..]).await?)
    }

    async fn read(&mut self, key: &Bytes) -> Outcome<usize> {
        Ok(self.get::<_, Vec<u8>>(&key[..]).await?.len())
    }
}

impl Library for fred::clients::Client {
    async fn open(url: &str) -> Outcome<Self> {
        let client = fred::types::Builder::from_config(fred::prelude::Config::from_url(url)?)
            .with_connection_config(|config| config.tcp.nodelay = Some(true))
            .build()?;
        client.init().await?;
        Ok(client)
    }

    async fn write(&mut self, key: &Bytes, value: &Bytes) -> Outcome<()> {
        Ok(self.set(key.clone(), value.clone(), None, None, false).await?)
    }

    async fn read(&mut self, key: &Bytes) -> Outcome<usize> {
        Ok(self.get::<Bytes, _>(key.clone()).await?.len())
    }
}

fn cpu_us() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}

/// Runs one turn of the workload and returns the number of requests.
async fn turn(library: &impl Library, case: &'static Case, value: &Bytes) -> Outcome<u32> {
    let (is_over, mut callers) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for caller in 0..case.callers {
        let (mut library, value, is_over) = (library.clone(), value.clone(), is_over.clone());
        callers.spawn(async move {
            let (key, mut requests) = (Bytes::from(format!("compare:{caller}")), 0);
            while !is_over.load(Relaxed) {
                if case.sets {
                    library.write(&key, &value).await?;
                    requests += 1;
                }
                if case.gets {
                    assert_eq!(library.read(&key).await?, value.len());
                    requests += 1;
                }
            }
            Ok(requests)
        });
    }
    tokio::time::sleep(TURN).await;
    is_over.store(true, Relaxed);
    callers.join_all().await.into_iter().sum()
}

/// Runs one turn per input line and prints its measurements.
async fn work<L: Library>(url: &str, case: &'static Case) -> Outcome<()> {
    // Include every byte value, as compressed data does.
    let bytes: Bytes = (0..case.value_bytes + PAGE_BYTES).map(|at| (at * 151) as u8).collect();
    let mut library = L::open(url).await?;
    library.write(&"compare:0".into(), &bytes.slice(PAGE_BYTES..)).await?;
    // Copy speed depends on alignment, so vary it between turns.
    for (offset, _) in (0..PAGE_BYTES).step_by(16).cycle().zip(io::stdin().lines()) {
        let value = bytes.slice(offset..offset + case.value_bytes);
        let (began, cpu_before) = (Instant::now(), cpu_us());
        let requests = f64::from(turn(&library, case, &value).await?);
        let rate = requests / began.elapsed().as_secs_f64();
        println!("{rate} {}", (cpu_us() - cpu_before) / requests);
    }
    Ok(())
}

fn be_worker(url: &str, case: &str, threads: usize, library: &str) -> Outcome<()> {
    let case = CASES.iter().find(|it| it.name == case).ok_or("no such case")?;
    let mut runtime =
        if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let runtime = runtime.worker_threads(threads).enable_all().build()?;
    match library {
        "cairn-client" => runtime.block_on(work::<cairn_client::Client>(url, case)),
        "redis-rs" => runtime.block_on(work::<MultiplexedConnection>(url, case)),
        "fred" => runtime.block_on(work::<fred::clients::Client>(url, case)),
        _ => Err("no such library".into()),
    }
}

struct Worker {
    process: Child,
    rates: Vec<f64>,
    cpu_us: Vec<f64>,
}

impl Worker {
    fn start(args: [&str; 4]) -> Outcome<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        let process = command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        Ok(Self { process, rates: Vec::new(), cpu_us: Vec::new() })
    }

    fn take_turn(&mut self) -> Outcome<()> {
        writeln!(self.process.stdin.as_mut().expect("a pipe"))?;
        let mut line = String::new();
        BufReader::new(self.process.stdout.as_mut().expect("a pipe")).read_line(&mut line)?;
        let (rate, cpu_us) = line.trim().split_once(' ').ok_or("a worker has failed")?;
        self.rates.push(rate.parse()?);
        self.cpu_us.push(cpu_us.parse()?);
        Ok(())
    }
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

fn print_row(url: &str, case: &str, threads: &str) -> Outcome<()> {
    let workers = LIBRARIES.iter().map(|library| Worker::start([url, case, threads, library]));
    let mut workers = workers.collect::<Outcome<Vec<_>>>()?;
    for _ in 0..TURNS {
        workers.iter_mut().try_for_each(Worker::take_turn)?;
    }
    print!("| {case} | {threads} |");
    for mut worker in workers {
        worker.process.wait()?;
        print!(" {:.0}/s, {:.2} µs |", median(worker.rates), median(worker.cpu_us));
    }
    println!();
    Ok(())
}

fn main() -> Outcome<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let (url, only) = match &args[..] {
        [url, case, threads, library] => return be_worker(url, case, threads.parse()?, library),
        [url, case] => (url, case.as_str()),
        [url] => (url, ""),
        _ => return Err("usage: compare URL [CASE]".into()),
    };
    println!("| load | threads | {} |\n|---|---|---|---|---|", LIBRARIES.join(" | "));
    for case in CASES.iter().filter(|case| case.name.contains(only)) {
        ["1", "2"].into_iter().try_for_each(|threads| print_row(url, case.name, threads))?;
    }
    Ok(())
}
