//! Which scripts there are.
//!
//! They are strings in the hidden database, in one slot: `{script}:SHA1` for one that was loaded,
//! `{script}eval:SHA1` for one that came with EVAL. Of the latter so many are kept at most, as in Redis 7.4: programs that write
//! their arguments into the script would fill the shard with them. What is here is a copy, made once a
//! term: bodies come when they are asked for.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, View};

use crate::base::failure::Fatal;
use crate::keyspace::system::read;
use crate::rehearsal::{Rehearsal, Stage};
use crate::script::{Script, Sha};

/// Scripts that came with EVAL and are kept at most.
const EVALUATED_MAX: usize = 500;

const LOADED: &[u8] = b"{script}:";
const EVALUATED: &[u8] = b"{script}eval:";

/// A script that is there.
#[derive(Debug)]
struct Known {
    body: Option<Arc<[u8]>>,
    is_loaded: bool,
    /// When it was last used, by the count of uses.
    used: u64,
}

/// The scripts that are there.
#[derive(Debug, Default)]
pub(super) struct Registry {
    /// Whether `scripts` is what there is.
    is_found: bool,
    /// Whether they are written to the hidden database.
    is_shared: bool,
    /// Some were added or dropped, and nobody has agreed on that yet.
    has_changed: bool,
    scripts: HashMap<Sha, Known>,
    evaluated: usize,
    uses: u64,
}

impl Registry {
    pub(super) fn set_shared(&mut self, is_shared: bool) {
        if is_shared && !self.is_shared {
            // What only this replica had is loaded again by whoever needs it.
            self.forget();
        }
        self.is_shared = is_shared;
    }

    pub(super) fn has_changed(&self) -> bool {
        self.has_changed
    }

    pub(super) fn settle(&mut self) {
        self.has_changed = false;
    }

    pub(super) fn forget(&mut self) {
        *self = Registry { is_shared: self.is_shared, ..Registry::default() };
    }

    /// Looks which scripts there are, unless that is known.
    pub(super) fn find(&mut self, stage: &mut dyn Stage) {
        if std::mem::replace(&mut self.is_found, true) {
            return;
        }
        let (scripts, evaluated) = (&mut self.scripts, &mut self.evaluated);
        stage.look(&mut |view| {
            for_each(view, &mut |name, _| {
                let (sha, is_loaded) = match name.strip_prefix(LOADED) {
                    Some(sha) => (sha, true),
                    None => (name.strip_prefix(EVALUATED).unwrap_or_default(), false),
                };
                if let Some(sha) = Sha::named(sha) {
                    *evaluated += usize::from(!is_loaded);
                    scripts.insert(sha, Known { body: None, is_loaded, used: 0 });
                }
            });
        });
    }

    pub(super) fn has(&self, sha: &Sha) -> bool {
        self.scripts.contains_key(sha)
    }

    /// Takes note that a script came with EVAL again; false when it is not there.
    pub(super) fn use_evaluated(&mut self, sha: &Sha) -> bool {
        self.uses += 1;
        let known = self.scripts.get_mut(sha);
        known.map(|known| known.used = self.uses).is_some()
    }

    /// The source of a script that is there.
    pub(super) fn body(&mut self, stage: &mut dyn Stage, sha: &Sha) -> Option<Arc<[u8]>> {
        self.uses += 1;
        let known = self.scripts.get_mut(sha)?;
        known.used = self.uses;
        if known.body.is_none() {
            let name = name(if known.is_loaded { LOADED } else { EVALUATED }, sha);
            stage.look(&mut |view| known.body = read(view, &name));
        }
        known.body.clone()
    }

    /// Adds a script that came with EVAL.
    pub(super) fn evaluate(
        &mut self,
        stage: &mut dyn Stage,
        rehearsal: &mut Rehearsal,
        script: &Script<'_>,
    ) -> Result<(), Fatal> {
        if self.evaluated >= EVALUATED_MAX {
            let evaluated = self.scripts.iter().filter(|(_, known)| !known.is_loaded);
            let oldest = evaluated.min_by_key(|(_, known)| known.used).map(|(sha, _)| *sha);
            if let Some(oldest) = oldest {
                self.drop_evaluated(stage, rehearsal, &oldest)?;
            }
        }
        self.add(stage, rehearsal, script, false)
    }

    /// Adds a script that is to stay.
    pub(super) fn load(
        &mut self,
        stage: &mut dyn Stage,
        rehearsal: &mut Rehearsal,
        script: &Script<'_>,
    ) -> Result<(), Fatal> {
        match self.scripts.get(&script.sha) {
            Some(known) if known.is_loaded => return Ok(()),
            Some(_) => self.drop_evaluated(stage, rehearsal, &script.sha)?,
            None => {}
        }
        self.add(stage, rehearsal, script, true)
    }

    fn add(
        &mut self,
        stage: &mut dyn Stage,
        rehearsal: &mut Rehearsal,
        script: &Script<'_>,
        is_loaded: bool,
    ) -> Result<(), Fatal> {
        let name = name(if is_loaded { LOADED } else { EVALUATED }, &script.sha);
        self.put(stage, rehearsal, &name, script.body)?;
        self.evaluated += usize::from(!is_loaded);
        let known = Known { body: Some(script.body.into()), is_loaded, used: self.uses };
        self.scripts.insert(script.sha, known);
        Ok(())
    }

    fn drop_evaluated(
        &mut self,
        stage: &mut dyn Stage,
        rehearsal: &mut Rehearsal,
        sha: &Sha,
    ) -> Result<(), Fatal> {
        self.scripts.remove(sha);
        self.evaluated -= 1;
        self.remove(stage, rehearsal, &[&name(EVALUATED, sha)])
    }

    /// Drops all scripts.
    pub(super) fn flush(
        &mut self,
        stage: &mut dyn Stage,
        rehearsal: &mut Rehearsal,
    ) -> Result<(), Fatal> {
        let prefix = |known: &Known| if known.is_loaded { LOADED } else { EVALUATED };
        let names: Vec<Vec<u8>> =
            self.scripts.iter().map(|(sha, known)| name(prefix(known), sha)).collect();
        self.scripts.clear();
        self.evaluated = 0;
        self.remove(stage, rehearsal, &names.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    /// Writes a string to the hidden database. One that finds no room there is known here alone.
    pub(super) fn put(
        &mut self,
        stage: &mut dyn Stage,
        rehearsal: &mut Rehearsal,
        name: &[u8],
        value: &[u8],
    ) -> Result<(), Fatal> {
        let argv: [&[u8]; 3] = [b"SET", name, value];
        self.write(stage, rehearsal, CommandId::Set.spec(), Argv::from(&argv))
    }

    /// Deletes strings from the hidden database.
    pub(super) fn remove(
        &mut self,
        stage: &mut dyn Stage,
        rehearsal: &mut Rehearsal,
        names: &[&[u8]],
    ) -> Result<(), Fatal> {
        let argv: Vec<&[u8]> = std::iter::once(&b"DEL"[..]).chain(names.iter().copied()).collect();
        if names.is_empty() {
            return Ok(());
        }
        self.write(stage, rehearsal, CommandId::Del.spec(), Argv::from(&argv[..]))
    }

    fn write(
        &mut self,
        stage: &mut dyn Stage,
        rehearsal: &mut Rehearsal,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<(), Fatal> {
        self.has_changed = true;
        if !self.is_shared {
            return Ok(());
        }
        stage.execute(rehearsal, (spec, Db::STAGE, argv), &mut Writer::suppressed())
    }
}

fn name(prefix: &[u8], sha: &Sha) -> Vec<u8> {
    [prefix, sha.as_bytes()].concat()
}

/// How many scripts every replica keeps.
pub fn count(view: View<'_>) -> u64 {
    let mut count = 0;
    for_each(view, &mut |name, _| {
        let is_script = name.starts_with(LOADED) || name.starts_with(EVALUATED);
        count += u64::from(is_script);
    });
    count
}

/// Looks at all names in the hidden database, and at the length of each value.
pub(super) fn for_each(view: View<'_>, look: &mut dyn FnMut(&[u8], u64)) {
    let _ = crate::keyspace::system::scan_but_users(&view, &mut |record| {
        look(&record.key()?, record.value().len());
        Ok(true)
    });
}
