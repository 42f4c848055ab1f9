//! Translates the source's replicated writes into requests for the target.
//!
//! | from the source | for the target |
//! |---|---|
//! | `MULTI`, `EXEC` | Dropped: older targets reject large and cross-shard transactions. Clients do not use the target until the import ends. |
//! | a command with very many arguments | Split into several: older targets reject it. |
//! | `EVALSHA` | `EVAL`: before Redis 7, replicas are expected to know all scripts, including those in the RDB file. |
//! | `XADD` with a producer | The entry without the producer, or dropped if the source found it to be a duplicate. |
//! | `XIDMPRECORD`, in a rewritten AOF | Dropped: the target has no such command. |
//! | RediSearch's replication commands | The client commands, see [`indexes`](super::indexes). |
//! | expiry times | Postponed, see [`key_ttls`](super::key_ttls) and [`field_ttls`](super::field_ttls). |
//! | writes to a database that the target lacks | Dropped, with `--skip-unsupported`. |

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use cairn_lua::Sha;
use cairn_protocol::compat::newer_syntax::XAddNewerOptions;
use cairn_protocol::database;
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::encode::push_request;
use cairn_protocol::resp::{Argv, Value};

use super::{field_ttls, indexes, key_ttls};
use crate::args::ConnectArgs;
use crate::connection::Client;
use crate::eprint_line;

/// Maximum arguments of a multi-key write. Even, so that MSET's pairs stay together.
const ARGS_MAX: usize = 8000;

/// Caches which databases exist on the target.
pub(super) struct Databases {
    node: Arc<ConnectArgs>,
    known: BTreeMap<u64, bool>,
    /// The target's number for the file's most recent named database.
    pub(super) named: Option<u64>,
}

impl Databases {
    /// Creates the cache for `node`.
    pub(super) fn of(node: &Arc<ConnectArgs>) -> Databases {
        Databases { node: Arc::clone(node), known: BTreeMap::from([(0, true)]), named: None }
    }

    /// Resolves the file's next database name to a number on the target.
    ///
    /// # Errors
    /// The target rejects the name.
    pub(super) fn enter_named(&mut self, name: &[u8]) -> Result<(), String> {
        let of_name = |why: String| format!("the database '{}': {why}", name.escape_ascii());
        let mut client = Client::connect(&self.node, super::REPLY_TIMEOUT)?;
        client.call(&[b"SELECT", name]).map_err(of_name)?;
        if let Value::Array(fields) = client.call(&[b"CAIRN.DB", b"INFO"]).map_err(of_name)?
            && let [_, Value::Int(db), ..] = fields[..]
        {
            self.named = Some(db.cast_unsigned());
            self.known.insert(db.cast_unsigned(), true);
            return Ok(());
        }
        Err(of_name("the target does not report its number".to_owned()))
    }

    /// Maps a database number in the file to the target's number.
    pub(super) fn at_target(&self, db: u64) -> u64 {
        let named = self.named.filter(|_| database::is_allocated(db));
        named.map_or(db, |named| match database::member(db) {
            member @ 1..database::CLASSIC => database::relative(named, member),
            _ => named,
        })
    }

    /// Whether the target has database `db`.
    ///
    /// # Errors
    /// The query fails.
    pub(super) fn has(&mut self, db: u64) -> Result<bool, String> {
        if let Some(has) = self.known.get(&db) {
            return Ok(*has);
        }
        // Use a new connection, since an idle one may have been closed.
        let mut client = Client::connect(&self.node, super::REPLY_TIMEOUT)?;
        let has = match client.select(db) {
            Ok(()) => true,
            Err(why) if why.contains("out of range") => false,
            Err(why) => return Err(why),
        };
        self.known.insert(db, has);
        Ok(has)
    }
}

/// Returns the error message for a database that the target lacks.
pub(super) fn missing_database_message(db: u64) -> String {
    format!("the target has no database {db}")
}

/// Script bodies, keyed by SHA-1 digest.
#[derive(Default)]
pub(super) struct ScriptBodies(HashMap<Sha, Arc<[u8]>>);

impl ScriptBodies {
    /// Records a script.
    pub(super) fn add(&mut self, body: &[u8]) {
        self.0.entry(Sha::of(body)).or_insert_with(|| body.into());
    }

    fn named(&self, digest: &[u8]) -> Option<&Arc<[u8]>> {
        self.0.get(&Sha::parse(digest)?)
    }
}

/// Translates a stream of writes for the target.
pub(super) struct Translator {
    databases: Databases,
    pub(super) scripts: ScriptBodies,
    /// Skip writes to databases that the target lacks.
    skip_unsupported: bool,
    /// The selected database on the source, and on the target.
    db: u64,
    pub(super) target_db: u64,
    /// Number of skipped writes per database.
    pub(super) skipped_writes: BTreeMap<u64, u64>,
    /// Whether the expiry time of a hash field was postponed.
    pub(super) has_field_ttls: bool,
    /// Number of idempotency IDs that were dropped.
    dropped_ids: u64,
}

impl Translator {
    /// `scripts` are the scripts from the source's RDB file.
    pub(super) fn new(
        databases: Databases,
        scripts: ScriptBodies,
        skip_unsupported: bool,
    ) -> Translator {
        Translator {
            databases,
            scripts,
            skip_unsupported,
            db: 0,
            target_db: 0,
            skipped_writes: BTreeMap::new(),
            has_field_ttls: false,
            dropped_ids: 0,
        }
    }

    /// Appends the requests for `write` to `out`, and returns their count.
    ///
    /// # Errors
    /// The write cannot be applied to the target.
    pub(super) fn push(&mut self, write: Argv<'_>, out: &mut Vec<u8>) -> Result<usize, String> {
        let is = |at: usize, words: &[&str]| {
            let word = write.get(at).unwrap_or_default();
            words.iter().any(|other| word.eq_ignore_ascii_case(other.as_bytes()))
        };
        if is(0, &["MULTI", "EXEC", "XIDMPRECORD"]) {
            self.dropped_ids += u64::from(is(0, &["XIDMPRECORD"]));
            return Ok(0);
        }
        if is(0, &["SELECT"]) {
            self.db = write.get(1).and_then(parse_u64).unwrap_or(u64::MAX);
            if !self.databases.has(self.db)? {
                return Ok(0);
            }
            self.target_db = self.db;
        } else if let Some(done) = self.push_between_databases(write, out)? {
            return Ok(done);
        } else if !self.databases.has(self.db)?
            && !is(0, &["FLUSHALL", "FUNCTION", "SCRIPT", "PUBLISH", "SPUBLISH"])
        {
            return self.skip_write(self.db);
        }
        if is(0, &["EVAL"]) {
            self.scripts.add(write.get(1).unwrap_or_default());
        } else if is(0, &["SCRIPT"]) && is(1, &["LOAD"]) {
            self.scripts.add(write.get(2).unwrap_or_default());
        } else if is(0, &["EVALSHA"])
            && let Some(body) = write.get(1).and_then(|digest| self.scripts.named(digest))
        {
            let words = [&b"EVAL"[..], body].into_iter().chain(write.iter().skip(2));
            push_request(out, words.collect::<Vec<_>>().into_iter());
            return Ok(1);
        }
        if let Some(change) = indexes::IndexChange::of(write) {
            push_request(out, change.words.into_iter());
            return Ok(1);
        }
        if is(0, &["XADD"])
            && let XAddNewerOptions { producer: Some((from, to)), id, .. } =
                XAddNewerOptions::of(write)
        {
            if write.get(id) == Some(b"*") {
                return Ok(0);
            }
            self.dropped_ids += 1;
            let words = write.iter().enumerate().filter(|(at, _)| !(from..to).contains(at));
            push_request(out, words.map(|(_, word)| word).collect::<Vec<_>>().into_iter());
            return Ok(1);
        }
        // A sharded target runs these as transactions, whose size is limited.
        if is(0, &["DEL", "UNLINK", "MSET"]) && write.len() > ARGS_MAX {
            let words: Vec<&[u8]> = write.iter().collect();
            for chunk in words[1..].chunks(ARGS_MAX) {
                push_request(out, [&words[..1], chunk].concat().into_iter());
            }
            return Ok((words.len() - 1).div_ceil(ARGS_MAX));
        }
        // RESTORE can have both kinds of expiry time.
        let (of_key, of_fields) = (key_ttls::postpone(write), field_ttls::postpone(write));
        self.has_field_ttls |= of_fields.is_some();
        let words = write.iter().enumerate().map(|(i, word)| match (&of_key, &of_fields) {
            (Some((at, later)), _) if i == *at => later.as_bytes(),
            (_, Some((at, later))) if i == *at => later.as_slice(),
            _ => word,
        });
        push_request(out, words);
        Ok(1)
    }

    /// Reports the idempotency IDs that the target has not received, if any.
    pub(super) fn print_dropped_ids(&self) {
        if self.dropped_ids > 0 {
            eprint_line(&format!(
                "left out: the IDMP IDs of {} stream entries. A retry of one adds a duplicate",
                self.dropped_ids
            ));
        }
    }

    /// Skips a write to a database that the target lacks, if allowed.
    fn skip_write(&mut self, db: u64) -> Result<usize, String> {
        if !self.skip_unsupported {
            return Err(format!(
                "{}, and the source writes to it: leave that out with --skip-unsupported",
                missing_database_message(db)
            ));
        }
        *self.skipped_writes.entry(db).or_default() += 1;
        Ok(0)
    }

    /// Translates MOVE, COPY or SWAPDB if the target lacks one of the two databases.
    fn push_between_databases(
        &mut self,
        write: Argv<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<usize>, String> {
        let word = |at: usize| write.get(at).unwrap_or_default();
        let number = |at: usize| write.get(at).and_then(parse_u64);
        let (from, to) = match () {
            () if word(0).eq_ignore_ascii_case(b"MOVE") => (Some(self.db), number(2)),
            () if word(0).eq_ignore_ascii_case(b"COPY") => {
                let at = (3..write.len()).find(|at| word(*at).eq_ignore_ascii_case(b"DB"));
                (Some(self.db), at.and_then(|at| number(at + 1)))
            }
            () if word(0).eq_ignore_ascii_case(b"SWAPDB") => (number(1), number(2)),
            () => return Ok(None),
        };
        let (Some(from), Some(to)) = (from, to) else { return Ok(None) };
        match (self.databases.has(from)?, self.databases.has(to)?) {
            (true, true) => Ok(None),
            (false, false) => self.skip_write(from).map(Some),
            (true, false) if !word(0).eq_ignore_ascii_case(b"SWAPDB") => {
                self.skip_write(to)?;
                if word(0).eq_ignore_ascii_case(b"COPY") {
                    return Ok(Some(0));
                }
                // MOVE still removes the key from its old database.
                push_request(out, [&b"DEL"[..], word(1)].into_iter());
                Ok(Some(1))
            }
            (has, _) => Err(format!(
                "{}, and the source has transferred keys from it with {}: start over with \
                 --replace",
                missing_database_message(if has { to } else { from }),
                word(0).escape_ascii()
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::resp::{Frames, Limits, RequestDecoder};

    use super::*;

    /// A translator for a target with two databases. It needs no connection.
    fn translator(skip_unsupported: bool) -> Translator {
        let mut databases = Databases::of(&Arc::default());
        databases.known = BTreeMap::from([(0, true), (1, true), (20, false), (21, false)]);
        Translator::new(databases, ScriptBodies::default(), skip_unsupported)
    }

    /// Returns the translated requests of a write, one string each.
    fn pushed(translator: &mut Translator, write: &[&[u8]]) -> Result<Vec<String>, String> {
        let mut out = Vec::new();
        let count = translator.push(Argv::from(write), &mut out)?;
        let (mut frames, mut decoder) = (Frames::new(), RequestDecoder::new(Limits::AUTHENTICATED));
        let used = decoder.decode(&out, &mut frames, 100).expect("requests");
        assert_eq!((used, frames.len()), (out.len(), count));
        let text = |at| {
            let words = frames.argv(at, &out).iter().map(|word| word.escape_ascii().to_string());
            words.collect::<Vec<_>>().join(" ")
        };
        Ok((0..count).map(text).collect())
    }

    fn all(translator: &mut Translator, writes: &[&str]) -> Result<Vec<String>, String> {
        let mut requests = Vec::new();
        for write in writes {
            let words: Vec<&[u8]> = write.split(' ').map(str::as_bytes).collect();
            requests.extend(pushed(translator, &words)?);
        }
        Ok(requests)
    }

    #[test]
    fn multi_and_exec_are_dropped() {
        let writes = ["MULTI", "SELECT 1", "SET a 1", "INCR b", "exec", "SET k v PXAT 5"];
        let wanted = ["SELECT 1", "SET a 1", "INCR b", "SET k v PXAT 100000000000005"];
        let wanted = wanted.map(str::to_owned).to_vec();
        assert_eq!(all(&mut translator(false), &writes), Ok(wanted));
    }

    #[test]
    fn duplicate_producer_entries_are_dropped() {
        let writes = [
            "XADD s IDMP p i 5-0 a 1",
            "XADD s IDMP p i * a 1",
            "XADD s MAXLEN 3 IDMPAUTO p 5-1 IDMP p",
            "XADD s IDMPAUTO p * b 2 a 1",
            "XADD s 5-2 IDMP p",
            "XIDMPRECORD s p i 5-0",
        ];
        let wanted = ["XADD s 5-0 a 1", "XADD s MAXLEN 3 5-1 IDMP p", "XADD s 5-2 IDMP p"];
        let wanted = wanted.map(str::to_owned).to_vec();
        assert_eq!(all(&mut translator(false), &writes), Ok(wanted));
    }

    #[test]
    fn evalsha_becomes_eval() {
        let mut translator = translator(false);
        translator.scripts.add(b"return 1");
        let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
        assert_eq!(all(&mut translator, &[&format!("EVALSHA {digest} 1 k")]), {
            Ok(vec!["EVAL return 1 1 k".to_owned()])
        });
        for words in [&[&b"EVAL"[..], b"return 2", b"0"][..], &[b"SCRIPT", b"load", b"return 3"]] {
            pushed(&mut translator, words).expect("the write is translated");
        }
        for (body, number) in [("return 2", 2), ("return 3", 3)] {
            let digest = String::from_utf8(Sha::of(body.as_bytes()).as_bytes().to_vec());
            let asked = all(&mut translator, &[&format!("evalsha {} 0", digest.expect("digits"))]);
            assert_eq!(asked, Ok(vec![format!("EVAL return {number} 0")]));
        }
        let unknown = format!("EVALSHA {} 0", "0".repeat(40));
        assert_eq!(all(&mut translator, &[&unknown]), Ok(vec![unknown]));
    }

    #[test]
    fn writes_to_missing_databases_are_skipped_if_allowed() {
        let refused = all(&mut translator(false), &["SET a 1", "SELECT 20", "SET b 2"]);
        let refused = refused.expect_err("there is none");
        assert!(refused.contains("no database 20") && refused.contains("--skip-unsupported"));

        let mut skipping = translator(true);
        let writes = [
            "SELECT 20",
            "SET b 2",
            "MOVE b 21",
            "FLUSHALL",
            "SELECT 1",
            "SET c 3",
            "MOVE c 20",
            "COPY d e DB 21",
            "COPY d e DB 0",
            "MOVE d 0",
        ];
        let wanted = ["FLUSHALL", "SELECT 1", "SET c 3", "DEL c", "COPY d e DB 0", "MOVE d 0"];
        assert_eq!(all(&mut skipping, &writes), Ok(wanted.map(str::to_owned).to_vec()));
        assert_eq!(skipping.skipped_writes, BTreeMap::from([(20, 3), (21, 1)]));
        assert_eq!(skipping.target_db, 1);
        for lost in [&["SWAPDB 0 20"][..], &["SELECT 20", "MOVE b 0"]] {
            let refused = all(&mut skipping, lost).expect_err("the target has not got them");
            assert!(refused.contains("no database 20") && refused.contains("--replace"));
        }
    }

    #[test]
    fn large_multi_key_commands_are_split() {
        let numbers: Vec<String> = (0..20_001).map(|n| n.to_string()).collect();
        let numbers: Vec<&[u8]> = numbers.iter().map(|number| number.as_bytes()).collect();
        for (head, count, pieces) in [
            (&[&b"RPUSH"[..], b"k"][..], 20_001, 1),
            (&[b"unlink"], 20_001, 3),
            (&[b"MSET"], 16_000, 2),
            (&[b"DEL"], 7_999, 1),
            (&[b"SINTERSTORE", b"k"], 20_001, 1),
        ] {
            let write = [head, &numbers[..count]].concat();
            let sent = pushed(&mut translator(false), &write).expect("the write is translated");
            assert_eq!(sent.len(), pieces);
            let head = String::from_utf8(head.join(&b' ')).expect("text") + " ";
            let rest = sent.iter().map(|sent| sent.strip_prefix(&head).expect("its head"));
            let rest = rest.collect::<Vec<_>>().join(" ");
            assert!(rest.as_bytes() == numbers[..count].join(&b' '));
        }
    }
}
