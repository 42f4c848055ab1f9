//! Diagnostic commands: LATENCY, MEMORY, MODULE and LOLWUT.

use std::collections::VecDeque;
use std::fmt::Write;

use cairn_host::metrics::{COMMAND_BUCKETS, CommandTotals, command_bucket_end};
use cairn_host::units::human_bytes;
use cairn_host::{clock, entropy};
use cairn_protocol::WireError;
use cairn_protocol::command::{Spec, TABLE};
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};

use super::{Context, lossy};
use crate::http::problems;
use crate::stats::info::{MODULES, REDIS_VERSION, Snapshot};
use crate::stats::latency::{Event, Sample};

/// The maximum number of samples and bar width in LATENCY GRAPH.
const GRAPH_LINES: usize = 40;
const GRAPH_WIDTH: u64 = 50;

fn number(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

/// LATENCY LATEST
pub(super) fn latest(cx: &Context<'_>, w: &mut Writer<'_>) {
    let events = cx.shared.latency.all();
    let latest =
        events.iter().filter_map(|(event, series)| Some((event, series, series.samples.back()?)));
    w.array(events.len());
    for (event, series, last) in latest {
        w.array(4);
        w.bulk(event.name().as_bytes());
        w.int(number(last.at_seconds));
        w.int(number(last.took_ms));
        w.int(number(series.longest_ms));
    }
}

fn samples(cx: &Context<'_>, event: &[u8]) -> VecDeque<Sample> {
    let series = Event::named(event).and_then(|event| cx.shared.latency.of(event));
    series.map(|series| series.samples).unwrap_or_default()
}

/// LATENCY HISTORY event
pub(super) fn history(cx: &Context<'_>, argv: Argv<'_>, w: &mut Writer<'_>) {
    let samples = samples(cx, &argv[2]);
    w.array(samples.len());
    for Sample { at_seconds, took_ms } in samples {
        w.array(2);
        w.int(number(at_seconds));
        w.int(number(took_ms));
    }
}

/// LATENCY GRAPH event
pub(super) fn graph(cx: &Context<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Result<(), WireError> {
    let samples = samples(cx, &argv[2]);
    if samples.is_empty() {
        let text = format!("ERR No samples available for event '{}'", lossy(&argv[2]));
        return Err(WireError::Custom(text));
    }
    w.verbatim(b"txt", &render_graph(&samples, clock::wall_ms() / 1000));
    Ok(())
}

/// Renders one line per sample, newest last.
fn render_graph(samples: &VecDeque<Sample>, now_seconds: u64) -> String {
    let shown = samples.iter().skip(samples.len().saturating_sub(GRAPH_LINES));
    let longest = shown.clone().map(|sample| sample.took_ms).max().unwrap_or(0).max(1);
    let mut text = String::new();
    for Sample { at_seconds, took_ms } in shown {
        let ago = now_seconds.saturating_sub(*at_seconds);
        let bar = "#".repeat((took_ms * GRAPH_WIDTH).div_ceil(longest) as usize);
        let _ = writeln!(text, "{ago:>7} s ago {took_ms:>7} ms {bar}"); // Infallible for a String.
    }
    text
}

/// LATENCY RESET [event ...]
pub(super) fn reset(cx: &Context<'_>, argv: Argv<'_>, w: &mut Writer<'_>) {
    let monitor = &cx.shared.latency;
    let named = argv.iter().skip(2).filter_map(Event::named);
    let forgotten = match argv.len() {
        2 => monitor.reset_all(),
        _ => named.filter(|event| monitor.reset(*event)).count(),
    };
    w.int(forgotten as i64);
}

/// LATENCY DOCTOR
pub(super) fn latency_doctor(cx: &Context<'_>, w: &mut Writer<'_>) {
    let threshold_ms = cx.shared.config.get().latency_threshold_ms;
    let events = cx.shared.latency.all();
    let mut text = match (threshold_ms, events.is_empty()) {
        (0, true) => "Latency monitoring is off: enable it with CONFIG SET \
                      latency-monitor-threshold <milliseconds>.\n"
            .to_owned(),
        (_, true) => format!("Nothing has taken {threshold_ms} ms or more.\n"),
        _ => String::new(),
    };
    for (event, series) in events {
        let Some(last) = series.samples.back() else { continue };
        let ago = (clock::wall_ms() / 1000).saturating_sub(last.at_seconds);
        let _ = writeln!(
            text,
            "{}: {} ms at most, last {} ms {ago} s ago. {}",
            event.name(),
            series.longest_ms,
            last.took_ms,
            event.advice()
        );
    }
    w.verbatim(b"txt", &text);
}

/// LATENCY HISTOGRAM [command ...]
pub(super) fn histogram(cx: &Context<'_>, argv: Argv<'_>, w: &mut Writer<'_>) {
    let totals = cx.shared.metrics.totals();
    let is_requested = |spec: &Spec| {
        let container = spec.parent.map(|parent| parent.spec().name);
        let names = [Some(spec.name), container];
        let is_named = |name: &[u8]| {
            names.iter().flatten().any(|known| known.as_bytes().eq_ignore_ascii_case(name))
        };
        argv.len() == 2 || argv.iter().skip(2).any(is_named)
    };
    let rows = TABLE.iter().zip(&totals.commands);
    let rows: Vec<_> = rows.filter(|(spec, of)| of.calls > 0 && is_requested(spec)).collect();
    w.map(rows.len());
    for (spec, CommandTotals { calls, buckets, .. }) in rows {
        w.bulk(spec.name.as_bytes());
        w.map(2);
        w.bulk(b"calls");
        w.int(number(*calls));
        w.bulk(b"histogram_usec");
        let steps = cumulative(buckets);
        w.map(steps.len());
        for (upto_us, count) in steps {
            w.int(number(upto_us));
            w.int(number(count));
        }
    }
}

/// Returns (upper bound in microseconds, cumulative count) for each non-empty bucket.
fn cumulative(buckets: &[u64; COMMAND_BUCKETS]) -> Vec<(u64, u64)> {
    let mut seen = 0;
    let filled = buckets.iter().enumerate().filter(|(_, count)| **count > 0);
    let steps = filled.map(|(bucket, count)| {
        seen += count;
        // The last bucket is unbounded; extrapolate its bound.
        let end = command_bucket_end(bucket).unwrap_or(256 << (2 * bucket));
        (end.div_ceil(1000), seen)
    });
    steps.collect()
}

/// MEMORY STATS, using Redis's field names where they apply to a pool.
pub(super) fn memory_stats(s: &Snapshot, w: &mut Writer<'_>) {
    let keys = s.keyspace.iter().map(|db| db.keys).sum::<u64>() + s.databases.keys;
    let ratio = |part: u64, whole: u64| part as f64 / whole.max(1) as f64;
    let counts = [
        ("peak.allocated", s.used_memory_peak),
        ("total.allocated", s.used_memory),
        ("startup.allocated", 0),
        ("replication.backlog", 0),
        ("clients.slaves", 0),
        ("cluster.links", 0),
        ("aof.buffer", 0),
        ("keys.count", keys),
        ("keys.bytes-per-key", s.used_memory.checked_div(keys).unwrap_or(0)),
        ("dataset.bytes", s.used_memory),
        ("allocator.allocated", s.used_memory),
        ("allocator.active", s.pool_used_bytes),
        ("allocator.resident", s.pool_bytes),
        ("allocator-fragmentation.bytes", s.pool_used_bytes.saturating_sub(s.used_memory)),
        ("process.anonymous", s.anonymous_bytes),
        ("snapshots.bytes", s.snapshots_kept_bytes),
    ];
    let ratios = [
        ("dataset.percentage", 100.0),
        ("peak.percentage", 100.0 * ratio(s.used_memory, s.used_memory_peak)),
        ("allocator-fragmentation.ratio", ratio(s.pool_used_bytes, s.used_memory)),
        ("fragmentation", ratio(s.pool_used_bytes, s.used_memory)),
    ];
    w.map(counts.len() + ratios.len());
    for (name, value) in counts {
        w.bulk(name.as_bytes());
        w.int(number(value));
    }
    for (name, value) in ratios {
        w.bulk(name.as_bytes());
        w.double(value);
    }
}

/// MEMORY MALLOC-STATS
pub(super) fn malloc_stats(s: &Snapshot, w: &mut Writer<'_>) {
    let mut text = String::new();
    for (what, bytes) in [
        ("the pool's file", s.pool_bytes),
        ("slabs that hold blocks", s.pool_used_bytes),
        ("blocks of live data", s.used_memory),
        ("blocks retained only by snapshots", s.snapshots_kept_bytes),
        ("dead blocks that the next checkpoints free", s.dead_bytes),
        ("process memory outside the pool", s.anonymous_bytes),
    ] {
        let _ = writeln!(text, "{:>9}  {what}", human_bytes(bytes)); // Infallible for a String.
    }
    w.verbatim(b"txt", &text);
}

/// MEMORY DOCTOR
pub(super) fn memory_doctor(s: &Snapshot, w: &mut Writer<'_>) {
    let mut text = String::new();
    for problem in problems::of_memory(s) {
        let _ = writeln!(text, "{} {}", problem.what, problem.remedy); // Infallible for a String.
    }
    if text.is_empty() {
        let (used, limit) = (human_bytes(s.used_memory), human_bytes(s.maxmemory));
        text =
            format!("Nothing is wrong with the memory of this node: it uses {used} of {limit}.\n");
    }
    w.verbatim(b"txt", &text);
}

/// MODULE LIST, and the same list in HELLO
pub(super) fn modules(w: &mut Writer<'_>) {
    w.array(MODULES.len());
    for (name, version) in MODULES {
        w.map(4);
        w.bulk(b"name");
        w.bulk(name.as_bytes());
        w.bulk(b"ver");
        w.int(version);
        w.bulk(b"path");
        w.bulk(b"");
        w.bulk(b"args");
        w.array(0);
    }
}

/// MODULE LOAD, LOADEX, UNLOAD
pub(super) fn no_modules() -> WireError {
    WireError::Static("ERR Cairn loads no modules: scripts and functions extend it")
}

/// LOLWUT [VERSION version]: draws a random cairn and prints the version.
pub(super) fn lolwut(argv: Argv<'_>, w: &mut Writer<'_>) -> Result<(), WireError> {
    if let (Some(word), Some(number)) = (argv.get(1), argv.get(2))
        && word.eq_ignore_ascii_case(b"version")
        && parse_i64(number).is_none()
    {
        return Err(WireError::NotInteger);
    }
    let version = env!("CARGO_PKG_VERSION");
    let text = format!(
        "{}\nRedis ver. {REDIS_VERSION}, as Cairn {version} speaks it\n",
        cairn(entropy::random_u64())
    );
    w.verbatim(b"txt", &text);
    Ok(())
}

/// Draws an ASCII-art cairn determined by `seed`.
fn cairn(seed: u64) -> String {
    let stones = 5 + seed % 4;
    let (mut text, mut width) = (String::new(), 3 + (seed >> 8 & 1) as usize);
    // The widest stone reaches 20 columns to the left, and the middle drifts by 7 at most.
    let mut middle = 27;
    for stone in 0..stones {
        let draw = (seed >> (10 + 6 * stone)) as usize;
        let left = middle - width / 2 - 1;
        let face = ["_", ".", "_", "'"][draw & 3];
        let _ = writeln!(text, "{:left$}({})", "", face.repeat(width)); // Infallible for a String.
        width += 2 + (draw >> 2 & 3);
        middle = middle + (draw >> 4 & 1) - (draw >> 5 & 1);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_widest_cairn_that_leans_left_fits_the_page() {
        let seed = (0..8).fold(0x103, |seed, stone| seed | 0b10_1100 << (10 + 6 * stone));
        assert!(cairn(seed).ends_with(&format!("\n({})\n", "_".repeat(39))));
    }

    #[test]
    fn counts_add_up_bucket_by_bucket() {
        let mut buckets = [0; COMMAND_BUCKETS];
        (buckets[0], buckets[2], buckets[COMMAND_BUCKETS - 1]) = (7, 2, 1);
        assert_eq!(cumulative(&buckets), [(1, 7), (5, 9), (4_294_968, 10)]);
        let ends: Vec<u64> = cumulative(&[1; COMMAND_BUCKETS]).iter().map(|step| step.0).collect();
        assert!(ends.windows(2).all(|pair| pair[0] < pair[1]), "{ends:?}");
    }

    #[test]
    fn a_graph_shows_the_newest_and_how_long_ago() {
        let samples = (0..50).map(|at_seconds| Sample { at_seconds, took_ms: at_seconds + 1 });
        let text = render_graph(&samples.collect(), 60);
        assert_eq!(text.lines().count(), GRAPH_LINES);
        let last = text.lines().last().expect("it has lines");
        assert!(last.contains(" 11 s ago") && last.ends_with(&"#".repeat(50)), "{last}");
        assert_eq!(
            render_graph(&VecDeque::from([Sample { at_seconds: 9, took_ms: 0 }]), 3)
                .lines()
                .count(),
            1
        );
    }

    #[test]
    fn every_cairn_stands() {
        for seed in [0, 1, u64::MAX, 0x1234_5678_9abc_def0] {
            let text = cairn(seed);
            let widths: Vec<usize> = text.lines().map(|line| line.trim().len()).collect();
            assert!(widths.len() >= 5 && widths.windows(2).all(|pair| pair[0] < pair[1]), "{text}");
        }
    }
}
