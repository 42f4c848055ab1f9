//! SAVE, BGSAVE and SYNC: the parts that wait for a disk.

use std::io::Read;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use crate::Shared;
use crate::commands::Save;
use crate::connection::Disconnected;
use crate::connection::caller::Caller;
use crate::connection::socket::Socket;
use crate::rdb::{self, PANICKED, RunningSave};

const NOT_SYNCED: &str = "the data could not be written to storage: see the log";
/// The interval between keepalive newlines while a snapshot is prepared. As in Redis, they prevent
/// client and proxy timeouts.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const CHUNK_BYTES: u64 = 256 << 10;

/// Syncs the log, writes the RDB file if the node maintains one, and replies.
pub(in crate::connection) async fn save_and_reply(caller: &Caller, save: Save, out: &mut Vec<u8>) {
    let outcome = try_save(&caller.thread.shared, save).await;
    let mut w = caller.writer(out);
    match outcome {
        Ok(()) => w.simple(save.reply()),
        Err(why) => w.error_text(&format!("ERR {why}")),
    }
}

async fn try_save(shared: &Arc<Shared>, save: Save) -> Result<(), String> {
    if !shared.first_replica().sync_log().await {
        return Err(NOT_SYNCED.to_owned());
    }
    if matches!(save, Save::LogOnly(_)) || !shared.config.get().redis_files.writes_rdb {
        return Ok(());
    }
    let RunningSave { captured, done } = rdb::begin_save(shared)?;
    if save == Save::Background && captured.await.is_ok() {
        return Ok(());
    }
    done.await.map_err(|_| PANICKED.to_owned())?
}

/// SYNC: sends an RDB file and closes the connection, since no stream of writes follows.
pub(super) async fn send_snapshot(
    caller: &Caller,
    socket: &Socket,
    out: &mut Vec<u8>,
) -> Result<(), Disconnected> {
    let shared = Arc::clone(&caller.thread.shared);
    let mut preparing = pin!(rdb::snapshot(&shared));
    let prepared = loop {
        match tokio::time::timeout(KEEPALIVE_INTERVAL, preparing.as_mut()).await {
            Ok(prepared) => break prepared,
            Err(_) if caller.client.is_killed() => return Err(Disconnected),
            Err(_) => socket.flush(&mut b"\n".to_vec()).await?,
        }
    };
    let snapshot = match prepared {
        Ok(snapshot) => snapshot,
        Err(why) => {
            caller.writer(out).error_text(&format!("ERR {why}"));
            return Ok(());
        }
    };
    let mut chunk = format!("${}\r\n", snapshot.len_bytes).into_bytes();
    let snapshot = Arc::new(snapshot);
    while !chunk.is_empty() {
        socket.send(&chunk).await?;
        socket.count_sent(chunk.len() as u64);
        let snapshot = Arc::clone(&snapshot);
        let read = tokio::task::spawn_blocking(move || {
            chunk.clear();
            (&snapshot.file).take(CHUNK_BYTES).read_to_end(&mut chunk).map(|_| chunk)
        });
        chunk = read.await.map_err(|_| Disconnected)?.map_err(|_| Disconnected)?;
    }
    // Deleting a large file takes a while.
    tokio::task::spawn_blocking(move || drop(snapshot));
    Err(Disconnected)
}
