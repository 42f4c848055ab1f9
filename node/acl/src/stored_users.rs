//! Stored users: strings in the hidden database. `{acl}user:NAME` holds a user's rules, and
//! `{acl}changes` counts changes. A rollback preserves keys that start with `{acl}` ([`USERS`]).

use std::collections::BTreeMap;

use cairn_engine::system_records::USERS;
use cairn_protocol::command::CommandId;
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot::slot_of;
use cairn_replica::batch::Batch;
use cairn_store::{Db, View, cursor_at};

use super::user::User;

/// The prefix of the keys that hold users' rules.
pub const USER: &[u8] = b"{acl}user:";
/// The key that counts changes.
pub const CHANGES: &[u8] = b"{acl}changes";
/// The key that lists tenant deletions in progress, one per line: the family number and the name.
pub const DELETIONS: &[u8] = b"{acl}deletions";

const _: () = assert!(has_acl_prefix(USER) && has_acl_prefix(CHANGES) && has_acl_prefix(DELETIONS));

/// Whether a key has the prefix that a rollback preserves.
const fn has_acl_prefix(name: &[u8]) -> bool {
    let mut at = 0;
    while at < USERS.len() {
        if name[at] != USERS[at] {
            return false;
        }
        at += 1;
    }
    true
}

/// The rules of users, by name.
pub type Rules = BTreeMap<Vec<u8>, Vec<u8>>;

/// A cluster's stored users.
#[derive(Clone, Debug)]
pub struct Users {
    /// `None` if there are too many to cache; each is then read from the pool on demand.
    pub rules: Option<Rules>,
    /// The change count at which they were read.
    pub changes: u64,
}

impl Default for Users {
    fn default() -> Users {
        Users { rules: Some(Rules::new()), changes: 0 }
    }
}

/// Returns the users' change count.
pub fn changes(view: View<'_>) -> u64 {
    // The scrubber reports corruption.
    let record = view.get(Db::STAGE, &view.key(CHANGES)).ok().flatten();
    record.and_then(|record| record.value().as_inline().and_then(parse_u64)).unwrap_or(0)
}

/// Reads the stored rules of the user `name`.
pub fn rules(view: View<'_>, name: &[u8]) -> Option<Vec<u8>> {
    record(view, &key(name))
}

/// Reads a key of the hidden database.
pub fn record(view: View<'_>, key: &[u8]) -> Option<Vec<u8>> {
    view.get(Db::STAGE, &view.key(key)).ok()??.value().to_vec().ok()
}

/// Parses stored rules. If that fails, for example on a command from a newer build, the user has no
/// permissions on this node.
pub fn parse_stored(name: &[u8], rules: &[u8]) -> User {
    User::read(name, rules).unwrap_or_else(|_| User::new(name))
}

/// Reads all stored users.
pub fn read(view: View<'_>) -> Users {
    let mut rules = Rules::new();
    scan_users(view, 0, usize::MAX, &mut rules);
    Users { rules: Some(rules), changes: changes(view) }
}

/// Scans about `most` users into `rules`. Returns the next cursor, or 0 at the end.
pub fn scan_users(view: View<'_>, cursor: u64, most: usize, rules: &mut Rules) -> u64 {
    let enough = rules.len().saturating_add(most);
    // Skip the other slots, which can hold millions of names and dedup records.
    let (slot, mut is_past_slot) = (slot_of(USERS), false);
    let next = view.scan(Db::STAGE, cursor.max(cursor_at(slot.get().into(), 0)), &mut |record| {
        let key = record.key()?;
        match key.strip_prefix(USER) {
            Some(name) => drop(rules.insert(name.to_vec(), record.value().to_vec()?)),
            None => is_past_slot = slot_of(&key) != slot,
        }
        Ok(rules.len() < enough && !is_past_slot)
    });
    if is_past_slot { 0 } else { next.unwrap_or(0) }
}

/// Scans about 1000 users and returns their `home=` values and the next cursor.
pub fn homes(view: View<'_>, cursor: u64) -> (Vec<Vec<u8>>, u64) {
    let mut users = Rules::new();
    let next = scan_users(view, cursor, 1000, &mut users);
    let words = users.values().flat_map(|rules| rules.split(|byte| *byte == b' '));
    (words.filter_map(|word| word.strip_prefix(b"home=")).map(<[u8]>::to_vec).collect(), next)
}

/// Returns the key that stores a user's rules.
pub fn key(name: &[u8]) -> Vec<u8> {
    [USER, name].concat()
}

/// Returns the command for a compare-and-set, in which `None` means absent. Its reply is nil or 0 on a
/// mismatch.
pub fn replacement<'a>(
    key: &'a [u8],
    old: Option<&'a [u8]>,
    new: Option<&'a [u8]>,
) -> (CommandId, Vec<&'a [u8]>) {
    match (old, new) {
        (Some(old), Some(new)) => (CommandId::Set, vec![b"set", key, new, b"IFEQ", old]),
        (None, Some(new)) => (CommandId::Set, vec![b"set", key, new, b"NX"]),
        (old, None) => (CommandId::DelEx, vec![b"delex", key, b"IFEQ", old.unwrap_or_default()]),
    }
}

/// Adds the increment of the change count, which makes all nodes reload the users.
pub fn push_count(batch: &mut Batch) {
    write(batch, CommandId::Incr, &[CHANGES]);
}

/// Adds a read of a user's rules.
pub fn push_read(batch: &mut Batch, name: &[u8]) {
    read_record(batch, &key(name));
}

/// Adds a read of the change count.
pub fn push_read_changes(batch: &mut Batch) {
    read_record(batch, CHANGES);
}

/// Adds a read of a key of the hidden database.
pub fn read_record(batch: &mut Batch, name: &[u8]) {
    batch.push_read(CommandId::Get.spec(), Db::STAGE.0, Argv::from(&[b"get", name]), false);
}

/// Adds a write to the hidden database.
pub fn write(batch: &mut Batch, command: CommandId, args: &[&[u8]]) {
    let spec = command.spec();
    let words: Vec<&[u8]> =
        std::iter::once(spec.name.as_bytes()).chain(args.iter().copied()).collect();
    batch.push_write(spec, Db::STAGE.0, Argv::from(&words[..]), false);
}
