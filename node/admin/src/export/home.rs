//! Exports the data of a tenant or a user with a home, with that user's own permissions.
//!
//! The keys are copied to a private node, whose pool is then exported like any other. DUMP payloads
//! cannot go straight into the file: a scan may repeat keys, and streams, field TTLs and large
//! vector sets must be converted for the server that loads it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use cairn_config::MIN_MEMORY_BYTES;
use cairn_engine::{IMPORT_LEDGER, Omitted};
use cairn_host::{clock, host};
use cairn_protocol::database::CLASSIC;
use cairn_protocol::resp::Value;
use cairn_protocol::resp::encode::push_request;

use super::branches::Branches;
use super::{Written, export_stopped};
use crate::args::ExportArgs;
use crate::backup::PartialFile;
use crate::connection::Client;
use crate::import::PrivateNode;
use crate::replies::{self, Info, field, items};
use crate::{eprint_line, progress_bar};

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Keys requested at once. Their replies count toward a tenant's buffer allowance.
const PIPELINE_KEYS: usize = 64;
/// Maximum number of temporary branches, since one transaction creates them all.
const BRANCHES_MAX: usize = 128;

/// An export of one home.
pub(super) struct Home<'a> {
    args: &'a ExportArgs,
    client: Client,
    /// The reply to CAIRN.DB INFO in the user's database 0.
    info: Value,
    branches: Branches,
    /// A tenant's named databases, by number.
    named: BTreeMap<u64, Vec<u8>>,
    /// The number of keys to copy.
    keys: u64,
    /// What the private node does not receive.
    omitted: Omitted,
    /// What the user may not read.
    unread: Vec<String>,
}

impl<'a> Home<'a> {
    /// Connects to the node. Returns `None` if the user has no home.
    pub(super) fn connect(args: &'a ExportArgs) -> Result<Option<Home<'a>>, String> {
        let mut client = Client::connect(&args.node, REPLY_TIMEOUT)?;
        let info = client.call_raw(&[b"CAIRN.DB", b"INFO"])?;
        if number(&info, "db") == 0 {
            return Ok(None);
        }
        Ok(Some(Home {
            args,
            client,
            info,
            branches: Branches::default(),
            named: BTreeMap::new(),
            keys: 0,
            omitted: Omitted::default(),
            unread: Vec::new(),
        }))
    }

    /// Writes the file, by way of a pool in the empty directory `scratch`.
    pub(super) fn export(
        mut self,
        scratch: &Path,
        out: &mut PartialFile,
    ) -> Result<Written, String> {
        // The limit is generous, since the data can grow during a scan.
        let spare_bytes = (host::memory_bytes().unwrap_or(0) / 2).max(MIN_MEMORY_BYTES);
        let limit_bytes = number(&self.info, "family-bytes").saturating_mul(2).max(spare_bytes);
        let private = PrivateNode::start(scratch, limit_bytes, CLASSIC)?;
        let copied = self.copy(&mut Client::connect(&private.node, REPLY_TIMEOUT)?);
        // After an error, the connection may be closed or have unread replies.
        if copied.is_err()
            && let Ok(client) = Client::connect(&self.args.node, REPLY_TIMEOUT)
        {
            self.client = client;
        }
        self.branches.delete(&mut self.client);
        let time_ms = copied?;
        private.stop()?;
        let mut written = export_stopped(self.args, scratch, out)?;
        let Omitted { artifacts, history, indexes, database_ttls, .. } = self.omitted;
        let of_values = written.stats.omitted;
        written.stats.omitted = Omitted { artifacts, history, indexes, database_ttls, ..of_values };
        Ok(Written { time_ms, unread: self.unread, ..written })
    }

    /// Copies libraries and keys. Returns the time of the keys, if the copy is point-in-time.
    fn copy(&mut self, to: &mut Client) -> Result<Option<u64>, String> {
        let used = self.survey()?;
        let time_ms = self.freeze(&used)?;
        self.copy_libraries(to)?;
        let (bar, mut progress) = progress_bar(self.args.quiet, "keys");
        let mut done = 0;
        let copied = self
            .databases()
            .into_iter()
            .filter(|db| time_ms.is_none() || used.contains(db))
            .try_for_each(|db| {
                match self.named.get(&db) {
                    Some(name) => drop(to.call(&[b"SELECT", name])?),
                    None => to.select(db)?,
                }
                self.client.select(self.branches.of(db).unwrap_or(db))?;
                let scanned = self.client.scan(&[], |from, keys| {
                    for keys in keys.chunks(PIPELINE_KEYS) {
                        self.omitted.artifacts += copy_keys(from, to, keys)?;
                    }
                    done += keys.len() as u64;
                    progress(done, self.keys);
                    self.branches.renew(from)
                });
                scanned.map_err(|why| format!("database {db}: {why}"))
            });
        bar.finish_and_clear();
        copied.map(|()| time_ms)
    }

    fn databases(&self) -> Vec<u64> {
        (0..CLASSIC).chain(self.named.keys().copied()).collect()
    }

    /// Lists a tenant's named databases.
    fn list_named(&mut self) -> Result<(), String> {
        let mut cursor = b"0".to_vec();
        loop {
            let page = self.client.call(&[b"CAIRN.DB", b"LIST", &cursor, b"COUNT", b"1000"])?;
            let [Value::Bulk(next), found] = items(&page) else {
                return Err(self.client.error_message("CAIRN.DB LIST has an unexpected reply"));
            };
            for one in items(found) {
                match field(one, "name").and_then(Value::as_bytes) {
                    Some(name) if name == IMPORT_LEDGER.as_bytes() => {}
                    Some(name) if !name.contains(&b'/') => {
                        self.named.insert(number(one, "db"), name.to_vec());
                    }
                    _ => self.omitted.history += 1,
                }
            }
            if next == b"0" {
                return Ok(());
            }
            cursor.clone_from(next);
        }
    }

    /// Counts keys, snapshots, branches and indexes. Returns the databases that have keys.
    fn survey(&mut self) -> Result<Vec<u64>, String> {
        let mut used = Vec::new();
        self.omitted.history =
            field(&self.info, "branches").map_or(0, |all| items(all).len() as u64);
        if field(&self.info, "named-keys").is_some() {
            self.list_named()?;
        }
        for db in self.databases() {
            self.client.select(db)?;
            let info = self.client.call(&[b"CAIRN.DB", b"INFO"])?;
            let keys = number(&info, "keys");
            self.keys = self.keys.saturating_add(keys);
            self.omitted.history = self.omitted.history.saturating_add(number(&info, "snapshots"));
            self.omitted.indexes += items(&self.client.call_raw(&[b"FT._LIST"])?).len() as u64;
            let has_ttl = [&info, &self.info].iter().any(|info| number(info, "ttl-ms") > 0);
            self.omitted.database_ttls += u64::from(keys > 0 && has_ttl);
            used.extend((keys > 0).then_some(db));
        }
        Ok(used)
    }

    /// Branches the `used` databases and returns the time, or warns that this is impossible.
    fn freeze(&mut self, used: &[u64]) -> Result<Option<u64>, String> {
        // Evicting a key that a branch retains frees nothing, so a full cache would reject writes.
        let refusal = match self.may_evict()? {
            true => Some("eviction is enabled".to_owned()),
            false if used.len() > BRANCHES_MAX => {
                Some(format!("more than {BRANCHES_MAX} databases have keys"))
            }
            false => self.branches.create(&mut self.client, used)?,
        };
        let Some(why) = refusal else { return Ok(Some(clock::wall_ms())) };
        self.branches.delete(&mut self.client);
        eprint_line(&format!(
            "the export is not point-in-time, because it cannot use temporary branches ({why}). \
             Scanning the live keys instead: pause the writers for a consistent file"
        ));
        Ok(None)
    }

    fn may_evict(&mut self) -> Result<bool, String> {
        let memory = Info::from(&self.client.call_raw(&[b"INFO", b"memory"])?);
        let of_node = memory.field("maxmemory_policy").map(str::as_bytes);
        let of_home = field(&self.info, "policy").and_then(Value::as_bytes);
        Ok([of_node, of_home].into_iter().flatten().any(|policy| policy != b"noeviction"))
    }

    fn copy_libraries(&mut self, to: &mut Client) -> Result<(), String> {
        let libraries = match self.client.call_raw(&[b"FUNCTION", b"LIST", b"WITHCODE"])? {
            Value::Error(why) if why.starts_with("NOPERM") => {
                self.unread.push(format!("any function libraries ({why})"));
                return Ok(());
            }
            Value::Error(why) => return Err(self.client.error_message(&why)),
            libraries => libraries,
        };
        for code in items(&libraries).iter().filter_map(|it| field(it, "library_code")?.as_bytes())
        {
            to.call(&[b"FUNCTION", b"LOAD", code]).map_err(|why| store_error(&why))?;
        }
        Ok(())
    }
}

/// Copies keys, with one value in memory at a time. Returns the number of artifacts skipped.
fn copy_keys(from: &mut Client, to: &mut Client, keys: &[&[u8]]) -> Result<u64, String> {
    let mut requests = Vec::new();
    for key in keys {
        for command in ["DUMP", "PEXPIRETIME"] {
            push_request(&mut requests, [command.as_bytes(), *key].into_iter());
        }
    }
    from.send_encoded(&requests)?;
    let (mut sent, mut refused) = (0, Vec::new());
    for &key in keys {
        match (from.receive()?, from.receive()?) {
            (Value::Error(why), _) | (_, Value::Error(why)) => refused.push((key, why)),
            // The key has expired or was deleted since the scan.
            (Value::Null, _) | (_, Value::Int(-2)) => {}
            (Value::Bulk(payload), Value::Int(expiry_ms)) => {
                let expiry = expiry_ms.max(0).to_string();
                to.send(&[b"RESTORE", key, expiry.as_bytes(), &payload, b"REPLACE", b"ABSTTL"])
                    .map_err(|why| store_error(&why))?;
                sent += 1;
            }
            _ => return Err(from.error_message("DUMP has an unexpected reply")),
        }
    }
    for _ in 0..sent {
        if let Ok(Value::Error(why)) | Err(why) = to.receive() {
            return Err(store_error(&why));
        }
    }
    for (key, why) in &refused {
        if from.call_raw(&[b"TYPE", key])?.as_bytes() != Some(b"artifact") {
            return Err(format!("cannot read the key '{}': {why}", key.escape_ascii()));
        }
    }
    Ok(refused.len() as u64)
}

fn store_error(why: &str) -> String {
    format!("cannot store the temporary copy next to the file; check the free space: {why}")
}

/// Returns a numeric field, or 0 if there is none.
fn number(map: &Value, name: &str) -> u64 {
    replies::number(map, name).unwrap_or(0)
}
