//! String digests: 64-bit XXH3 in hexadecimal. Clients use them to compare a value without sending
//! it.

use cairn_store::{Result, Value};
use xxhash_rust::xxh3::Xxh3Default;

/// Number of hex digits in a digest.
pub(crate) const DIGITS: usize = 16;

/// Returns the digest of a string value.
pub(crate) fn of(value: Value<'_>) -> Result<String> {
    let mut hasher = Xxh3Default::new();
    value.read(0..value.len(), |chunk| hasher.update(chunk))?;
    Ok(format!("{:0DIGITS$x}", hasher.digest()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_are_those_of_redis() {
        // The lengths cover each of XXH3's code paths.
        for (len, wanted) in [
            (0, "2d06800538d394c2"),
            (1, "e6c632b61e964e1f"),
            (3, "e4ba3228795dc9ef"),
            (4, "4b134ec1c5393727"),
            (8, "c9dbc05573cd5d9a"),
            (9, "e2137e26d8eed2c4"),
            (16, "13ba5039476cd10a"),
            (17, "39127b6816c5f92a"),
            (128, "7a22200aadc3d36c"),
            (129, "1586e7ed07cba75b"),
            (240, "993c46d96a01b5c6"),
            (241, "f6cfef5c5aca1930"),
            (1024, "4a5d6b09a9587a1c"),
            (1025, "d46a63acfb8da1ea"),
        ] {
            assert_eq!(of(Value::Inline(&vec![b'a'; len])).unwrap(), wanted, "{len}");
        }
    }
}
