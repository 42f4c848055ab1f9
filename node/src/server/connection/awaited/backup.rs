//! CAIRN.BACKUP: the data of one moment, handed out a piece at a time as their taker asks for them.

use std::sync::Arc;

use cairn_protocol::resp::Writer;
use cairn_store::BackupAbout;

use crate::artifacts::ArtifactsBackup;
use crate::ops::entropy;
use crate::server::Shared;
use crate::server::commands::BackupStep;
use crate::server::commands::session::{TakenBackup, TakenPools};
use crate::server::connection::Connection;
use crate::shard::backup::Holds;

/// After each piece the node rests for so many times as long as that took, while it has clients to
/// serve: what is left of the processor's time is theirs.
const RESTS: u32 = 8;
/// From so many commands a second on it has.
const BUSY_OPS: u64 = 1000;

impl Connection {
    /// Begins a backup, or answers the next bytes of the one that this connection takes.
    pub(super) async fn back_up(&mut self, step: BackupStep, out: &mut Vec<u8>) {
        let answered = match step {
            BackupStep::Begin => self.begin_backup(out).await,
            BackupStep::Next => self.next_of_backup(out).await,
        };
        if let Err(why) = answered {
            // It cannot be gone on with, and holds room.
            self.session.backup = None;
            Writer::new(out, self.session.proto).error_text(&format!("ERR {why}"));
        }
    }

    async fn begin_backup(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        self.session.backup = None;
        let (shards, keeper) = (&self.thread.shared.shards, &self.thread.shared.keeper);
        let mut backup = None;
        if !shards.is_spread() {
            let router = shards.first();
            router.replica().check_no_backup()?;
            let upto = router.find_acknowledged().await?;
            let one =
                router.replica().begin_backup(entropy::random_16(), Holds::Upto(upto)).await?;
            // They may have been spread meanwhile, and some keys be elsewhere.
            backup = Some(one).filter(|one| !one.is_spread()).map(TakenPools::One);
        }
        let backup = match backup {
            Some(backup) => backup,
            None => TakenPools::Spread(Box::new(keeper.begin_backup().await?)),
        };
        let (about, pieces, holders) = match &backup {
            // With what stands before the chunks, and behind them.
            TakenPools::One(backup) => (backup.about(), backup.about().chunks + 2, Vec::new()),
            TakenPools::Spread(backup) => (backup.about(), backup.pieces(), backup.holders()),
        };
        let artifacts = self.thread.shared.artifacts.begin_backup(about, &holders).await?;
        self.describe(about, pieces + artifacts.as_ref().map_or(0, ArtifactsBackup::pieces), out);
        self.session.backup = Some(Box::new(TakenBackup { pools: Some(backup), artifacts }));
        Ok(())
    }

    fn describe(&self, about: &BackupAbout, pieces: u64, out: &mut Vec<u8>) {
        let id: String = about.id.iter().map(|byte| format!("{byte:02x}")).collect();
        let numbers = [
            (&b"begun_ms"[..], about.begun_ms),
            (b"term", about.applied.0.0),
            (b"index", about.applied.1.0),
            (b"keys", about.keys),
            (b"live_bytes", about.live_bytes),
            (b"pieces", pieces),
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

    async fn next_of_backup(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        let none = "no backup is being taken on this connection: CAIRN.BACKUP BEGIN begins one";
        let TakenBackup { pools, artifacts } = &mut **self.session.backup.as_mut().ok_or(none)?;
        let mut piece = artifacts.as_mut().and_then(ArtifactsBackup::take_header);
        if let (None, Some(taken)) = (&piece, pools.as_mut()) {
            piece = next_of_pools(&self.thread.shared, taken).await?;
            match &piece {
                Some(piece) => artifacts.iter_mut().for_each(|frame| frame.pass(piece)),
                None => *pools = None,
            }
        }
        if let (None, Some(artifacts)) = (&piece, artifacts) {
            piece = artifacts.next().await?;
        }
        let mut w = Writer::new(out, self.session.proto);
        match piece {
            Some(piece) => w.bulk(&piece),
            None => w.null(),
        }
        Ok(())
    }
}

/// The next bytes of a backup's pools; None once all have been taken.
async fn next_of_pools(shared: &Shared, pools: &mut TakenPools) -> Result<Option<Vec<u8>>, String> {
    let rests = if shared.metrics.instantaneous().ops >= BUSY_OPS { RESTS } else { 0 };
    match pools {
        TakenPools::One(backup) => {
            tokio::time::sleep(backup.took() * rests).await;
            let (backup, replica) = (Arc::clone(backup), Arc::clone(shared.first_replica()));
            let piece = tokio::task::spawn_blocking(move || backup.next(&replica)).await;
            piece.map_err(|_| "it failed inside; see the server's log")?
        }
        TakenPools::Spread(backup) => {
            tokio::time::sleep(backup.took() * rests).await;
            backup.next().await
        }
    }
}
