//! JSON.MSET with many values for one document.

use super::{assert_error, run, text_of};
use crate::base::seeded_rng::SeededRng;
use crate::commands::test::TestEngine;

fn mset(sets: &[(String, String)]) -> Vec<&str> {
    let triples = sets.iter().flat_map(|(path, value)| ["k", path.as_str(), value.as_str()]);
    std::iter::once("JSON.MSET").chain(triples).collect()
}

/// The legacy engine sets each value separately, so it serves as the oracle.
#[test]
#[ignore = "slow"]
fn batched_sets_match_sequential_sets() {
    let values =
        ["1", "2.5", r#""x""#, "{}", "[1,2,3]", "[[],{}]", r#"{"a":{"b":[0,1]},"c":null}"#];
    let steps = [".a", ".a", ".b", ".b", ".c", ".d", ".e", "[0]", "[-1]", "[-9]", "[2]", ".*"];
    let first = r#"{"a":{"a":[1,2,3],"b":{"c":1}},"b":[{"a":1},[4,5],{}],"c":[0.5,1.5]}"#;
    let (mut benches, mut done) = ([TestEngine::new(), TestEngine::before_upgrade()], 0);
    for seed in 0..3000 {
        let mut draws = SeededRng::new(seed);
        let mut pick = |end: usize| draws.below(end as u64) as usize;
        let sets: Vec<(String, String)> = (0..2 + pick(6))
            .map(|_| {
                let path: String = (0..[0, 1, 1, 1, 2, 2, 2, 3][pick(8)])
                    .map(|_| steps[pick(steps.len())])
                    .collect();
                (format!("${path}"), values[pick(values.len())].to_owned())
            })
            .collect();
        let [together, one_by_one] = benches.each_mut().map(|fixture| {
            run(fixture, &["JSON.SET", "k", "$", first]);
            (run(fixture, &mset(&sets)), text_of(fixture, "k", "."))
        });
        assert_eq!(together, one_by_one, "seed {seed}: {sets:?}");
        done += usize::from(together.0 == "+OK\r\n");
    }
    assert!(done > 500, "{done}");
}

/// Setting these values one at a time would traverse billions of members.
// Promise: reference/json.md#update-cost
#[test]
#[ignore = "slow"]
fn many_values_for_one_document_take_one_pass() {
    let (mut fixture, count) = (TestEngine::new(), 50_000);
    let zeros = vec!["0"; count].join(",");
    run(&mut fixture, &["JSON.SET", "k", "$", &format!(r#"{{"list":[{zeros}]}}"#)]);
    let sets = (0..count).flat_map(|at| {
        [format!("$.m{at}"), format!("$.list[{at}]")].map(|path| (path, at.to_string()))
    });
    assert_eq!(run(&mut fixture, &mset(&sets.collect::<Vec<_>>())), "+OK\r\n");
    assert_eq!(text_of(&mut fixture, "k", "$['m0','m49999']"), "[0,49999]");
    assert_eq!(text_of(&mut fixture, "k", "$.list[1,-1]"), "[1,49999]");
}

// Promise: reference/json.md#limits
#[test]
fn batched_sets_respect_limits() {
    let mut fixture = TestEngine::new();
    run(
        &mut fixture,
        &["JSON.SET", "k", "$", &format!(r#"{{"a":[1],"b":"{}"}}"#, "x".repeat(4 << 20))],
    );
    let wildcards = vec![("$.a[*]".to_owned(), "2".to_owned()); 70];
    assert_error(&mut fixture, &mset(&wildcards), "more than 256 MiB of one document");
    assert_eq!(run(&mut fixture, &mset(&wildcards[..20])), "+OK\r\n");
    let deep = "[".repeat(126) + &"]".repeat(126);
    assert_error(
        &mut fixture,
        &["JSON.MSET", "k", "$.c", "{}", "k", "$.c.d", &deep],
        "nested 127 levels",
    );
    assert_eq!(run(&mut fixture, &["JSON.MSET", "k", "$.c", "{}", "k", "$.c", &deep]), "+OK\r\n");
}
