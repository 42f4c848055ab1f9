//! Crash tests: at every point of short histories, and at sampled points of large ones.
//!
//! A history runs once on a medium that records stores, flushes and fences. The trace yields the
//! possible crash images at each flush and fence. Each must open at the last checkpoint or the one
//! in progress, pass a deep check, and accept further writes. With any one call site's flushes or
//! fences removed, some image must fail.
//!
//! `CAIRN_SEEDS=N` checks N times as many images, and N large histories.

mod checker;
mod content;
mod large_histories;
mod recorded_pool;
mod scenarios;

use cairn_store::media::{Granularity, Persist, SkippedSite};
use checker::{CheckedImages, CrashChecker, Effort, Outcome};
use recorded_pool::Scenario;
use std::collections::{BTreeMap, HashSet};
use std::path::Path;

/// Multiplier for the number of images.
fn times() -> u64 {
    std::env::var("CAIRN_SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(1).max(1)
}

/// Chooses how many images to check. Long scenarios are sampled.
fn effort(story: &Scenario) -> Effort {
    let times = times();
    let many = if story.trace.events.len() > 600 { 30 } else { 1 };
    Effort {
        few: if times > 1 { 10 } else { 6 },
        each: 6 * times as usize,
        random: 2 * times,
        stride: (many / times).max(1),
    }
}

/// Checks the crash images at each flush and fence of short histories that cover all pool
/// operations.
// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn every_crash_on_pages_leaves_one_epoch_or_the_other_and_each_fence_is_needed() {
    every_crash(Granularity::Page);
}

// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn every_crash_on_lines_leaves_one_epoch_or_the_other_and_each_flush_and_fence_is_needed() {
    every_crash(Granularity::CacheLine);
}

/// Crash points sampled per large history.
const SAMPLED_POINTS: u64 = 60;

// Promise: reference/guarantees.md#durability
#[test]
#[ignore = "slow"]
fn crashes_drawn_from_large_histories_leave_one_epoch_or_the_other() {
    let (mut moments, mut images) = (0, 0);
    for seed in cairn_protocol::seeds::seeds(1) {
        let story = large_histories::history(seed);
        for granularity in [Granularity::Page, Granularity::CacheLine] {
            let stride = (story.trace.events.len() as u64 / SAMPLED_POINTS).max(1);
            let effort = Effort { few: 3, each: 1, random: 4, stride };
            let seen = &mut CheckedImages::new();
            let found = CrashChecker::new(&story, granularity, None, effort).run(seen);
            let wrong = &found.wrong;
            assert!(wrong.is_empty(), "seed {seed}, {granularity:?}: {}", wrong[0]);
            moments += found.points;
            images += found.images;
        }
    }
    println!("{} large histories: {moments} persist points, {images} images drawn", times());
    assert!(images > 100 * times(), "{images} images");
}

/// Checks all scenarios unmodified, then with each flush or fence call site removed.
fn every_crash(granularity: Granularity) {
    let stories = scenarios::all();
    let mut seen: Vec<CheckedImages> = Vec::new();
    for story in &stories {
        let mut good = CheckedImages::new();
        let Outcome { points, images, wrong } =
            CrashChecker::new(story, granularity, None, effort(story)).run(&mut good);
        println!("{granularity:?}, {}: {points} persist points, {images} images", story.name);
        assert!(wrong.is_empty(), "{} of {images}: {}", wrong.len(), wrong[0]);
        seen.push(good);
    }
    let met = sites(&stories);
    assert_eq!(uncovered_sites(&met), Vec::<String>::new(), "nothing here makes these persist");
    let (mut missed, mut known) = (Vec::new(), Vec::new());
    for (name, lost) in met {
        if granularity == Granularity::Page && lost.0 == Persist::Flush {
            // At page granularity a fence also persists unflushed data.
            continue;
        }
        let listed = NOT_NEEDED.iter().any(|(not_needed, _)| *not_needed == name);
        if listed && times() == 1 {
            continue;
        }
        // A few images expose most failures, so check all scenarios quickly before any in full.
        let glance = |story: &Scenario| Effort { few: 0, each: 1, random: 0, ..effort(story) };
        let caught = [glance, effort].into_iter().find_map(|effort| {
            let mut having =
                stories.iter().zip(&seen).filter(|it| it.0.trace.sites().contains(&lost));
            having.find_map(|(story, good)| {
                let judge = CrashChecker::new(story, granularity, Some(lost), effort(story));
                judge.run(&mut good.clone()).wrong.into_iter().next()
            })
        });
        println!("{granularity:?}, without {name}: {}", caught.as_deref().unwrap_or("not missed"));
        match (caught, listed) {
            (None, false) => missed.push(name),
            (Some(why), true) => known.push((name, why)),
            _ => {}
        }
    }
    assert!(missed.is_empty(), "nothing misses these: {missed:#?}");
}

/// Call sites whose removal no crash exposes, with the reason for keeping each.
const NOT_NEEDED: [(&str, &str); 4] = [
    (
        "Flush at alloc/wipe.rs `mem.flush(at, len);` #1",
        "recovery reads no free space; but erased bytes would survive a power loss",
    ),
    (
        "Fence at pool/checkpoint.rs `self.write_superblock()?;` #2",
        "the fence of the next commit comes before a superblock is written over; but until then \
         damage to the first copy would lead back to a ceiling that is in use already",
    ),
    (
        "Flush at pool/mod.rs `first.put(mem, 0)?;` #1",
        "the first open writes over it; but until then damage to the other copy would cost the pool",
    ),
    (
        "Flush at pool/mod.rs `Superblock { sequence: 2, ..first }.put(mem, 1)?;` #1",
        "likewise: the other copy says the same",
    ),
];

/// The call sites of all scenarios, named by kind, file and source text.
fn sites(stories: &[Scenario]) -> BTreeMap<String, SkippedSite> {
    let all = stories.iter().flat_map(|story| story.trace.sites());
    all.map(|lost| (name_of(lost), lost)).collect()
}

fn name_of((kind, site): SkippedSite) -> String {
    let source = source(Path::new(site.file()));
    let lines = source.lines().take(site.line() as usize).map(str::trim);
    let line = lines.clone().last().unwrap_or_default();
    let file = site.file().rsplit("src/").next().unwrap_or_default();
    // Identify the call site by its index among identical source lines, which changes less often
    // than its line number.
    let same = lines.filter(|other| *other == line).count();
    format!("{kind:?} at {file} `{line}` #{same}")
}

fn source(file: &Path) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    std::fs::read_to_string(root.join(file)).expect("the sources that were compiled")
}

/// Returns the flush and fence call sites that no scenario reaches.
fn uncovered_sites(met: &BTreeMap<String, SkippedSite>) -> Vec<String> {
    let at = |lost: &SkippedSite| format!("{}:{}", lost.1.file(), lost.1.line());
    let met: HashSet<String> = met.values().map(at).collect();
    let mut asking = Vec::new();
    for room in ["alloc", "pool", "keyspace", "."] {
        let folder = Path::new("node/store/src").join(room);
        let there = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(&folder);
        for entry in std::fs::read_dir(there).expect("a folder of sources") {
            let file = folder.join(entry.expect("an entry").file_name());
            // Flushes and fences in these files are recorded under their caller's location.
            if file.ends_with("persist.rs") || file.ends_with("superblock.rs") {
                continue;
            }
            if file.extension().is_some_and(|extension| extension == "rs") {
                asking.extend(persist_call_lines(&file));
            }
        }
    }
    asking.retain(|line| !met.contains(line));
    asking
}

fn persist_call_lines(file: &Path) -> Vec<String> {
    const PERSIST_CALLS: [&str; 5] =
        ["mem.flush(", "mem.fence()", ".write_superblock()", ".put(mem, ", "Superblock::keep("];
    let source = source(file);
    let lines = (1..).zip(source.lines());
    let asking = lines.filter(|(_, line)| PERSIST_CALLS.iter().any(|asking| line.contains(asking)));
    let name = file.display().to_string().replace("/./", "/");
    asking.map(|(number, _)| format!("{name}:{number}")).collect()
}
