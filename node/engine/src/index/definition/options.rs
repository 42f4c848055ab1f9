//! Parses FT.CREATE and FT.ALTER arguments.

use cairn_protocol::command::args::Args;
use cairn_protocol::resp::Argv;

use super::document_rules::{Filter, Property};
use super::vector::vector;
use super::{Definition, FIELD_SEPARATOR, FIELDS_MAX, Field, FieldType, SYNONYMS, Source};
use crate::base::failure::{Failure, Outcome};
use crate::index::field_values::Locator;
use crate::query::arguments::{counted, unknown};
use crate::query::text::language::Language;
use crate::query::text::stop_words::StopWords;
use crate::query::text::tags::TagRules;
use crate::query::text::terms::Analysis;
use crate::query::text::tokenizer::TextVersion;

/// The default tag separator for hash fields.
const SEPARATOR: u8 = b',';

/// Unsupported options, with the reason.
const UNSUPPORTED_OPTIONS: [(&str, &str); 3] = [
    ("PAYLOAD_FIELD", "payloads are not kept; use RETURN to get fields of a document"),
    ("TEMPORARY", "an index stays until FT.DROPINDEX"),
    ("INDEXALL", "all documents are always tracked, so omit it"),
];

/// Options that save memory in other servers by omitting data. Accepted and ignored.
const IGNORED_OPTIONS: [&str; 5] = ["MAXTEXTFIELDS", "NOOFFSETS", "NOHL", "NOFIELDS", "NOFREQS"];

pub(super) fn definition(arguments: Argv<'_>, version: TextVersion) -> Outcome<Definition> {
    let mut args = Args::new(arguments, 0);
    let mut definition = Definition {
        source: Source::Hash,
        prefixes: vec![Vec::new()],
        analysis: Analysis { version, ..Analysis::default() },
        score: 1.0,
        score_field: None,
        language_field: None,
        filter: None,
        synonyms: Vec::new(),
        skips_existing: false,
        fields: Vec::new(),
        is_newer: false,
    };
    let (mut filter, mut language, mut score) = (None, None, None);
    while !args.keyword("SCHEMA") {
        let Some(word) = args.peek() else {
            return Err(Failure::reply("ERR FT.CREATE needs SCHEMA followed by fields"));
        };
        if args.keyword("ON") {
            definition.source = match args.take()? {
                word if word.eq_ignore_ascii_case(b"HASH") => Source::Hash,
                word if word.eq_ignore_ascii_case(b"JSON") => Source::Json,
                _ => return Err(Failure::reply("ERR an index must be ON HASH or ON JSON")),
            };
        } else if args.keyword("PREFIX") {
            definition.prefixes =
                counted(&mut args, "PREFIX")?.into_iter().map(<[u8]>::to_vec).collect();
            if definition.prefixes.is_empty() {
                return Err(Failure::reply(
                    "ERR PREFIX needs at least one prefix; leave it out for all keys",
                ));
            }
        } else if args.keyword("LANGUAGE") {
            let name = args.take()?;
            definition.analysis.language = Language::named(name).ok_or_else(|| {
                Failure::text(format!("ERR no stemmer for language '{}'", name.escape_ascii()))
            })?;
            definition.is_newer |= definition.analysis.language == Language::Chinese;
        } else if args.keyword("SCORE") {
            definition.score = args.float()?;
            if !(0.0..=1.0).contains(&definition.score) {
                return Err(Failure::reply("ERR SCORE must be a number from 0 to 1"));
            }
        } else if args.keyword("FILTER") {
            filter = Some(args.take()?);
        } else if args.keyword("LANGUAGE_FIELD") {
            language = Some(args.take()?);
        } else if args.keyword("SCORE_FIELD") {
            score = Some(args.take()?);
        } else if args.position() == 0 && word == SYNONYMS {
            args.take()?;
            (definition.synonyms, definition.is_newer) = (args.take()?.to_vec(), true);
        } else if args.keyword("STOPWORDS") {
            let words = counted(&mut args, "STOPWORDS")?;
            definition.analysis.stop_words = StopWords::only(words);
        } else if args.keyword("SKIPINITIALSCAN") {
            definition.skips_existing = true;
        } else if !IGNORED_OPTIONS.iter().any(|option| args.keyword(option)) {
            return Err(unknown("FT.CREATE", word, &UNSUPPORTED_OPTIONS));
        }
    }
    let from = args.position();
    if args.is_empty() {
        return Err(Failure::reply("ERR SCHEMA needs at least one field"));
    }
    fields_from(&mut definition, arguments, from)?;
    definition.is_newer |= filter.or(language).or(score).is_some();
    definition.filter = filter.map(|text| Filter::parse(&definition, text)).transpose()?;
    definition.language_field = language.map(|it| Property::parse(&definition, it)).transpose()?;
    definition.score_field = score.map(|it| Property::parse(&definition, it)).transpose()?;
    Ok(definition)
}

pub(super) fn fields(definition: &mut Definition, arguments: Argv<'_>) -> Outcome {
    fields_from(definition, arguments, 0)
}

fn fields_from(definition: &mut Definition, arguments: Argv<'_>, from: usize) -> Outcome {
    let mut args = Args::new(arguments, from);
    while !args.is_empty() {
        let at = args.position();
        if at > from && [arguments.get(at), arguments.get(at + 1)] == FIELD_SEPARATOR.map(Some) {
            definition.is_newer = true;
            args = Args::new(arguments, at + FIELD_SEPARATOR.len());
        }
        let field = field(&mut args, definition)?;
        if definition.field(&field.name).is_some() {
            let name = field.name.escape_ascii();
            return Err(Failure::text(format!("ERR Duplicate field in schema - {name}")));
        }
        if definition.filter.as_ref().is_some_and(|filter| filter.names(&field.name)) {
            return Err(Failure::reply(
                "ERR the FILTER of the index uses this name, and would change its meaning: choose another with AS",
            ));
        }
        definition.is_newer |= field.described.is_approximate.is_some();
        definition.fields.push(field);
    }
    match definition.fields.len() {
        0..=FIELDS_MAX => Ok(()),
        _ => Err(Failure::reply("ERR an index can have at most 255 fields")),
    }
}

fn field(args: &mut Args<'_>, definition: &Definition) -> Outcome<Field> {
    let path = args.take()?.to_vec();
    let name = args.keyword_with_value("AS").map_or_else(|| path.clone(), <[u8]>::to_vec);
    let separator = (definition.source == Source::Hash).then_some(SEPARATOR);
    let mut described = Default::default();
    let kind = if args.keyword("TEXT") {
        FieldType::Text { weight: 1.0, stemmed: true }
    } else if args.keyword("TAG") {
        FieldType::Tag(TagRules { separator, case_sensitive: false })
    } else if args.keyword("NUMERIC") {
        FieldType::Numeric
    } else if args.keyword("GEO") {
        FieldType::Geo
    } else if args.keyword("VECTOR") {
        let space;
        (space, described) = vector(args, &name)?;
        FieldType::Vector(space)
    } else {
        let field = name.escape_ascii();
        return Err(Failure::text(match args.peek() {
            None => format!("ERR field '{field}' needs a type: TEXT, TAG, NUMERIC, GEO or VECTOR"),
            Some(word) => format!(
                "ERR Invalid field type for field `{field}`: '{}' is none of TEXT, TAG, NUMERIC, GEO and VECTOR",
                word.escape_ascii()
            ),
        }));
    };
    let mut field = Field {
        place: Locator::parse(definition, &path)?,
        path,
        name,
        kind,
        sortable: false,
        unnormalised: false,
        unindexed: false,
        missing: false,
        empty: false,
        with_suffixes: false,
        described,
    };
    while let Some(word) = args.peek() {
        if !option(&mut field, args)? {
            // This word starts the next field, unless it is a misplaced option.
            if is_option(word) {
                return Err(Failure::text(format!(
                    "ERR field '{}' is {}, which has no option {}",
                    field.name.escape_ascii(),
                    field.kind.name(),
                    word.escape_ascii()
                )));
            }
            break;
        }
    }
    Ok(field)
}

/// Whether `word`, found where a field name is expected, is an uppercase type-specific option.
fn is_option(word: &[u8]) -> bool {
    let all: [&[u8]; 5] = [b"WEIGHT", b"NOSTEM", b"PHONETIC", b"SEPARATOR", b"CASESENSITIVE"];
    all.contains(&word)
}

/// Consumes the next argument if it is a valid option for the field.
fn option(field: &mut Field, args: &mut Args<'_>) -> Outcome<bool> {
    let has_words = matches!(field.kind, FieldType::Text { .. } | FieldType::Tag(_));
    match &mut field.kind {
        FieldType::Text { weight, .. } if args.keyword("WEIGHT") => {
            *weight = args.float()?;
            return match *weight >= 0.0 {
                true => Ok(true),
                false => Err(Failure::reply("ERR WEIGHT must be a non-negative number")),
            };
        }
        FieldType::Text { stemmed, .. } if args.keyword("NOSTEM") => {
            *stemmed = false;
            return Ok(true);
        }
        FieldType::Text { .. } if args.keyword("PHONETIC") => {
            return Err(Failure::reply(
                "ERR PHONETIC is not supported: words are found by spelling; use %word% for similar ones",
            ));
        }
        FieldType::Tag(rules) if args.keyword("SEPARATOR") => {
            let &[separator] = args.take()? else {
                return Err(Failure::reply("ERR SEPARATOR must be one character"));
            };
            rules.separator = Some(separator);
            return Ok(true);
        }
        FieldType::Tag(rules) if args.keyword("CASESENSITIVE") => {
            rules.case_sensitive = true;
            return Ok(true);
        }
        _ => {}
    }
    if args.keyword("SORTABLE") {
        field.sortable = true;
        field.unnormalised |= args.keyword("UNF");
    } else if args.keyword("NOINDEX") {
        field.unindexed = true;
    } else if args.keyword("INDEXMISSING") {
        field.missing = true;
    } else if has_words && args.keyword("INDEXEMPTY") {
        field.empty = true;
    } else if has_words && args.keyword("WITHSUFFIXTRIE") {
        field.with_suffixes = true;
    } else {
        return Ok(false);
    }
    Ok(true)
}
