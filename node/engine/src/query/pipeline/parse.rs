//! Parses FT.AGGREGATE steps.

use cairn_protocol::command::Args;

use super::PipelineStep;
use super::group::{Reducer, ReducerKind};
use crate::base::failure::{Failure, Outcome};
use crate::query::arguments::{counted, property_name as name, size};
use crate::query::expression::{self, Expression};

fn expression(args: &mut Args<'_>) -> Outcome<Expression> {
    expression::parse(args.take()?).map_err(|error| Failure::text(format!("ERR {error}")))
}

/// Parses the next step, if there is one.
pub(crate) fn take_step(args: &mut Args<'_>, steps: &mut Vec<PipelineStep>) -> Outcome<bool> {
    let step = if args.keyword("APPLY") {
        let text = args.peek().unwrap_or_default();
        let expression = expression(args)?;
        PipelineStep::Apply(
            expression,
            if args.keyword("AS") { name(args.take()?) } else { text.to_vec() },
        )
    } else if args.keyword("FILTER") {
        PipelineStep::Filter(expression(args)?)
    } else if args.keyword("GROUPBY") {
        let by = counted(args, "GROUPBY")?.into_iter().map(name).collect();
        let mut reducers = Vec::new();
        while args.keyword("REDUCE") {
            reducers.push(reducer(args)?);
        }
        PipelineStep::Group(by, reducers)
    } else if args.keyword("SORTBY") {
        let by = sorted(&counted(args, "SORTBY")?)?;
        PipelineStep::Sort(by, if args.keyword("MAX") { Some(size(args.uint()?)) } else { None })
    } else if args.keyword("LIMIT") {
        let (offset, count) = (size(args.uint()?), size(args.uint()?));
        if count == 0 && offset > 0 {
            return Err(Failure::reply("ERR the offset of LIMIT must be 0 when its count is 0"));
        }
        // LIMIT overrides the MAX of the preceding SORTBY.
        let arranged = steps
            .iter_mut()
            .rfind(|it| !matches!(it, PipelineStep::Apply(..) | PipelineStep::Filter(_)));
        if let Some(PipelineStep::Sort(_, max)) = arranged {
            *max = None;
        }
        PipelineStep::Limit(offset, count)
    } else {
        return Ok(false);
    };
    steps.push(step);
    Ok(true)
}

fn sorted(words: &[&[u8]]) -> Outcome<Vec<(Vec<u8>, bool)>> {
    let mut by: Vec<(Vec<u8>, bool)> = Vec::new();
    for word in words {
        let is_ascending = word.eq_ignore_ascii_case(b"ASC");
        match by.last_mut() {
            Some((_, descends)) if is_ascending || word.eq_ignore_ascii_case(b"DESC") => {
                *descends = !is_ascending;
            }
            _ if word.starts_with(b"@") => by.push((name(word), false)),
            _ => {
                let word = word.escape_ascii();
                return Err(Failure::text(format!("ERR SORTBY takes @properties, not '{word}'")));
            }
        }
    }
    Ok(by)
}

/// Parses a REDUCE clause: `function count argument ... [AS name]`.
fn reducer(args: &mut Args<'_>) -> Outcome<Reducer> {
    let function = String::from_utf8_lossy(args.take()?).to_ascii_uppercase();
    let words = counted(args, &function)?;
    let wrong = || Failure::text(format!("ERR {function} does not take {} arguments", words.len()));
    let number = |word: &[u8]| std::str::from_utf8(word).ok()?.parse::<f64>().ok();
    let kind = match (function.as_str(), &words[..]) {
        ("COUNT", []) => ReducerKind::Count,
        // COUNT_DISTINCTISH permits an estimate, so an exact count serves both.
        ("COUNT_DISTINCT" | "COUNT_DISTINCTISH", [of]) => ReducerKind::CountDistinct(name(of)),
        ("SUM", [of]) => ReducerKind::Sum(name(of)),
        ("MIN", [of]) => ReducerKind::Min(name(of)),
        ("MAX", [of]) => ReducerKind::Max(name(of)),
        ("AVG", [of]) => ReducerKind::Average(name(of)),
        ("STDDEV", [of]) => ReducerKind::Deviation(name(of)),
        ("TOLIST", [of]) => ReducerKind::List(name(of)),
        ("QUANTILE", [of, part]) => {
            let part = number(part).filter(|part| (0.0..=1.0).contains(part));
            ReducerKind::Quantile(name(of), part.ok_or_else(wrong)?)
        }
        ("FIRST_VALUE", [of]) => ReducerKind::First(name(of), None),
        ("FIRST_VALUE", [of, by, rest @ ..])
            if by.eq_ignore_ascii_case(b"BY") && (1..=2).contains(&rest.len()) =>
        {
            let by = sorted(rest)?;
            ReducerKind::First(name(of), by.into_iter().next())
        }
        ("RANDOM_SAMPLE", [of, count]) => {
            let count = number(count).filter(|count| (1.0..=1000.0).contains(count));
            ReducerKind::Sample(name(of), count.ok_or_else(wrong)? as usize)
        }
        (
            "COUNT" | "COUNT_DISTINCT" | "COUNT_DISTINCTISH" | "SUM" | "MIN" | "MAX" | "AVG"
            | "STDDEV" | "TOLIST" | "QUANTILE" | "FIRST_VALUE" | "RANDOM_SAMPLE",
            _,
        ) => return Err(wrong()),
        _ => return Err(Failure::text(format!("ERR no reducer '{function}'"))),
    };
    let called = match args.keyword("AS") {
        true => name(args.take()?),
        false => {
            let arguments: Vec<Vec<u8>> = words.iter().map(|word| name(word)).collect();
            let made = ["__generated_alias", &function.to_ascii_lowercase()].concat();
            [made.into_bytes(), arguments.join(&b","[..]).to_ascii_lowercase()].concat()
        }
    };
    Ok(Reducer { kind, name: called })
}
