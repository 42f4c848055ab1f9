//! FT.CONFIG, which some clients call at startup. The settings are fixed.

use cairn_protocol::command::Args;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Proto, Writer};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::ReadContext;
use crate::search::request::RESULTS_MAX;

/// RediSearch's numeric settings that truncate results or tune its internals. They are accepted and
/// ignored: results are always complete.
const IGNORED_SETTINGS: [&str; 11] = [
    "TIMEOUT",
    "MINPREFIX",
    "MAXEXPANSIONS",
    "MAXPREFIXEXPANSIONS",
    "MAXSEARCHRESULTS",
    "MAXAGGREGATERESULTS",
    "WORKERS",
    "UNION_ITERATOR_HEAP",
    "FORK_GC_RUN_INTERVAL",
    "FORK_GC_RETRY_INTERVAL",
    "FORK_GC_CLEAN_THRESHOLD",
];

/// FT.CONFIG GET option | FT.CONFIG SET option value
pub(crate) fn config(_: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let results = RESULTS_MAX.to_string();
    let settings = [
        ("DEFAULT_DIALECT", "1"),
        ("MAXSEARCHRESULTS", &results),
        ("MINPREFIX", "1"),
        ("TIMEOUT", "0"),
        ("ON_TIMEOUT", "fail"),
    ];
    let mut args = Args::new(argv, 1);
    if args.keyword("SET") {
        let (name, value) = (args.take()?, args.take()?);
        args.expect_end()?;
        let is = |word: &[u8], other: &str| word.eq_ignore_ascii_case(other.as_bytes());
        let mut taken = settings.iter().chain(&[("ON_TIMEOUT", "return")]);
        if taken.any(|setting| is(name, setting.0) && is(value, setting.1))
            || IGNORED_SETTINGS.iter().any(|other| is(name, other)) && parse_i64(value).is_some()
        {
            w.ok();
            return Ok(());
        }
        let name = name.escape_ascii();
        return Err(Failure::text(format!(
            "ERR {name} cannot be changed: FT.CONFIG GET * shows the current values"
        )));
    }
    if !args.keyword("GET") {
        return Err(Failure::reply("ERR FT.CONFIG GET option, or FT.CONFIG GET *"));
    }
    let name = args.take()?;
    args.expect_end()?;
    let is_selected =
        |setting: &&(&str, &str)| name == b"*" || name.eq_ignore_ascii_case(setting.0.as_bytes());
    let found: Vec<_> = settings.iter().filter(is_selected).collect();
    let is_mapped = w.proto() == Proto::Resp3;
    if is_mapped {
        w.map(found.len())
    } else {
        w.array(found.len())
    }
    for (name, value) in found {
        (!is_mapped).then(|| w.array(2));
        w.bulk(name.as_bytes());
        w.bulk(value.as_bytes());
    }
    Ok(())
}
