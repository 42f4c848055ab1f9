//! Samples each node's whole RAM: heap, code, page tables, and its files on tmpfs.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_tests::node::Node;
use cairn_tests::process::status_bytes;
use parking_lot::Mutex;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The peak bytes of each node, by its index.
#[derive(Default)]
pub(crate) struct RamWatch(Arc<Mutex<BTreeMap<usize, u64>>>);

impl RamWatch {
    /// Samples a node until it exits.
    pub(crate) fn add(&self, at: usize, node: &Node) {
        let (peaks, pid, dir) = (Arc::clone(&self.0), node.pid(), node.dir().to_owned());
        std::thread::spawn(move || {
            while let Some(bytes) = ram_bytes(pid, &dir) {
                peaks.lock().entry(at).and_modify(|peak| *peak = bytes.max(*peak)).or_insert(bytes);
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });
    }

    /// Returns the peaks since the last call.
    pub(crate) fn take_peaks(&self) -> BTreeMap<usize, u64> {
        std::mem::take(&mut self.0.lock())
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn ram_bytes(pid: u32, dir: &Path) -> Option<u64> {
    // Mapped tmpfs pages are `RssShmem`, so they are counted only as files.
    let own_bytes: u64 =
        ["RssAnon", "RssFile", "VmPTE"].iter().map(|it| status_bytes(pid, it)).sum();
    // Open files may have been deleted.
    let open = entries(Path::new(&format!("/proc/{pid}/fd")));
    let open = open.filter(|fd| fd.read_link().is_ok_and(|file| file.starts_with(dir)));
    let (mut paths, mut files) = (Vec::from_iter(open.chain(entries(dir))), BTreeMap::new());
    while let Some(path) = paths.pop() {
        let Ok(file) = path.metadata() else { continue };
        if files.insert(file.ino(), file.blocks() * 512).is_none() && file.is_dir() {
            paths.extend(entries(&path));
        }
    }
    (own_bytes > 0).then(|| own_bytes + files.values().sum::<u64>())
}
