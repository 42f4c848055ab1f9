//! Index commands, which RediSearch replicates under different names than clients use.
//!
//! The names begin with `FT.` or `_FT.`, and most end in `IFNX` or `IFX`: a replica ignores a
//! change that it already has. The target may instead reject such a change, or one for an index
//! defined before the import began. Its keys are still correct, unless the change deletes keys.

use cairn_protocol::resp::Argv;

/// Each client command, with its replicated names (without the prefix).
const COMMANDS: [(&str, &[&str]); 11] = [
    ("FT.CREATE", &["CREATE", "_CREATEIFNX"]),
    (ALTER, &["ALTER", "_ALTERIFNX"]),
    (DROP, &["DROPINDEX", "_DROPINDEXIFX"]),
    (OLD_DROP, &["DROP", "_DROPIFX"]),
    // ALIASADD maps to ALIASUPDATE, which succeeds even if the alias already exists.
    ("FT.ALIASUPDATE", &["ALIASUPDATE", "ALIASADD", "_ALIASADDIFNX"]),
    ("FT.ALIASDEL", &["ALIASDEL", "_ALIASDELIFX"]),
    ("FT.CONFIG", &["CONFIG"]),
    ("FT.SYNUPDATE", &["SYNUPDATE"]),
    // The target rejects these as unsupported.
    ("FT.DICTADD", &["DICTADD"]),
    ("FT.DICTDEL", &["DICTDEL"]),
    ("FT._RESTOREIFNX", &["_RESTOREIFNX"]),
];
const ALTER: &str = "FT.ALTER";
const DROP: &str = "FT.DROPINDEX";
/// The legacy form of FT.DROPINDEX, which by default also deletes the indexed keys.
const OLD_DROP: &str = "FT.DROP";

/// An index command, translated for the target.
pub(super) struct IndexChange<'a> {
    pub(super) words: Vec<&'a [u8]>,
    pub(super) deletes_keys: bool,
}

impl<'a> IndexChange<'a> {
    /// Translates a replicated write. Returns `None` if it is not an index command.
    pub(super) fn of(write: Argv<'a>) -> Option<IndexChange<'a>> {
        let is = |word: &[u8], other: &str| word.eq_ignore_ascii_case(other.as_bytes());
        let name = write.get(0)?;
        let (prefix, name) = name.strip_prefix(b"_").unwrap_or(name).split_at_checked(3)?;
        if !is(prefix, "FT.") {
            return None;
        }
        let (command, _) =
            COMMANDS.iter().find(|(_, names)| names.iter().any(|other| is(name, other)))?;
        let mut words: Vec<&[u8]> = write.iter().collect();
        words[0] = command.as_bytes();
        let (option, mut deletes_keys) = (write.get(2).unwrap_or_default(), false);
        match *command {
            // The target always indexes new fields for existing documents.
            ALTER if is(option, "SKIPINITIALSCAN") => drop(words.remove(2)),
            // With `_FORCEKEEPDOCS` the source has sent a DEL for each key that it has deleted.
            DROP | OLD_DROP => {
                deletes_keys = is(option, "DD") || *command == OLD_DROP && option.is_empty();
                words[0] = DROP.as_bytes();
                words.truncate(2);
                words.extend(deletes_keys.then_some(&b"DD"[..]));
            }
            _ => {}
        }
        Some(IndexChange { words, deletes_keys })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_for_replicas_become_those_for_clients() {
        for (write, wanted) in [
            ("_FT._CREATEIFNX i SCHEMA a TAG", Some("FT.CREATE i SCHEMA a TAG")),
            ("ft._createifnx i SCHEMA a TAG", Some("FT.CREATE i SCHEMA a TAG")),
            (
                "FT._ALTERIFNX i SKIPINITIALSCAN SCHEMA ADD b TAG",
                Some("FT.ALTER i SCHEMA ADD b TAG"),
            ),
            ("_FT._DROPINDEXIFX i _FORCEKEEPDOCS", Some("FT.DROPINDEX i")),
            ("_FT._DROPIFX i _FORCEKEEPDOCS", Some("FT.DROPINDEX i")),
            ("FT._DROPIFX i KEEPDOCS", Some("FT.DROPINDEX i")),
            ("FT._DROPINDEXIFX i", Some("FT.DROPINDEX i")),
            ("FT._DROPINDEXIFX i dd", Some("FT.DROPINDEX i DD")),
            ("FT._DROPIFX i", Some("FT.DROPINDEX i DD")),
            ("_FT._ALIASADDIFNX a i", Some("FT.ALIASUPDATE a i")),
            ("_FT.ALIASUPDATE a i", Some("FT.ALIASUPDATE a i")),
            ("_FT._ALIASDELIFX a", Some("FT.ALIASDEL a")),
            ("FT.SUGADD key word 1", None),
            ("SET FT.CREATE 1", None),
        ] {
            let words: Vec<&[u8]> = write.split(' ').map(str::as_bytes).collect();
            let change = IndexChange::of(Argv::from(&words[..]));
            let change = change.map(|change| (change.words.join(&b' '), change.deletes_keys));
            assert_eq!(change, wanted.map(|text| (text.into(), text.ends_with("DD"))), "{write}");
        }
    }
}
