//! Tests of parsing and evaluating expressions.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::*;
use crate::base::failure::Outcome;
use crate::base::seeded_rng::SeededRng;
use crate::query::budget::Budget;

/// A row of named values.
struct Named(BTreeMap<Vec<u8>, Value>);

impl Row for Named {
    fn value(&self, name: &[u8], _: &mut Budget) -> Outcome<Cow<'_, Value>> {
        Ok(self.0.get(name).map_or(Cow::Owned(Value::Null), Cow::Borrowed))
    }
}

/// Evaluates and prints an expression, checking that only the result stays charged to the budget.
fn printed(expression: &Expression, row: &Named) -> Vec<u8> {
    let mut budget = Budget::new(false);
    let value = expression.evaluate(row, &mut budget).unwrap();
    let made = if let Cow::Owned(value) = &value { value.bytes() } else { 0 };
    assert_eq!(budget.reserved_bytes(), made, "{expression:?}");
    value.print()
}

fn sample_row() -> Named {
    let values = [
        ("n", Value::Number(5.0)),
        ("zero", Value::Number(0.0)),
        ("text", Value::Text(b"Hello, World".to_vec())),
        ("digits", Value::Text(b"12.5".to_vec())),
        ("place", Value::Text(b"13.361389,38.115556".to_vec())),
    ];
    Named(values.map(|(name, value)| (name.into(), value)).into())
}

fn value(text: &str) -> String {
    let expression = parse(text.as_bytes()).unwrap_or_else(|error| panic!("{text}: {error}"));
    String::from_utf8(printed(&expression, &sample_row())).unwrap()
}

#[test]
fn operators_bind_as_in_arithmetic() {
    let rows = [
        ("1 + 2 * 3", "7"),
        ("(1 + 2) * 3", "9"),
        ("10 - 3 - 2", "5"),
        ("2 ^ 3 ^ 2", "512"),
        ("2 * 3 ^ 2", "18"),
        ("-@n + 1", "-4"),
        ("7 % 4 + 1e1 / 4", "5.5"),
        ("@n > 4 && @n < 6 || 0", "1"),
        ("1 == 1 && !(2 == 3)", "1"),
        ("!@zero", "1"),
        ("1/0", "inf"),
        ("-1/0", "-inf"),
        ("0/0", "nan"),
        ("@digits * 2", "25"),
        ("@text == 'Hello, World'", "1"),
        ("'a' < \"b\"", "1"),
        ("@text * 2", "(null)"),
        ("@missing + 1", "(null)"),
        ("@missing == 'x' || @missing != 'x'", "0"),
        (r#"'it\'s' == "it's""#, "1"),
        ("@n - (@n % 3600)", "0"),
    ];
    for (text, wanted) in rows {
        assert_eq!(value(text), wanted, "{text}");
    }
}

#[test]
fn functions_compute_what_their_names_say() {
    let rows = [
        ("case(exists(@missing), @missing, 'no')", "no"),
        ("case(@n > 3, 'many', 'few')", "many"),
        ("max(1, @n, 3) + min(2, 1)", "6"),
        ("pow(2, 10)", "1024"),
        ("sqrt(16) + abs(-1) + ceil(1.2) + floor(1.8)", "8"),
        ("log2(8) + exp(0) + log(1)", "4"),
        ("upper(@text)", "HELLO, WORLD"),
        ("lower('ÀB')", "àb"),
        ("strlen(@text)", "12"),
        ("substr(@text, -5, 3)", "Wor"),
        ("startswith(@text, 'Hello')", "1"),
        ("contains(@text, 'o')", "2"),
        ("format('%s: %s%%', @text, @n)", "Hello, World: 5%"),
        ("split(@text)", "[Hello, World]"),
        ("split('a-b;c', ';-', '')", "[a, b, c]"),
        ("timefmt(1709210096)", "2024-02-29T12:34:56Z"),
        ("parsetime('2024-02-29', '%Y-%m-%d')", "1709164800"),
        ("hour(1709210096) - day(1709210096)", "43200"),
        ("minute(1709210096)", "1709210040"),
        ("month(1709210096)", "1706745600"),
        ("dayofweek(1709210096)", "4"),
        ("dayofmonth(1709210096) + dayofyear(1709210096)", "88"),
        ("year(1709210096) + monthofyear(1709210096)", "2025"),
        ("floor(geodistance(@place, 15.087269, 37.502669))", "166274"),
        ("geodistance('1,2', '1,2') + geodistance(1, 2, 1, 2)", "0"),
        ("to_number('3') + 1", "4"),
        ("to_str(3) == '3'", "1"),
    ];
    for (text, wanted) in rows {
        assert_eq!(value(text), wanted, "{text}");
    }
}

#[test]
fn errors_say_where_and_what() {
    let rows = [
        ("", 0, "ends where a value"),
        ("1 +", 3, "ends where a value"),
        ("(1", 2, "expected `)`"),
        ("1 2", 2, "expected an operator"),
        ("'abc", 0, "unterminated string"),
        ("@", 1, "name of a property"),
        ("foo", 0, "write @foo"),
        ("nosuch(1)", 0, "no function `nosuch`"),
        ("1 + abs(1, 2)", 4, "takes 1 arguments, not 2"),
        ("substr('a')", 0, "takes 3 arguments"),
        ("abs(1;2)", 5, "expected `,` or `)`"),
    ];
    for (text, at, wanted) in rows {
        let error = parse(text.as_bytes()).expect_err(text).to_string();
        assert!(
            error.contains(&format!("offset {at}: ")) && error.contains(wanted),
            "{text}: {error}"
        );
    }
}

#[test]
fn expression_lists_its_properties() {
    let expression = parse(b"case(@a, -@b, !@c) + strlen(@d) > @a").unwrap();
    let mut names = Vec::new();
    expression.properties(&mut |name| names.push(name));
    assert_eq!(names.concat(), b"abcda");
}

#[test]
fn no_text_makes_the_parser_panic() {
    let parts = [
        "1",
        "2.5",
        ".",
        "e",
        "@n",
        "@text",
        "'x'",
        "\"",
        "'",
        "\\",
        "(",
        ")",
        "(",
        ")",
        ",",
        "+",
        "-",
        "*",
        "/",
        "%",
        "^",
        "!",
        "==",
        "<",
        "&&",
        "||",
        "substr(",
        "split(",
        "timefmt(",
        "parsetime(",
        "format(",
        "'%s'",
        "'%F %T'",
        "inf",
        "null",
        " ",
        "é",
        "day(",
        "geodistance(",
        "-1e300",
    ];
    let (mut draws, mut understood) = (SeededRng::new(3), 0);
    for _ in 0..100_000 {
        let count = 1 + draws.below(9);
        let text: String =
            (0..count).map(|_| parts[draws.below(parts.len() as u64) as usize]).collect();
        if let Ok(expression) = parse(text.as_bytes()) {
            printed(&expression, &sample_row());
            understood += 1;
        }
    }
    assert!(understood > 1000, "{understood}");
    for part in ["(", "-", "!", "1+(", "abs(", "1^"] {
        assert!(parse(part.repeat(10_000).as_bytes()).is_err());
    }
    let signs = format!("{}(", "!".repeat(99)).repeat(99) + "1" + &")".repeat(99);
    assert!(parse(signs.as_bytes()).is_err(), "signs count towards the depth");
    assert_eq!(value(&format!("{}1", "1+".repeat(1000))), "1001");
    assert!(parse(format!("{}1", "1+".repeat(1001)).as_bytes()).is_err());
}

/// Whether two printed values are equal, comparing numbers to two decimal places.
fn alike(one: &str, other: &str) -> bool {
    let number = |text: &str| text.trim_start_matches('-').parse::<f64>().ok();
    match (number(one), number(other)) {
        (Some(a), Some(b)) if a.is_nan() || b.is_nan() => a.is_nan() && b.is_nan(),
        (Some(a), Some(b)) => {
            a == b && one.starts_with('-') == other.starts_with('-') || (a - b).abs() < 0.01
        }
        _ => one == other,
    }
}

/// Needs RediSearch's recorded replies in `shared/search`, next to the repository. Ignored without
/// them.
#[cairn_needs::needs(recordings)]
#[test]
#[ignore = "slow"]
fn expressions_have_the_values_that_redisearch_computed() {
    let (mut compared, mut wrong) = (0, Vec::new());
    for line in crate::recorded_replies::recorded("search") {
        let Some(words) = line["cmd"].as_array() else { continue };
        let applies =
            |word: &Json| word.as_str().is_some_and(|word| word.eq_ignore_ascii_case("apply"));
        let at = words.iter().skip(3).position(applies).map(|at| at + 3);
        let (Some(at), Some(rows)) = (at, line["reply"].as_array()) else { continue };
        let text = words[at + 1].as_str().unwrap();
        let name = words[at + 3].as_str().unwrap();
        let expression = match parse(text.as_bytes()) {
            Ok(expression) => expression,
            Err(error) => {
                wrong.push(format!("{text}: {error}"));
                continue;
            }
        };
        for row in &rows[1..] {
            let row = row.as_array().unwrap();
            let pairs = row.chunks(2).map(|pair| (pair[0].as_str().unwrap(), &pair[1]));
            // Non-UTF-8 values are recorded in another form.
            if pairs.clone().any(|(_, value)| value.is_object()) {
                continue;
            }
            // The fields n1, n2 and n3 are NUMERIC.
            let of = |(name, value): (&str, &Json)| match value.as_str() {
                Some(text) if name.starts_with('n') => {
                    text.parse().map_or(Value::Null, Value::Number)
                }
                Some(text) => Value::Text(text.into()),
                None => Value::Null,
            };
            let values = pairs.clone().map(|pair| (pair.0.into(), of(pair))).collect();
            let Some((_, wanted)) = pairs.clone().find(|(other, _)| *other == name) else {
                continue;
            };
            let wanted = wanted.as_str().unwrap_or("(null)");
            let found = printed(&expression, &Named(values));
            let found = String::from_utf8_lossy(&found);
            // The recorded release returns NaN for any division by 0. RediSearch 8 does not.
            let is_newer = text.contains('/') && wanted == "nan" && found.ends_with("inf");
            if !alike(&found, wanted) && !is_newer {
                wrong.push(format!("{text} is {found}, not {wanted}"));
            }
            compared += 1;
        }
    }
    println!("{compared} values compared");
    wrong.sort();
    wrong.dedup();
    assert!(wrong.is_empty(), "{} are wrong: {:#?}", wrong.len(), &wrong[..wrong.len().min(60)]);
    assert!(compared > 70_000, "{compared}");
}
