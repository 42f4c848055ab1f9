//! Commands that modify JSON numbers, booleans and strings. A value that the path matches twice is
//! modified twice.

use std::collections::BTreeMap;

use cairn_protocol::resp::{Argv, Proto, Writer};

use super::{NO_STRING, checked_total_bytes, edit, path_at, reply_each, reply_len, resp_encoding};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;
use crate::values::json::{Document, JsonType, Number, Path, parse, print_number};

/// The integer and float versions of an arithmetic operation. The integer version returns `None` on
/// overflow.
type ArithmeticOp = (fn(i64, i64) -> Option<i64>, fn(f64, f64) -> f64);

/// JSON.NUMINCRBY key path number
pub(crate) fn numincrby(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    compute(cx, argv, (i64::checked_add, |one, other| one + other), w)
}

/// JSON.NUMMULTBY key path number
pub(crate) fn nummultby(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    compute(cx, argv, (i64::checked_mul, |one, other| one * other), w)
}

/// JSON.NUMPOWBY key path number
pub(crate) fn numpowby(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    // `libm::pow` gives the same result on every machine.
    compute(cx, argv, (|base, power| base.checked_pow(power.try_into().ok()?), libm::pow), w)
}

fn compute(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    operation: ArithmeticOp,
    w: &mut Writer<'_>,
) -> Outcome {
    let path = path_at(argv, 2)?;
    edit(cx, &argv[1], &path, |nodes, edits| {
        let mut results = vec![None; nodes.len()];
        if nodes.iter().any(|node| node.number().is_some()) {
            let operand = Document::of(&parse(&argv[3], None)?.bytes).root()?.number();
            let operand = operand.ok_or(Failure::reply("ERR bad input number"))?;
            let mut latest = BTreeMap::new();
            for (node, result) in nodes.iter().zip(&mut results) {
                let Some(stored) = node.number() else { continue };
                let (_, number) = latest.entry(node.offset()).or_insert((node, stored));
                *number = apply_arithmetic(*number, operand, operation)?;
                *result = Some(*number);
            }
            latest.into_values().try_for_each(|(node, number)| edits.set_number(node, number))?;
        }
        reply_numbers(&path, &results, w)
    })
}

fn apply_arithmetic(
    number: Number,
    operand: Number,
    (whole, float): ArithmeticOp,
) -> Outcome<Number> {
    if let (Number::Signed(number), Number::Signed(operand)) = (number, operand) {
        return whole(number, operand)
            .map(Number::Signed)
            .ok_or(Failure::reply("ERR numeric overflow"));
    }
    match float(number.as_f64(), operand.as_f64()) {
        result if result.is_finite() => Ok(Number::Float(result)),
        _ => Err(Failure::reply("ERR result is not a number")),
    }
}

/// Writes the results of an arithmetic command. A legacy path that matches no number is an error
/// only in RESP2. The data is unchanged either way, so the protocol version affects only the reply.
fn reply_numbers(path: &Path, results: &[Option<Number>], w: &mut Writer<'_>) -> Outcome {
    if w.proto() == Proto::Resp3 {
        w.array(results.len());
        for result in results {
            match result {
                Some(number) => resp_encoding::number(*number, w),
                None => w.null(),
            }
        }
        return Ok(());
    }
    let mut text = Vec::new();
    if path.is_legacy() {
        let unmatched = Failure::reply("ERR Path does not exist or does not contains a number");
        print_number(*results.iter().flatten().next_back().ok_or(unmatched)?, &mut text);
    } else {
        text.push(b'[');
        for (at, result) in results.iter().enumerate() {
            text.extend((at > 0).then_some(b','));
            match result {
                Some(number) => print_number(*number, &mut text),
                None => text.extend_from_slice(b"null"),
            }
        }
        text.push(b']');
    }
    w.bulk(&text);
    Ok(())
}

/// JSON.TOGGLE key path
pub(crate) fn toggle(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let path = path_at(argv, 2)?;
    edit(cx, &argv[1], &path, |nodes, edits| {
        let mut latest = BTreeMap::new();
        let results = nodes.iter().map(|node| {
            let (_, value) = latest.entry(node.offset()).or_insert((node, node.as_bool()?));
            *value = !*value;
            Some(*value)
        });
        let results = results.collect();
        latest.into_values().try_for_each(|(node, value)| edits.set_bool(node, value))?;
        reply_each(w, &path, results, "ERR Path does not exist or not a bool", |value, w| {
            match path.is_legacy() {
                true => w.bulk(if value { b"true" } else { b"false" }),
                false => w.int(value.into()),
            }
            Ok(())
        })
    })
}

/// JSON.STRAPPEND key [path] value
pub(crate) fn strappend(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (path, text) = match argv.get(3) {
        Some(text) => (path_at(argv, 2)?, text),
        None => (Path::parse(b".")?, &argv[2]),
    };
    // An invalid value is an error only if there is a string to append it to.
    let (value, mut error) = match parse(text, None) {
        Ok(value) => (Some(value), None),
        Err(error) if str::from_utf8(text).is_err() => return Err(error),
        Err(error) => (None, Some(error)),
    };
    let more = match &value {
        Some(value) => Document::of(&value.bytes).root()?.string()?.map(|text| (value, text.len())),
        None => None,
    };
    edit(cx, &argv[1], &path, |nodes, edits| {
        checked_total_bytes(nodes.iter().filter(|node| node.kind() == JsonType::String))?;
        let (mut lengths, mut results) = (BTreeMap::new(), Vec::new());
        for node in &nodes {
            let Some(string) = node.string()? else {
                results.push(None);
                continue;
            };
            let (value, more) =
                more.ok_or_else(|| error.take().unwrap_or(Failure::reply(NO_STRING)))?;
            edits.append(node, value)?;
            let len = lengths.entry(node.offset()).or_insert(string.len());
            *len += more;
            results.push(Some(*len));
        }
        reply_each(w, &path, results, "ERR Path does not exist or not a string", reply_len)
    })
}
