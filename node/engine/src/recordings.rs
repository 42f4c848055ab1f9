//! Replies that other servers gave, for tests. They lie beside the repository, in `shared`.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// The lines of the recording in a folder.
pub(crate) fn recorded(folder: &str) -> Vec<Value> {
    let shared = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared");
    let path = shared.join(folder).join("replies.jsonl.gz");
    assert!(path.exists(), "{} is missing", path.display());
    let unpacked = Command::new("gzip").arg("-dc").arg(path).output().expect("gzip runs");
    assert!(unpacked.status.success());
    let lines = unpacked.stdout.split(|&byte| byte == b'\n').filter(|line| !line.is_empty());
    lines.map(|line| serde_json::from_slice(line).expect("JSON")).collect()
}

/// A text of the recording. Bytes that are none stand there in base 64.
pub(crate) fn bytes(text: &Value) -> Vec<u8> {
    let Some(coded) = text.get("b64").and_then(Value::as_str) else {
        return text.as_str().unwrap_or_default().as_bytes().to_vec();
    };
    let digits = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let values = coded.bytes().filter_map(|byte| digits.iter().position(|&digit| digit == byte));
    let bits: Vec<bool> =
        values.flat_map(|value| (0..6).rev().map(move |bit| value >> bit & 1 == 1)).collect();
    let whole = bits.chunks_exact(8);
    whole.map(|bits| bits.iter().fold(0, |byte, &bit| byte << 1 | u8::from(bit))).collect()
}
