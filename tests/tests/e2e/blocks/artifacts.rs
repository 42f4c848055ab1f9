//! Power loss while artifacts are being sealed, on a standalone node and on all three nodes of a
//! cluster at once.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::artifacts::Sealer;
use cairn_tests::cluster::Cluster;
use cairn_tests::mount::Mounted;
use cairn_tests::node::NodeOptions;
use cairn_tests::process::eventually;
use cairn_tests::rng::{Rng, seeds};

use super::{Disk, check};

const IMAGES: usize = 4;

/// Returns a cluster of the nodes in `plan`, with their directories on `disk`.
fn on(disk: &Path, plan: &[NodeOptions]) -> Cluster {
    let moved = plan
        .iter()
        .enumerate()
        .map(|(at, node)| node.clone().in_dir(&disk.join(format!("node-{at}"))));
    Cluster::of(moved.collect())
}

fn lose_power(seed: u64, count: usize) {
    let disk = Disk::make().expect("a disk");
    let cluster = Cluster::plan(disk.ext4.at());
    let plan = match count {
        1 => vec![NodeOptions::new(disk.ext4.at()).set("memory", "256mb")],
        _ => (0..count).map(|at| cluster.options(at)).collect(),
    };
    let (mut rng, sealer, goes_on) = (Rng::new(seed), Sealer::default(), AtomicBool::new(true));
    let live = on(disk.ext4.at(), &plan).started();
    let address = live.node(rng.below(count as u64) as usize).address();
    let images: Vec<_> = std::thread::scope(|scope| {
        scope.spawn(|| {
            let goes_on = || goes_on.load(Ordering::SeqCst);
            while goes_on() {
                sealer.run(address, goes_on);
            }
        });
        let image = |number| {
            let before = sealer.acknowledged();
            if !eventually(Duration::from_secs(30), || sealer.acknowledged() > before + 1) {
                goes_on.store(false, Ordering::SeqCst);
                panic!("no artifact was sealed");
            }
            std::thread::sleep(Duration::from_micros(rng.below(20_000)));
            (sealer.acknowledged(), disk.copy(&format!("image-{number}")), sealer.acknowledged())
        };
        let images = (0..IMAGES).map(image).collect();
        goes_on.store(false, Ordering::SeqCst);
        images
    });
    drop(live);
    for (least, file, most) in images {
        assert!(least > 0, "nothing was sealed");
        let image =
            Mounted::file(&file.expect("a copy"), &disk.xfs.at().join("look")).expect("it mounts");
        for at in 0..count {
            check(&image.at().join(format!("node-{at}")), &[0, 1]).expect("it is sound");
        }
        // Any majority must suffice, because the third node's disk may not survive.
        let (mut cluster, first) = (on(image.at(), &plan), rng.below(count as u64) as usize);
        cluster.up_all((0..count / 2 + 1).map(|at| (first + at) % count));
        Sealer::assert_holds(cluster.node(first).address(), least, most);
    }
}

// Promise: reference/artifacts.md#guarantees
#[needs(mount, ext4, xfs)]
#[test]
fn a_loss_of_power_leaves_no_key_without_its_artifact() {
    for seed in seeds(1) {
        lose_power(seed, 1);
        lose_power(seed, 3);
    }
}
