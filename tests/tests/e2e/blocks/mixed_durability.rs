//! Power loss right after one acknowledged write, on a node that was killed earlier under any
//! `--durability`. Data that it recovered from the page cache must be on disk before it writes on
//! top of it, so the next start must find all of it.

use std::path::Path;

use cairn_needs::needs;
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::mount::Mounted;
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::rng::{Rng, seeds};

use super::{Disk, check, images};

const DURABILITIES: [&str; 2] = ["everysec", "always"];
/// Keys written in each run but the last: 3 MB.
const KEYS: usize = 3000;

fn fill(node: &Node, run: usize) {
    let (mut conn, value) = (node.connect(), "v".repeat(1000));
    (0..KEYS).for_each(|key| conn.queue(&["SET", &format!("run:{run}:{key}"), &value]));
    conn.settle(KEYS as u64);
}

/// Kills a node after each run, writes once in the last run, takes a crash image of the disk, and
/// starts from it.
fn run_standalone(disk: &Disk, rng: &mut Rng, number: u64) -> Result<(), String> {
    let name = format!("mix-{number}");
    let options = |at: &Path, durability| {
        let options = NodeOptions::new(&at.join(&name));
        options.set("durability", durability).set("memory", "256mb")
    };
    let runs: Vec<&str> = (0..2 + rng.below(2)).map(|_| *rng.pick(&DURABILITIES)).collect();
    let (last, filled) = runs.split_last().expect("two at least");
    for (run, durability) in filled.iter().enumerate() {
        let node = options(disk.ext4.at(), durability).start();
        fill(&node, run);
        node.kill9();
    }
    let node = options(disk.ext4.at(), last).start();
    let acknowledged = node.connect().call(&["SET", "last", "one"]).expect("a reply");
    assert!(!acknowledged.is_error(), "{acknowledged:?}");
    let image = disk.copy(&name)?;
    node.kill9();
    std::fs::remove_dir_all(disk.ext4.at().join(&name)).map_err(|e| e.to_string())?;
    let then = *rng.pick(&DURABILITIES);
    let judged =
        verify_image(disk, &image, *last == "always", KEYS * filled.len(), |at| options(at, then));
    std::fs::remove_file(&image).map_err(|e| e.to_string())?;
    judged.map_err(|why| format!("{runs:?}, then {then}: {why}"))
}

fn verify_image(
    disk: &Disk,
    image: &Path,
    has_last: bool,
    keys: usize,
    options: impl Fn(&Path) -> NodeOptions,
) -> Result<(), String> {
    let mounted = Mounted::file(image, &disk.xfs.at().join("look"))?;
    let options = options(mounted.at());
    check(options.dir(), &[0, 1])?;
    let node = options.try_start().map_err(|refusal| format!("refused: {}", refusal.text))?;
    let mut conn = node.connect();
    let mut ask = |request: &[&str]| conn.call(request).map_err(|e| e.to_string());
    let last = ask(&["EXISTS", "last"])?.int().unwrap_or(0);
    let there = ask(&["DBSIZE"])?.int().unwrap_or(0);
    node.stop();
    if has_last && last == 0 {
        return Err("the acknowledged write is gone".into());
    }
    match there - last == keys as i64 {
        true => Ok(()),
        false => Err(format!("{there} keys are there, of {keys} that it had been built on")),
    }
}

// Promise: reference/guarantees.md#durability
#[needs(mount, ext4, xfs)]
#[test]
fn a_power_cut_after_a_kill_loses_nothing_in_any_mix_of_durability() {
    let seed = seeds(1)[0];
    let disk = Disk::make().expect("a disk");
    let (mut rng, count) = (Rng::new(seed), images(4));
    let wrong = (0..count).filter_map(|number| run_standalone(&disk, &mut rng, number).err());
    let wrong: Vec<String> = wrong.inspect(|why| eprintln!("mixes of durability: {why}")).collect();
    eprintln!("mixes of durability: seed {seed}, {} of {count} images wrong", wrong.len());
    assert!(wrong.is_empty(), "{} of {count} images are wrong: {}", wrong.len(), wrong[0]);
}

/// The same for three members that lose power together.
// Promise: reference/guarantees.md#durability
#[needs(mount, ext4, xfs)]
#[test]
fn three_members_come_back_together_from_a_power_cut_after_a_kill() {
    let disk = Disk::make().expect("a disk");
    for number in 0..images(10).div_ceil(10) {
        let dir = disk.ext4.at().join(format!("cluster-{number}"));
        let mut cluster = Cluster::plan(&dir);
        cluster.set("durability", "everysec");
        let mut cluster = cluster.started();
        fill(cluster.node(cluster.leader()), 0);
        (0..3).for_each(|at| cluster.kill9(at));
        cluster.set("durability", "always");
        let mut cluster = cluster.started();
        call_ok(cluster.addresses()[0], &["SET", "last", "one"]);
        let image = disk.copy(&format!("cluster-{number}")).expect("a copy like the one before");
        (0..3).for_each(|at| cluster.kill9(at));

        let mounted = Mounted::file(&image, &disk.xfs.at().join("look")).expect("it is mounted");
        let at = |at: usize| {
            let dir = mounted.at().join(format!("cluster-{number}/node-{at}"));
            cluster.options(at).in_dir(&dir)
        };
        let left = Cluster::of((0..3).map(at).collect()).started();
        assert_eq!(call_ok(left.addresses()[1], &["GET", "last"]).text(), "one");
        let there = call_ok(left.addresses()[2], &["DBSIZE"]).int();
        assert_eq!(there, Some(KEYS as i64 + 1));
        drop((left, mounted));
        std::fs::remove_file(&image).expect("an image of ours");
        std::fs::remove_dir_all(&dir).expect("a directory of ours");
    }
}
