//! Records in the target which keys a live import has written.
//!
//! A repeated import must delete the keys that its source has deleted meanwhile, but neither the
//! target's own keys nor those of other sources, such as the other masters of a Redis Cluster.
//!
//! Each source has one list in the database [`IMPORT_LEDGER`]. The list's name holds the words that
//! identify the source. An element is a database number followed by hashes of key names, all
//! little-endian u64. A name is recorded before its key is written, so a killed import leaves no
//! key unrecorded.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use cairn_engine::IMPORT_LEDGER;
use cairn_engine::rdb::Crc64;
use cairn_host::backoff::Backoff;
use cairn_host::{clock, entropy};
use cairn_protocol::command::keys::keys_and_flags;
use cairn_protocol::command::lookup;
use cairn_protocol::command::spec::KeyFlags;
use cairn_protocol::number::{IntText, parse_u64};
use cairn_protocol::resp::{Argv, Value};

use super::REPLY_TIMEOUT;
use super::target::{databases_with_keys, is_transient, rejection_message};
use crate::args::ConnectArgs;
use crate::connection::Client;
use crate::replies::{Info, field, items, strings};

/// Function libraries are recorded by their code, under this database number.
pub(super) const LIBRARIES: u64 = u64::MAX;
/// The key that counts the imports that have begun.
const RUNS: &[u8] = b"runs";
/// Maximum number of hashes in a list element.
const ELEMENT_HASHES: usize = 8192;
/// Total time to retry an unavailable target.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Hashes of key names, by database.
#[derive(Default)]
struct Names(BTreeMap<u64, HashSet<u64>>);

impl Names {
    /// Returns whether the hash is new.
    fn insert(&mut self, db: u64, hash: u64) -> bool {
        self.0.entry(db).or_default().insert(hash)
    }

    fn contains(&self, db: u64, name: &[u8]) -> bool {
        self.0.get(&db).is_some_and(|hashes| hashes.contains(&Crc64::of(name)))
    }

    fn add_element(&mut self, element: &[u8]) {
        let mut words = element.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        if let Some(db) = words.next() {
            self.0.entry(db).or_default().extend(words);
        }
    }
}

/// The outcome of [`Ledger::delete_stale`].
#[derive(Default)]
pub(super) struct Pruned {
    /// Keys that the source no longer has.
    pub(super) deleted: u64,
    /// Keys that no live import has written.
    pub(super) unknown: u64,
}

/// One import's connection to the ledger.
pub(super) struct Ledger {
    node: ConnectArgs,
    client: Option<Client>,
    /// Why the target keeps no ledger for this user, if so.
    refusal: Option<String>,
    /// The name of this import's list.
    list: String,
    /// The lists of earlier imports from the same source.
    earlier_lists: Vec<Vec<u8>>,
    /// What this import has written.
    written: Names,
    /// The part of `written` that the target has not recorded yet.
    pending: Names,
}

impl Ledger {
    /// Connects to the target, and finds the earlier imports from `source`.
    pub(super) fn open(node: &ConnectArgs, source: &ConnectArgs) -> Result<Ledger, String> {
        let identity = identify(source)?;
        let mut ledger = Ledger {
            node: node.clone(),
            client: None,
            refusal: None,
            list: format!("{:016x} {}", entropy::random_u64(), identity.join(" ")),
            earlier_lists: Vec::new(),
            written: Names::default(),
            pending: Names::default(),
        };
        if let Value::Error(why) = ledger.call_raw(&[b"INCR", RUNS])? {
            if why.starts_with("OOM") {
                return Err(ledger.rejection(&why));
            }
            ledger.refusal = Some(why);
            return Ok(ledger);
        }
        let is_same = |word: &[u8]| identity.iter().any(|own| own.as_bytes() == word);
        ledger.earlier_lists = ledger.lists()?;
        ledger.earlier_lists.retain(|list| list.split(|byte| *byte == b' ').any(is_same));
        Ok(ledger)
    }

    /// Notes a key that is about to be written.
    pub(super) fn note(&mut self, db: u64, name: &[u8]) {
        self.note_hash(db, Crc64::of(name));
    }

    fn note_hash(&mut self, db: u64, hash: u64) {
        if self.written.insert(db, hash) {
            self.pending.insert(db, hash);
        }
    }

    /// Notes the keys that a replicated write in `db` can create.
    pub(super) fn note_write(&mut self, db: u64, write: Argv<'_>) {
        let word = |at: usize| write.get(at).unwrap_or_default();
        let is = |at: usize, name: &str| word(at).eq_ignore_ascii_case(name.as_bytes());
        let number = |at: usize| parse_u64(word(at));
        if is(0, "FUNCTION") && is(1, "LOAD") {
            self.note(LIBRARIES, word(write.len() - 1));
        } else if is(0, "MOVE") {
            self.note(number(2).unwrap_or(db), word(1));
        } else if is(0, "COPY") {
            let to = (3..write.len()).find(|at| is(*at, "DB")).and_then(|at| number(at + 1));
            self.note(to.unwrap_or(db), word(2));
        } else if let (true, Some(one), Some(other)) = (is(0, "SWAPDB"), number(1), number(2)) {
            let moved = [(one, other), (other, one)]
                .map(|(from, to)| (to, self.written.0.get(&from).cloned().unwrap_or_default()));
            for (to, hashes) in moved {
                hashes.into_iter().for_each(|hash| self.note_hash(to, hash));
            }
        } else if let Some(spec) = lookup(word(0)).filter(|spec| spec.accepts(write.len())) {
            for (at, flags) in keys_and_flags(spec, write) {
                if flags.contains(KeyFlags::RW) || flags.contains(KeyFlags::OW) {
                    self.note(db, word(at));
                }
            }
        }
    }

    /// Deletes this import's keys from database `only`, or from all, because the source has flushed
    /// them. Returns whether no other keys are there, so that the flush itself can be forwarded.
    pub(super) fn delete_written(&self, only: Option<u64>) -> Result<bool, String> {
        let (mut target, mut is_empty) = (Client::connect(&self.node, REPLY_TIMEOUT)?, true);
        delete_keys(&mut target, only, |db, key| {
            let is_written = self.written.contains(db, key);
            is_empty &= is_written;
            is_written
        })?;
        Ok(is_empty)
    }

    /// Forgets the keys after a FLUSHALL in the target, which has deleted the lists too.
    pub(super) fn restart(&mut self) {
        self.written.0.retain(|db, _| *db == LIBRARIES);
        self.pending = Names(self.written.0.clone());
    }

    /// Records the noted keys in the target. Must precede their writes.
    pub(super) fn flush(&mut self) -> Result<(), String> {
        let (pending, list) = (std::mem::take(&mut self.pending), self.list.clone());
        if self.refusal.is_some() {
            return Ok(());
        }
        for (db, hashes) in pending.0 {
            for hashes in Vec::from_iter(hashes).chunks(ELEMENT_HASHES) {
                let words = [db].into_iter().chain(hashes.iter().copied());
                let element: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
                self.call(&[b"RPUSH", list.as_bytes(), &element])?;
            }
        }
        Ok(())
    }

    /// Deletes what earlier imports from this source wrote and its snapshot lacks. Call it once the
    /// whole snapshot has been noted.
    ///
    /// # Errors
    /// The target fails, or has other keys and no ledger that tells where they came from.
    pub(super) fn delete_stale(&mut self) -> Result<Pruned, String> {
        self.flush()?;
        let (mut earlier, mut others) = (Names::default(), Names::default());
        for list in self.lists()? {
            if self.earlier_lists.contains(&list) {
                self.read(&list, &mut earlier)?;
            } else if list != self.list.as_bytes() {
                self.read(&list, &mut others)?;
            }
        }
        // A key can move between the masters of a Redis Cluster.
        let is_claimed =
            |db, name: &[u8]| self.written.contains(db, name) || others.contains(db, name);
        let (mut pruned, mut target) =
            (Pruned::default(), Client::connect(&self.node, REPLY_TIMEOUT)?);
        if earlier.0.contains_key(&LIBRARIES) {
            delete_libraries(&mut target, |code| {
                earlier.contains(LIBRARIES, code) && !is_claimed(LIBRARIES, code)
            })?;
        }
        delete_keys(&mut target, None, |db, key| {
            let is_extra = !is_claimed(db, key);
            let is_stale = is_extra && earlier.contains(db, key);
            pruned.deleted += u64::from(is_stale);
            pruned.unknown += u64::from(is_extra && !is_stale);
            is_stale
        })?;
        if let (Some(why), unknown @ 1..) = (&self.refusal, pruned.unknown) {
            return Err(format!(
                "{} has {unknown} keys that the source lacks. An earlier import may have copied \
                 them, but this user cannot read its record in the database {IMPORT_LEDGER} \
                 ({why}): import as a user who can, or empty the target",
                target.address()
            ));
        }
        for list in std::mem::take(&mut self.earlier_lists) {
            self.call(&[b"UNLINK", &list])?;
        }
        Ok(pruned)
    }

    fn lists(&mut self) -> Result<Vec<Vec<u8>>, String> {
        let (mut lists, mut cursor) = (Vec::new(), b"0".to_vec());
        while self.refusal.is_none() {
            let page = self.call(&[b"SCAN", &cursor, b"TYPE", b"list"])?;
            let [Value::Bulk(next), found] = items(&page) else {
                return Err(self.rejection("SCAN has an unexpected reply"));
            };
            lists.extend(strings(found).map(<[u8]>::to_vec));
            if next == b"0" {
                break;
            }
            cursor.clone_from(next);
        }
        Ok(lists)
    }

    fn read(&mut self, list: &[u8], into: &mut Names) -> Result<(), String> {
        const PAGE: u64 = 64;
        for first in (0..).step_by(PAGE as usize) {
            let [from, to] = [first, first + PAGE - 1].map(IntText::unsigned);
            let page = self.call(&[b"LRANGE", list, from.as_bytes(), to.as_bytes()])?;
            if items(&page).is_empty() {
                break;
            }
            strings(&page).for_each(|element| into.add_element(element));
        }
        Ok(())
    }

    fn call(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        match self.call_raw(command)? {
            Value::Error(why) => Err(self.rejection(&why)),
            reply => Ok(reply),
        }
    }

    /// Runs a command in the ledger's database. All of them can safely be retried.
    fn call_raw(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        let (start, mut backoff) = (clock::now(), Backoff::slow());
        loop {
            let client = self.client.take();
            let client = client.map_or_else(|| Client::connect(&self.node, REPLY_TIMEOUT), Ok);
            let reply =
                client.and_then(|client| call_in_ledger(self.client.insert(client), command));
            let may_retry = match &reply {
                Ok(Value::Error(why)) => is_transient(why),
                reply => reply.is_err(),
            };
            if !may_retry || start.elapsed() > RETRY_TIMEOUT {
                return reply;
            }
            self.client = None;
            backoff.wait_blocking();
        }
    }

    fn rejection(&self, why: &str) -> String {
        let address = self.node.address();
        rejection_message(&address, &format!("the database {IMPORT_LEDGER}"), why)
    }
}

/// Returns a number that changes when an import begins, or `None` if there is no ledger.
pub(super) fn runs(target: &mut Client) -> Result<Option<u64>, String> {
    let reply = call_in_ledger(target, &[b"GET", RUNS])?;
    Ok(reply.as_bytes().and_then(parse_u64))
}

fn call_in_ledger(target: &mut Client, command: &[&[u8]]) -> Result<Value, String> {
    target.call_raw(&[&[b"CAIRN.IN", IMPORT_LEDGER.as_bytes()], command].concat())
}

/// Deletes the keys that `is_unwanted` selects from database `only`, or from all.
fn delete_keys(
    target: &mut Client,
    only: Option<u64>,
    mut is_unwanted: impl FnMut(u64, &[u8]) -> bool,
) -> Result<(), String> {
    for db in only.map_or_else(|| databases_with_keys(target), |db| Ok(vec![db]))? {
        target.select(db)?;
        target.scan(&[], |target, keys| {
            let unwanted = keys.into_iter().filter(|key| is_unwanted(db, key));
            target.pipeline(unwanted.map(|key| vec![&b"UNLINK"[..], key])).map(drop)
        })?;
    }
    Ok(())
}

fn delete_libraries(target: &mut Client, is_stale: impl Fn(&[u8]) -> bool) -> Result<(), String> {
    for library in items(&target.call(&[b"FUNCTION", b"LIST", b"WITHCODE"])?) {
        let text = |name| field(library, name).and_then(Value::as_bytes).unwrap_or_default();
        if is_stale(text("library_code")) {
            target.call(&[b"FUNCTION", b"DELETE", text("library_name")])?;
        }
    }
    Ok(())
}

/// Returns words of which at least one is the same after the source restarts, fails over or is
/// reached under another name.
fn identify(source: &ConnectArgs) -> Result<Vec<String>, String> {
    let mut server = Client::connect(source, REPLY_TIMEOUT)?;
    let info = Info::from(&server.call_raw(&[b"INFO"])?);
    let ids = ["run_id", "master_replid", "master_replid2"].map(|name| info.field(name));
    let ids = ids.into_iter().flatten().filter(|id| id.bytes().any(|digit| digit != b'0'));
    let mut words: Vec<String> = ids.map(str::to_owned).collect();
    // The masters of a cluster may be reached in turn through one tunnel, at one address.
    let in_cluster = match info.field("cluster_enabled") {
        Some("1") => server.call_raw(&[b"CLUSTER", b"MYID"])?,
        _ => Value::Null,
    };
    let own = in_cluster.as_bytes().unwrap_or(server.address().as_bytes());
    words.push(own.escape_ascii().to_string());
    Ok(words)
}
