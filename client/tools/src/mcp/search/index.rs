//! The search indexes and their entries.
//!
//! An entry is a hash with the words or the vector of one passage. Its key has a random part and it
//! is never modified, so entries cannot conflict in a merge, whichever program runs it.

use std::collections::BTreeMap;

use cairn_client::{Client, Cmd, Error};
use cairn_embeddings::Model;
use cairn_protocol::Cause;
use half::f16;

use super::documents::{Document, Kind};
use super::passages::{self, Passage};
use super::words;
use crate::base::json::reply_to_json;
use crate::base::{Outcome, random_id};
pub use crate::history::comparison::SEARCH_ENTRY_PREFIX as KEY_PREFIX;

/// The space of full-text entries. Every other space is a model's id.
pub const WORDS: &str = "words";
/// Starts the random part of an entry that covers its whole passage. Older releases embedded only
/// as much as fit the model.
const WHOLE_MARK: char = 'w';
/// Part of the definition of [`Index::Basic`], which must equal that of older releases to merge.
const BASIC_STOP_WORDS: &str =
    "a an and are as at be by for in is of on or s t that the this to was with";

/// The parts of `mcp:search:SPACE:KIND:RANDOM:DIGEST:NAME`.
pub struct EntryKey<'a> {
    pub space: &'a str,
    pub kind: Kind,
    pub is_whole: bool,
    pub digest: &'a str,
    pub name: &'a str,
}

impl EntryKey<'_> {
    pub fn parse(key: &str) -> Option<EntryKey<'_>> {
        let mut parts = key.strip_prefix(KEY_PREFIX)?.splitn(5, ':');
        let (space, kind) = (parts.next()?, parts.next()?);
        let kind = Kind::ALL.into_iter().find(|it| it.name() == kind)?;
        let is_whole = parts.next()?.starts_with(WHOLE_MARK);
        Some(EntryKey { space, kind, is_whole, digest: parts.next()?, name: parts.next()? })
    }
}

/// A passage that should have an entry.
pub struct Input {
    pub name: String,
    pub digest: String,
    pub text: String,
}

/// Returns the distinct passages of a document that need an entry in `space`.
pub fn inputs(document: &Document, space: &str) -> Vec<Input> {
    let Document { kind, name, text, .. } = document;
    let passages = match (kind, space) {
        (Kind::Memory, WORDS) if document.words == words::indexed(text) => Vec::new(),
        // Older releases store only one spelling.
        (Kind::Memory, WORDS) => vec![Passage { offset: 0, text }],
        _ => passages::split(text),
    };
    let distinct: BTreeMap<_, _> = passages.iter().map(|it| (it.digest(), it.text)).collect();
    let input = |(digest, text): (_, &str)| Input { name: name.clone(), digest, text: text.into() };
    distinct.into_iter().map(input).collect()
}

pub struct Status {
    pub documents: u64,
    pub is_building: bool,
}

#[derive(Clone, Copy)]
pub enum Index<'a> {
    /// Lists memories by age. Older releases search it, as does this one until `Words` is built.
    Basic,
    Words(Kind),
    Vectors(Kind, &'a Model),
}

impl Index<'_> {
    pub fn name(self) -> String {
        match self {
            Index::Basic => "mcp:memories".to_owned(),
            Index::Words(kind) => format!("{KEY_PREFIX}{WORDS}:{}", kind.name()),
            Index::Vectors(kind, model) => format!("{KEY_PREFIX}{}:{}", model.id, kind.name()),
        }
    }

    pub fn kind(self) -> Kind {
        match self {
            Index::Basic => Kind::Memory,
            Index::Words(kind) | Index::Vectors(kind, _) => kind,
        }
    }

    fn definition(self) -> String {
        let (name, memories) = (self.name(), Kind::Memory.key_prefix());
        let text =
            |list: &str| format!("STOPWORDS {} {list} SCHEMA words TEXT", list.split(' ').count());
        match self {
            Index::Basic => {
                format!("PREFIX 1 {memories} {} made_us NUMERIC SORTABLE", text(BASIC_STOP_WORDS))
            }
            Index::Words(Kind::Memory) => {
                format!("PREFIX 2 {memories} {name}: {}", text(words::STOP_WORDS))
            }
            Index::Words(Kind::File) => format!("PREFIX 1 {name}: {}", text(words::STOP_WORDS)),
            Index::Vectors(_, model) => format!(
                "PREFIX 1 {name}: SCHEMA vector VECTOR FLAT 6 TYPE FLOAT16 DIM {} DISTANCE_METRIC COSINE",
                model.dimensions
            ),
        }
    }

    /// Returns `None` if the index is missing, or if the user may read documents but not entries.
    pub async fn status(self, db: &Client) -> Result<Option<Status>, Error> {
        let info = match db.call(Cmd::new("FT.INFO").arg(self.name())).await {
            Err(error) if error.code() == Some("SEARCH_INDEX_NOT_FOUND") => return Ok(None),
            Err(error) if error.code() == Some("NOPERM") && !matches!(self, Index::Basic) => {
                return Ok(None);
            }
            reply => reply_to_json(&reply?),
        };
        Ok(Some(Status {
            documents: info["num_docs"].as_u64().unwrap_or(0),
            is_building: info["indexing"].as_f64().is_some_and(|it| it > 0.0),
        }))
    }

    /// Creates the index if it is missing: a rollback or the database's expiry may remove it at any
    /// time.
    pub async fn ensure(self, db: &Client) -> Result<(), Error> {
        if self.status(db).await?.is_some() {
            return Ok(());
        }
        let create = Cmd::new("FT.CREATE").arg(self.name()).args(self.definition().split(' '));
        match db.call(create).await {
            Err(Error::Server(why)) if Cause::of(&why) == Some(Cause::NameTaken) => Ok(()),
            outcome => outcome,
        }
    }

    async fn add(
        self,
        db: &Client,
        field: &str,
        inputs: &[Input],
        values: Vec<Vec<u8>>,
    ) -> Outcome {
        if inputs.is_empty() {
            return Ok(());
        }
        self.ensure(db).await?;
        let prefix = format!("{}:{WHOLE_MARK}{}", self.name(), random_id()?);
        let mut writes = db.pipeline();
        for (Input { name, digest, .. }, value) in inputs.iter().zip(values) {
            let key = format!("{prefix}:{digest}:{name}");
            writes = writes.cmd(Cmd::new("HSET").arg(key).arg(field).arg(value));
        }
        writes.query::<Vec<u64>>().await?;
        Ok(())
    }

    pub async fn add_words(self, db: &Client, inputs: &[Input]) -> Outcome {
        let words = inputs.iter().map(|it| match self.kind() {
            Kind::Memory => words::indexed(&it.text),
            Kind::File => words::indexed(&format!("{} {}", it.name, it.text)),
        });
        let values = words.map(String::into_bytes).collect();
        self.add(db, "words", inputs, values).await
    }

    pub async fn add_vectors(self, db: &Client, inputs: &[Input], vectors: &[Vec<f32>]) -> Outcome {
        let values = vectors.iter().map(|it| encode_vector(it)).collect();
        self.add(db, "vector", inputs, values).await
    }
}

pub fn encode_vector(vector: &[f32]) -> Vec<u8> {
    vector.iter().flat_map(|it| f16::from_f32(*it).to_le_bytes()).collect()
}

pub fn texts(inputs: &[Input]) -> Vec<String> {
    inputs.iter().map(|it| it.text.clone()).collect()
}
