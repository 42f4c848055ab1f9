//! Recognizes the Python package's keys, under any prefix.

use cairn_client::commands::merges::KeyChanges;
use percent_encoding::percent_decode_str;

/// The kind of a key, as parsed from its name.
pub enum Key {
    Thread(String),
    /// Its namespace's labels and its key, joined by slashes.
    Item(String),
    File(String),
    /// An index or expiry set of a thread or store.
    Index,
    FileIndex,
    Vectors,
    WriteId,
}

impl Key {
    pub fn parse(key: &[u8]) -> Option<Key> {
        let (prefix, rest) = str::from_utf8(key).ok()?.rsplit_once(":{")?;
        let (tag, rest) = rest.split_once('}')?;
        let is_id = |id: &str| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        if rest.strip_prefix(":write:").is_some_and(is_id) {
            return Some(Key::WriteId);
        }
        Some(match (prefix.rsplit_once(':')?.1, rest) {
            ("thread", "") => Key::Thread(unquote(tag)),
            ("thread", ":index") | ("store", ":index" | ":deadlines") => Key::Index,
            ("store", _) => {
                let (namespace, key) = rest.strip_prefix(":item:")?.split_once("%00")?;
                Key::Item(format!("{}/{}", unquote(namespace).replace('.', "/"), unquote(key)))
            }
            ("vectors", _) if rest.contains("%00") => Key::Vectors,
            ("files", ":index") => Key::FileIndex,
            ("files", _) => Key::File(unquote(rest.strip_prefix(":file:")?)),
            _ => return None,
        })
    }

    /// Returns the kind and name of what users see, or `None` for bookkeeping.
    pub fn label(&self) -> Option<(&'static str, &str)> {
        match self {
            Key::Thread(id) => Some(("thread", id)),
            Key::Item(name) => Some(("item", name)),
            Key::File(path) => Some(("file", path)),
            Key::Index | Key::FileIndex | Key::Vectors | Key::WriteId => None,
        }
    }

    /// Whether a sample of the key's changes has our format. Another program may use such a name.
    pub fn matches(&self, sample: &KeyChanges) -> bool {
        let mut parts = sample.changes.iter().flat_map(|it| &it.part);
        let mut values = sample.changes.iter().flat_map(|it| [&it.old, &it.new]).flatten();
        let (wanted, has_format) = match self {
            Key::Thread(_) => ("hash", parts.all(|name| is_thread_field(name))),
            Key::Item(_) => ("string", values.all(|it| split_header::<3>(it).is_some())),
            Key::File(_) => ("string", values.all(|it| split_header::<2>(it).is_some())),
            Key::Index => ("zset", parts.all(|name| name.contains(&0))),
            Key::FileIndex => ("zset", values.all(|score| score == b"0")),
            Key::Vectors => ("ReJSON-RL", true),
            Key::WriteId => ("string", true),
        };
        has_format
            && [&sample.old_type, &sample.new_type].iter().all(|it| *it == wanted || *it == "none")
    }
}

fn is_thread_field(name: &[u8]) -> bool {
    match name {
        [b'b' | b'l', digest @ ..] => digest.len() == 16,
        [b'c' | b'w' | b't' | b'e', rest @ ..] => rest.contains(&0),
        _ => name == b"revision",
    }
}

/// Splits an item or file into its `N` leading numbers and its content.
pub fn split_header<const N: usize>(packed: &[u8]) -> Option<([u64; N], &[u8])> {
    let (mut words, mut numbers) = (packed.splitn(N + 1, |byte| *byte == b' '), [0; N]);
    for number in &mut numbers {
        *number = str::from_utf8(words.next()?).ok()?.parse().ok()?;
    }
    Some((numbers, words.next()?))
}

fn unquote(name: &str) -> String {
    if name == "%" {
        String::new()
    } else {
        percent_decode_str(name).decode_utf8_lossy().into_owned()
    }
}
