//! The script cache.
//!
//! Scripts are strings in one slot of the hidden database: `{script}:SHA1` from SCRIPT LOAD,
//! `{script}eval:SHA1` from EVAL. The latter are capped, as in Redis 7.4, because applications that
//! inline their arguments would fill the shard. This registry is an in-memory copy, built once per
//! term; bodies are loaded on demand.
//!
//! A tenant's hidden database belongs to its family, so its scripts count towards its quota and
//! migrate with its keys.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_lua::{Script, Sha};
use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, Record, View};

use super::{Outcome, ScriptCommandError};
use crate::base::failure::Fatal;
use crate::keyspace::admission::MemoryGauge;
use crate::keyspace::system_records::read;
use crate::speculation::{ScriptEnv, Speculation};

/// Maximum number of cached EVAL scripts.
const EVALUATED_MAX: usize = 500;

/// A tenant's EVAL scripts may use at most its quota divided by this.
const EVALUATED_DIVISOR: u64 = 16;
/// Maximum scripts and libraries per tenant, so that a new leader can list them within the tenant's
/// time limit.
const TENANT_SCRIPTS_MAX: u64 = 10_000;
/// Upper bound on a script's storage overhead.
pub(super) const NAME_BYTES: usize = 512;

pub(super) const QUOTA_EXCEEDED: WireError = WireError::Static(
    "OOM a tenant is limited to 10000 scripts and libraries and, for their size, to half of its \
     MAXMEMORY: drop some (SCRIPT FLUSH, FUNCTION DELETE)",
);

const LOADED: &[u8] = b"{script}:";
const EVALUATED: &[u8] = b"{script}eval:";

/// The last argument with which a node has SCRIPT LOAD cache a script as EVAL does.
pub const AS_EVALUATED: &[u8] = b"evaluated";

/// A cached script.
#[derive(Debug)]
struct CachedScript {
    body: Option<Arc<[u8]>>,
    is_loaded: bool,
    len_bytes: u64,
    /// Logical time of the last use.
    used: u64,
}

/// The cached scripts of one hidden database.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    /// The hidden database that stores them.
    pub(super) db: Db,
    /// Whether `scripts` has been loaded.
    is_found: bool,
    /// Whether scripts are written to the hidden database.
    is_shared: bool,
    /// There are uncommitted changes.
    has_changed: bool,
    scripts: HashMap<Sha, CachedScript>,
    evaluated: usize,
    evaluated_bytes: u64,
    uses: u64,
}

impl Registry {
    pub(super) fn new(db: Db) -> Registry {
        Registry { db, is_shared: db != Db::STAGE, ..Registry::default() }
    }

    pub(crate) fn set_shared(&mut self, is_shared: bool) {
        if is_shared && !self.is_shared {
            // Drop local-only scripts; clients reload them as needed.
            self.invalidate();
        }
        self.is_shared = is_shared;
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed
    }

    pub(crate) fn confirm_pending(&mut self) {
        self.has_changed = false;
    }

    pub(super) fn invalidate(&mut self) {
        *self = Registry { is_shared: self.is_shared, ..Registry::new(self.db) };
    }

    /// Loads the script list, unless already done.
    pub(super) fn ensure_loaded(&mut self, stage: &mut dyn ScriptEnv) {
        if self.is_found {
            return;
        }
        // An earlier load may have been interrupted.
        self.invalidate();
        stage.with_view(&mut |view| {
            for_each(view, self.db, &mut |name, len_bytes| {
                let (sha, is_loaded) = match name.strip_prefix(LOADED) {
                    Some(sha) => (sha, true),
                    None => (name.strip_prefix(EVALUATED).unwrap_or_default(), false),
                };
                if let Some(sha) = Sha::parse(sha) {
                    self.insert(sha, CachedScript { body: None, is_loaded, len_bytes, used: 0 });
                }
            });
        });
        self.is_found = true;
    }

    fn insert(&mut self, sha: Sha, known: CachedScript) {
        if !known.is_loaded {
            self.evaluated += 1;
            self.evaluated_bytes += known.len_bytes;
        }
        self.scripts.insert(sha, known);
    }

    /// Returns the owning tenant's memory gauge.
    fn gauge(&self, stage: &mut dyn ScriptEnv) -> Result<Option<MemoryGauge>, Fatal> {
        MemoryGauge::of_family(&stage.engine()?.store, self.db)
            .map_err(|source| Fatal { command: "script", source })
    }

    /// Rejects a tenant's source of `len_bytes` if it does not fit. Sources may use the limits'
    /// margins, since a full tenant may need a script to delete keys.
    pub(super) fn admit(&self, stage: &mut dyn ScriptEnv, len_bytes: usize) -> Outcome {
        if self.db == Db::STAGE {
            return Ok(());
        }
        let (family, engine) = (self.gauge(stage)?, stage.engine()?);
        let (view, bytes) = (engine.store.view(), (len_bytes + len_bytes / 4 + NAME_BYTES) as u64);
        let max_bytes = family.map_or(u64::MAX, |it| it.limit_bytes / 2);
        if view.len(self.db) >= TENANT_SCRIPTS_MAX
            || view.content_bytes(self.db) + bytes > max_bytes
        {
            return Err(QUOTA_EXCEEDED.into());
        }
        let mut gauges = family.into_iter().chain(engine.admission.gauge(&engine.store));
        gauges
            .find(|gauge| !gauge.fits(bytes, 0))
            .map_or(Ok(()), |full| Err(full.oom_error().into()))
    }

    pub(super) fn has(&self, sha: &Sha) -> bool {
        self.scripts.contains_key(sha)
    }

    /// Marks a script as used by EVAL. Returns false if it is not cached.
    pub(super) fn use_evaluated(&mut self, sha: &Sha) -> bool {
        self.uses += 1;
        let known = self.scripts.get_mut(sha);
        known.map(|known| known.used = self.uses).is_some()
    }

    /// Returns a cached script's source.
    pub(super) fn body(&mut self, stage: &mut dyn ScriptEnv, sha: &Sha) -> Option<Arc<[u8]>> {
        self.uses += 1;
        let known = self.scripts.get_mut(sha)?;
        known.used = self.uses;
        if known.body.is_none() {
            let name = name(if known.is_loaded { LOADED } else { EVALUATED }, sha);
            stage.with_view(&mut |view| known.body = read(view, self.db, &name));
        }
        known.body.clone()
    }

    /// Caches an EVAL script if it fits, evicting the least recently used ones.
    pub(super) fn cache_eval_script(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        script: &Script<'_>,
    ) -> Result<(), Fatal> {
        let max_bytes =
            self.gauge(stage)?.map_or(u64::MAX, |it| it.limit_bytes / EVALUATED_DIVISOR);
        let Some(others_bytes) = max_bytes.checked_sub(script.body.len() as u64) else {
            return Ok(());
        };
        while self.evaluated >= EVALUATED_MAX || self.evaluated_bytes > others_bytes {
            let evaluated = self.scripts.iter().filter(|(_, known)| !known.is_loaded);
            let Some((&oldest, _)) = evaluated.min_by_key(|(_, known)| known.used) else { break };
            self.drop_evaluated(stage, speculation, &oldest)?;
        }
        match self.admit(stage, script.body.len()) {
            Ok(()) => self.add(stage, speculation, script, false),
            Err(ScriptCommandError::Reply(_)) => Ok(()),
            Err(ScriptCommandError::Fatal(fatal)) => Err(fatal),
        }
    }

    /// Adds a script that is never evicted.
    pub(super) fn load(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        script: &Script<'_>,
    ) -> Outcome {
        match self.scripts.get(&script.sha) {
            Some(known) if known.is_loaded => return Ok(()),
            Some(_) => self.drop_evaluated(stage, speculation, &script.sha)?,
            None => {}
        }
        self.admit(stage, script.body.len())?;
        Ok(self.add(stage, speculation, script, true)?)
    }

    fn add(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        script: &Script<'_>,
        is_loaded: bool,
    ) -> Result<(), Fatal> {
        let name = name(if is_loaded { LOADED } else { EVALUATED }, &script.sha);
        self.put(stage, speculation, &name, script.body)?;
        let (body, len_bytes) = (Some(script.body.into()), script.body.len() as u64);
        self.insert(script.sha, CachedScript { body, is_loaded, len_bytes, used: self.uses });
        Ok(())
    }

    fn drop_evaluated(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        sha: &Sha,
    ) -> Result<(), Fatal> {
        self.evaluated_bytes -= self.scripts.remove(sha).map_or(0, |known| known.len_bytes);
        self.evaluated -= 1;
        self.remove(stage, speculation, &[&name(EVALUATED, sha)])
    }

    /// Drops all scripts.
    pub(super) fn flush(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
    ) -> Result<(), Fatal> {
        let prefix = |known: &CachedScript| if known.is_loaded { LOADED } else { EVALUATED };
        let names: Vec<Vec<u8>> =
            self.scripts.iter().map(|(sha, known)| name(prefix(known), sha)).collect();
        self.scripts.clear();
        (self.evaluated, self.evaluated_bytes) = (0, 0);
        self.remove(stage, speculation, &names.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    /// Writes a string to the hidden database. If it does not fit, it is cached only locally.
    pub(super) fn put(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        name: &[u8],
        value: &[u8],
    ) -> Result<(), Fatal> {
        let argv: [&[u8]; 3] = [b"SET", name, value];
        self.write(stage, speculation, CommandId::Set.spec(), Argv::from(&argv))
    }

    /// Deletes strings from the hidden database.
    pub(super) fn remove(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        names: &[&[u8]],
    ) -> Result<(), Fatal> {
        let argv: Vec<&[u8]> = std::iter::once(&b"DEL"[..]).chain(names.iter().copied()).collect();
        if names.is_empty() {
            return Ok(());
        }
        self.write(stage, speculation, CommandId::Del.spec(), Argv::from(&argv[..]))
    }

    fn write(
        &mut self,
        stage: &mut dyn ScriptEnv,
        speculation: &mut Speculation,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<(), Fatal> {
        self.has_changed = true;
        if !self.is_shared {
            return Ok(());
        }
        stage.execute(speculation, (spec, self.db, argv), &mut Writer::suppressed())
    }
}

fn name(prefix: &[u8], sha: &Sha) -> Vec<u8> {
    [prefix, sha.as_bytes()].concat()
}

/// Returns the names that a script can have in the hidden database, if `sha` is valid.
pub fn stored_script_names(sha: &[u8]) -> Option<[Vec<u8>; 2]> {
    let sha = Sha::parse(sha)?;
    Some([LOADED, EVALUATED].map(|prefix| name(prefix, &sha)))
}

/// Counts the replicated scripts, excluding tenants'.
pub fn count(view: View<'_>) -> u64 {
    let mut count = 0;
    for_each(view, Db::STAGE, &mut |name, _| {
        let is_script = name.starts_with(LOADED) || name.starts_with(EVALUATED);
        count += u64::from(is_script);
    });
    count
}

/// Visits the names in a hidden database, with their value lengths.
pub(super) fn for_each(view: View<'_>, db: Db, inspect: &mut dyn FnMut(&[u8], u64)) {
    let mut visit = |record: &Record<'_>| {
        inspect(&record.key()?, record.value().len());
        Ok(true)
    };
    // The scrubber reports any corruption.
    let _ = match db {
        Db::STAGE => crate::keyspace::system_records::scan_skipping_large_slots(&view, &mut visit),
        db => view.scan(db, 0, &mut visit).map(drop),
    };
}
