//! The model of a family of databases. Each document and artifact is derived from one number, its
//! stamp.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use crate::rng::Rng;

/// A field that every document has, and that an index may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Color,
    Shape,
    Size,
    Note,
}

impl Field {
    pub(super) const ALL: [Field; 4] = [Field::Color, Field::Shape, Field::Size, Field::Note];
    /// Number of classes that each field's values fall into. A test query matches the documents of
    /// one class.
    pub(super) const CLASSES: u64 = 3;
    /// Number of distinct values of the `size` field within one class.
    const SIZES: u64 = 100;

    pub(super) fn name(self) -> &'static str {
        match self {
            Field::Color => "color",
            Field::Shape => "shape",
            Field::Size => "size",
            Field::Note => "note",
        }
    }

    /// Returns the field's type in an index schema.
    pub(super) fn kind(self) -> &'static str {
        match self {
            Field::Color | Field::Shape => "TAG",
            Field::Size => "NUMERIC",
            Field::Note => "TEXT",
        }
    }

    /// Returns this field's class in the document with `stamp`.
    pub(super) fn class(self, stamp: u64) -> u64 {
        Rng::new(stamp ^ ((self as u64) << 60)).below(Field::CLASSES)
    }

    /// Returns this field's value in the document with `stamp`.
    pub(super) fn value(self, stamp: u64) -> String {
        let class = self.class(stamp);
        match self {
            Field::Color | Field::Shape => format!("tag{class}"),
            Field::Size => (class * Field::SIZES + stamp % Field::SIZES).to_string(),
            Field::Note => format!("common word{class}"),
        }
    }

    /// Returns the query that matches the documents of a class.
    pub(super) fn query(self, class: u64) -> String {
        let (name, least) = (self.name(), class * Field::SIZES);
        match self {
            Field::Color | Field::Shape => format!("@{name}:{{tag{class}}}"),
            Field::Size => format!("@{name}:[{least} ({}]", least + Field::SIZES),
            Field::Note => format!("@{name}:word{class}"),
        }
    }
}

/// Returns the fields and values of the hash with this stamp.
pub(super) fn document(stamp: u64) -> impl Iterator<Item = (&'static str, String)> {
    let fields = Field::ALL.into_iter().map(move |field| (field.name(), field.value(stamp)));
    fields.chain([("stamp", stamp.to_string())])
}

/// The definition of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Index {
    pub(super) prefix: String,
    pub(super) fields: Vec<Field>,
}

/// The state that a snapshot captures and a rollback restores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    /// The stamp of each hash.
    pub(super) documents: BTreeMap<String, u64>,
    /// The stamp of each artifact.
    pub(super) artifacts: BTreeMap<String, u64>,
    pub(super) indexes: BTreeMap<String, Index>,
}

impl Content {
    /// Returns the keys that a search of `index` must find, optionally restricted to one class.
    pub(super) fn found_by(&self, index: &Index, class: Option<(Field, u64)>) -> BTreeSet<&str> {
        let is_found = |(key, stamp): &(&String, &u64)| {
            key.starts_with(&index.prefix)
                && class.is_none_or(|(field, class)| field.class(**stamp) == class)
        };
        self.documents.iter().filter(is_found).map(|(key, _)| key.as_str()).collect()
    }

    /// Describes the first difference from `seen`.
    pub(super) fn difference(&self, seen: &Content) -> Option<String> {
        difference("index", &self.indexes, &seen.indexes)
            .or_else(|| difference("artifact", &self.artifacts, &seen.artifacts))
            .or_else(|| difference("document", &self.documents, &seen.documents))
    }
}

/// A writable database and its snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Database {
    pub(super) content: Content,
    pub(super) snapshots: BTreeMap<String, Content>,
}

impl Database {
    fn difference(&self, seen: &Database) -> Option<String> {
        let in_snapshot = |((name, wanted), seen): ((&String, &Content), &Content)| {
            Some(format!("snapshot {name}: {}", wanted.difference(seen)?))
        };
        self.content
            .difference(&seen.content)
            .or_else(|| other_names("snapshots", &self.snapshots, &seen.snapshots))
            .or_else(|| self.snapshots.iter().zip(seen.snapshots.values()).find_map(in_snapshot))
    }
}

/// A database with its branches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Family {
    /// The number of the root database, chosen by the tenant.
    pub(super) root: u64,
    /// The root database and its branches, by number.
    pub(super) databases: BTreeMap<u64, Database>,
}

impl Family {
    /// Creates an empty family.
    pub(super) fn new(root: u64) -> Family {
        Family { root, databases: BTreeMap::from([(root, Database::default())]) }
    }

    /// Describes the first difference from `seen`.
    pub(super) fn difference(&self, seen: &Family) -> Option<String> {
        let in_database = |((db, wanted), seen): ((&u64, &Database), &Database)| {
            Some(format!("database {db}: {}", wanted.difference(seen)?))
        };
        other_names("databases", &self.databases, &seen.databases)
            .or_else(|| self.databases.iter().zip(seen.databases.values()).find_map(in_database))
    }
}

fn other_names<K: Ord + Debug, V>(
    what: &str,
    wanted: &BTreeMap<K, V>,
    seen: &BTreeMap<K, V>,
) -> Option<String> {
    let differ = wanted.keys().ne(seen.keys());
    differ.then(|| format!("the {what} are {:?}, not {:?}", seen.keys(), wanted.keys()))
}

fn difference<V: PartialEq + Debug>(
    what: &str,
    wanted: &BTreeMap<String, V>,
    seen: &BTreeMap<String, V>,
) -> Option<String> {
    let names = wanted.keys().chain(seen.keys());
    let names: BTreeSet<_> = names.filter(|name| wanted.get(*name) != seen.get(*name)).collect();
    let (first, others) = (*names.first()?, names.len() - 1);
    let (wanted, seen) = (wanted.get(first), seen.get(first));
    Some(format!("the {what} {first} is {seen:?}, not {wanted:?}, and {others} others differ"))
}
