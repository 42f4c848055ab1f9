//! Simulates power loss with disk images of a node under write load.
//!
//! The node's directory is on an ext4 image, stored on an xfs with reflinks. A copy takes
//! milliseconds and captures the disk at one instant, without the kernel's unwritten pages. On each
//! image, ext4's journal is replayed and a node is started. It must have every write acknowledged
//! before the copy began, and none sent after it ended. `cairn check --deep` must pass before and
//! after.
//!
//! [`mixed_durability`] simulates a power loss after earlier process kills.
//!
//! `tests/rigs/blocks/run` takes 200 images; the default is a handful.

mod artifacts;
mod mixed_durability;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_needs::needs;
use cairn_tests::crash_writers::{PrefixState, Progress, WriteCounts, Writer};
use cairn_tests::mount::{self, Mounted};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::setting;
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;

/// Number of writers that run while images are taken.
const WRITERS: u64 = 4;
/// Number of images taken while the node runs, before it is killed.
const ROUND_IMAGES: u64 = 20;
/// Number of images taken while the node restarts.
const START_IMAGES: u64 = 3;

/// A node's disk, inside a file system with reflinks.
struct Disk {
    // Field order matters: the ext4 must be unmounted before the xfs that holds it.
    ext4: Mounted,
    xfs: Mounted,
}

/// A disk image, and each writer's progress when it was taken.
struct Image {
    file: PathBuf,
    moments: Vec<WriteCounts>,
    took: Duration,
}

impl Disk {
    fn make() -> Result<Disk, String> {
        let xfs = Mounted::create(Scratch::new(Medium::File), "xfs", 16 << 10)?;
        let file = xfs.at().join("disk");
        mount::make("ext4", 2 << 10, &file)?;
        let ext4 = Mounted::file(&file, &xfs.at().join("live"))?;
        Ok(Disk { ext4, xfs })
    }

    fn copy(&self, name: &str) -> Result<PathBuf, String> {
        let to = self.xfs.at().join(name);
        let from = self.xfs.at().join("disk").display().to_string();
        mount::run("cp", &["--reflink=always", &from], &to)?;
        Ok(to)
    }

    /// Captures the disk as a power loss would leave it now.
    fn image(&self, number: u64, writers: &[Arc<Progress>]) -> Image {
        let start = Instant::now();
        let before: Vec<WriteCounts> = writers.iter().map(|writer| writer.counts()).collect();
        let file = self.copy(&format!("image-{number}")).expect("xfs shares blocks");
        let after = writers.iter().map(|writer| writer.counts());
        let moments = before.iter().zip(after);
        let moments = moments.map(|(before, after)| WriteCounts {
            acknowledged: before.acknowledged,
            sent: after.sent,
        });
        Image { moments: moments.collect(), file, took: start.elapsed() }
    }
}

/// Statistics of a run.
#[derive(Debug, Default)]
struct Tally {
    images: u64,
    /// Total number of acknowledged writes.
    acknowledged: usize,
    /// Writes that had been acknowledged before an image, summed over the images.
    judged: usize,
    /// Duration of each copy.
    copies: cairn_load::Latencies,
    /// Images whose last log batch was torn, and repaired at startup.
    mended: u64,
    /// The failures, one per image.
    wrong: Vec<String>,
}

struct Rig {
    disk: Disk,
    rng: Rng,
    writers: Vec<Writer>,
    seed: u64,
    durability: &'static str,
    tally: Tally,
}

impl Rig {
    fn new(durability: &'static str, seed: u64) -> Rig {
        let disk = Disk::make().expect("a disk");
        let writers = (0..WRITERS).map(|id| Writer::new(id, seed)).collect();
        let tally = Tally::default();
        Rig { disk, rng: Rng::new(seed), writers, seed, durability, tally }
    }

    fn options(&self, disk: &Path) -> NodeOptions {
        let options = NodeOptions::new(&disk.join("node"));
        options.set("durability", self.durability).set("memory", "256mb")
    }

    fn progress(&self) -> Vec<Arc<Progress>> {
        self.writers.iter().map(Writer::progress).collect()
    }

    /// Takes images at random times under write load, kills the node, and takes a few more during
    /// its restart.
    fn round(&mut self, node: Node, count: u64) -> (Node, Vec<Image>) {
        let progress = self.progress();
        let first = self.tally.images;
        let (disk, rng, address) = (&self.disk, &mut self.rng, node.address());
        let mut images = std::thread::scope(|scope| {
            for writer in &mut self.writers {
                scope.spawn(move || writer.run(address));
            }
            let images = (0..count).map(|number| {
                std::thread::sleep(Duration::from_millis(5 + rng.below(120)));
                disk.image(first + number, &progress)
            });
            let images: Vec<Image> = images.collect();
            node.kill9();
            images
        });
        // Vary the checkpoint interval, so that images capture both checkpoints and long logs.
        let epoch_ms = *self.rng.pick(&["20", "200", "2000"]);
        let options = self.options(self.disk.ext4.at()).set("epoch-ms", epoch_ms);
        let (disk, rng) = (&self.disk, &mut self.rng);
        let node = std::thread::scope(|scope| {
            let starting = scope.spawn(|| options.start());
            for number in 0..START_IMAGES {
                std::thread::sleep(Duration::from_millis(rng.below(15)));
                images.push(disk.image(first + count + number, &progress));
            }
            starting.join().expect("the node starts again")
        });
        (node, images)
    }

    fn run(&mut self, images: u64) {
        let mut node = self.options(self.disk.ext4.at()).start();
        while self.tally.images < images {
            let count = ROUND_IMAGES.min(images - self.tally.images);
            let (next, images) = self.round(node, count);
            node = next;
            self.check_images(images);
            let moments = self.progress().into_iter().map(|writer| writer.counts().acknowledged);
            self.tally.acknowledged += moments.sum::<usize>();
            let mut conn = node.connect();
            self.writers.iter_mut().for_each(|writer| writer.check(&mut conn, self.seed));
        }
        node.stop();
    }

    fn check_images(&mut self, images: Vec<Image>) {
        let mut from: Vec<PrefixState> = self.writers.iter().map(Writer::settled).collect();
        for image in images {
            let number = self.tally.images;
            self.tally.images += 1;
            self.tally.judged += image.moments.iter().map(|m| m.acknowledged).sum::<usize>();
            self.tally.copies.record(image.took);
            if let Err(why) = self.check_image(&image, &mut from) {
                self.tally.wrong.push(format!("image {number}: {why}"));
            }
            std::fs::remove_file(&image.file).expect("an image of ours");
        }
    }

    /// Starts a node on an image, and checks its data against the writers' models.
    fn check_image(&mut self, image: &Image, from: &mut [PrefixState]) -> Result<(), String> {
        let disk = Mounted::file(&image.file, &self.disk.xfs.at().join("look"))?;
        let options = self.options(disk.at());
        self.tally.mended += u64::from(check(&disk.at().join("node"), &[0, 1])? == 1);
        let node = options.try_start().map_err(|refusal| format!("refused: {}", refusal.text))?;
        let mut conn = node.connect();
        let mut keys = 0;
        for ((writer, from), moment) in self.writers.iter().zip(from).zip(&image.moments) {
            keys += writer.check_image(&mut conn, from, *moment)?;
        }
        let there = conn.call(&["DBSIZE"]).map_err(|e| e.to_string())?;
        if there.int() != Some(keys as i64) {
            return Err(format!("DBSIZE says {there:?}, the writers have {keys} keys there"));
        }
        node.stop();
        check(&disk.at().join("node"), &[0]).map(drop)
    }
}

/// Runs `cairn check --deep` and returns its exit code, which must be in `allowed`.
fn check(dir: &Path, allowed: &[i32]) -> Result<i32, String> {
    let ran = tool::check_deep(dir);
    let allowed = ran.code.filter(|code| allowed.contains(code));
    allowed.ok_or_else(|| format!("cairn check: {:?}: {}", ran.code, ran.said()))
}

/// Returns the number of images: `CAIRN_BLOCK_IMAGES`, or `usual`.
fn images(usual: u64) -> u64 {
    setting("CAIRN_BLOCK_IMAGES").unwrap_or(usual)
}

/// Checks images of a node's ext4 taken under write load. `tests/rigs/blocks/run` takes 200 of
/// them.
// Promise: reference/guarantees.md#durability
#[needs(mount, ext4, xfs)]
#[test]
fn no_image_of_the_disk_lacks_what_was_acknowledged() {
    for seed in seeds(1) {
        let mut rig = Rig::new("always", seed);
        eprintln!("images of a disk: seed {seed} (CAIRN_SEED={seed} repeats it)");
        rig.run(images(6));
        let Tally { images, acknowledged, judged, mended, wrong, copies } = rig.tally;
        let copied = copies.percentile(50.0);
        eprintln!(
            "images of a disk: {images} images, each copied in {copied:.1?} (median), of \
             {acknowledged} acknowledged writes; {judged} acknowledged before an image, summed \
             over all; {mended} with a batch cut short; {} wrong",
            wrong.len()
        );
        assert!(judged > 0, "nothing was acknowledged before any image");
        assert!(wrong.is_empty(), "{} of {images} images are wrong: {}", wrong.len(), wrong[0]);
    }
}

/// Negative control: images of a node that acknowledges from the page cache do lack writes. The
/// node still starts on them.
// Promise: reference/guarantees.md#durability
#[needs(mount, ext4, xfs)]
#[test]
fn images_of_a_node_that_syncs_each_second_lack_writes() {
    let seed = seeds(1)[0];
    let mut rig = Rig::new("everysec", seed);
    eprintln!("images of a disk, everysec: seed {seed} (CAIRN_SEED={seed} repeats it)");
    rig.run(images(3));
    let Tally { images, wrong, .. } = rig.tally;
    eprintln!("images of a disk, everysec: {} of {images} lack acknowledged writes", wrong.len());
    assert!(!wrong.is_empty(), "nothing is missing in {images} images");
    let others: Vec<&String> = wrong.iter().filter(|why| !why.contains("no prefix")).collect();
    assert!(others.is_empty(), "{others:?}");
}
