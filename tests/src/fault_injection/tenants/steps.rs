//! A tenant's steps: their selection, their commands and their effect on the model.

use super::client::{Request, request};
use super::model::{Content, Database, Family, Field, Index, document};
use crate::artifacts;
use crate::rng::Rng;

const INDEXES: [&str; 2] = ["first", "second"];
/// Key prefixes of the indexes. The last matches only some of the documents.
const PREFIXES: [&str; 3] = ["doc:", "doc:", "doc:1"];
const SNAPSHOTS: [&str; 2] = ["early", "late"];
const ARTIFACTS: u64 = 3;
const BRANCHES_MAX: usize = 2;
/// Maximum number of documents that an ordinary write changes.
const WRITTEN_MAX: u64 = 20;

/// One change to one database.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) db: u64,
    pub(super) change: Change,
    /// Whether it is sent as a transaction. FT.CREATE and FT.ALTER then do not wait for the index
    /// build.
    pub(super) is_transaction: bool,
}

/// The kinds of steps.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// Writes `count` documents, numbered from `first`. Each document's stamp is `stamp` plus its
    /// number.
    Write {
        first: u64,
        count: u64,
        stamp: u64,
    },
    Delete(Vec<String>),
    Seal {
        key: String,
        stamp: u64,
    },
    Flush,
    CreateIndex(&'static str, Index),
    AlterIndex(&'static str, Field),
    DropIndex(&'static str),
    Snapshot(&'static str),
    DropSnapshot(&'static str),
    Rollback(&'static str),
    /// Creates a branch from a snapshot, or from the current state if `None`.
    Branch(Option<&'static str>),
    Adopt(u64),
    Forget,
}

fn document_key(number: u64) -> String {
    format!("doc:{number}")
}

impl Step {
    /// Returns the commands that perform this step.
    pub(super) fn requests(&self) -> Vec<Request> {
        let commands = self.change.commands();
        match self.is_transaction {
            true => [vec![request(&["MULTI"])], commands, vec![request(&["EXEC"])]].concat(),
            false => commands,
        }
    }

    /// Whether an index build may still be running after the reply.
    pub(super) fn leaves_index_building(&self) -> bool {
        self.is_transaction
            && matches!(self.change, Change::CreateIndex(..) | Change::AlterIndex(..))
    }

    /// Returns whether `error` means that the step was already applied.
    pub(super) fn was_done(&self, error: &str) -> bool {
        match self.change {
            Change::CreateIndex(..) => error.contains("Index already exists"),
            Change::AlterIndex(..) => error.contains("Duplicate field"),
            Change::DropIndex(_) => error.starts_with("SEARCH_INDEX_NOT_FOUND"),
            _ => false,
        }
    }

    /// Applies the step to the model. A new branch gets the number `branch`, and is skipped if that
    /// is `None`.
    pub(super) fn apply(&self, family: &mut Family, branch: Option<u64>) {
        let Database { content, snapshots } =
            family.databases.get_mut(&self.db).expect("steps are chosen for what exists");
        match &self.change {
            Change::Write { first, count, stamp } => {
                let numbers = *first..first + count;
                content.documents.extend(numbers.map(|at| (document_key(at), stamp + at)));
            }
            Change::Delete(keys) => {
                for key in keys {
                    content.documents.remove(key);
                    content.artifacts.remove(key);
                }
            }
            Change::Seal { key, stamp } => drop(content.artifacts.insert(key.clone(), *stamp)),
            Change::Flush => *content = Content::default(),
            Change::CreateIndex(name, index) => {
                content.indexes.insert((*name).to_owned(), index.clone());
            }
            Change::AlterIndex(name, field) => {
                content.indexes.get_mut(*name).expect("it exists").fields.push(*field);
            }
            Change::DropIndex(name) => drop(content.indexes.remove(*name)),
            Change::Snapshot(name) => drop(snapshots.insert((*name).to_owned(), content.clone())),
            Change::DropSnapshot(name) => drop(snapshots.remove(*name)),
            Change::Rollback(name) => *content = snapshots[*name].clone(),
            Change::Branch(from) => {
                let content = from.map_or(&*content, |name| &snapshots[name]).clone();
                let made = Database { content, ..Database::default() };
                family.databases.extend(branch.map(|number| (number, made)));
            }
            Change::Adopt(other) => {
                let adopted = family.databases[other].content.clone();
                family.databases.entry(self.db).or_default().content = adopted;
            }
            Change::Forget if self.db == family.root => *family = Family::new(family.root),
            Change::Forget => drop(family.databases.remove(&self.db)),
        }
    }
}

impl Change {
    fn commands(&self) -> Vec<Request> {
        let one = |words: &[&str]| vec![request(words)];
        match self {
            Change::Write { first, count, stamp } => {
                (*first..first + count).map(|at| hset(&document_key(at), stamp + at)).collect()
            }
            Change::Delete(keys) => keys.iter().map(|key| request(&["DEL", key])).collect(),
            Change::Seal { key, stamp } => {
                let bytes = artifacts::content(*stamp);
                let create = request(&["CAIRN.CREATE", key, &bytes.len().to_string()]);
                let mut write = request(&["CAIRN.WRITE", key, "0"]);
                write.push(bytes);
                vec![create, write, request(&["CAIRN.SEAL", key])]
            }
            Change::Flush => one(&["FLUSHDB"]),
            Change::CreateIndex(name, Index { prefix, fields }) => {
                let mut words = vec!["FT.CREATE", name, "PREFIX", "1", prefix, "SCHEMA"];
                words.extend(fields.iter().flat_map(|field| [field.name(), field.kind()]));
                one(&words)
            }
            Change::AlterIndex(name, field) => {
                one(&["FT.ALTER", name, "SCHEMA", "ADD", field.name(), field.kind()])
            }
            Change::DropIndex(name) => one(&["FT.DROPINDEX", name]),
            Change::Snapshot(name) => one(&["CAIRN.DB", "SNAPSHOT", name, "REPLACE"]),
            Change::DropSnapshot(name) => one(&["CAIRN.DB", "DROP", name]),
            Change::Rollback(name) => one(&["CAIRN.DB", "ROLLBACK", name]),
            Change::Branch(Some(name)) => one(&["CAIRN.DB", "BRANCH", "SNAPSHOT", name]),
            Change::Branch(None) => one(&["CAIRN.DB", "BRANCH"]),
            Change::Adopt(other) => one(&["CAIRN.DB", "ADOPT", &other.to_string()]),
            Change::Forget => one(&["CAIRN.DB", "FORGET"]),
        }
    }
}

fn hset(key: &str, stamp: u64) -> Request {
    let mut words = request(&["HSET", key]);
    words.extend(document(stamp).flat_map(|(name, value)| [name.into(), value.into_bytes()]));
    words
}

/// Chooses steps that the model allows. The choices depend on the seed alone.
pub(super) struct Chooser {
    rng: Rng,
    documents: u64,
    /// The database with an index build in progress.
    filling: Option<u64>,
}

impl Chooser {
    pub(super) fn new(seed: u64, documents: u64) -> Chooser {
        Chooser { rng: Rng::new(seed), documents: documents.max(1), filling: None }
    }

    /// Whether the next step should race with an index build.
    pub(super) fn races_index_build(&self) -> bool {
        self.filling.is_some()
    }

    pub(super) fn next(&mut self, family: &Family) -> Step {
        let numbers: Vec<u64> = family.databases.keys().copied().collect();
        let db = self.filling.unwrap_or_else(|| *self.rng.pick(&numbers));
        let database = &family.databases[&db];
        let change = loop {
            if let Some(change) = self.change(database, db, &numbers) {
                break change;
            }
        };
        // Database 0 spans shards, so it has no transactions.
        let is_transaction = match &change {
            _ if db == 0 => false,
            Change::Write { count, .. } => *count > 1,
            Change::Delete(keys) => keys.len() > 1,
            Change::CreateIndex(..) | Change::AlterIndex(..) => !self.rng.once_in(4),
            _ => false,
        };
        let step = Step { db, change, is_transaction };
        let stays = self.races_index_build() && !matches!(step.change, Change::Forget);
        self.filling = (step.leaves_index_building() || stays && self.rng.once_in(2)).then_some(db);
        step
    }

    /// Draws a random change. Returns `None` if it is not valid for the database.
    fn change(&mut self, database: &Database, db: u64, numbers: &[u64]) -> Option<Change> {
        if (database.content.documents.len() as u64) < self.documents.div_ceil(2) {
            return Some(Change::Write { first: 0, count: self.documents, stamp: self.stamp() });
        }
        match self.rng.below(10) {
            0..4 if self.races_index_build() && !self.rng.once_in(4) => None,
            0..4 => self.change_of_keys(),
            4..7 => self.change_of_indexes(&database.content),
            // Database 0 has no snapshots or branches once it is sharded.
            _ if db == 0 => None,
            _ => self.change_of_history(database, db, numbers),
        }
    }

    fn stamp(&mut self) -> u64 {
        self.rng.bits() >> 24
    }

    fn change_of_keys(&mut self) -> Option<Change> {
        let first = self.rng.below(self.documents);
        let count = (1 + self.rng.below(WRITTEN_MAX)).min(self.documents - first);
        let key = format!("file:{}", self.rng.below(ARTIFACTS));
        Some(match self.rng.below(20) {
            0..7 => Change::Write { first, count, stamp: self.stamp() },
            7..10 => Change::Delete((first..first + count).map(document_key).collect()),
            10..17 => {
                // A stamp divisible by seven makes a multi-megabyte artifact.
                let is_short = !self.rng.once_in(20);
                Change::Seal { key, stamp: self.stamp() * 7 + u64::from(is_short) }
            }
            17..19 => Change::Delete(vec![key]),
            _ => self.rng.once_in(3).then_some(Change::Flush)?,
        })
    }

    fn change_of_indexes(&mut self, content: &Content) -> Option<Change> {
        let (name, field) = (*self.rng.pick(&INDEXES), *self.rng.pick(&Field::ALL));
        Some(match content.indexes.get(name) {
            None => {
                let prefix = (*self.rng.pick(&PREFIXES)).to_owned();
                Change::CreateIndex(name, Index { prefix, fields: vec![field] })
            }
            Some(index) if !index.fields.contains(&field) => Change::AlterIndex(name, field),
            Some(_) => Change::DropIndex(name),
        })
    }

    fn change_of_history(
        &mut self,
        database: &Database,
        db: u64,
        numbers: &[u64],
    ) -> Option<Change> {
        let name = *self.rng.pick(&SNAPSHOTS);
        let kept = database.snapshots.contains_key(name).then_some(name);
        let other = *self.rng.pick(numbers);
        match self.rng.below(16) {
            0..4 => Some(Change::Snapshot(name)),
            4..8 => kept.map(Change::Rollback),
            8 => kept.map(Change::DropSnapshot),
            9..12 if numbers.len() > BRANCHES_MAX => None,
            9..12 => Some(Change::Branch(kept.filter(|_| self.rng.once_in(2)))),
            12..14 => (other != db).then_some(Change::Adopt(other)),
            // The root has the lowest number. Deleting it deletes the whole family.
            _ => (db != numbers[0] || self.rng.once_in(4)).then_some(Change::Forget),
        }
    }
}
