//! Verifies files in the background, to detect corruption while other nodes still have good copies.
//! A corrupt file is quarantined and then fetched like any missing file.

use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::artifact::Artifact;

use super::{Artifacts, run_blocking};

/// Bytes per step. For rate limiting, a smaller file counts as at least a sixteenth of this.
const STEP_BYTES: u64 = 2 << 20;
/// After its first scrub, a file is scrubbed this many times more slowly, as pools are.
const RESCRUB_SLOWDOWN: u32 = 20;
/// Delay between scrub passes over all files.
const PASS_INTERVAL: Duration = Duration::from_secs(1);

impl Artifacts {
    /// Scrubs all files forever at about `scrub_rate` bytes per second. Returns at once if that is
    /// 0.
    pub(super) async fn scrub(self: &Arc<Self>) {
        if self.scrub_rate == 0 {
            return;
        }
        loop {
            tokio::time::sleep(PASS_INTERVAL).await;
            if self.artifact_store.is_empty() {
                continue;
            }
            // Ignore scan errors here: the garbage collection loop logs them.
            for need in self.needs(false).await.unwrap_or_default().artifacts {
                if let Err(why) = self.scrub_one(need.artifact).await {
                    tracing::warn!("artifact {} cannot be scrubbed: {why}", need.artifact.id);
                    tokio::time::sleep(PASS_INTERVAL).await;
                }
            }
        }
    }

    async fn scrub_one(&self, artifact: Artifact) -> Result<(), String> {
        let Some(mut scrub) = self.artifact_store.begin_scrub(artifact) else { return Ok(()) };
        let step_bytes = artifact.len_bytes.clamp(STEP_BYTES / 16, STEP_BYTES);
        let pause = Duration::from_secs_f64(step_bytes as f64 / self.scrub_rate as f64);
        let pause = if scrub.is_first() { pause } else { pause * RESCRUB_SLOWDOWN };
        loop {
            let store = Arc::clone(&self.artifact_store);
            let stepped = run_blocking(move || {
                let has_more = store.scrub_step(&mut scrub, STEP_BYTES);
                Ok(has_more.map_err(|error| error.to_string())?.then_some(scrub))
            });
            let unfinished = stepped.await?;
            tokio::time::sleep(pause).await;
            let Some(unfinished) = unfinished else { return Ok(()) };
            scrub = unfinished;
        }
    }
}
