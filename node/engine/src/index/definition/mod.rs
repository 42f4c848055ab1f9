//! Index definitions: the keys and fields that an index covers.
//!
//! A definition is stored as its FT.CREATE arguments and reparsed on load. So there is one parser,
//! and new options need no format change.

mod document_rules;
mod options;
mod vector;

pub use vector::with_approximation;

use cairn_protocol::resp::Argv;

use super::field_values::Locator;
use super::vector::VectorSpace;
use crate::base::failure::{Failure, Outcome};
use crate::query::syntax::schema::{self, FieldKind, Schema};
use crate::query::text::synonyms::Synonyms;
use crate::query::text::tags::TagRules;
use crate::query::text::terms::Analysis;
use crate::query::text::tokenizer::TextVersion;

/// Maximum fields per index, since a posting stores its field in one byte.
pub(crate) const FIELDS_MAX: usize = 255;
/// Separates two fields when the second's name would parse as an option of the first.
pub(crate) const FIELD_SEPARATOR: [&[u8]; 2] = [b"SCHEMA", b"ADD"];

/// If an index has synonyms, its stored definition starts with this keyword, followed by the
/// encoded synonyms.
const SYNONYMS: &[u8] = b"SYNONYMS";

/// An index definition, from FT.CREATE and any later FT.ALTER.
#[derive(Clone, Debug)]
pub(crate) struct Definition {
    pub(crate) source: Source,
    /// Prefixes of the keys to index. An empty prefix matches all keys.
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(crate) analysis: Analysis,
    /// The default document score.
    pub(crate) score: f64,
    pub(crate) score_field: Option<document_rules::Property>,
    pub(crate) language_field: Option<document_rules::Property>,
    filter: Option<document_rules::Filter>,
    /// The index's [`Synonyms`], encoded as lines.
    synonyms: Vec<u8>,
    /// SKIPINITIALSCAN: existing keys are not indexed.
    pub(crate) skips_existing: bool,
    pub(crate) fields: Vec<Field>,
    /// Whether the definition uses syntax that builds before engine version 4 cannot parse, such as
    /// a [`FIELD_SEPARATOR`].
    pub(crate) is_newer: bool,
}

/// The type of the indexed keys.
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

/// A searchable or sortable field of the schema.
#[derive(Clone, Debug)]
pub(crate) struct Field {
    /// The hash field name or JSON path that holds the value.
    pub(crate) path: Vec<u8>,
    /// The parsed path.
    pub(crate) place: Locator,
    /// The name used in queries.
    pub(crate) name: Vec<u8>,
    pub(crate) kind: FieldType,
    pub(crate) sortable: bool,
    /// SORTABLE UNF: values are not lowercased.
    pub(crate) unnormalised: bool,
    /// NOINDEX: the field can be returned and used for sorting, but not searched.
    pub(crate) unindexed: bool,
    pub(crate) missing: bool,
    pub(crate) empty: bool,
    pub(crate) with_suffixes: bool,
    /// The attributes of a vector field, as FT.INFO lists them.
    pub(crate) described: vector::VectorAttributes,
}

/// A field's type, which determines how it is searched.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum FieldType {
    Text { weight: f64, stemmed: bool },
    Tag(TagRules),
    Numeric,
    Geo,
    Vector(VectorSpace),
}

impl FieldType {
    pub(crate) fn name(self) -> &'static str {
        match self {
            FieldType::Text { .. } => "TEXT",
            FieldType::Tag(_) => "TAG",
            FieldType::Numeric => "NUMERIC",
            FieldType::Geo => "GEO",
            FieldType::Vector(_) => "VECTOR",
        }
    }
}

impl Definition {
    /// Parses the FT.CREATE arguments after the index name.
    ///
    /// # Errors
    /// Returns an error reply that describes the invalid argument.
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

    /// Whether a key name matches one of the index's prefixes. The key's type is not checked.
    #[inline]
    pub(crate) fn covers(&self, name: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Returns the position and definition of the named field.
    pub(crate) fn field(&self, name: &[u8]) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| field.name == name)
    }

    /// Decodes a stored definition: the FT.CREATE arguments followed by those of each FT.ALTER.
    ///
    /// # Errors
    /// The definition is corrupt or comes from a newer build.
    pub(crate) fn decode(bytes: &[u8]) -> Outcome<Definition> {
        let Some(version) = text_version(bytes) else {
            return Err(Failure::reply(
                "ERR the definition of this index comes from a newer build: start that one",
            ));
        };
        let corrupt =
            || Failure::reply("ERR the definition of this index is damaged: drop the index");
        let words = decode_args(bytes).ok_or_else(corrupt)?;
        Definition::parse(Argv::from(&words[..]), version)
    }
}

/// Returns the version of an encoded definition.
pub(crate) fn text_version(bytes: &[u8]) -> Option<TextVersion> {
    [TextVersion::Ascii, TextVersion::Unicode]
        .into_iter()
        .find(|it| bytes.first() == Some(&(*it as u8)))
}

/// Encodes a definition for storage.
pub(crate) fn encode(arguments: Argv<'_>, version: TextVersion) -> Vec<u8> {
    let mut bytes = vec![version as u8];
    push(&mut bytes, arguments);
    bytes
}

/// Appends arguments parsed by [`Definition::extend`]. Fields come last, so more can be appended.
pub(crate) fn push(bytes: &mut Vec<u8>, arguments: Argv<'_>) {
    for word in arguments.iter() {
        bytes.extend_from_slice(&(word.len() as u32).to_le_bytes());
        bytes.extend_from_slice(word);
    }
}

/// Appends FT.ALTER's field arguments to an encoded definition. Inserts a [`FIELD_SEPARATOR`] first
/// if the result would not otherwise parse to the fields of `extended`.
pub(crate) fn push_separated(bytes: &mut Vec<u8>, arguments: Argv<'_>, extended: &Definition) {
    let len = bytes.len();
    push(bytes, arguments);
    let names = |it: &Definition| it.fields.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
    if !Definition::decode(bytes).is_ok_and(|read| names(&read) == names(extended)) {
        bytes.truncate(len);
        push(bytes, Argv::from(&FIELD_SEPARATOR));
        push(bytes, arguments);
    }
}

/// Returns the arguments of an encoded definition.
pub(crate) fn decode_args(bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut words, mut rest) = (Vec::new(), bytes.get(1..)?);
    while !rest.is_empty() {
        let (len, behind) = rest.split_first_chunk::<4>()?;
        let (word, behind) = behind.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        words.push(word);
        rest = behind;
    }
    Some(words)
}

/// Splits an encoded definition into its synonyms and its other arguments.
pub(crate) fn split(bytes: &[u8]) -> (Synonyms<'_>, Vec<&[u8]>) {
    match &decode_args(bytes).unwrap_or_default()[..] {
        [SYNONYMS, lines, others @ ..] => (Synonyms(lines), others.to_vec()),
        others => (Synonyms::default(), others.to_vec()),
    }
}

/// Returns an encoded definition with its synonyms replaced.
pub(crate) fn with_synonyms(bytes: &[u8], synonyms: Synonyms<'_>) -> Vec<u8> {
    let mut changed = Vec::from_iter(bytes.first().copied());
    push(&mut changed, Argv::from(&[SYNONYMS, synonyms.0]));
    push(&mut changed, Argv::from(&split(bytes).1[..]));
    changed
}

/// Returns the arguments that `longer` appends to `shorter`, ignoring synonyms.
pub(crate) fn appended_args<'a>(shorter: &'a [u8], longer: &'a [u8]) -> Option<Vec<&'a [u8]>> {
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
            FieldType::Text { stemmed, .. } => FieldKind::Text { stemmed },
            FieldType::Tag(rules) => FieldKind::Tag(rules),
            FieldType::Numeric => FieldKind::Numeric,
            FieldType::Geo => FieldKind::Geo,
            FieldType::Vector(_) => FieldKind::Vector,
        };
        Some(schema::Field { kind, indexes_empty: field.empty, indexes_missing: field.missing })
    }

    fn stems(&self) -> bool {
        self.fields.iter().any(|field| matches!(field.kind, FieldType::Text { stemmed: true, .. }))
    }
}
