//! The data sets and rows of the table.

use std::fs::File;
use std::io::{Result, Write};
use std::ops::Range;
use std::process::Command;
use std::time::Instant;

use cairn_tests::resp::Reply;
use cairn_tests::rng::Rng;
use cairn_tests::scratch::{Medium, Scratch};

use crate::data::{self, LOADERS, is_value, scatter, value};
use crate::fail;
use crate::measure::{Bench, HEADER, Outcome, Workload};
use crate::options::{MB, Options};
use crate::replies::{NIL, Request, bulk, ok, request};
use crate::servers::{self, Node};

const SMALL_BYTES: usize = 1000;
const LARGE_BYTES: usize = 4 << 20;
const LIST_MESSAGES: u32 = 50;
const KEYS_PER_PIPELINE: u64 = 500;
/// This many lists grow side by side, like concurrent conversations, so none is contiguous.
const LISTS_PER_PIPELINE: u64 = 100;
const HOT_KEYS_PERCENT: u64 = 5;
const HOT_REQUESTS_PERCENT: u64 = 95;
/// Per hot key. Then all but 0.2 % of them have been read four times.
const WARM_UP_READS: u64 = 13;
const RATIO_ROUNDS: usize = 5;

fn small_key(id: u64) -> String {
    format!("small:{id}")
}

fn set_request(key: &str, version: u32, len_bytes: usize) -> Request {
    request(&[b"SET", key.as_bytes(), &value(key, version, len_bytes)])
}

fn check_string(key: &str, version: u32, len_bytes: usize, reply: Reply) -> Result<bool> {
    match reply {
        NIL => Ok(false),
        Reply::Bulk(_, Some(bytes))
            if bytes.len() == len_bytes && is_value(key, version, &bytes) =>
        {
            Ok(true)
        }
        reply => fail(format!("GET {key} returned {reply:?}, not version {version}")),
    }
}

#[derive(Clone, Copy, Default)]
struct KeyState {
    version: u32,
    /// One request per key at a time leaves only one right reply.
    is_in_flight: bool,
    is_evicted: bool,
}

/// GET and SET of existing 1 KB values.
struct Strings {
    first_id: u64,
    keys: Vec<KeyState>,
    random: Rng,
    is_cache: bool,
    is_skewed: bool,
    set_percent: u64,
}

impl Strings {
    fn mix(&mut self, is_skewed: bool, set_percent: u64) -> &mut Strings {
        (self.is_skewed, self.set_percent) = (is_skewed, set_percent);
        self
    }

    fn draw(&mut self) -> Option<usize> {
        let count = self.keys.len() as u64;
        let hot = count * HOT_KEYS_PERCENT / 100;
        let ranks = match self.is_skewed {
            false => 0..count,
            true if self.random.below(100) < HOT_REQUESTS_PERCENT => 0..hot,
            true => hot..count,
        };
        let draw = |_| scatter(ranks.start + self.random.below(ranks.end - ranks.start), count);
        let mut draws = (0..1000).map(draw).map(|index| index as usize);
        draws.find(|&index| !self.keys[index].is_in_flight && !self.keys[index].is_evicted)
    }
}

impl Workload for Strings {
    /// The key's index, and whether the command is SET.
    type Sent = (usize, bool);

    fn next(&mut self) -> Option<(Request, Self::Sent)> {
        let index = self.draw()?;
        let (key, state) = (small_key(self.first_id + index as u64), &mut self.keys[index]);
        state.is_in_flight = true;
        if self.random.below(100) >= self.set_percent {
            return Some((request(&[b"GET", key.as_bytes()]), (index, false)));
        }
        let value = value(&key, state.version + 1, SMALL_BYTES);
        // In a cache, XX keeps an overwrite from becoming an insertion.
        let words: [&[u8]; 4] = [b"SET", key.as_bytes(), &value, b"XX"];
        Some((request(&words[..3 + usize::from(self.is_cache)]), (index, true)))
    }

    fn check(&mut self, (index, is_set): Self::Sent, reply: Option<Reply>) -> Result<bool> {
        let (key, state) = (small_key(self.first_id + index as u64), &mut self.keys[index]);
        state.is_in_flight = false;
        match reply {
            None => {}
            Some(NIL) => state.is_evicted = true,
            Some(reply) if !is_set => return check_string(&key, state.version, SMALL_BYTES, reply),
            Some(reply) if reply == ok() => state.version += 1,
            Some(reply) => return fail(format!("SET {key} returned {reply:?}")),
        }
        Ok(!state.is_evicted)
    }
}

/// SET of 1 KB values under new keys, counting up from this ID.
struct NewKeys(u64);

impl Workload for NewKeys {
    type Sent = ();

    fn next(&mut self) -> Option<(Request, ())> {
        self.0 += 1;
        Some((set_request(&small_key(self.0), 0, SMALL_BYTES), ()))
    }

    fn check(&mut self, (): (), reply: Option<Reply>) -> Result<bool> {
        match reply {
            Some(reply) if reply != ok() => fail(format!("SET returned {reply:?}")),
            _ => Ok(true),
        }
    }
}

/// Reads lists at most once each, or large values in a cycle that is longer than the page cache.
struct ColdReads {
    is_list: bool,
    ranks: Range<u64>,
    count: u64,
}

impl Workload for ColdReads {
    type Sent = String;

    fn next(&mut self) -> Option<(Request, String)> {
        let rank = self.ranks.next()?;
        Some(if self.is_list {
            let key = format!("list:{}", scatter(rank, self.count));
            (request(&[b"LRANGE", key.as_bytes(), b"0", b"-1"]), key)
        } else {
            // Oldest first: these reads push the newest out of the page cache before their turn.
            let key = format!("large:{}", rank % self.count);
            (request(&[b"GET", key.as_bytes()]), key)
        })
    }

    fn check(&mut self, key: String, reply: Option<Reply>) -> Result<bool> {
        // A list that was evicted while it grew has only its last messages.
        let is_suffix = |items: &[Reply]| {
            let mut pairs = items.iter().rev().zip((0..LIST_MESSAGES).rev());
            items.len() <= LIST_MESSAGES as usize
                && pairs.all(|(item, at)| *item == bulk(value(&key, at, SMALL_BYTES)))
        };
        match reply {
            None => Ok(false),
            Some(reply) if !self.is_list => check_string(&key, 0, LARGE_BYTES, reply),
            Some(Reply::List(_, Some(items))) if is_suffix(&items) => {
                Ok(items.len() == LIST_MESSAGES as usize)
            }
            Some(reply) => fail(format!("LRANGE {key} returned {reply:?}")),
        }
    }
}

/// Loads data, and reports to standard error so as not to break up the table.
fn load(
    bench: &Bench<'_>,
    what: &str,
    loaders: usize,
    jobs: u64,
    pipelines: impl Fn(u64) -> Vec<Vec<Request>> + Sync,
) -> Result<()> {
    let start = Instant::now();
    data::load(&bench.nodes[0], bench.is_cache, loaders, jobs, pipelines)?;
    let suffix = if bench.settle()? { "" } else { ", but the disk is still busy" };
    eprintln!("loaded {what} in {:.0} s{suffix}", start.elapsed().as_secs_f64());
    Ok(())
}

/// Writes the 1 KB values, and turns a cache over.
fn load_strings(bench: &Bench<'_>) -> Result<Strings> {
    let options = bench.options;
    let rounds = if bench.is_cache { 1 + options.turnovers } else { 1 };
    let jobs = rounds * options.data_bytes / SMALL_BYTES as u64 / KEYS_PER_PIPELINE;
    let written = jobs * KEYS_PER_PIPELINE;
    load(bench, &format!("{written} values of 1 KB"), LOADERS, jobs, |job| {
        let ids = job * KEYS_PER_PIPELINE..(job + 1) * KEYS_PER_PIPELINE;
        vec![ids.map(|id| set_request(&small_key(id), 0, SMALL_BYTES)).collect()]
    })?;
    // Most survivors are among the newest keys. Finding them all would take a scan of cold data.
    let count = match bench.is_cache.then(|| bench.nodes[0].call(&[b"DBSIZE"])).transpose()? {
        None => written,
        Some(reply) => match reply.int() {
            Some(keys @ 100..) => written.min(keys as u64),
            _ => return fail(format!("DBSIZE returned {reply:?}")),
        },
    };
    Ok(Strings {
        first_id: written - count,
        keys: vec![KeyState::default(); count as usize],
        random: data::random(options.seed, 0),
        is_cache: bench.is_cache,
        is_skewed: false,
        set_percent: 0,
    })
}

/// Compares with a second deployment that has ample RAM. They alternate, because a machine's speed
/// can drift by more than they differ.
fn skewed_rows(bench: &Bench<'_>, strings: &mut Strings) -> Result<()> {
    let Options { clients, warm_up, row_time, ram_bytes, data_bytes, .. } = *bench.options;
    let options =
        Options { ram_bytes: ram_bytes + 4 * data_bytes, turnovers: 0, ..bench.options.clone() };
    with_bench(&options, |ample| {
        let mut ample_strings = load_strings(ample)?;
        ample.nodes.iter().try_for_each(Node::cache_files)?;
        // The second mix starts with warm keys, but its writes move them.
        let mixes = [("GET", 0, warm_up), ("80/20 GET/SET", 20, warm_up / 2)];
        for (name, set_percent, warm_up) in mixes {
            let run = |bench: &Bench<'_>, strings: &mut Strings, time| {
                let outcome = bench.drive(strings.mix(true, set_percent), clients, time)?;
                // Otherwise the other deployment would compete with this one's checkpoint.
                bench.settle()?;
                Result::Ok(outcome.ops_per_second())
            };
            run(ample, &mut ample_strings, warm_up.min(row_time / 2))?;
            // Until hot keys have moved together, the row would measure their moves.
            let requests = WARM_UP_READS * strings.keys.len() as u64 * HOT_KEYS_PERCENT / 100;
            let repeats = set_percent == 0 && options.kvrocks.is_none() && !warm_up.is_zero();
            let mut sent = 0.0;
            loop {
                sent += run(bench, strings, warm_up)? * warm_up.as_secs_f64();
                if !repeats || sent >= requests as f64 {
                    break;
                }
            }
            let (mut ratios, read_before) =
                ([0.0; RATIO_ROUNDS], ample.nodes[0].usage()?.read_bytes);
            for ratio in &mut ratios {
                let ample_rate = run(ample, &mut ample_strings, row_time / 4)?;
                *ratio = run(bench, strings, row_time / 4)? / ample_rate;
            }
            let read_mb = (ample.nodes[0].usage()?.read_bytes - read_before) / MB;
            ratios.sort_unstable_by(f64::total_cmp);
            let ([min, .., max], median) = (ratios, ratios[RATIO_ROUNDS / 2]);
            bench.row(&format!("skewed {name}"), strings, clients, |_| {
                let ratio = format!("**{median:.2}** ({min:.2} to {max:.2})");
                Some(format!("limited / ample = {ratio}; ample read {read_mb} MB"))
            })?;
        }
        Ok(())
    })
}

/// Measures sequential reads with O_DIRECT, in requests as large as a large value.
fn disk_mb_per_second(blocks: u64) -> Result<f64> {
    let scratch = Scratch::new(Medium::File);
    let path = scratch.path().join("bandwidth");
    let mut file = File::create(&path)?;
    for block in 0..blocks {
        file.write_all(&value("bandwidth", block as u32, LARGE_BYTES))?;
    }
    file.sync_all()?;
    let (input, start) = (format!("if={}", path.display()), Instant::now());
    let args = [&input, "of=/dev/null", "bs=4M", "iflag=direct", "status=none"];
    if !Command::new("dd").args(args).status()?.success() {
        return fail("dd cannot read with O_DIRECT");
    }
    let seconds = start.elapsed().as_secs_f64();
    Ok(blocks as f64 * LARGE_BYTES as f64 / 1e6 / seconds)
}

/// Lists and large values each get a third of the data size. Both are always loaded, because
/// loading or reading one kind pushes the other out of the page cache.
fn cold_rows(bench: &Bench<'_>, single_get: Option<Outcome>) -> Result<()> {
    let options = bench.options;
    let job_bytes = LISTS_PER_PIPELINE * u64::from(LIST_MESSAGES) * SMALL_BYTES as u64;
    let list_jobs = (options.data_bytes / 3).div_ceil(job_bytes);
    let lists = list_jobs * LISTS_PER_PIPELINE;
    let large = (options.data_bytes / 3).div_ceil(LARGE_BYTES as u64);
    let load_lists = || {
        load(bench, &format!("{lists} lists"), LOADERS, list_jobs, |job| {
            let push = |id, at| {
                let key = format!("list:{id}");
                request(&[b"RPUSH", key.as_bytes(), &value(&key, at, SMALL_BYTES)])
            };
            let ids = job * LISTS_PER_PIPELINE..(job + 1) * LISTS_PER_PIPELINE;
            (0..LIST_MESSAGES).map(|at| ids.clone().map(|id| push(id, at)).collect()).collect()
        })
    };
    let load_large = || {
        load(bench, &format!("{large} values of 4 MiB"), 1, large, |id| {
            vec![vec![set_request(&format!("large:{id}"), 0, LARGE_BYTES)]]
        })
    };
    if options.has("list") {
        load_lists()?;
        load_large()?;
        let mut reads = ColdReads { is_list: true, ranks: 0..lists / 10, count: lists };
        bench.row("LRANGE 50 × 1 KB", &mut reads, 1, |outcome| {
            Some(format!("p50 of {:.1} GETs", outcome.median_ms() / single_get?.median_ms()))
        })?;
        reads.ranks.end = lists;
        bench.row("LRANGE 50 × 1 KB", &mut reads, options.clients, |_| None)?;
    } else {
        load_large()?;
        load_lists()?;
    }
    if options.has("large") {
        let disk = disk_mb_per_second(large.min(64))?;
        let mut reads = ColdReads { is_list: false, ranks: 0..u64::MAX, count: large };
        for clients in [1, options.large_clients] {
            bench.row("GET 4 MiB", &mut reads, clients, |outcome| {
                let rate = outcome.ops_per_second() * LARGE_BYTES as f64 / 1e6;
                Some(format!("{rate:.0} MB/s, disk {disk:.0} MB/s"))
            })?;
        }
    }
    Ok(())
}

fn all_rows(bench: &Bench<'_>) -> Result<()> {
    let (options, clients) = (bench.options, bench.options.clients);
    let needs_strings = ["get", "set", "skew", "list"].iter().any(|name| options.has(name));
    let strings = (needs_strings || bench.is_cache).then(|| load_strings(bench)).transpose()?;
    println!("{HEADER}");
    let mut single_get = None;
    if let Some(mut strings) = strings {
        if options.has("get") {
            // Replace the pages that loading left in the page cache.
            bench.drive(&mut strings, clients, options.warm_up / 4)?;
            bench.row("GET 1 KB", &mut strings, clients, |_| None)?;
        }
        if options.has("get") || options.has("list") {
            single_get = Some(bench.row("GET 1 KB", &mut strings, 1, |_| None)?);
        }
        if options.has("set") {
            bench.row("SET 1 KB, old key", strings.mix(false, 100), clients, |_| None)?;
        }
        if options.has("skew") {
            skewed_rows(bench, &mut strings)?;
        }
        // Last, because it evicts the keys that the other rows use.
        if options.has("set") && bench.is_cache {
            let mut new_keys = NewKeys(strings.first_id + strings.keys.len() as u64);
            bench.row("SET 1 KB, new key", &mut new_keys, clients, |_| None)?;
        }
    }
    if options.has("list") || options.has("large") {
        cold_rows(bench, single_get)?;
    }
    println!();
    servers::print_disk_info(bench.nodes);
    Ok(())
}

fn with_bench(options: &Options, body: impl FnOnce(&Bench<'_>) -> Result<()>) -> Result<()> {
    let is_cache = options.is_full && options.kvrocks.is_none();
    // With free space, the limit is twice the strings, lists and large values together.
    let memory_bytes =
        if is_cache { options.data_bytes } else { (options.data_bytes * 10 / 3).max(64 * MB) };
    servers::with_nodes(options, memory_bytes, |nodes| {
        body(&Bench { options, nodes, is_cache, settled_bytes: 0.into() })
    })
}

pub fn run(options: &Options) -> Result<()> {
    with_bench(options, |bench| {
        println!(
            "### {}, {} node(s), {}: {} MB in {} MB of RAM, {}, seed {}\n",
            if options.kvrocks.is_some() { "Kvrocks" } else { "Cairn" },
            bench.nodes.len(),
            if bench.is_cache { "full cache" } else { "free space" },
            options.data_bytes / MB,
            options.ram_bytes / MB,
            if options.syncs { "sync per write" } else { "no sync per write" },
            options.seed
        );
        all_rows(bench)
    })
}
