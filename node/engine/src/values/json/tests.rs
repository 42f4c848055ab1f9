//! Tests of the parsers on corrupt input, and of the read API that indexes use.

use super::*;
use crate::base::seeded_rng::SeededRng;

const TEXTS: [&str; 5] = [
    r#"{"a":[1,-2,300,70000,5000000000],"b":{"a":null,"a":true,"":"x"},"c":[0.5,1e3,-0,1.5E-7]}"#,
    r#" [ "\u00e9\ud83d\ude00\n\/\\\"\u0001", "é, and more than eight bytes", false, {} , [] ] "#,
    "[18446744073709551615,18446744073709551616,-9223372036854775808,-9223372036854775809]",
    r#"{"a":1,"b":2,"c":3,"d":4,"e":5,"f":6,"g":7,"h":8,"i":9,"j":0,"k":1,"l":2,"m":3,"n":4,"o":5,"p":6,"q":7}"#,
    "-12.5e+10",
];

const PATHS: [&str; 5] = [
    "$.a[0,-1]",
    "..b['a',\"\"]",
    "$.*[1:4:2]",
    "$..[?(@.a==true || (@>=300 && @!=$.a[3]))]",
    r#"[?(@ =~ "^é.*(bytes){1,2}$")]"#,
];

/// Picks one of `texts` and randomly changes a few bytes.
fn mutate(draws: &mut SeededRng, texts: &[&str]) -> Vec<u8> {
    let mut pick = || texts[draws.below(texts.len() as u64) as usize].as_bytes();
    let (mut text, other) = (pick().to_vec(), pick());
    for _ in 0..draws.below(4) {
        let at = draws.below(text.len() as u64 + 1) as usize;
        let byte = other[draws.below(other.len() as u64) as usize];
        match draws.below(8) {
            0 => text.truncate(at),
            1 => text.insert(at, draws.bits() as u8),
            2 | 3 if at < text.len() => drop(text.remove(at)),
            4 | 5 if at < text.len() => text[at] = byte,
            _ => text.insert(at, byte),
        }
    }
    text
}

/// serde_json parses some floats one bit off, so compare only ten digits.
fn coarse(value: &serde_json::Value) -> String {
    use serde_json::Value::{Array, Number, Object};
    match value {
        Number(number) if number.is_f64() => format!("{:.9e}", number.as_f64().unwrap()),
        Array(elements) => {
            format!("[{}]", elements.iter().map(|inner| coarse(inner) + ",").collect::<String>())
        }
        Object(members) => {
            members.iter().map(|(name, inner)| format!("{name:?}:{};", coarse(inner))).collect()
        }
        other => other.to_string(),
    }
}

#[test]
#[ignore = "slow"]
fn parser_agrees_with_serde_json() {
    let (mut draws, mut taken) = (SeededRng::new(1), 0);
    for _ in 0..60_000 {
        let text = mutate(&mut draws, &TEXTS);
        let (ours, theirs) =
            (parse(&text, None), serde_json::from_slice::<serde_json::Value>(&text));
        assert_eq!(ours.is_ok(), theirs.is_ok(), "{}", text.escape_ascii());
        let (Ok(ours), Ok(theirs)) = (ours, theirs) else { continue };
        taken += 1;
        let printed = Document::of(&ours.bytes).text().unwrap();
        assert_eq!(coarse(&serde_json::from_slice(&printed).unwrap()), coarse(&theirs));
        assert_eq!(parse(&printed, None).unwrap(), ours, "{}", text.escape_ascii());
    }
    assert!((15_000..45_000).contains(&taken), "{taken}");
}

#[test]
fn mutated_paths_are_rejected_or_evaluated() {
    let (mut draws, mut matched) = (SeededRng::new(2), 0);
    let documents = TEXTS.map(|text| parse(text.as_bytes(), None).unwrap());
    for _ in 0..30_000 {
        let Ok(path) = Path::parse(&mutate(&mut draws, &PATHS)) else { continue };
        for parsed in &documents {
            let document = Document::of(&parsed.bytes);
            let nodes = path.find(document.root().unwrap()).unwrap();
            assert!(nodes.len() <= 1 || !path.is_static(), "{path:?}");
            matched += nodes.len();
        }
    }
    assert!(matched > 10_000, "{matched}");
}

#[test]
fn corrupt_encoding_does_not_panic() {
    let (mut draws, mut refused) = (SeededRng::new(3), 0);
    let all = Path::parse(b"$..*").unwrap();
    for _ in 0..20_000 {
        let mut bytes = parse(TEXTS[draws.below(4) as usize].as_bytes(), None).unwrap().bytes;
        let at = draws.below(bytes.len() as u64) as usize;
        bytes[at] = draws.below(32) as u8;
        let document = Document::of(&bytes);
        let is_found = document.root().is_ok_and(|root| all.find(root).is_ok());
        refused += u32::from(document.text().is_err() || !is_found);
    }
    assert!(refused > 2000, "{refused}");
}

#[test]
fn matches_show_their_values() {
    let text = br#"{"s":"a\nb","t":true,"v":[0.5,2.25],"mixed":[1,0.5],"words":[1,"x"]}"#;
    let parsed = parse(text, None).unwrap();
    let document = Document::of(&parsed.bytes);
    let find =
        |path: &str| Path::parse(path.as_bytes()).unwrap().find(document.root().unwrap()).unwrap();
    assert_eq!(find("$.s")[0].string().unwrap().as_deref(), Some(&b"a\nb"[..]));
    assert_eq!((find("t")[0].as_bool(), find("$.v[1]")[0].as_f64()), (Some(true), Some(2.25)));
    let mut numbers = Vec::new();
    let are_numbers: Vec<bool> =
        find("$.*").iter().map(|node| node.floats(&mut numbers).unwrap()).collect();
    assert_eq!(are_numbers, [false, false, true, true, false]);
    assert_eq!(numbers, [0.5, 2.25, 1.0, 0.5]);
}
