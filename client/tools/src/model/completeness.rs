//! Detects an incompletely downloaded model checkpoint whose individual files are intact.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use serde::Deserialize;

use crate::base::Outcome;

const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/v1\n";

/// Hugging Face's index from tensor name to file.
#[derive(Deserialize)]
struct Index {
    weight_map: BTreeMap<String, String>,
}

/// Checks one of a checkpoint's files.
pub fn check(path: &Path) -> Outcome {
    let mut first = [0; LFS_POINTER.len()];
    if File::open(path)?.read_exact(&mut first).is_ok() && first == LFS_POINTER {
        return Err("it is only a Git LFS pointer: run `git lfs pull`, or remove it".into());
    }
    if path.to_string_lossy().ends_with(".index.json")
        && let Ok(index) = serde_json::from_slice::<Index>(&fs::read(path)?)
    {
        let shards: BTreeSet<_> = index.weight_map.into_values().collect();
        let exists = |shard: &String| path.with_file_name(shard).exists();
        // Accept an index if none of its weight files exist: a download of one model format often
        // includes another format's index.
        if shards.iter().any(exists)
            && let Some(shard) = shards.iter().find(|it| !exists(it))
        {
            return Err(format!("its shard {shard} is missing: complete the download").into());
        }
    }
    Ok(())
}
