//! Checks that a cluster loses, invents and reorders nothing, and recovers promptly, under kills,
//! pauses, partitions, a bad network, clock skew, and an empty, full or failing disk. Runs all
//! faults of `cairn_tests::fault_injection` and prints a table.
//!
//! `cargo bench -p cairn-tests --bench faults -- [--only NAME] [--rounds N] [--seed N] [--list]`:
//! `--only` takes part of a name, such as `kills` or `partitions/ring`. All but `tenants` need root
//! and `ip`. `--documents N` sets the database size for `tenants`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use cairn_tests::fault_injection::faults::{all, distribution};
use cairn_tests::fault_injection::namespaces::Namespaces;
use cairn_tests::fault_injection::scenario::Report;
use cairn_tests::fault_injection::tenants::{self, RigOptions};
use cairn_tests::rng::fresh_seed;

/// Name and default rounds of the rig that checks indexes, databases and artifacts against a model.
const TENANTS: &str = "tenants/against a model";
const TENANTS_ROUNDS: u64 = 100;

/// Command-line options.
struct Options {
    only: String,
    rounds: Option<u64>,
    seed: u64,
    documents: u64,
}

/// The result of one fault.
struct Row {
    name: String,
    rounds: u64,
    took: Duration,
    result: Result<Report, String>,
}

fn main() {
    let mut wanted =
        Options { only: String::new(), rounds: None, seed: fresh_seed(), documents: 1000 };
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        let mut value = || args.next().unwrap_or_else(|| panic!("{arg} needs a value"));
        match arg.as_str() {
            "--only" => wanted.only = value(),
            "--rounds" => wanted.rounds = Some(value().parse().expect("--rounds takes a number")),
            "--seed" => wanted.seed = value().parse().expect("--seed takes a number"),
            "--documents" => {
                wanted.documents = value().parse().expect("--documents takes a number")
            }
            "--list" => {
                all().for_each(|fault| println!("{}", fault.full_name()));
                return println!("{TENANTS}");
            }
            // Passed by Cargo.
            "--bench" => {}
            other => panic!("{other}: --only, --rounds, --seed, --documents and --list are known"),
        }
    }
    let faults: Vec<_> = all().filter(|fault| fault.full_name().contains(&wanted.only)).collect();
    let has_tenants = TENANTS.contains(&wanted.only);
    assert!(has_tenants || !faults.is_empty(), "{} is the name of no fault", wanted.only);
    let Options { seed, documents, .. } = wanted;
    println!("seed {seed} (--seed {seed} repeats its choices)");
    let mut rows = Vec::new();
    for fault in faults {
        let (name, rounds) = (fault.full_name(), wanted.rounds.unwrap_or(fault.rounds));
        rows.push(run(name, rounds, || {
            has_namespaces()?;
            (fault.available)()?;
            fault.run(seed, rounds)
        }));
    }
    if has_tenants {
        let plan = RigOptions { seed, rounds: wanted.rounds.unwrap_or(TENANTS_ROUNDS), documents };
        rows.push(run(TENANTS.to_owned(), plan.rounds, || tenants::run(plan)));
    }
    print_table(&rows);
    let failed = rows.iter().filter(|row| row.result.is_err()).count();
    if failed > 0 {
        eprintln!("{failed} of {} failed; seed {}", rows.len(), wanted.seed);
        std::process::exit(1);
    }
}

fn has_namespaces() -> Result<(), String> {
    let made = Namespaces::new(1).map(drop);
    made.map_err(|reason| format!("no network namespaces can be made here: {reason}"))
}

fn run(name: String, rounds: u64, all_rounds: impl FnOnce() -> Result<Report, String>) -> Row {
    let start = Instant::now();
    let result = catch_unwind(AssertUnwindSafe(all_rounds));
    let result = result.unwrap_or_else(|panic| Err(text_of(panic.as_ref())));
    let row = Row { name, rounds, took: start.elapsed(), result };
    println!("{}", line(&row));
    match &row.result {
        Ok(report) => {
            if report.follower_reads > 0 {
                println!("    followers answered {} reads or more", report.follower_reads);
            }
            report.notes.iter().for_each(|note| println!("    {note}"));
            report.errors.iter().for_each(|error| println!("    answered: {error}"));
            if let Some(longest) = longest(&report.gaps) {
                println!("    longest write gaps, ms: {longest}");
            }
        }
        Err(why) => println!("--- {}: {why}", row.name),
    }
    row
}

/// Formats the 12 longest gaps, if there are more than four.
fn longest(gaps: &[Duration]) -> Option<String> {
    let mut sorted: Vec<u128> = gaps.iter().map(Duration::as_millis).collect();
    sorted.sort_unstable_by(|a, b| b.cmp(a));
    let shown: Vec<String> = sorted.iter().take(12).map(ToString::to_string).collect();
    (sorted.len() > 4).then(|| shown.join(" "))
}

fn text_of(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}

fn line(row: &Row) -> String {
    let Row { name, rounds, took, result } = row;
    let start = format!("{name:<34} {rounds:>6} {:>7}", took.as_secs());
    let Ok(report) = result else { return format!("{start}  FAILED") };
    let Report { operations, failed, unknown, gaps, .. } = report;
    let ms = |gap: Duration| format!("{:.0}", gap.as_secs_f64() * 1000.0);
    let gaps = distribution(gaps).map_or_else(|| ["-"; 3].map(str::to_owned), |all| all.map(ms));
    let [p50, p99, max] = gaps;
    format!("{start} {operations:>10} {failed:>7} {unknown:>8} {p50:>7} {p99:>7} {max:>7}  sound")
}

fn print_table(rows: &[Row]) {
    println!(
        "\n{:<34} {:>6} {:>7} {:>10} {:>7} {:>8} {:>7} {:>7} {:>7}  verdict",
        "fault", "rounds", "s", "operations", "failed", "unknown", "p50", "p99", "max"
    );
    println!("{:<78} write gap, ms", "");
    rows.iter().for_each(|row| println!("{}", line(row)));
}
