//! Sends one load to servers on this machine, and prints the result as JSON.
#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::io::{self, Error, Result};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_load::{Limits, Pool, Workload};

/// Each option with its default and its meaning.
const OPTIONS: [(&str, &str, &str); 15] = [
    ("ports", "", "comma-separated ports on 127.0.0.1, which the clients take in turn"),
    ("request", "SET key:##### VALUE", "commands, separated by ';'; see `Workload`"),
    ("reply", "", "how the last command's reply must begin"),
    ("rejection", "OOM", "how errors begin that are counted instead of failing the run"),
    ("barrier", "", "a WAIT or WAITAOF that ends each batch"),
    ("setup", "PING", "commands that each client runs before the measurement"),
    ("value_bytes", "100", "the size of VALUE"),
    ("clients", "50", "connections that send requests"),
    ("subscribers", "0", "connections that get each request's message on the channel 'news'"),
    ("pipeline", "1", "requests per batch"),
    ("rate", "0", "batches per second; 0 keeps all clients busy"),
    ("seconds", "1", "the time after which to stop"),
    ("requests", "1000000000", "the number of requests after which to stop"),
    ("seed", "1", "the seed of the random digits"),
    ("handshake", "false", "print a line when connected; start at one line, and stop at the next"),
];

struct Options(BTreeMap<&'static str, String>);

impl Options {
    fn parse() -> Result<Options> {
        let mut values = BTreeMap::from(OPTIONS.map(|(name, default, _)| (name, default.into())));
        for argument in std::env::args().skip(1) {
            let (name, value) = argument.split_once('=').unwrap_or_default();
            *values.get_mut(name).ok_or_else(|| invalid(&argument))? = value.to_owned();
        }
        Ok(Options(values))
    }

    fn get<T: FromStr>(&self, name: &str) -> Result<T> {
        self.0[name].parse().map_err(|_| invalid(name))
    }

    /// Returns an option that must not be zero or empty.
    fn required<T: FromStr + Default + PartialEq>(&self, name: &str) -> Result<T> {
        self.get(name).ok().filter(|value| *value != T::default()).ok_or_else(|| invalid(name))
    }
}

fn invalid(option: &str) -> Error {
    let lines = OPTIONS.map(|(name, default, meaning)| format!("  {name}={default}: {meaning}"));
    Error::other(format!("invalid option {option}; the options are:\n{}", lines.join("\n")))
}

fn connect(options: &Options) -> Result<Pool> {
    let ports =
        options.0["ports"].split(',').map(|port| port.parse().map_err(|_| invalid("ports")));
    let (ports, mut pool) = (ports.collect::<Result<Vec<u16>>>()?, Pool::new()?);
    for port in ports.iter().cycle().take(options.required("clients")?) {
        pool.add_client(*port, &options.0["setup"])?;
    }
    for port in ports.iter().cycle().take(options.get("subscribers")?) {
        pool.add_subscriber(*port, "news")?;
    }
    Ok(pool)
}

fn measure(options: &Options) -> Result<()> {
    static IS_STOPPED: AtomicBool = AtomicBool::new(false);
    let (template, barrier) = (options.required::<String>("request")?, &options.0["barrier"]);
    let mut workload =
        Workload::new(&template, options.get("value_bytes")?, barrier, options.get("seed")?);
    workload.pipeline = options.required("pipeline")?;
    (workload.reply, workload.rejection) = (options.get("reply")?, options.get("rejection")?);
    let duration = Duration::try_from_secs_f64(options.required("seconds")?);
    let limits = Limits {
        rate: options.get("rate")?,
        duration: duration.map_err(|_| invalid("seconds"))?,
        requests: options.required("requests")?,
        is_stopped: &IS_STOPPED,
    };
    let pool = connect(options)?;
    if options.get("handshake")? {
        println!("connected");
        io::stdin().read_line(&mut String::new())?;
        std::thread::spawn(|| {
            drop(io::stdin().read_line(&mut String::new()));
            IS_STOPPED.store(true, Ordering::Relaxed);
        });
    }
    let outcome = pool.run(workload, limits)?;
    let [p50, p99, max] = [50.0, 99.0, 100.0]
        .map(|percent| outcome.latencies.percentile(percent).as_secs_f64() * 1e3);
    let (rejected, seconds) = (outcome.rejected, outcome.elapsed.as_secs_f64());
    let requests = outcome.requests - rejected;
    print!(r#"{{"requests": {requests}, "rejected": {rejected}, "seconds": {seconds}, "#);
    println!(r#""p50_ms": {p50}, "p99_ms": {p99}, "max_ms": {max}}}"#);
    Ok(())
}

fn main() -> ExitCode {
    let result = Options::parse().and_then(|options| measure(&options));
    result
        .inspect_err(|error| eprintln!("{error}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
