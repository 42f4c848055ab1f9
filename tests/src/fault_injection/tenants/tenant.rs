//! The only client of one family of databases. It runs one step at a time, and updates the model.
//!
//! A step with an unknown outcome is resolved before the next:
//!
//! - A family is on one shard, so the step is atomic. The tenant reads the family, which must match
//!   the model before or after the step. In the first case it retries.
//! - Database 0 spans all shards, so the step may be partly applied. The tenant retries it, as the
//!   manual advises.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::client::{Addresses, Client, Outcome};
use super::journal::Journal;
use super::model::{Content, Family};
use super::steps::{Change, Chooser, Step};
use super::{TIMEOUT, audit};
use crate::fault_injection::scenario::Report;
use crate::rng::Rng;

/// Number of steps before the first round, so that there are indexes, snapshots and branches to
/// migrate.
const FIRST_STEPS: u64 = 12;
/// Maximum pause between steps: slightly longer than the pause between two slices of an index
/// build.
const PAUSE_MS_MAX: u64 = 120;
/// Maximum time for a command forwarded by a dying node to reach the leader.
const IN_FLIGHT: Duration = Duration::from_millis(300);
/// One in this many steps is followed by an audit of its database.
const AUDITED: u64 = 6;

pub(super) struct Tenant<'j> {
    name: String,
    model: Family,
    /// The numbers of all branches ever created.
    branches: BTreeSet<u64>,
    chooser: Chooser,
    client: Client,
    /// The random source for pauses and audits.
    rng: Rng,
    journal: &'j Journal,
    /// Number of steps and searches performed.
    operations: usize,
    unknown: u64,
}

impl<'j> Tenant<'j> {
    pub(super) fn new(
        root: u64,
        seed: u64,
        documents: u64,
        addresses: Addresses,
        journal: &'j Journal,
    ) -> Tenant<'j> {
        let mut rng = Rng::new(seed);
        Tenant {
            name: format!("tenant {root}"),
            model: Family::new(root),
            branches: BTreeSet::new(),
            chooser: Chooser::new(rng.bits(), documents),
            client: Client::new(addresses, rng.bits()),
            rng,
            journal,
            operations: 0,
            unknown: 0,
        }
    }

    /// Runs the steps that precede the first round.
    pub(super) fn warm_up(&mut self) -> Result<(), String> {
        (0..FIRST_STEPS).try_for_each(|_| self.step().map(drop))
    }

    /// Runs steps while `goes_on` returns true.
    pub(super) fn work(&mut self, goes_on: impl Fn() -> bool) -> Result<(), String> {
        while goes_on() {
            let db = self.step()?;
            if self.rng.once_in(4) {
                self.client.switch_node();
            }
            if self.rng.once_in(AUDITED) && !self.chooser.races_index_build() {
                self.audit(db)?;
            }
            std::thread::sleep(Duration::from_millis(self.rng.below(PAUSE_MS_MAX)));
        }
        Ok(())
    }

    /// Runs one step and returns the database that it targeted.
    fn step(&mut self) -> Result<u64, String> {
        let step = self.chooser.next(&self.model);
        self.journal.note(&self.name, format!("{step:?}"));
        let branch = self.execute(&step).map_err(|why| format!("{step:?}: {why}"))?;
        if let Some(number) = branch
            && !self.branches.insert(number)
        {
            return Err(format!("a new branch has the number {number}, which another has had"));
        }
        step.apply(&mut self.model, branch);
        self.operations += 1;
        Ok(step.db)
    }

    /// Executes a step exactly once. Returns the new branch's number, if the step creates one.
    fn execute(&mut self, step: &Step) -> Result<Option<u64>, String> {
        let (start, requests, mut may_be_done) = (Instant::now(), step.requests(), false);
        loop {
            let why = match self.client.send(step.db, &requests)? {
                Outcome::Done(replies) if matches!(step.change, Change::Branch(_)) => {
                    let number = replies[0].text().parse();
                    return number.map(Some).map_err(|_| format!("answered {replies:?}"));
                }
                Outcome::Done(_) => return Ok(None),
                Outcome::Refused(why) if may_be_done && step.was_done(&why) => return Ok(None),
                Outcome::Refused(why) => return Err(why),
                Outcome::Unknown(why) => why,
            };
            if start.elapsed() > TIMEOUT {
                return Err(format!("for {TIMEOUT:?}: {why}"));
            }
            self.unknown += 1;
            self.journal.note(&self.name, format!("the outcome is unknown: {why}"));
            std::thread::sleep(IN_FLIGHT);
            if step.db == 0 {
                may_be_done = true;
                continue;
            }
            // Use a write as a barrier: once it is logged, the step is either in the log or never
            // will be.
            self.client.ask(self.model.root, &["DEL", "nothing"])?;
            let seen = audit::read_family(&mut self.client, self.model.root)?;
            let Some(from_before) = self.model.difference(&seen) else { continue };
            let is_new = |db: &u64| !self.model.databases.contains_key(db);
            let (branch, mut after) =
                (seen.databases.keys().copied().find(is_new), self.model.clone());
            step.apply(&mut after, branch);
            return match after.difference(&seen) {
                None => Ok(branch),
                Some(from_after) => Err(format!(
                    "after \"{why}\" it is neither done ({from_after}) nor undone ({from_before})"
                )),
            };
        }
    }

    /// Checks one database against the model, unless it was deleted.
    fn audit(&mut self, db: u64) -> Result<(), String> {
        let Some(database) = self.model.databases.get(&db) else { return Ok(()) };
        let seen = audit::read_content(&mut self.client, db)?;
        if let Some(why) = database.content.difference(&seen) {
            return Err(format!("database {db}: {why}"));
        }
        self.operations += audit::search_all(&mut self.client, db, &seen, false)?;
        Ok(())
    }

    /// Checks the whole family against the model, and reads each artifact through each node. All
    /// nodes must be up.
    pub(super) fn audit_all(&mut self) -> Result<(), String> {
        let seen = audit::read_family(&mut self.client, self.model.root)?;
        self.model.difference(&seen).map_or(Ok(()), Err)?;
        let mut nodes = self.client.of_each_node();
        for (db, database) in &seen.databases {
            self.audit_content(&mut nodes, *db, &database.content, false)?;
            for (name, number) in audit::snapshots_of(&mut self.client, *db)? {
                self.audit_content(&mut nodes, number, &database.snapshots[&name], true)
                    .map_err(|why| format!("snapshot {name} of {db}: {why}"))?;
            }
        }
        Ok(())
    }

    fn audit_content(
        &mut self,
        nodes: &mut [(SocketAddr, Client)],
        db: u64,
        content: &Content,
        is_snapshot: bool,
    ) -> Result<(), String> {
        self.operations += audit::search_all(&mut self.client, db, content, is_snapshot)?;
        for (address, client) in nodes {
            for (key, stamp) in &content.artifacts {
                let seen = audit::read_artifact(client, db, key);
                if seen != Ok(*stamp) {
                    return Err(format!("database {db}: {address} has {seen:?} at {key}"));
                }
            }
        }
        Ok(())
    }

    /// Returns the number of keys in the family's root database.
    pub(super) fn keys(&self) -> usize {
        let content = &self.model.databases[&self.model.root].content;
        content.documents.len() + content.artifacts.len()
    }

    /// Journals a failure, and returns it prefixed with the tenant's name.
    pub(super) fn report_failure(&self, why: &str) -> String {
        self.journal.note(&self.name, format!("WRONG: {why}"));
        format!("{}: {why}", self.name)
    }

    pub(super) fn report(&self) -> Report {
        Report { operations: self.operations, unknown: self.unknown, ..Report::default() }
    }
}
