//! Parses vector field definitions.

use cairn_protocol::command::args::Args;
use cairn_protocol::number::{parse_f64, parse_u64};
use cairn_protocol::resp::Argv;

use super::FIELDS_MAX;
use crate::base::failure::{Failure, Outcome};
use crate::index::vector::{DIMENSIONS_MAX, ElementType, Metric, VectorSpace};
use crate::query::arguments::counted;

/// A tuning attribute of an approximate index: its name, its name in FT.INFO, and the default that
/// FT.INFO shows, if any. Most are graph parameters, stored only for clients that read the schema
/// back.
type Tuning = (&'static str, &'static str, Option<&'static str>);

const ALGORITHMS: [(&str, &[Tuning]); 3] = [
    ("FLAT", &[("INITIAL_CAP", "initial_cap", None), ("BLOCK_SIZE", "block_size", None)]),
    (
        "HNSW",
        &[
            ("M", "M", Some("16")),
            ("EF_CONSTRUCTION", "ef_construction", Some("200")),
            ("EF_RUNTIME", "ef_runtime", None),
            ("EPSILON", "epsilon", None),
            ("INITIAL_CAP", "initial_cap", None),
            ("BLOCK_SIZE", "block_size", None),
        ],
    ),
    (
        "SVS-VAMANA",
        &[
            ("GRAPH_MAX_DEGREE", "graph_max_degree", Some("32")),
            ("CONSTRUCTION_WINDOW_SIZE", "construction_window_size", Some("200")),
            ("SEARCH_WINDOW_SIZE", "search_window_size", None),
            ("EPSILON", "epsilon", None),
            ("COMPRESSION", "compression", None),
            ("TRAINING_THRESHOLD", "training_threshold", None),
            ("REDUCE", "reduce", None),
        ],
    ),
];

const APPROXIMATE: &str = "APPROXIMATE";

/// A vector field's attributes, beyond what its `VectorSpace` describes.
#[derive(Clone, Debug, Default)]
pub(crate) struct VectorAttributes {
    /// All attributes, as FT.INFO lists them.
    pub(crate) listed: Vec<(&'static str, Vec<u8>)>,
    /// The value of APPROXIMATE, if given. Unknown to builds before engine version 4.
    pub(crate) is_approximate: Option<bool>,
    /// The default EF_RUNTIME or SEARCH_WINDOW_SIZE for queries.
    pub(crate) ef_runtime: Option<u64>,
}

/// Returns FT.CREATE or FT.ALTER arguments with `APPROXIMATE YES` added to each HNSW or SVS-VAMANA
/// field that lacks the attribute. This makes the choice part of the definition that all replicas
/// and shards share.
pub fn with_approximation(argv: Argv<'_>) -> Vec<Vec<u8>> {
    let mut words: Vec<Vec<u8>> = argv.iter().map(<[u8]>::to_vec).collect();
    let is_open = |&at: &usize| {
        let mut args = Args::new(argv, at);
        args.keyword("VECTOR")
            && !args.keyword("FLAT")
            && vector(&mut args, b"").is_ok_and(|(_, described)| described.is_approximate.is_none())
    };
    // Limit how many `VECTOR` keywords are examined, since parsing each may read all remaining
    // arguments.
    let places = (0..argv.len()).rev().filter(|&at| argv[at].eq_ignore_ascii_case(b"VECTOR"));
    for at in places.take(3 * FIELDS_MAX).filter(is_open) {
        let count = parse_u64(&argv[at + 2]).unwrap_or(0) + 2;
        words.splice(at + 2..at + 3, [count.to_string().into(), APPROXIMATE.into(), "YES".into()]);
    }
    words
}

/// Parses a vector field's definition: `algorithm count attribute value ...`.
pub(super) fn vector(
    args: &mut Args<'_>,
    field: &[u8],
) -> Outcome<(VectorSpace, VectorAttributes)> {
    let wrong = |reason: String| {
        Failure::text(format!("ERR vector field '{}': {reason}", field.escape_ascii()))
    };
    let Some((algorithm, tunings)) = ALGORITHMS.into_iter().find(|(name, _)| args.keyword(name))
    else {
        return Err(wrong("VECTOR must be followed by FLAT, HNSW or SVS-VAMANA".to_owned()));
    };
    let words = counted(args, algorithm)?;
    let (pairs, []) = words.as_chunks::<2>() else {
        return Err(wrong("each attribute needs a value".to_owned()));
    };
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let given =
        |name: &str| pairs.iter().rfind(|[word, _]| is(word, name)).map(|[_, value]| *value);
    let mut known = vec!["TYPE", "DIM", "DISTANCE_METRIC"];
    known.extend(tunings.iter().map(|(name, ..)| name));
    known.extend((algorithm != "FLAT").then_some(APPROXIMATE));
    if let Some([word, _]) = pairs.iter().find(|[word, _]| !known.iter().any(|name| is(word, name)))
    {
        let (word, known) = (word.escape_ascii(), known.join(", "));
        return Err(wrong(format!("{algorithm} has no attribute '{word}', only {known}")));
    }
    let names = |name: &str, value: &str| given(name).is_some_and(|given| is(given, value));
    let element = ElementType::ALL.into_iter().find(|element| names("TYPE", element.name()));
    let element = element.ok_or_else(|| {
        wrong(format!("TYPE must be one of {}", ElementType::ALL.map(ElementType::name).join(", ")))
    })?;
    let metric = Metric::ALL.into_iter().find(|metric| names("DISTANCE_METRIC", metric.name()));
    let metric =
        metric.ok_or_else(|| wrong("DISTANCE_METRIC must be L2, IP or COSINE".to_owned()))?;
    let dimensions = given("DIM").and_then(parse_u64).and_then(|dim| usize::try_from(dim).ok());
    let dimensions = dimensions
        .filter(|dimensions| (1..=DIMENSIONS_MAX).contains(dimensions))
        .ok_or_else(|| wrong(format!("DIM must be a number from 1 to {DIMENSIONS_MAX}")))?;
    let mut listed: Vec<(_, Vec<u8>)> = vec![
        ("algorithm", algorithm.into()),
        ("data_type", element.name().into()),
        ("dim", dimensions.to_string().into()),
        ("distance_metric", metric.name().into()),
    ];
    for &(name, shown, default) in tunings {
        let Some(value) = given(name).or(default.map(str::as_bytes)) else { continue };
        if name != "COMPRESSION" && !parse_f64(value).is_some_and(|number| number >= 0.0) {
            return Err(wrong(format!("{name} must be a non-negative number")));
        }
        listed.push((shown, value.to_vec()));
    }
    let is_approximate = given(APPROXIMATE).map(|value| is(value, "YES"));
    if is_approximate == Some(false) && !names(APPROXIMATE, "NO") {
        return Err(wrong("APPROXIMATE is YES or NO".to_owned()));
    }
    listed.extend(given(APPROXIMATE).map(|value| ("approximate", value.to_ascii_uppercase())));
    let ef_runtime = given("EF_RUNTIME")
        .or(given("SEARCH_WINDOW_SIZE"))
        .and_then(parse_u64)
        .filter(|ef| *ef > 0);
    Ok((
        VectorSpace { dimensions, element, metric },
        VectorAttributes { listed, is_approximate, ef_runtime },
    ))
}
