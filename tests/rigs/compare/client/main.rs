//! The load generator. `../measure.py` runs it once per measurement, with NAME=VALUE arguments.
//! It connects, prints a line, waits for a line, sends the load, and prints the result as JSON.

#![deny(unsafe_code)]

#[path = "../../tables/common.rs"]
mod common;
mod load;
#[allow(dead_code)]
#[path = "../../ssd/client/resp.rs"]
mod resp;
#[allow(dead_code, unsafe_code, reason = "the SSD rig's wrapper of poll(2), which std lacks")]
#[path = "../../ssd/client/sys.rs"]
mod sys;
mod timing;
mod workload;

use std::io::{self, Result};
use std::str::FromStr;
use std::time::Duration;

fn fail<T>(message: impl Into<String>) -> Result<T> {
    Err(io::Error::other(message.into()))
}

fn argument<T: FromStr>(name: &str) -> Result<T> {
    std::env::args()
        .find_map(|arg| arg.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
        .map_or_else(|| fail(format!("{name}=VALUE is missing or invalid")), Ok)
}

fn measure() -> Result<()> {
    let (text, pipeline) = (argument::<String>, argument("pipeline")?);
    let workload =
        workload::Workload::new(&text("command")?, &text("reply")?, &text("barrier")?, pipeline)?;
    let pool =
        load::Pool::open(argument("port")?, argument("clients")?, workload, argument("seed")?)?;
    let duration = Duration::from_secs_f64(argument("seconds")?);
    println!("connected");
    io::stdin().read_line(&mut String::new())?;
    let mut outcome = match argument("rate")? {
        0 => pool.closed_loop(duration, argument("max_commands")?)?,
        rate => pool.open_loop(duration, rate)?,
    };
    let [p50, p99] = [50, 99].map(|percent| {
        let latency = timing::percentile(&mut outcome.latencies, percent);
        latency.expect("at least one batch is sent").as_secs_f64() * 1e3
    });
    println!(
        r#"{{"commands": {}, "rejected": {}, "per_second": {}, "p50_ms": {p50}, "p99_ms": {p99}}}"#,
        outcome.batches * pipeline - outcome.rejected,
        outcome.rejected,
        outcome.per_second,
    );
    Ok(())
}

fn main() {
    if let Err(error) = measure() {
        eprintln!("{error}");
        std::process::exit(1);
    }
}
