//! CAIRN.BACKUP: a point-in-time backup that the client pulls chunk by chunk.

use std::sync::Arc;

use cairn_protocol::resp::Writer;
use cairn_store::BackupHeader;

use crate::artifacts::ArtifactsBackup;
use crate::ops::entropy;
use crate::server::Shared;
use crate::server::commands::BackupStep;
use crate::server::commands::session::{BackupPools, Session, SessionBackup};
use crate::shard::backup::BackupPoint;

/// While the node is busy, sleep this multiple of each chunk's duration, to leave CPU time for
/// clients.
const SLEEP_FACTOR: u32 = 8;
/// Commands per second from which the node counts as busy.
const BUSY_OPS: u64 = 1000;

/// Executes CAIRN.BACKUP for one session.
pub(super) struct BackupCommand<'a> {
    shared: &'a Shared,
    session: &'a mut Session,
}

impl<'a> BackupCommand<'a> {
    pub(super) fn new(shared: &'a Shared, session: &'a mut Session) -> Self {
        BackupCommand { shared, session }
    }

    /// Starts a backup, or returns the next chunk of this connection's backup.
    pub(in crate::server::connection) async fn run(&mut self, step: BackupStep, out: &mut Vec<u8>) {
        let answered = match step {
            BackupStep::Begin => self.begin_backup(out).await,
            BackupStep::Next => self.next_backup_chunk(out).await,
        };
        if let Err(why) = answered {
            // The backup cannot continue, so release the space that it pins.
            self.session.backup = None;
            Writer::new(out, self.session.proto).error_text(&format!("ERR {why}"));
        }
    }

    async fn begin_backup(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        self.session.backup = None;
        let (shards, shard_manager) = (&self.shared.shards, &self.shared.shard_manager);
        let mut backup = None;
        if !shards.is_sharded() {
            let router = shards.first();
            router.replica().backups.check_none_running()?;
            let upto = router.find_acknowledged().await?;
            let one = router
                .replica()
                .begin_backup(entropy::random_16(), BackupPoint::Upto(upto))
                .await?;
            // The data may have been sharded meanwhile, leaving this backup incomplete.
            backup = Some(one).filter(|one| !one.is_sharded()).map(BackupPools::One);
        }
        let backup = match backup {
            Some(backup) => backup,
            None => BackupPools::Sharded(Box::new(shard_manager.begin_backup().await?)),
        };
        let (header, chunks, holders) = match &backup {
            // The header and the trailer count as two more chunks.
            BackupPools::One(backup) => {
                (backup.metadata(), backup.metadata().chunks + 2, Vec::new())
            }
            BackupPools::Sharded(backup) => {
                (backup.metadata(), backup.chunk_count(), backup.holders())
            }
        };
        let artifacts = self.shared.artifacts.begin_backup(header, &holders).await?;
        self.describe(
            header,
            chunks + artifacts.as_ref().map_or(0, ArtifactsBackup::chunk_count),
            out,
        );
        self.session.backup = Some(Box::new(SessionBackup { pools: Some(backup), artifacts }));
        Ok(())
    }

    fn describe(&self, header: &BackupHeader, chunks: u64, out: &mut Vec<u8>) {
        let id: String = header.id.iter().map(|byte| format!("{byte:02x}")).collect();
        let numbers = [
            (&b"begun_ms"[..], header.begun_ms),
            (b"term", header.applied.0.0),
            (b"index", header.applied.1.0),
            (b"keys", header.keys),
            (b"live_bytes", header.live_bytes),
            (b"pieces", chunks),
        ];
        let mut w = Writer::new(out, self.session.proto);
        w.map(numbers.len() + 1);
        w.bulk(b"id");
        w.bulk(id.as_bytes());
        for (name, number) in numbers {
            w.bulk(name);
            w.int(i64::try_from(number).unwrap_or(i64::MAX));
        }
    }

    async fn next_backup_chunk(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        let none = "no backup is being taken on this connection: CAIRN.BACKUP BEGIN begins one";
        let SessionBackup { pools, artifacts } = &mut **self.session.backup.as_mut().ok_or(none)?;
        let mut chunk = artifacts.as_mut().and_then(ArtifactsBackup::take_header);
        if let (None, Some(taken)) = (&chunk, pools.as_mut()) {
            chunk = next_pool_chunk(self.shared, taken).await?;
            match &chunk {
                Some(chunk) => {
                    artifacts.iter_mut().for_each(|frame| frame.record_pool_chunk(chunk))
                }
                None => *pools = None,
            }
        }
        if let (None, Some(artifacts)) = (&chunk, artifacts) {
            chunk = artifacts.next().await?;
        }
        let mut w = Writer::new(out, self.session.proto);
        match chunk {
            Some(chunk) => w.bulk(&chunk),
            None => w.null(),
        }
        Ok(())
    }
}

/// Returns the next chunk of a backup's pools; `None` at the end.
async fn next_pool_chunk(
    shared: &Shared,
    pools: &mut BackupPools,
) -> Result<Option<Vec<u8>>, String> {
    let sleep_factor =
        if shared.metrics.instantaneous().ops >= BUSY_OPS { SLEEP_FACTOR } else { 0 };
    match pools {
        BackupPools::One(backup) => {
            tokio::time::sleep(backup.last_chunk_duration() * sleep_factor).await;
            let (backup, replica) = (Arc::clone(backup), Arc::clone(shared.first_replica()));
            let chunk = tokio::task::spawn_blocking(move || backup.next(&replica)).await;
            chunk.map_err(|_| "internal error; see the server's log")?
        }
        BackupPools::Sharded(backup) => {
            tokio::time::sleep(backup.last_chunk_duration() * sleep_factor).await;
            backup.next().await
        }
    }
}
