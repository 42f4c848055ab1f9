//! Attribute columns rule out most elements that a filter rejects, and none that it takes.

use cairn_store::Db;

use super::similar::AttributeFilter;
use crate::base::seeded_rng::SeededRng;
use crate::commands::test::TestEngine;
use crate::query::budget::Budget;
use crate::query::vsim_filter::Condition;
use crate::values::module::ModuleValue;
use crate::values::module::attribute_columns::COLUMNS_MAX;

const SCALARS: &str =
    r#"0 -0.0 1 2 -3 7 2.5 1e300 4294967296 null "" "0" "-0" "2" "2.0" "nan" "tea" "te""#;

fn add(fixture: &mut TestEngine, name: u64, attributes: &str) {
    let reply = fixture.run_line(&format!("VADD v VALUES 2 1 {name} {name} SETATTR {attributes}"));
    assert!(reply.starts_with(b":"), "{}", reply.escape_ascii());
}

/// Returns the number of candidates, after checking that they include every match.
fn candidates(fixture: &TestEngine, key: &str, filter: &str) -> Option<u64> {
    let view = fixture.engine.store().view();
    let record = view.get(Db(0), &view.key(key.as_bytes())).unwrap().unwrap();
    let set = ModuleValue::of(&view, &record).unwrap().vectors().unwrap();
    let condition = Condition::parse(filter.as_bytes()).unwrap();
    let candidates = condition.candidates(&view.tree(&record).unwrap()).unwrap()?;
    for number in (0..set.len() as u32).filter(|number| !candidates.contains(*number)) {
        let json = set.at(number).unwrap().attributes().unwrap().unwrap_or_default();
        let holds = condition.holds(&json, &mut Budget::default()).unwrap();
        assert!(!holds, "{filter} takes {}", json.escape_ascii());
    }
    Some(candidates.len())
}

fn pick(rng: &mut SeededRng, words: &str) -> String {
    let words: Vec<_> = words.split(' ').collect();
    words[rng.below(words.len() as u64) as usize].to_owned()
}

fn literal(rng: &mut SeededRng) -> String {
    match rng.below(4) {
        0 => {
            format!("[{}]", Vec::from_iter((0..rng.below(3)).map(|_| pick(rng, SCALARS))).join(","))
        }
        _ => pick(rng, SCALARS),
    }
}

fn object(rng: &mut SeededRng) -> String {
    let members = (0..rng.below(7)).map(|_| {
        let value = match rng.below(8) {
            0 => pick(rng, r#"true false {} [[1]] [{}] "t\u0065a" invalid"#),
            _ => literal(rng),
        };
        format!(r#""{}":{value}"#, pick(rng, r"a a b b c \u0061"))
    });
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

fn expression(rng: &mut SeededRng, depth: u64) -> String {
    match (depth, rng.below(6)) {
        (0, 0..3) => literal(rng),
        (0, _) => pick(rng, ".a .a .b .c"),
        (_, 0) => format!("not ({})", expression(rng, depth)),
        _ => {
            let [a, b] = [rng.below(depth), rng.below(depth)].map(|depth| expression(rng, depth));
            format!("({a} {} {b})", pick(rng, "or and == == != < <= > >= in in in + - * / % **"))
        }
    }
}

#[test]
fn no_match_is_ruled_out_while_the_set_changes() {
    let seed = std::env::var("CAIRN_SEED").map_or(1, |it| it.parse().unwrap());
    println!("seed {seed}");
    let (mut fixture, rng) = (TestEngine::new(), &mut SeededRng::new(seed));
    (0..130).for_each(|name| add(&mut fixture, name, &object(rng)));
    for _ in 0..400 {
        let name = rng.below(200);
        match rng.below(8) {
            0 | 1 => drop(fixture.run_line(&format!("VREM v {name}"))),
            2 => drop(fixture.run_line(&format!("VSETATTR v {name} {}", object(rng)))),
            3 => drop(fixture.run(&[b"VSETATTR", b"v", name.to_string().as_bytes(), b""])),
            _ => add(&mut fixture, name, &object(rng)),
        }
        (1..4).for_each(|depth| _ = candidates(&fixture, "v", &expression(rng, depth)));
    }
}

#[test]
fn common_filters_leave_only_their_matches() {
    let mut fixture = TestEngine::new();
    for n in 0..200 {
        let rare = if n == 150 { r#","rare":true"# } else { "" };
        add(
            &mut fixture,
            n,
            &format!(r#"{{"n":{n},"user":"u{n}","id":"{n}","tags":["t{}"]{rare}}}"#, n % 20),
        );
    }
    fixture.check(&[("VREM v 0", ":1"), ("VSETATTR v 50 {}", ":1"), ("COPY v copy", ":1")]);
    fixture.dump_and_restore("v", "restored");
    for key in ["v", "copy", "restored"] {
        for (filter, count) in [
            (".n % 50 == 0", 2),
            (".n >= 10 and .n < 13", 3),
            ("not (.n < 199) or .user == 'u7'", 2),
            (".id in ['3', '4']", 2),
            ("'t3' in .tags", 10),
            (".rare", 1),
        ] {
            assert_eq!(candidates(&fixture, key, filter), Some(count), "{key}: {filter}");
        }
    }
}

#[test]
fn an_attribute_without_a_column_is_unknown() {
    let (mut fixture, long) = (TestEngine::new(), "x".repeat(41));
    for n in 0..COLUMNS_MAX as u64 + 1 {
        add(&mut fixture, n, &format!(r#"{{"{long}":1,"n":{n},"{n:040}":1}}"#));
    }
    for name in [long, format!("{COLUMNS_MAX:040}")] {
        assert_eq!(candidates(&fixture, "v", &format!(".{name}")), None);
        assert_eq!(candidates(&fixture, "v", &format!(".{name} == 1 and .n > 22")), Some(2));
    }
}

#[test]
fn a_set_from_engine_4_gets_columns_only_when_restored() {
    let mut fixture = TestEngine::legacy();
    fixture.engine.store_mut().enable_engine_v4();
    add(&mut fixture, 1, r#"{"n":1}"#);
    fixture.engine.store_mut().enable_engine_v5();
    add(&mut fixture, 2, r#"{"n":2}"#);
    assert_eq!(candidates(&fixture, "v", ".n == 1"), None);
    fixture.dump_and_restore("v", "restored");
    assert_eq!(candidates(&fixture, "restored", ".n == 1"), Some(1));
}

#[test]
#[ignore = "slow"]
fn a_selective_search_reads_the_columns_and_reports_their_corruption() {
    let mut fixture = TestEngine::new();
    (0..1100).for_each(|n| add(&mut fixture, n, &format!(r#"{{"n":{n}}}"#)));
    fixture.check(&[("VSIM v ELE 0 FILTER .n==700", "*1|$3|700")]);
    let store = fixture.engine.store_mut();
    let key = store.view().key(b"v");
    store.edit(Db(0), &key, |edit| edit.put_named(b"v\0\0\0\0\0", b"")).unwrap();
    let view = store.view();
    let record = view.get(Db(0), &key).unwrap().unwrap();
    let set = ModuleValue::of(&view, &record).unwrap().vectors().unwrap();
    let condition = &Condition::parse(b".n == 700").unwrap();
    for count in [1, 200] {
        let filter = &mut AttributeFilter { condition, budget: Budget::default() };
        let found =
            set.nearest(&set.at(0).unwrap().vector().unwrap(), count, Some(100), Some(filter));
        assert!(format!("{found:?}").contains("Corrupt"), "{found:?}");
    }
}
