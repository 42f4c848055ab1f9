//! Parses each recorded query, matches it against every document, and compares with RediSearch's
//! reply.
//!
//! The recordings are in `shared/search`, next to the repository, and described by its README. The
//! test is ignored without them.

use serde_json::Value;

use super::super::ast::{Node, NodeKind, TagValue};
use super::*;
use crate::query::text::fuzzy::Fuzzy;
use crate::query::text::terms::{STEM_MARK, Terms, stem_term};
use crate::query::text::wildcard::Pattern;
use crate::recorded_replies::recorded;

/// A document as the index sees it.
struct Document {
    key: String,
    texts: BTreeMap<Vec<u8>, Terms>,
    values: BTreeMap<Vec<u8>, String>,
}

/// The fields of an index, and its documents.
#[derive(Default)]
struct Data {
    fields: Fields,
    documents: Vec<Document>,
}

impl Data {
    /// Builds an index from the commands that define and populate it.
    fn load(commands: &[Value]) -> Self {
        let mut data = Self::default();
        for command in commands {
            let words: Vec<_> =
                command.as_array().unwrap().iter().map(|word| word.as_str()).collect();
            let word = |at: usize| words.get(at).copied().flatten().unwrap_or_default();
            let key = word(1).to_owned();
            let values: BTreeMap<Vec<u8>, String> = match word(0) {
                "FT.CREATE" => {
                    data.fields = define(&(0..words.len()).map(word).collect::<Vec<_>>());
                    continue;
                }
                "HSET" => (2..words.len())
                    .step_by(2)
                    .map(|at| (word(at).into(), word(at + 1).to_owned()))
                    .collect(),
                _ => {
                    let json: BTreeMap<String, Value> = serde_json::from_str(word(3)).unwrap();
                    let text = |value: Value| match value {
                        Value::String(text) => text,
                        other => other.to_string(),
                    };
                    json.into_iter().map(|(name, value)| (name.into(), text(value))).collect()
                }
            };
            let mut texts: BTreeMap<Vec<u8>, Terms> = BTreeMap::new();
            for (name, value) in &values {
                if let Some(FieldKind::Text { stemmed }) =
                    data.fields.field(name).map(|field| field.kind)
                {
                    let terms = texts.entry(name.clone()).or_default();
                    terms.add(value.as_bytes(), &Analysis::default(), stemmed);
                }
            }
            data.documents.push(Document { key, texts, values });
        }
        data
    }
}

/// Parses the schema of an FT.CREATE command.
fn define(words: &[&str]) -> Fields {
    let mut fields = Fields::default();
    let schema = words.iter().position(|word| *word == "SCHEMA").unwrap();
    let json = words.contains(&"JSON");
    let mut at = schema + 1;
    let kinds = ["TEXT", "TAG", "NUMERIC", "VECTOR"];
    let kind_at = |at: usize| {
        words.get(at).and_then(|word| kinds.iter().find(|kind| word.eq_ignore_ascii_case(kind)))
    };
    while at < words.len() {
        // `$.path AS name TYPE` for JSON, `name TYPE` for hashes.
        let name = if json { at + 2 } else { at };
        let Some(kind) = kind_at(name + 1) else { panic!("{words:?} at {at}") };
        let begins = |at: &usize| kind_at(if json { at + 3 } else { at + 1 }).is_some();
        let next = (name + 2..words.len()).find(begins).unwrap_or(words.len());
        let options = &words[name + 2..next];
        let separator = (!json || options.contains(&"SEPARATOR")).then_some(b',');
        fields = fields.with(
            words[name],
            match *kind {
                "TEXT" => FieldKind::Text { stemmed: !options.contains(&"NOSTEM") },
                "TAG" => FieldKind::Tag(TagRules { separator, case_sensitive: false }),
                "NUMERIC" => FieldKind::Numeric,
                _ => FieldKind::Vector,
            },
        );
        at = next;
    }
    fields
}

/// Naive reference matcher.
fn matches(node: &Node, document: &Document, fields: &Fields) -> bool {
    let texts = || {
        let here = |name: &Vec<u8>| node.fields.as_ref().is_none_or(|fields| fields.contains(name));
        document.texts.iter().filter(move |(name, _)| here(name)).map(|(_, terms)| terms)
    };
    let any_word = |fits: &mut dyn FnMut(&[u8]) -> bool| {
        let mut words = texts().flat_map(|terms| terms.positions().into_keys());
        words.any(|word| word[0] != STEM_MARK && fits(&word))
    };
    match &node.kind {
        NodeKind::All => true,
        NodeKind::Nothing => false,
        NodeKind::Word { word, stem } => texts().any(|terms| {
            let has = |term: &[u8]| terms.positions().contains_key(term);
            has(word) || stem.as_ref().is_some_and(|stem| has(&stem_term(stem)) || has(stem))
        }),
        NodeKind::Prefix(text) => any_word(&mut |word| word.starts_with(text)),
        NodeKind::Suffix(text) => any_word(&mut |word| word.ends_with(text)),
        NodeKind::Infix(text) => {
            any_word(&mut |word| word.windows(text.len()).any(|part| part == text))
        }
        NodeKind::Wildcard(pattern) => any_word(&mut |word| Pattern::new(pattern).matches(word)),
        NodeKind::Fuzzy { word, distance } => {
            let mut fuzzy = Fuzzy::new(word, *distance);
            any_word(&mut |other| fuzzy.matches(other))
        }
        NodeKind::And(parts) => parts.iter().all(|part| matches(part, document, fields)),
        NodeKind::Or(parts) => parts.iter().any(|part| matches(part, document, fields)),
        NodeKind::Not(part) => !matches(part, document, fields),
        NodeKind::Optional(_) => true,
        NodeKind::Tags { field, values } => {
            let Some(FieldKind::Tag(rules)) = fields.field(field).map(|field| field.kind) else {
                return false;
            };
            let Some(text) = document.values.get(field) else { return false };
            rules.split(text.as_bytes()).any(|tag| {
                values.iter().any(|value| match value {
                    TagValue::Exact(text) => tag == *text,
                    TagValue::Prefix(text) => tag.starts_with(text),
                    other => panic!("{other:?} is in no recorded query"),
                })
            })
        }
        NodeKind::Range { field, min, max } => {
            let number: Option<f64> = document.values.get(field).and_then(|text| text.parse().ok());
            let above = |number: f64| number > min.value || (min.inclusive && number == min.value);
            let below = |number: f64| number < max.value || (max.inclusive && number == max.value);
            number.is_some_and(|number| above(number) && below(number))
        }
        other => panic!("{other:?} is in no recorded query"),
    }
}

#[cairn_needs::needs(recordings)]
#[test]
#[ignore = "slow"]
fn queries_find_what_redisearch_found() {
    let lines = recorded("search");
    let mut indexes = BTreeMap::new();
    let (mut read, mut compared, mut refused_by_both, mut wrong) = (0, 0, 0, Vec::new());
    for line in lines {
        if let Some(commands) = line["load"].as_array() {
            indexes.insert(line["set"].to_string(), Data::load(commands));
            continue;
        }
        let data = &indexes[&line["on"].to_string()];
        let words = line["cmd"].as_array().unwrap();
        let text = |word: &Value| word.as_str().unwrap_or("blob").as_bytes().to_vec();
        let params = match words.iter().position(|word| word == "PARAMS") {
            Some(at) => [(text(&words[at + 2]), text(&words[at + 3]))].into(),
            None => BTreeMap::new(),
        };
        let request = ParseOptions {
            dialect: Dialect::Two,
            schema: &data.fields,
            analysis: &Analysis::default(),
            params: &params,
            verbatim: false,
            in_fields: None,
        };
        let query = words[2].as_str().unwrap();
        let refused = line["error"] == true;
        let found = match parse(query.as_bytes(), request) {
            Ok(found) => found,
            Err(_) if refused => {
                refused_by_both += 1;
                continue;
            }
            Err(error) => {
                wrong.push(format!("{query}: {error}"));
                continue;
            }
        };
        read += 1;
        // FT.AGGREGATE replies have no keys, and rejecting invalid documents is not the parser's
        // job.
        let set = line["on"][0].as_str().unwrap();
        if refused
            || found.knn.is_some()
            || !words[0].as_str().unwrap().eq_ignore_ascii_case("FT.SEARCH")
            || set.starts_with("bad ")
        {
            continue;
        }
        let matching: Vec<&str> = (data.documents.iter())
            .filter(|document| matches(&found.root, document, &data.fields))
            .map(|document| document.key.as_str())
            .collect();
        let reply = line["reply"].as_array().unwrap();
        let keys = reply[1..].iter().filter_map(Value::as_str);
        let mut keys = keys.filter(|key| key.starts_with("json:") || key.starts_with("hash:"));
        if reply[0] != matching.len() || !keys.all(|key| matching.contains(&key)) {
            wrong.push(format!("{set}: {query} found {matching:?}, not {}", reply[0]));
        }
        compared += 1;
    }
    println!("{read} read, {refused_by_both} refused by both, {compared} compared");
    assert!(wrong.is_empty(), "{} are wrong: {:#?}", wrong.len(), &wrong[..wrong.len().min(20)]);
    assert!(compared > 18_000 && refused_by_both > 2000);
}
