//! A full or failing disk on one of three nodes. Each node has its own ext4 file system.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::{DEFAULTS, Fault};
use crate::fault_injection::scenario::Scenario;
use crate::resp::Conn;
use crate::scratch::Medium;
use crate::{external_programs, process};

pub(super) static FAULTS: &[Fault] = &[
    Fault { name: "follower's is full", round: |s, _| full(s, false), ..DISKS },
    Fault { name: "leader's is full", round: |s, _| full(s, true), ..DISKS },
    Fault { name: "follower's fails", round: |s, _| fails(s, false), ..DISKS },
    Fault { name: "leader's fails", round: |s, _| fails(s, true), ..DISKS },
];

const DISKS: Fault =
    Fault { family: "disks", medium: Medium::File, disk_mib: Some(700), available, ..DEFAULTS };

fn available() -> Result<(), String> {
    let found = external_programs::find("strace", "apt-get install strace");
    found.map(drop).ok_or_else(|| "strace is missing: apt-get install strace".to_owned())
}

/// Fills a node's disk under load, then frees the space and restarts the node.
fn full(scene: &mut Scenario, leader: bool) {
    let at = if leader { scene.leader() } else { scene.follower() };
    let other = scene.up().into_iter().find(|other| *other != at).expect("there are three");
    let ballast = scene.cluster.options(at).dir().join("ballast");
    scene.measured(|scene| {
        fill_disk(&ballast);
        // Use up the log's preallocated segments.
        let address = scene.address(other);
        fill(address, 64, Duration::from_secs(20));
        scene.pause_for(1000..2000);
    });
    let told = scene.cluster.node(at).log();
    let told = told.lines().rev().find(|line| line.contains("No space") || line.contains("ENOSPC"));
    scene.note(format!("node {at} says: {}", told.unwrap_or("nothing of it")));
    std::fs::remove_file(&ballast).expect("it was written");
    restart(scene, at);
}

/// Makes all disk writes and syncs of one node fail for a while.
fn fails(scene: &mut Scenario, leader: bool) {
    let at = if leader { scene.leader() } else { scene.follower() };
    scene.measured(|scene| {
        let mut tracer = inject(scene.cluster.node(at).pid());
        scene.pause_for(3000..4000);
        process::terminate(tracer.id());
        assert!(process::wait(&mut tracer, Duration::from_secs(10)).is_some(), "strace stays");
        scene.pause_for(500..1000);
    });
    let told = scene.cluster.node(at).log();
    let told = told.lines().rev().find(|line| line.contains("os error 5"));
    scene.note(format!("node {at} says: {}", told.unwrap_or("nothing of it")));
    restart(scene, at);
}

pub(super) fn restart(scene: &mut Scenario, at: usize) {
    // The node may already have exited.
    scene.cluster.kill9(at);
    scene.cluster.up(at);
    scene.steady();
    scene.pause_for(200..500);
}

/// Attaches strace to fail disk system calls with EIO.
fn inject(pid: u32) -> Child {
    let calls = "pwrite64,pwritev,fsync,fdatasync,msync,sync_file_range,fallocate";
    let strace =
        external_programs::find("strace", "apt-get install strace").expect("looked for before");
    Command::new(strace)
        .args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={calls}")])
        .args(["-e", &format!("inject={calls}:error=EIO"), "-p", &pid.to_string()])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("strace can be run")
}

/// Allocates all free space.
pub(super) fn fill_disk(ballast: &Path) {
    let file = File::create(ballast).expect("a file can be made yet");
    let mut len = 0;
    let mut piece = 64 << 20;
    while piece >= 4096 {
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), len, piece) {
            Ok(()) => len += piece,
            Err(Errno::NOSPC) => piece /= 2,
            Err(error) => panic!("{}: {error}", ballast.display()),
        }
    }
}

/// Writes up to `mib` MiB in large values, until the timeout.
fn fill(address: std::net::SocketAddr, mib: u64, patience: Duration) {
    let start = std::time::Instant::now();
    let value = "v".repeat(64 << 10);
    let mut conn = None;
    let mut written = 0;
    while written < mib * 16 && start.elapsed() < patience {
        let open = || Conn::open_within(address, Duration::from_secs(12)).ok();
        let Some(mut at) = conn.take().or_else(open) else { continue };
        let key = format!("fill:{}", written % 256);
        match at.call(&["SET", &key, &value]) {
            Ok(reply) if !reply.is_error() => {
                written += 1;
                conn = Some(at);
            }
            _ => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}
