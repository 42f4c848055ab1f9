//! Makes the log data from earlier runs durable.
//!
//! Data that recovery reads need not be durable: a killed process may not have synced it, or its
//! sync may have failed, after which the kernel still serves the pages but never writes them. Later
//! records and segment headers would declare that data durable. So before the first durable write,
//! all files, including spares, and the directory are synced, and the tail that no record declares
//! durable is rewritten. The bytes are identical, so a crash during this is harmless.

use super::error::{LogError, Result};
use super::medium::{LogFile, LogMedium};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

/// A file and its path, for error messages.
pub(crate) type NamedFile = (String, Arc<dyn LogFile>);

/// The end of the newest segment, which no record declares durable.
pub(crate) struct Tail {
    pub file: NamedFile,
    pub range: Range<u32>,
    /// CRC of its bytes at recovery.
    pub crc: u32,
}

pub(crate) struct Inherited {
    pub medium: Arc<dyn LogMedium>,
    pub files: Vec<NamedFile>,
    pub tail: Option<Tail>,
    /// Locked during the sync, so that a second caller waits for it.
    pub is_durable: Mutex<bool>,
}

impl Inherited {
    /// Blocks until all inherited data is durable. Idempotent.
    ///
    /// # Errors
    /// [`LogError::Io`], which is fatal; [`LogError::Corrupt`] if the kernel has evicted pages that
    /// never reached storage.
    pub(crate) fn make_durable(&self) -> Result<()> {
        let mut is_durable = self.is_durable.lock();
        if *is_durable {
            return Ok(());
        }
        for (path, file) in &self.files {
            file.persist_all().map_err(|e| LogError::io("syncing", path, 0, &e))?;
        }
        let place = || self.medium.location();
        self.medium
            .sync_dir()
            .map_err(|e| LogError::io("syncing the directory", place(), 0, &e))?;
        self.tail.as_ref().map_or(Ok(()), Tail::rewrite)?;
        *is_durable = true;
        Ok(())
    }
}

impl Tail {
    fn rewrite(&self) -> Result<()> {
        let (path, file) = &self.file;
        let at = u64::from(self.range.start);
        let failed = |operation| move |e: std::io::Error| LogError::io(operation, path, at, &e);
        let mut bytes = vec![0; self.range.len()];
        file.read_at(at, &mut bytes).map_err(failed("reading"))?;
        if crc32fast::hash(&bytes) != self.crc {
            let what = "data that an earlier run failed to sync has been lost";
            return Err(LogError::corrupt(path, at, what));
        }
        file.write_at(at, &bytes).map_err(failed("writing again"))?;
        file.persist().map_err(failed("syncing"))
    }
}
