//! The definition of an index: which keys it covers, and which of their fields it has.
//!
//! A definition is kept as the arguments of its FT.CREATE, and read from them again: what clients may say is parsed in
//! one place, and options of later versions need no other form.

mod options;
mod rules;
mod vector;

pub use vector::with_approximation;

use cairn_protocol::resp::Argv;

use super::document::Locator;
use super::vector::Space;
use crate::base::failure::{Failure, Outcome};
use crate::query::syntax::schema::{self, FieldKind, Schema};
use crate::query::text::synonyms::Synonyms;
use crate::query::text::tags::TagRules;
use crate::query::text::terms::Analysis;
use crate::query::text::words::TextVersion;

/// Fields that an index may have: a posting names its field in one byte.
pub(crate) const FIELDS_MAX: usize = 255;
/// Stands between two fields where the name of the second would be read as an option of the first.
pub(crate) const SEAM: [&[u8]; 2] = [b"SCHEMA", b"ADD"];

/// The first word of a definition with synonyms. Their lines are the second.
const SYNONYMS: &[u8] = b"SYNONYMS";

/// An index as FT.CREATE and FT.ALTER have defined it.
#[derive(Clone, Debug)]
pub(crate) struct Definition {
    pub(crate) source: Source,
    /// The prefixes of its keys' names. An empty prefix covers all keys.
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(crate) analysis: Analysis,
    /// The score of documents that have none of their own.
    pub(crate) score: f64,
    pub(crate) score_field: Option<rules::Property>,
    pub(crate) language_field: Option<rules::Property>,
    filter: Option<rules::Filter>,
    /// The lines of its [`Synonyms`].
    synonyms: Vec<u8>,
    /// Keys that are there already are left out.
    pub(crate) skips_existing: bool,
    pub(crate) fields: Vec<Field>,
    /// Builds before the fourth engine cannot read its words, for example for a [`SEAM`].
    pub(crate) is_newer: bool,
}

/// Which type its keys have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Hash,
    Json,
}

impl Source {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Source::Hash => "HASH",
            Source::Json => "JSON",
        }
    }
}

/// A field that can be searched, or sorted by.
#[derive(Clone, Debug)]
pub(crate) struct Field {
    /// Where it is in the key: a hash's field, or a path in a document.
    pub(crate) path: Vec<u8>,
    /// The same, ready to be looked up.
    pub(crate) place: Locator,
    /// How queries name it.
    pub(crate) name: Vec<u8>,
    pub(crate) kind: Kind,
    pub(crate) sortable: bool,
    /// SORTABLE UNF: as it stands, not in lower case.
    pub(crate) unnormalised: bool,
    /// NOINDEX: it can be returned and sorted by, not searched.
    pub(crate) unindexed: bool,
    pub(crate) missing: bool,
    pub(crate) empty: bool,
    pub(crate) with_suffixes: bool,
    /// The attributes of a vector field, as FT.INFO lists them.
    pub(crate) described: vector::Described,
}

/// The type as which a field is searched.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Text { weight: f64, stemmed: bool },
    Tag(TagRules),
    Numeric,
    Geo,
    Vector(Space),
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Text { .. } => "TEXT",
            Kind::Tag(_) => "TAG",
            Kind::Numeric => "NUMERIC",
            Kind::Geo => "GEO",
            Kind::Vector(_) => "VECTOR",
        }
    }
}

impl Definition {
    /// Parses the arguments that follow the name in FT.CREATE.
    ///
    /// # Errors
    /// A message that tells the command's author what is wrong.
    pub(crate) fn parse(arguments: Argv<'_>, version: TextVersion) -> Outcome<Definition> {
        options::definition(arguments, version)
    }

    /// Adds the fields that follow `SCHEMA ADD` in FT.ALTER.
    ///
    /// # Errors
    /// As [`Definition::parse`].
    pub(crate) fn extend(&mut self, arguments: Argv<'_>) -> Outcome {
        options::fields(self, arguments)
    }

    /// Whether a key of this name belongs to the index, if it has the right type.
    #[inline]
    pub(crate) fn covers(&self, name: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// The field of this name, and its number.
    pub(crate) fn field(&self, name: &[u8]) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| field.name == name)
    }

    /// A definition that was kept: the arguments of FT.CREATE, with those of each FT.ALTER behind them.
    ///
    /// # Errors
    /// The definition comes from a newer build, or is damaged.
    pub(crate) fn decode(bytes: &[u8]) -> Outcome<Definition> {
        let Some(version) = text_version(bytes) else {
            return Err(Failure::reply(
                "ERR the definition of this index comes from a newer build: start that one",
            ));
        };
        let damaged =
            || Failure::reply("ERR the definition of this index is damaged: drop the index");
        let words = words(bytes).ok_or_else(damaged)?;
        Definition::parse(Argv::from(&words[..]), version)
    }
}

/// The version of a definition that was kept.
pub(crate) fn text_version(bytes: &[u8]) -> Option<TextVersion> {
    [TextVersion::Ascii, TextVersion::Unicode]
        .into_iter()
        .find(|it| bytes.first() == Some(&(*it as u8)))
}

/// A definition as it is kept.
pub(crate) fn encode(arguments: Argv<'_>, version: TextVersion) -> Vec<u8> {
    let mut bytes = vec![version as u8];
    push(&mut bytes, arguments);
    bytes
}

/// Adds what was parsed by [`Definition::extend`]: fields stand last, so more of them may follow.
pub(crate) fn push(bytes: &mut Vec<u8>, arguments: Argv<'_>) {
    for word in arguments.iter() {
        bytes.extend_from_slice(&(word.len() as u32).to_le_bytes());
        bytes.extend_from_slice(word);
    }
}

/// The same with a [`SEAM`] before them where they need one to be read as `extended` has them.
pub(crate) fn push_apart(bytes: &mut Vec<u8>, arguments: Argv<'_>, extended: &Definition) {
    let len = bytes.len();
    push(bytes, arguments);
    let names = |it: &Definition| it.fields.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
    if !Definition::decode(bytes).is_ok_and(|read| names(&read) == names(extended)) {
        bytes.truncate(len);
        push(bytes, Argv::from(&SEAM));
        push(bytes, arguments);
    }
}

/// The arguments of a definition that was kept.
pub(crate) fn words(bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut words, mut rest) = (Vec::new(), bytes.get(1..)?);
    while !rest.is_empty() {
        let (len, behind) = rest.split_first_chunk::<4>()?;
        let (word, behind) = behind.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        words.push(word);
        rest = behind;
    }
    Some(words)
}

/// The synonyms of a definition that was kept, and its other words.
pub(crate) fn split(bytes: &[u8]) -> (Synonyms<'_>, Vec<&[u8]>) {
    match &words(bytes).unwrap_or_default()[..] {
        [SYNONYMS, lines, others @ ..] => (Synonyms(lines), others.to_vec()),
        others => (Synonyms::default(), others.to_vec()),
    }
}

/// A definition that was kept, with other synonyms.
pub(crate) fn with_synonyms(bytes: &[u8], synonyms: Synonyms<'_>) -> Vec<u8> {
    let mut changed = Vec::from_iter(bytes.first().copied());
    push(&mut changed, Argv::from(&[SYNONYMS, synonyms.0]));
    push(&mut changed, Argv::from(&split(bytes).1[..]));
    changed
}

/// The words that one kept definition has behind all those of another, whatever their synonyms are.
pub(crate) fn further_words<'a>(shorter: &'a [u8], longer: &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let further = split(longer).1.strip_prefix(&split(shorter).1[..])?.to_vec();
    (shorter.first() == longer.first()).then_some(further)
}

impl Schema for Definition {
    fn synonyms(&self) -> Synonyms<'_> {
        Synonyms(&self.synonyms)
    }

    fn field(&self, name: &[u8]) -> Option<schema::Field> {
        let (_, field) = self.field(name)?;
        let kind = match field.kind {
            Kind::Text { stemmed, .. } => FieldKind::Text { stemmed },
            Kind::Tag(rules) => FieldKind::Tag(rules),
            Kind::Numeric => FieldKind::Numeric,
            Kind::Geo => FieldKind::Geo,
            Kind::Vector(_) => FieldKind::Vector,
        };
        Some(schema::Field { kind, indexes_empty: field.empty, indexes_missing: field.missing })
    }

    fn stems(&self) -> bool {
        self.fields.iter().any(|field| matches!(field.kind, Kind::Text { stemmed: true, .. }))
    }
}
