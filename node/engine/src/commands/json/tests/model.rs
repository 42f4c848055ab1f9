//! Random writes to small and large documents, checked against a simple tree model.

use cairn_protocol::seeds::seeds;
use cairn_store::Db;

use super::{run, text_of};
use crate::ENGINE_VERSION;
use crate::base::seeded_rng::SeededRng;
use crate::commands::test::TestEngine;

#[derive(Clone, Debug, PartialEq)]
enum Model {
    Null,
    Boolean(bool),
    Integer(i64),
    Float(f64),
    String(String),
    Array(Vec<Model>),
    Object(Vec<(String, Model)>),
}

fn listed(texts: impl Iterator<Item = String>) -> String {
    texts.collect::<Vec<_>>().join(",")
}

fn any_name(draws: &mut SeededRng) -> String {
    format!("n{}", draws.below(12))
}

impl Model {
    /// Generates a random value of up to roughly `bytes` bytes.
    fn any(draws: &mut SeededRng, bytes: u64) -> Model {
        let count = draws.below(bytes.min(60) / 6 + 1);
        match draws.below(if bytes > 500 { 5 } else { 10 }) {
            0 => {
                let piece = ["a", "é", "\"", "\n", "text "][draws.below(5) as usize];
                Model::String(piece.repeat(draws.below(bytes / 4 + 1) as usize))
            }
            1 => Model::Array(
                (0..count).map(|_| Model::any(draws, bytes * 2 / (count + 2))).collect(),
            ),
            2 | 3 => {
                let mut object = Model::Object(Vec::new());
                for _ in 0..count {
                    *object.member(&any_name(draws)) = Model::any(draws, bytes * 2 / (count + 2));
                }
                object
            }
            4 => {
                let (kind, count) = (draws.below(6), draws.below(bytes / 8 + 1));
                Model::Array((0..count).map(|_| Model::number(draws, kind)).collect())
            }
            5 => Model::Null,
            6 => Model::Boolean(draws.below(2) == 0),
            _ => {
                let kind = draws.below(6);
                Model::number(draws, kind)
            }
        }
    }

    fn number(draws: &mut SeededRng, kind: u64) -> Model {
        let value = draws.bits() as i64;
        match kind {
            0 => Model::Float((value >> 48) as f64 / 4.0),
            1 => Model::Float((value >> 48) as f64 / 10.0),
            _ => Model::Integer(value >> [57, 49, 33, 9][kind as usize - 2]),
        }
    }

    fn text(&self) -> String {
        match self {
            Model::Null => "null".to_owned(),
            Model::Boolean(value) => value.to_string(),
            Model::Integer(value) => value.to_string(),
            Model::Float(value) => format!("{value:?}"),
            Model::String(text) => serde_json::to_string(text).unwrap(),
            Model::Array(elements) => format!("[{}]", listed(elements.iter().map(Model::text))),
            Model::Object(members) => {
                let member =
                    |(name, value): &(String, Model)| format!("\"{name}\":{}", value.text());
                format!("{{{}}}", listed(members.iter().map(member)))
            }
        }
    }

    /// Returns the member called `name`, inserting it if it is missing.
    fn member(&mut self, name: &str) -> &mut Model {
        let Model::Object(members) = self else { panic!("no object") };
        let at = members.iter().position(|(own, _)| own == name).unwrap_or_else(|| {
            members.push((name.to_owned(), Model::Null));
            members.len() - 1
        });
        &mut members[at].1
    }

    fn merge(&mut self, patch: &Model) {
        let Model::Object(patches) = patch else { return *self = patch.clone() };
        if !matches!(self, Model::Object(_)) {
            *self = Model::Object(Vec::new());
        }
        for (name, patch) in patches {
            match (&mut *self, patch) {
                (Model::Object(members), Model::Null) => members.retain(|(own, _)| own != name),
                _ => self.member(name).merge(patch),
            }
        }
    }

    /// Picks a random descendant, and appends its path to `path`.
    fn random_descendant(&mut self, draws: &mut SeededRng, path: &mut String) -> &mut Model {
        let len = match self {
            Model::Array(elements) => elements.len(),
            Model::Object(members) => members.len(),
            _ => 0,
        };
        if len == 0 || draws.below(if path.len() == 1 { 12 } else { 3 }) == 0 {
            return self;
        }
        let at = draws.below(len as u64) as usize;
        let (step, child) = match self {
            Model::Array(elements) => (format!("[{at}]"), &mut elements[at]),
            Model::Object(members) => (format!(".{}", members[at].0), &mut members[at].1),
            _ => unreachable!(),
        };
        path.push_str(&step);
        child.random_descendant(draws, path)
    }

    /// Applies `change` to all descendants, in post-order.
    fn for_each_descendant(&mut self, change: &impl Fn(&mut Model)) {
        match self {
            Model::Array(elements) => elements.iter_mut().for_each(|inner| inner.with_all(change)),
            Model::Object(members) => {
                members.iter_mut().for_each(|(_, inner)| inner.with_all(change))
            }
            _ => {}
        }
    }

    fn with_all(&mut self, change: &impl Fn(&mut Model)) {
        self.for_each_descendant(change);
        change(self);
    }
}

/// Changes a random value in the model and returns the equivalent command, without the key.
fn change_one(model: &mut Model, draws: &mut SeededRng, bytes: u64) -> Vec<String> {
    let mut path = "$".to_owned();
    let place = model.random_descendant(draws, &mut path);
    let bytes = if draws.below(3) == 0 { bytes / 3 } else { 40 };
    let (value, name) = (Model::any(draws, bytes), any_name(draws));
    let (text, choice) = (value.text(), draws.below(8));
    let (command, rest) = match (choice, &mut *place) {
        (0..=3, Model::Object(_)) => {
            *place.member(&name) = value;
            path = format!("{path}.{name}");
            ("SET", vec![text])
        }
        (4, Model::Object(members)) => {
            members.retain(|(own, _)| *own != name);
            path = format!("{path}.{name}");
            ("DEL", vec![])
        }
        (_, Model::Object(_)) => {
            let patch = Model::Object(vec![(name, value), ("m".to_owned(), Model::any(draws, 20))]);
            place.merge(&patch);
            ("MERGE", vec![patch.text()])
        }
        (0, Model::Array(elements)) => {
            elements.extend([value.clone(), value]);
            ("ARRAPPEND", vec![text.clone(), text])
        }
        (1..=5, Model::Array(elements)) if !elements.is_empty() => {
            let at = draws.below(elements.len() as u64) as usize;
            match choice {
                1 | 2 => {
                    let value = if choice == 1 { value } else { elements[0].clone() };
                    elements.insert(at, value);
                    ("ARRINSERT", vec![at.to_string(), elements[at].text()])
                }
                3 => {
                    elements.remove(at);
                    ("ARRPOP", vec![at.to_string()])
                }
                4 => {
                    *elements = elements[at / 4..=at].to_vec();
                    ("ARRTRIM", vec![(at / 4).to_string(), at.to_string()])
                }
                _ => {
                    *elements = elements.iter().skip(1).step_by(2).cloned().collect();
                    path.push_str("[::2]");
                    ("DEL", vec![])
                }
            }
        }
        (6, Model::Array(elements)) => {
            elements.clear();
            ("CLEAR", vec![])
        }
        (0..=4, Model::String(string)) => {
            let more = "\\more".repeat(draws.below(bytes / 8) as usize);
            string.push_str(&more);
            ("STRAPPEND", vec![Model::String(more).text()])
        }
        (0..=4, Model::Integer(number)) => {
            *number += 100;
            ("NUMINCRBY", vec!["100".to_owned()])
        }
        (0..=4, Model::Boolean(value)) => {
            *value = !*value;
            ("TOGGLE", vec![])
        }
        _ => {
            *place = value;
            ("SET", vec![text])
        }
    };
    [vec![command.to_owned(), path], rest].concat()
}

/// Like `change_one`, for values at all depths.
fn change_many(model: &mut Model, draws: &mut SeededRng) -> Vec<String> {
    let name = any_name(draws);
    let path = format!("$..{name}");
    let words: &[&str] = match draws.below(4) {
        0 => {
            model.with_all(&|value| {
                if let Model::Object(members) = value {
                    members.retain(|(own, _)| *own != name);
                }
            });
            &["DEL", &path]
        }
        1 => {
            model.for_each_descendant(&|value| match value {
                Model::Integer(number) => *number += 1,
                Model::Float(number) => *number += 1.0,
                _ => {}
            });
            &["NUMINCRBY", "$..*", "1"]
        }
        2 => {
            model.for_each_descendant(&|value| {
                if let Model::Array(elements) = value {
                    elements.push(Model::Integer(7));
                }
            });
            &["ARRAPPEND", "$..*", "7"]
        }
        _ => {
            model.for_each_descendant(&|value| {
                if let Model::Array(elements) = value {
                    elements.pop();
                }
            });
            &["ARRPOP", "$..*"]
        }
    };
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[test]
fn documents_match_the_model() {
    let (mut whole, mut cut) = (0, 0);
    for seed in seeds(24) {
        let (mut draws, mut fixture) = (SeededRng::new(seed), TestEngine::new());
        let bytes = [200, 3000, 30_000, 120_000][seed as usize % 4];
        let mut model = Model::Object(
            (0..6).map(|n| (format!("n{n}"), Model::any(&mut draws, bytes))).collect(),
        );
        assert_eq!(run(&mut fixture, &["JSON.SET", "k", "$", &model.text()]), "+OK\r\n");
        for step in 0..200 {
            let words = match draws.below(12) {
                0 => change_many(&mut model, &mut draws),
                _ => change_one(&mut model, &mut draws, bytes),
            };
            let (name, what) = (
                format!("JSON.{}", words[0]),
                format!("seed {seed}, step {step}: {:?}", &words[..2]),
            );
            let words: Vec<&str> =
                [&*name, "k"].into_iter().chain(words[1..].iter().map(|word| &**word)).collect();
            let reply = run(&mut fixture, &words);
            assert!(!reply.starts_with('-'), "{what}: {reply}");
            assert!(text_of(&mut fixture, "k", ".") == model.text(), "{what}");
            let mut path = "$".to_owned();
            let inner = model.random_descendant(&mut draws, &mut path).text();
            assert!(
                text_of(&mut fixture, "k", &path) == format!("[{inner}]"),
                "{what}, then {path}"
            );
            let store = fixture.engine.store();
            let is_cut = store.get(Db(0), &store.key(b"k")).unwrap().unwrap().value().is_tree();
            *if is_cut { &mut cut } else { &mut whole } += 1;
        }
        let dump = fixture.run(&[b"DUMP", b"k"]);
        let payload =
            &dump[dump.iter().position(|byte| *byte == b'\n').unwrap() + 1..dump.len() - 2];
        fixture.engine.begin_entry(ENGINE_VERSION);
        assert_eq!(fixture.run(&[b"RESTORE", b"restored", b"0", payload]), b"+OK\r\n");
        fixture.check(&[("COPY k copy", ":1")]);
        for key in ["restored", "copy"] {
            assert!(text_of(&mut fixture, key, ".") == model.text(), "seed {seed}: {key}");
        }
    }
    let is_covered = whole > 1000 && cut > 1000;
    assert!(
        is_covered || seeds(24).count() < 24,
        "{whole} steps on whole documents, {cut} on cut ones"
    );
}
