//! Installs a received snapshot in place of the local pool.

use cairn_protocol::ids::LogIndex;
use cairn_store::Imported;
use cairn_store::log::LogId;

use crate::recovery::boot_id;
use crate::replica::Replica;

impl Replica {
    /// Replaces the pool with a received snapshot, and purges the entries that it covers. Existing
    /// pins keep the old pool. No apply may be in progress, which openraft guarantees.
    ///
    /// # Errors
    /// A message with the problem, its location and the remedy. The replica is stopped, because
    /// openraft already considers the snapshot installed.
    pub fn install(&self, imported: Imported) -> Result<(), String> {
        let (term, index) = imported.head().applied();
        match index < self.failures.pulled_upto() {
            true => self.location().discard_incoming(),
            false => self.install_pool(imported)?,
        }
        let upto = LogId::new(term, index);
        self.retention.reset_to(upto);
        if self.failures.is_held() {
            self.failures.end_hold(self, index);
        }
        let purged = self.log.purge(self.shard, upto).map_err(|error| error.to_string());
        purged.inspect_err(|error| self.stop_halfway(error))
    }

    /// Replaces the pool without changing the log.
    pub(super) fn install_pool(&self, imported: Imported) -> Result<(), String> {
        let received = imported.head().applied();
        let options = self.pool.import_options(imported.head());
        let put =
            self.check_installable(received.1).and_then(|()| self.location().install(imported));
        put.inspect_err(|error| {
            self.stop(format!(
                "a peer's snapshot could not replace {}: {error}; the old pool is intact: fix the \
                 cause and restart the node",
                self.location().describe()
            ));
        })?;
        let opened = self.location().open(&options);
        let (mut store, checkpointer, _) = opened.inspect_err(|error| self.stop_halfway(error))?;
        store.enable_resume(boot_id());
        let (term, index) = store.applied();
        self.in_flight.abandon(|submission| self.abandon_submission(submission));
        let engine = self.pool.engine.write();
        assert!(!self.progress.is_partly_applied(), "a pool replaced inside an entry");
        self.pool.replace(engine, store, checkpointer, || {
            self.waiters.skip_to(index);
            self.publish_applied(term, index);
        });
        if self.raft.lacks_pool() {
            self.raft.set_lacks_pool(false);
        }
        // The checkpointer keeps the old pool's space until its next step.
        self.pool.pace.request_checkpoint();
        Ok(())
    }

    fn stop_halfway(&self, error: &str) {
        self.stop(format!(
            "a peer's snapshot replaced {} but could not be loaded: {error}; restart the node",
            self.location().describe()
        ));
    }

    fn check_installable(&self, received: LogIndex) -> Result<(), String> {
        if let Some(stopped) = self.stop_reason() {
            return Err(stopped.reason.clone());
        }
        self.location().check_replaceable()?;
        let (_, applied) = self.read().store().applied();
        if received < applied {
            return Err(format!(
                "a peer sent a snapshot with entries up to {received}, older than the {applied} \
                 that are applied here",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    use cairn_config::Durability;
    use cairn_engine::Watch;
    use cairn_host::metrics::Metrics;
    use cairn_protocol::command::CommandId;
    use cairn_protocol::ids::ShardId;
    use cairn_protocol::resp::Argv;
    use cairn_raft::runtime::Executor;
    use cairn_store::check::check_file;
    use cairn_store::{Checkpointer, Db, Import, PoolOptions};

    use super::*;
    use crate::batch::Submission;
    use crate::pool_file::{PoolFile, PoolLocation};
    use crate::recovery::{LOG_DIR, Options, pool_path, recover};
    use crate::replica::ReplicaConfig;
    use crate::start::{block_on, start};
    use crate::threads::checkpointer::{CheckpointPolicy, CheckpointerThread};
    use crate::threads::scrubber::Scrubber;

    const MEMORY: u64 = 64 << 20;

    fn options(dir: &Path) -> Options<'_> {
        Options {
            dir,
            shard: ShardId::FIRST,
            durability: Durability::Always,
            capacity_bytes: MEMORY,
            member: None,
        }
    }

    fn open(dir: &Path) -> (Arc<Replica>, Checkpointer) {
        let recovery = recover(options(dir)).expect("recovers");
        let metrics = Metrics::new(0);
        let stats = [metrics.register_thread(), metrics.register_thread()];
        let (executor, on_stop) = (Executor::new(), Box::new(|_: &_| ()));
        let started = start(recovery, executor, ReplicaConfig::Standalone, MEMORY, stats, on_stop);
        let started = started.expect("starts");
        (started.0, started.1)
    }

    fn set(replica: &Arc<Replica>, key: &str, value: &str) {
        let submission = Submission::new();
        let argv: [&[u8]; 3] = [b"SET", key.as_bytes(), value.as_bytes()];
        submission.batch().push_write(CommandId::Set.spec(), 0, Argv::from(&argv[..]), false);
        replica.submit(&submission);
        block_on(submission.wait(replica));
        let mut reply = Vec::new();
        submission.batch().take_replies(&mut reply);
        assert_eq!(reply, b"+OK\r\n");
    }

    fn get(replica: &Replica, key: &str) -> Option<String> {
        let engine = replica.read();
        let store = engine.store();
        let found = store.get(Db(0), &store.key(key.as_bytes())).expect("no damage")?;
        Some(String::from_utf8(found.value().to_vec().expect("no damage")).expect("text"))
    }

    fn checkpoint(replica: &Replica, checkpointer: &mut Checkpointer) {
        let published = checkpointer.checkpoint(replica.seal().expect("new")).expect("commits");
        assert!(replica.pool.release(published));
        replica.resume();
    }

    /// Returns a received snapshot that contains `key` and has as many entries as `replica`.
    fn received_snapshot(replica: &Arc<Replica>, pool: &Path, key: &str) -> Imported {
        let there = tempfile::tempdir().expect("a directory");
        let (peer, mut checkpointer) = open(there.path());
        while peer.read().store().applied().1 < replica.read().store().applied().1 {
            set(&peer, key, "theirs");
        }
        checkpoint(&peer, &mut checkpointer);
        let engine = peer.read();
        let export = engine.store().export();
        let options =
            PoolOptions { capacity_bytes: MEMORY, new_hash_key: [0; 2], new_uuid: [9; 16] };
        let head = export.head().clone();
        let mut import =
            Import::begin(&PoolFile::new(pool).incoming(), head, &options).expect("there is room");
        for number in 0..export.head().chunks() {
            let chunk = export.chunk(engine.store(), number).expect("no damage");
            import.put(number, &chunk.expect("there are so many")).expect("it is whole");
        }
        import.finish(&mut |_, _| {}).expect("it is sound")
    }

    #[test]
    fn a_snapshot_replaces_the_pool() {
        let dir = tempfile::tempdir().expect("a directory");
        let pool = pool_path(dir.path(), ShardId::FIRST);
        let (replica, checkpointer) = open(dir.path());
        let pace = CheckpointPolicy::new(true, Some(1), None);
        let checkpointer_thread =
            CheckpointerThread::start(Arc::clone(&replica), checkpointer, pace).expect("a thread");
        let scrubber = Scrubber::start(Arc::clone(&replica), 1 << 30).expect("a thread");
        (0..50).for_each(|n| set(&replica, &format!("mine {n}"), "mine"));
        let metrics = Metrics::new(0);
        let pinned = loop {
            let pinned = replica.read().store().export();
            if pinned.head().chunks() > 0 {
                break pinned;
            }
            std::thread::sleep(Duration::from_millis(1));
        };
        let watch = Arc::<Watch>::default();
        replica.read().watch(&watch, Db(0), b"mine 1", 0).expect("no damage");
        let long_read = replica.pin(&metrics.register_thread());
        assert!(!watch.is_dirty(0));

        let imported = received_snapshot(&replica, &pool, "their");
        replica.install(imported).expect("it takes the place");
        assert_eq!(get(&replica, "their").as_deref(), Some("theirs"));
        assert_eq!(get(&replica, "mine 1"), None);
        assert!(watch.is_dirty(0), "whatever was watched is another's now");
        assert!(pinned.chunk(replica.read().store(), 0).is_err(), "the old pool is sent no more");
        drop((pinned, long_read));

        for n in 0..200 {
            set(&replica, &format!("ours {n}"), "ours");
            if n % 20 == 0 {
                std::thread::sleep(Duration::from_millis(3));
            }
        }
        assert_eq!(replica.stop_reason(), None);
        scrubber.stop();
        checkpointer_thread.stop().expect("the last commit is well");
        drop(replica);
        let report = check_file(&pool, true, &mut |_, _| {}).expect("it opens");
        assert!(report.is_clean(), "{report:?}");
        let (replica, _checkpointer) = open(dir.path());
        assert_eq!(get(&replica, "ours 199").as_deref(), Some("ours"));
        assert_eq!(get(&replica, "their").as_deref(), Some("theirs"));
        assert_eq!(get(&replica, "mine 1"), None);
        assert_eq!(replica.read().store().uuid(), [9; 16]);
    }

    #[test]
    fn a_running_checkpoint_of_the_old_pool_is_dropped() {
        let dir = tempfile::tempdir().expect("a directory");
        let pool = pool_path(dir.path(), ShardId::FIRST);
        let (replica, mut checkpointer) = open(dir.path());
        set(&replica, "mine", "mine");
        let imported = received_snapshot(&replica, &pool, "their");
        let sealed = replica.seal().expect("something has changed");
        replica.install(imported).expect("it takes the place");
        let published = checkpointer.checkpoint(sealed).expect("the old pool is there still");
        assert!(!replica.pool.release(published), "it is not the new one's");
        replica.resume();
        set(&replica, "ours", "ours");
        let sealed = replica.seal().expect("something has changed");
        assert!(!checkpointer.is_same_pool(&sealed));
        let mut checkpointer =
            replica.pool.take_checkpointer().expect("the new pool has one of its own");
        assert!(replica.pool.release(checkpointer.checkpoint(sealed).expect("commits")));
        replica.resume();
        drop((replica, checkpointer));
        let report = check_file(&pool, true, &mut |_, _| {}).expect("it opens");
        assert!(report.is_clean() && report.keys == 2, "{report:?}");
    }

    #[test]
    fn a_crash_before_the_log_purge_is_not_taken_for_truncation() {
        let dir = tempfile::tempdir().expect("a directory");
        let pool = pool_path(dir.path(), ShardId::FIRST);
        let (replica, _checkpointer) = open(dir.path());
        (0..5).for_each(|_| set(&replica, "mine", "mine"));
        let imported = received_snapshot(&replica, &pool, "their");
        drop(replica);
        // A log that ends before the snapshot.
        std::fs::remove_dir_all(dir.path().join(LOG_DIR)).expect("the log goes");
        PoolFile::new(&pool).install(imported).expect("renamed");

        let (replica, _checkpointer) = open(dir.path());
        assert_eq!(get(&replica, "their").as_deref(), Some("theirs"));
        set(&replica, "ours", "ours");
        drop(replica);
        let (replica, _checkpointer) = open(dir.path());
        assert_eq!(get(&replica, "ours").as_deref(), Some("ours"));
        drop(replica);

        assert!(
            !PoolFile::new(&pool).has_install_marker(),
            "the log has what follows: no more need of it"
        );
        std::fs::remove_dir_all(dir.path().join(LOG_DIR)).expect("the log goes");
        let refused = recover(options(dir.path())).err().expect("now it was cut short");
        assert!(refused.contains("restore both"), "{refused}");
    }

    #[test]
    fn a_pool_that_is_older_is_not_installed() {
        let dir = tempfile::tempdir().expect("a directory");
        let pool = pool_path(dir.path(), ShardId::FIRST);
        let (replica, _checkpointer) = open(dir.path());
        set(&replica, "mine", "mine");
        let imported = received_snapshot(&replica, &pool, "their");
        set(&replica, "mine", "mine");
        let refused = replica.install(imported).expect_err("it is older");
        assert!(refused.contains("older"), "{refused}");
        assert_eq!(get(&replica, "mine").as_deref(), Some("mine"));
        let stopped = replica.stop_reason().expect("it goes on with neither");
        assert!(stopped.reason.contains("older"), "{stopped}");
    }

    #[test]
    fn a_pool_that_cannot_be_put_in_place_stops_the_group() {
        let dir = tempfile::tempdir().expect("a directory");
        let pool = pool_path(dir.path(), ShardId::FIRST);
        let (replica, _checkpointer) = open(dir.path());
        set(&replica, "mine", "mine");
        let imported = received_snapshot(&replica, &pool, "their");
        // Block the path of the install marker, which is written first.
        std::fs::create_dir(pool_path(dir.path(), ShardId::FIRST).with_extension("pool.brought"))
            .expect("is made");
        let failed = replica.install(imported).expect_err("there is no room for the note");
        assert!(failed.contains("brought"), "{failed}");
        let stopped = replica.stop_reason().expect("it goes on with neither");
        assert!(stopped.reason.contains("brought"), "{stopped}");
        assert_eq!(get(&replica, "mine").as_deref(), Some("mine"));
    }
}
