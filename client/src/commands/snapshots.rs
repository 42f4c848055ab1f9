//! Snapshots of the whole dataset (CAIRN.SNAPSHOT).

use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{FromValue, List, Pairs, unexpected};

/// Information about a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The snapshot's name.
    pub name: Vec<u8>,
    /// Creation time, in ms since the Unix epoch.
    pub taken_ms: u64,
    /// Index of the last log entry that it fully includes.
    pub log_index: u64,
    /// Size of the live data when it was taken, in bytes.
    pub live_bytes: u64,
    /// Blocks retained only for this and older snapshots.
    pub kept_blocks: u64,
}

/// Totals over all snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotTotals {
    /// Number of snapshots.
    pub count: u64,
    /// Maximum number of snapshots.
    pub count_max: u64,
    /// Bytes retained only for snapshots.
    pub kept_bytes: u64,
}

/// How a rollback treats snapshots newer than its target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LaterSnapshots {
    /// Fail the rollback if there are any.
    #[default]
    Refuse,
    /// Drop them.
    Drop,
}

impl FromValue for Snapshot {
    fn from_value(value: Value) -> Result<Self, Error> {
        let mut snapshot = Snapshot::default();
        for (name, value) in Pairs::<String, Value>::from_value(value)?.0 {
            match name.as_str() {
                "name" => snapshot.name = Vec::from_value(value)?,
                "taken-ms" => snapshot.taken_ms = u64::from_value(value)?,
                "log-index" => snapshot.log_index = u64::from_value(value)?,
                "live-bytes" => snapshot.live_bytes = u64::from_value(value)?,
                "kept-blocks" => snapshot.kept_blocks = u64::from_value(value)?,
                // Ignore fields added by newer servers.
                _ => {}
            }
        }
        match snapshot.name.is_empty() {
            true => unexpected("a snapshot with a name", &Value::Null),
            false => Ok(snapshot),
        }
    }
}

impl FromValue for SnapshotTotals {
    fn from_value(value: Value) -> Result<Self, Error> {
        let mut totals = SnapshotTotals::default();
        for (name, value) in Pairs::<String, Value>::from_value(value)?.0 {
            match name.as_str() {
                "count" => totals.count = u64::from_value(value)?,
                "count-max" => totals.count_max = u64::from_value(value)?,
                "kept-bytes" => totals.kept_bytes = u64::from_value(value)?,
                _ => {}
            }
        }
        Ok(totals)
    }
}

fn cmd(subcommand: &str) -> Cmd {
    Cmd::new("CAIRN.SNAPSHOT").arg(subcommand)
}

/// # Errors
/// All methods: see [`Error`]. Names have 1 to 255 bytes.
impl Client {
    /// CAIRN.SNAPSHOT CREATE: takes a snapshot of all databases.
    pub async fn snapshot_create(&self, name: impl AsRef<[u8]>) -> Result<(), Error> {
        self.call(cmd("CREATE").arg(name)).await
    }

    /// CAIRN.SNAPSHOT DROP: deletes a snapshot.
    pub async fn snapshot_drop(&self, name: impl AsRef<[u8]>) -> Result<(), Error> {
        self.call(cmd("DROP").arg(name)).await
    }

    /// CAIRN.SNAPSHOT ROLLBACK: restores the data from the snapshot, which is kept.
    pub async fn snapshot_rollback(
        &self,
        name: impl AsRef<[u8]>,
        later: LaterSnapshots,
    ) -> Result<(), Error> {
        let cmd = cmd("ROLLBACK").arg(name);
        self.call(if later == LaterSnapshots::Drop { cmd.arg("DROPLATER") } else { cmd }).await
    }

    /// CAIRN.SNAPSHOT LIST: returns all snapshots, newest first.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, Error> {
        Ok(self.call::<List<Snapshot>>(cmd("LIST")).await?.0)
    }

    /// CAIRN.SNAPSHOT INFO for one snapshot.
    pub async fn snapshot_info(&self, name: impl AsRef<[u8]>) -> Result<Snapshot, Error> {
        self.call(cmd("INFO").arg(name)).await
    }

    /// CAIRN.SNAPSHOT INFO: returns the totals over all snapshots.
    pub async fn snapshot_totals(&self) -> Result<SnapshotTotals, Error> {
        self.call(cmd("INFO")).await
    }
}
