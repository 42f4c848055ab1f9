//! A faulty bucket causes no client error, no full disk and no wrong restore.

use cairn_needs::needs;
use cairn_tests::continuous_backup::{
    BucketState, Proxy, Repository, S3Server, TIMEOUT, Tool, Writers, await_point, dataset,
};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::eventually;
use cairn_tests::scratch::{Medium, Scratch, disk_bytes};

use super::light_writers;

/// A node under load, and a bucket that its uploaders reach through a proxy.
struct Setup {
    writers: Writers,
    node: Node,
    proxy: Proxy,
    /// The bucket without the proxy.
    repository: Repository,
    _server: S3Server,
    _scratch: Scratch,
}

impl Setup {
    fn start(server: S3Server) -> Setup {
        let scratch = Scratch::new(Medium::Memory);
        let options = NodeOptions::new(scratch.path()).set("memory", "64mb").set("log-keep", "1mb");
        let node = options.start();
        Setup {
            writers: light_writers(&[node.address()]),
            node,
            proxy: Proxy::start(server.address()),
            repository: Repository::in_bucket(server.address()),
            _server: server,
            _scratch: scratch,
        }
    }

    fn uploader(&self) -> Tool {
        Repository::in_bucket(self.proxy.address()).uploader(&self.node, &[])
    }

    fn await_reported_failure(&self) {
        let is_reported = || {
            let has_error = !self.node.info("backup_last_error").is_empty();
            has_error && self.node.number("backup_age_seconds") >= 3
        };
        assert!(eventually(TIMEOUT, is_reported), "INFO does not show the failure");
    }

    /// Ends the fault, waits for the backup to recover, and checks both ends of each range.
    fn recover(&mut self, uploader: Tool) {
        self.proxy.set(BucketState::Healthy);
        await_point(&self.node);
        assert!(eventually(TIMEOUT, || self.node.info("backup_last_error").is_empty()));
        self.writers.stop();
        uploader.stop();
        self.repository.verify();
        for time_ms in self.repository.ranges().iter().flat_map(|it| [it.first_ms, it.last_ms]) {
            self.writers.assert_restored(&self.repository.restore_at(time_ms));
        }
        self.writers.assert_complete(self.repository.restore(&[]).node.address());
    }
}

#[needs(minio)]
#[test]
#[ignore = "slow"]
fn a_slow_or_refusing_bucket_only_delays_the_backup() {
    let mut setup = Setup::start(S3Server::minio(Medium::Memory));
    let uploader = setup.uploader();
    await_point(&setup.node);
    setup.proxy.set(BucketState::Slow);
    let slow_ms = await_point(&setup.node);
    setup.proxy.set(BucketState::RefusingWrites);
    setup.await_reported_failure();
    let restored = setup.repository.restore(&[]);
    assert!(restored.time_ms >= slow_ms, "INFO reported a point that is not in the bucket");
    setup.writers.assert_restored(&restored);
    setup.recover(uploader);
}

// Promise: reference/guarantees.md#gaps
#[needs(minio)]
#[test]
#[ignore = "slow"]
fn the_log_stays_bounded_while_the_bucket_is_away() {
    const LOG_BYTES_MAX: u64 = 200 << 20;
    const KEYS: u64 = 10_000;
    let mut setup = Setup::start(S3Server::minio(Medium::Memory));
    let uploader = setup.uploader();
    let (first_ms, dir) = (await_point(&setup.node), Scratch::new(Medium::Memory));
    let standby = Repository::in_bucket(setup.proxy.address()).standby(dir.path());
    standby.await_applied(first_ms);
    setup.proxy.set(BucketState::Away);
    for _ in 0..2 * LOG_BYTES_MAX / (KEYS * dataset::VALUE_BYTES) {
        dataset::fill(setup.node.address(), "0", 0..KEYS);
        let log_bytes = disk_bytes(&setup.node.dir().join("log"));
        assert!((1..LOG_BYTES_MAX).contains(&log_bytes), "the log has {log_bytes} bytes");
    }
    setup.await_reported_failure();
    setup.recover(uploader);
    // The standby must outlast the outage too, and cross the gap in the log.
    standby.await_applied(setup.repository.ranges().last().expect("a range").last_ms);
    let successor = NodeOptions::new(dir.path()).start();
    setup.writers.assert_complete(successor.address());
    dataset::assert_filled(successor.address(), "0", 0..KEYS);
}

/// Kills one uploader within its first object, and another once it ships the log.
fn kill_mid_object(server: S3Server) {
    let mut setup = Setup::start(server);
    setup.proxy.set(BucketState::StallingWrites);
    let uploader = setup.uploader();
    setup.proxy.await_put();
    drop(uploader);
    setup.proxy.set(BucketState::Healthy);
    let uploader = setup.uploader();
    await_point(&setup.node);
    setup.proxy.set(BucketState::StallingWrites);
    setup.proxy.await_put();
    drop(uploader);
    setup.proxy.set(BucketState::Healthy);
    setup.repository.verify();
    setup.writers.assert_restored(&setup.repository.restore(&[]));
    setup.recover(setup.uploader());
}

#[needs(minio)]
#[test]
#[ignore = "slow"]
fn an_uploader_killed_mid_object_leaves_a_valid_backup_in_minio() {
    kill_mid_object(S3Server::minio(Medium::Memory));
}

#[needs(garage)]
#[test]
#[ignore = "slow"]
fn an_uploader_killed_mid_object_leaves_a_valid_backup_in_garage() {
    kill_mid_object(S3Server::garage(Medium::Memory));
}
