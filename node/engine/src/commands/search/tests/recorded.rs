//! Compares FT.SEARCH with RediSearch's recorded replies for the same data and queries.
//!
//! The recordings are next to the repository, in `shared/search`, whose README describes them. The
//! test is ignored if they are missing.

use std::collections::BTreeMap;

use serde_json::Value;

use super::index_all;
use crate::commands::test::TestEngine;
use crate::recorded_replies::{bytes, recorded};

fn words(command: &Value) -> Vec<Vec<u8>> {
    command.as_array().expect("words").iter().map(bytes).collect()
}

fn run(fixture: &mut TestEngine, words: &[Vec<u8>]) -> Value {
    let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let reply = fixture.run(&argv);
    read(&mut &reply[..])
}

/// Parses a RESP reply into the recording's format.
fn read(rest: &mut &[u8]) -> Value {
    let end = rest.windows(2).position(|pair| pair == b"\r\n").expect("a line");
    let (line, behind) = (String::from_utf8_lossy(&rest[1..end]).into_owned(), &rest[end + 2..]);
    let kind = rest[0];
    *rest = behind;
    match kind {
        b'*' => (0..line.parse::<i64>().expect("a count")).map(|_| read(rest)).collect(),
        b'$' if line == "-1" => Value::Null,
        b'$' => {
            let (text, behind) = rest.split_at(line.parse().expect("a length"));
            *rest = &behind[2..];
            text.escape_ascii().to_string().into()
        }
        b':' => line.parse::<i64>().expect("a number").into(),
        b'-' => serde_json::json!({ "error": line }),
        _ => line.into(),
    }
}

/// Normalizes a recorded reply to the form that [`read`] produces.
fn as_read(recorded: &Value) -> Value {
    match recorded {
        Value::Array(parts) => parts.iter().map(as_read).collect(),
        Value::String(_) | Value::Object(_) => bytes(recorded).escape_ascii().to_string().into(),
        other => other.clone(),
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns each key with its fields, in reply order.
fn rows(reply: &Value) -> Vec<(String, BTreeMap<String, String>)> {
    let mut rows: Vec<(String, BTreeMap<String, String>)> = Vec::new();
    for part in reply.as_array().into_iter().flatten().skip(1) {
        match part {
            Value::Array(fields) => {
                let pairs = fields.chunks(2).map(|pair| (text(&pair[0]), value(&pair[1])));
                rows.last_mut().expect("a key").1.extend(pairs);
            }
            key => rows.push((text(key), BTreeMap::new())),
        }
    }
    rows
}

/// Returns whether two replies are equal, ignoring order unless it is guaranteed.
fn agree(words: &[Vec<u8>], ours: &Value, theirs: &Value) -> bool {
    if ours.get(0) != theirs.get(0) {
        return false;
    }
    let (mut ours, mut theirs) = (rows(ours), rows(theirs));
    let is_sorted = words.iter().any(|word| word.eq_ignore_ascii_case(b"sortby"));
    if !is_sorted {
        ours.sort();
        theirs.sort();
    }
    ours == theirs
}

/// Normalizes a value for comparison: rounds numbers to two decimals and sorts lists.
fn value(value: &Value) -> String {
    match value {
        Value::Null => "(null)".to_owned(),
        Value::Array(values) => {
            let mut values: Vec<String> = values.iter().map(self::value).collect();
            values.sort();
            format!("{values:?}")
        }
        Value::Number(number) => format!("{:.2}", number.as_f64().unwrap_or(f64::NAN)),
        text => {
            let text = self::text(text);
            match text.parse::<f64>() {
                Ok(number) if number.is_nan() => "nan".to_owned(),
                Ok(number) => format!("{:.2}", (number * 100.0).round() / 100.0 + 0.0),
                Err(_) => text,
            }
        }
    }
}

/// Returns the rows of an aggregation, treating null properties as missing.
fn computed(reply: &Value, is_sorted: bool) -> Vec<BTreeMap<String, String>> {
    let rows = reply.as_array().into_iter().flatten().skip(1);
    let mut rows: Vec<BTreeMap<String, String>> = rows
        .map(|row| {
            let words = row.as_array().expect("a row");
            let pairs = words.chunks(2).map(|pair| (value(&pair[0]), value(&pair[1])));
            pairs.filter(|(_, value)| value != "(null)").collect()
        })
        .collect();
    if !is_sorted {
        rows.sort();
    }
    rows
}

/// Replays the recordings of one command, and compares the replies.
fn replay(command: &str, agree: impl Fn(&[Vec<u8>], &Value, &Value) -> bool) -> (u32, Vec<String>) {
    let lines = recorded("search");
    let loads: BTreeMap<String, &Value> = lines
        .iter()
        .filter_map(|line| Some((line.get("set")?.to_string(), line.get("load")?)))
        .collect();
    let mut benches: BTreeMap<String, TestEngine> = BTreeMap::new();
    let (mut same, mut other, mut counts) = (0, Vec::new(), BTreeMap::<&str, u32>::new());
    for line in &lines {
        let Some(on) = line.get("on") else { continue };
        let words = words(&line["cmd"]);
        if !words[0].eq_ignore_ascii_case(command.as_bytes()) {
            continue;
        }
        let fixture = benches.entry(on.to_string()).or_insert_with(|| {
            let mut fixture = TestEngine::new();
            for command in loads[&on.to_string()].as_array().expect("commands") {
                let reply = run(&mut fixture, &self::words(command));
                assert!(reply.get("error").is_none(), "{command}: {reply}");
            }
            index_all(&mut fixture);
            fixture
        });
        let ours = run(fixture, &words);
        let is_refused = ours.get("error").is_some();
        if line.get("error").is_some() {
            *counts
                .entry(if is_refused { "refused by both" } else { "refused there" })
                .or_default() += 1;
        } else if agree(&words, &ours, &as_read(&line["reply"])) {
            same += 1;
        } else {
            *counts.entry(if is_refused { "refused here" } else { "different" }).or_default() += 1;
            let words: Vec<_> = words.iter().map(|word| word.escape_ascii().to_string()).collect();
            other.push(format!("{on} {words:?}\n  ours   {ours}\n  theirs {}", line["reply"]));
        }
    }
    println!("{command}: {same} the same, {counts:?}");
    for line in other.iter().take(60) {
        println!("{line}");
    }
    (same, other)
}

#[cairn_needs::needs(recordings)]
#[test]
#[ignore = "slow"]
fn searches_answer_what_redisearch_has_answered() {
    let (_, other) = replay("ft.search", agree);
    assert!(other.is_empty(), "{} replies differ", other.len());
}

#[cairn_needs::needs(recordings)]
#[test]
#[ignore = "slow"]
fn aggregations_compute_what_redisearch_has_computed() {
    let (_, other) = replay("ft.aggregate", |words, ours, theirs| {
        let is_sorted = words.iter().any(|word| word.eq_ignore_ascii_case(b"sortby"));
        // The recorded release returns NaN for any division by 0. RediSearch 8 does not.
        let divides = words.iter().any(|word| word.contains(&b'/'));
        let [ours, theirs] = [ours, theirs].map(|reply| {
            let mut rows = computed(reply, is_sorted);
            let values = rows.iter_mut().flat_map(BTreeMap::values_mut);
            values.filter(|it| divides && it.ends_with("inf")).for_each(|it| *it = "nan".into());
            rows
        });
        ours == theirs
    });
    assert!(other.is_empty(), "{} replies differ", other.len());
}
