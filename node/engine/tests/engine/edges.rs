//! Boundary tests: every argument of every engine command, with lengths and numbers around each
//! internal limit.
//!
//! No request may panic, stop the replica, hit corruption, allocate an unverified claimed size, or
//! change data while returning an error. Everything stored must survive DUMP and RESTORE, and the
//! pool must check clean.
//!
//! The default run covers each limit and its neighbours. `CAIRN_EDGES=all` adds all lengths up to
//! 48 below each limit, and the longest names. `CAIRN_COMMAND=name` selects commands by prefix.

mod scenario;
mod values;

use std::collections::BTreeSet;
use std::ops::Range;

use cairn_engine::rdb::{LIBRARY, modules, payload, write};
use cairn_protocol::command::spec::{Arg, ArgType, Group};
use cairn_protocol::command::{AnsweredBy, CommandId, Spec, TABLE, resolve};
use cairn_protocol::resp::Argv;

use self::scenario::{Faults, Form, Scenario, Words};
use self::values::{ArgKind, NUMBERS, REPEATS, is_thorough, lengths};
use super::harness::{Rng, seeds};
use super::request_generator::{
    AnnotatedRequest, RequestParams, TYPES, any_described, stream_of, type_of,
};

/// Request templates for syntax that the command table does not describe: search options and
/// embedded languages.
const TEMPLATES: &str = include_str!("edges/requests.txt");

fn is_wanted(spec: &Spec) -> bool {
    std::env::var("CAIRN_COMMAND").map_or(true, |name| spec.name.starts_with(&name))
}

/// A byte range of one argument, to be replaced with boundary values.
#[derive(Clone)]
struct Spot {
    word: usize,
    bytes: Range<usize>,
    sort: ArgKind,
}

impl Spot {
    fn put(&self, words: &mut Words, value: &[u8]) {
        let word = &mut words[self.word];
        *word = [&word[..self.bytes.start], value, &word[self.bytes.end..]].concat();
    }

    /// Returns one variant of the request for each boundary value of this spot.
    fn requests<'w>(&'w self, words: &'w Words) -> impl Iterator<Item = Words> + 'w {
        self.sort.values(&words[self.word][self.bytes.clone()]).into_iter().map(|value| {
            let mut words = words.clone();
            self.put(&mut words, &value);
            words
        })
    }
}

fn spot_of(request: &AnnotatedRequest, (word, arg): (usize, &Arg), group: Group) -> Spot {
    let usual = &request.words[word];
    let sort = match (arg.kind, arg.name) {
        (ArgType::Key, _) => ArgKind::Name,
        (ArgType::Integer | ArgType::Double | ArgType::UnixTime, _) => ArgKind::Number,
        (_, "value") if group == Group::Json => ArgKind::Json,
        (_, "value" | "element" | "pivot") => ArgKind::Text,
        (_, name) if group == Group::Stream && values::is_id(name) => ArgKind::Id,
        (_, "min" | "max" | "start" | "stop") => ArgKind::Bound,
        _ => ArgKind::of(usual),
    };
    Spot { word, bytes: 0..usual.len(), sort }
}

/// Flattens an argument spec to its values and keywords.
fn leaves(args: &'static [Arg]) -> Vec<&'static Arg> {
    let of = |arg: &'static Arg| if arg.args.is_empty() { vec![arg] } else { leaves(arg.args) };
    args.iter().flat_map(of).collect()
}

/// Returns an argument's index in a request.
fn place_of(request: &AnnotatedRequest, arg: &Arg) -> Option<usize> {
    request.args.iter().find(|(_, other)| std::ptr::eq(*other, arg)).map(|(word, _)| *word)
}

/// Renames a request's keys, alternating between two keys of type `ty`.
fn name_keys(request: &mut AnnotatedRequest, ty: &str) {
    let keys = request.args.iter().filter(|(_, arg)| arg.kind == ArgType::Key);
    for (n, (word, _)) in keys.enumerate() {
        request.words[*word] = format!("{ty}:{}", n % 2).into();
    }
}

/// Tests each argument of a command on keys of one type. Returns whether any request was valid.
fn test_command(spec: &'static Spec, ty: &str, rng: &mut Rng, faults: &mut Faults) -> bool {
    let style = RequestParams { keys: 2, members: 3, typical: 3, now_ms: scenario::NOW_MS };
    let args = leaves(spec.docs.args);
    let (mut drawn, mut unseen) = (Vec::new(), args.clone());
    while drawn.len() <= 100 + 20 * args.len() || !unseen.is_empty() {
        let request = any_described(rng, spec, style);
        unseen.retain(|arg| place_of(&request, arg).is_none());
        drawn.push(request);
    }
    drawn.iter_mut().for_each(|request| name_keys(request, ty));
    drawn.sort_by_key(|request| request.words.len());
    let mut scenes = Form::ALL.map(|form| Scenario::new(spec, form));
    let mut has_sense = args.is_empty();
    scenes[0].run_checked(&drawn[0].words, faults);
    for arg in args {
        let having = || drawn.iter().filter(|request| place_of(request, arg).is_some());
        let sensible = having().take(60).find(|request| {
            scenes[..3].iter_mut().any(|scene| scene.run_checked(&request.words, faults))
        });
        has_sense |= sensible.is_some();
        let request = sensible.or(having().next()).expect("it was drawn");
        let values = request.args.iter().filter(|(_, arg)| arg.kind != ArgType::PureToken);
        let spots: Vec<Spot> = values.map(|value| spot_of(request, *value, spec.group)).collect();
        let word = place_of(request, arg);
        let own = spots.iter().find(|spot| Some(spot.word) == word);
        // A key name's length hardly interacts with the key's value, so the default run tests each
        // name against only one random initial state.
        let is_name = own.is_some_and(|spot| spot.sort == ArgKind::Name);
        for words in own.iter().flat_map(|spot| spot.requests(&request.words)) {
            let picked = Form::ALL[rng.below(4) as usize];
            for scene in &mut scenes {
                if is_thorough() || scene.form == picked || !is_name && scene.form.is_main(ty) {
                    scene.run_checked(&words, faults);
                }
            }
        }
        scenes.iter_mut().for_each(|scene| {
            run_with_several_mutations(scene, &request.words, &spots, rng, faults)
        });
    }
    scenes.iter_mut().for_each(|scene| scene.check(faults));
    has_sense
}

/// Puts boundary values into several arguments at once, to exercise arithmetic that combines them.
fn run_with_several_mutations(
    scene: &mut Scenario,
    words: &Words,
    spots: &[Spot],
    rng: &mut Rng,
    faults: &mut Faults,
) {
    let spots: Vec<_> = spots.iter().filter(|spot| spot.sort != ArgKind::Name).take(8).collect();
    for _ in 0..spots.len() * if is_thorough() { 40 } else { 1 } {
        let mut words = words.clone();
        // Go backwards, so that earlier offsets stay valid.
        for spot in spots.iter().rev() {
            if !rng.one_in(3) {
                let value = spot.sort.any(&words[spot.word][spot.bytes.clone()], rng);
                spot.put(&mut words, &value);
            }
        }
        scene.run_checked(&words, faults);
    }
}

/// Tests the commands selected by `is_taken`.
fn test_commands(is_taken: impl Fn(&Spec) -> bool) {
    let (mut faults, mut senseless) = (Faults::default(), BTreeSet::new());
    let written_rows: BTreeSet<_> = parse_templates().map(|(spec, ..)| spec.name).collect();
    let rows =
        TABLE.iter().filter(|spec| spec.answered_by != AnsweredBy::Server && !spec.is_internal());
    for spec in rows.filter(|spec| is_taken(spec) && is_wanted(spec)) {
        let has_keys = leaves(spec.docs.args).iter().any(|arg| arg.kind == ArgType::Key);
        let types = match type_of(spec.group) {
            Some(ty) => &TYPES[ty..=ty],
            None if has_keys && spec.answered_by != AnsweredBy::Script => &TYPES[..],
            None => &TYPES[..1],
        };
        // OBJECT FREQ needs an eviction policy, and FUNCTION RESTORE's payloads have their own
        // test.
        let mut has_sense = matches!(spec.name, "object|freq" | "function|restore")
            || written_rows.contains(spec.name);
        for seed in seeds(1) {
            faults.seed = seed;
            let mut rng = Rng(seed << 16 | u64::from(spec.id.number()));
            types.iter().for_each(|ty| has_sense |= test_command(spec, ty, &mut rng, &mut faults));
        }
        senseless.extend((!has_sense).then_some(spec.name));
    }
    faults.assert_none();
    assert!(
        senseless.is_empty(),
        "all that was asked of {senseless:?} was refused: add to requests.txt"
    );
}

// Promise: reference/limits.md#data-and-commands
#[test]
#[ignore = "slow"]
fn every_argument_of_commands_that_write() {
    test_commands(|spec| spec.answered_by != AnsweredBy::Read && type_of(spec.group).is_some());
}

#[test]
#[ignore = "slow"]
fn every_argument_of_commands_that_write_any_type() {
    test_commands(|spec| spec.answered_by != AnsweredBy::Read && type_of(spec.group).is_none());
}

#[test]
#[ignore = "slow"]
fn every_argument_of_commands_that_read() {
    test_commands(|spec| spec.answered_by == AnsweredBy::Read);
}

/// Parses [`TEMPLATES`] into requests with their command spec and spots.
fn parse_templates() -> impl Iterator<Item = (&'static Spec, Words, Vec<Spot>)> {
    TEMPLATES.lines().filter(|line| !line.is_empty() && !line.starts_with("# ")).map(|line| {
        let (mut words, mut spots) = (vec![Vec::new()], Vec::new());
        let (mut is_quoted, mut start) = (false, 0);
        for letter in line.chars() {
            let word = words.len() - 1;
            match letter {
                '`' => is_quoted = !is_quoted,
                ' ' if !is_quoted => words.push(Vec::new()),
                '¶' => words[word].push(b'\n'),
                '«' | '‹' => start = words[word].len(),
                '»' | '›' => {
                    let sort = if letter == '›' {
                        ArgKind::Repeated
                    } else {
                        ArgKind::of(&words[word][start..])
                    };
                    spots.push(Spot { word, bytes: start..words[word].len(), sort });
                }
                letter => words[word].push(u8::try_from(letter).expect("ASCII")),
            }
        }
        let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let spec = resolve(Argv::from(&argv[..])).unwrap_or_else(|_| panic!("no command: {line}"));
        (spec, words, spots)
    })
}

#[test]
#[ignore = "slow"]
fn every_part_of_queries_paths_and_scripts() {
    let mut faults = Faults::default();
    for (spec, usual, spots) in parse_templates().filter(|(spec, ..)| is_wanted(spec)) {
        let (repeated, single): (Vec<_>, Vec<_>) =
            spots.into_iter().partition(|spot| spot.sort == ArgKind::Repeated);
        let has_keys = type_of(spec.group).is_some();
        let mut has_sense = false;
        for form in &Form::ALL[..if has_keys { 3 } else { 1 }] {
            let mut scene = Scenario::new(spec, *form);
            has_sense |= scene.run_checked(&usual, &mut faults);
            for words in single.iter().flat_map(|spot| spot.requests(&usual)) {
                scene.run_checked(&words, &mut faults);
            }
            for times in REPEATS.into_iter().filter(|_| !repeated.is_empty()) {
                let mut words = usual.clone();
                for spot in repeated.iter().rev() {
                    spot.put(&mut words, &usual[spot.word][spot.bytes.clone()].repeat(times));
                }
                scene.run_checked(&words, &mut faults);
            }
            for seed in seeds(1) {
                faults.seed = seed;
                run_with_several_mutations(
                    &mut scene,
                    &usual,
                    &single,
                    &mut Rng(seed),
                    &mut faults,
                );
            }
            scene.check(&mut faults);
        }
        if !has_sense {
            let reply = Scenario::new(spec, Form::Small).reply(&usual);
            faults.add(&usual, &format!("it is refused as it stands: {}", reply.escape_ascii()));
        }
    }
    faults.assert_none();
}

/// Returns payload bodies with a string of `len` bytes in each possible position.
fn contents_with(len: usize) -> Vec<Vec<u8>> {
    let long = vec![b'v'; len];
    let mut string = Vec::new();
    write::push_string(&mut string, &long);
    let document = |text: String| [&[modules::KIND][..], &modules::json(text.as_bytes())].concat();
    let stream = |value, names| [&[write::STREAM][..], &stream_of(2, 1, value, names)].concat();
    vec![
        [&[write::STRING][..], &string].concat(),
        [&[write::LIST, 1][..], &string].concat(),
        [&[write::SET, 1][..], &string].concat(),
        [&[write::HASH, 1][..], &string, b"\x01v"].concat(),
        [&[write::HASH, 1][..], b"\x08member:0", &string].concat(),
        [&[write::ZSET, 1][..], &string, &[0; 8]].concat(),
        stream(&long, [b"g", b"c"]),
        stream(b"v", [&long, b"c"]),
        stream(b"v", [b"g", &long]),
        document(format!(r#"{{"text":"{}"}}"#, "v".repeat(len))),
        document(format!(r#"{{"{}":1}}"#, "v".repeat(len))),
    ]
}

#[test]
#[ignore = "slow"]
fn every_length_and_count_within_a_payload() {
    let mut contents: Vec<_> = lengths().into_iter().flat_map(contents_with).collect();
    let counts = NUMBERS.iter().filter_map(|number| number.parse().ok());
    for count in counts.map(write::length) {
        let count = count.as_bytes();
        // For each RDB type, use the number as a bogus element count, and as the declared length of
        // a compressed string.
        contents.extend((0..=33).map(|kind| [&[kind][..], count, b"\x01a"].concat()));
        contents.extend((0..=33).map(|kind| [&[kind, 0xc3, 2][..], count, b"\x00a"].concat()));
        // Substitute the number for each small count or length in a valid stream.
        let stream = [&[write::STREAM][..], &stream_of(2, 1, b"v", [b"g", b"c"])].concat();
        let places = (1..stream.len()).filter(|at| (1..3).contains(&stream[*at]));
        contents.extend(places.map(|at| [&stream[..at], count, &stream[at + 1..]].concat()));
    }
    let (mut scene, mut faults) =
        (Scenario::new(CommandId::Restore.spec(), Form::Special), Faults::default());
    let mut restored = 0;
    for content in contents {
        let key = if content[0] == modules::KIND { "json:0" } else { "hash:0" };
        let mut words: Words = ["RESTORE", key, "0", "", "REPLACE"].map(Vec::from).into();
        words[3] = payload::seal(content, payload::VERSION);
        restored += usize::from(scene.run_checked(&words, &mut faults));
    }
    scene.check(&mut faults);
    let mut scene = Scenario::new(CommandId::FunctionRestore.spec(), Form::Missing);
    let mut loaded = 0;
    for len in lengths() {
        let (name, mut content) = ("v".repeat(len), vec![LIBRARY]);
        let code = format!("#!lua name={name}\nredis.register_function('{name}', function() end)");
        write::push_string(&mut content, code.as_bytes());
        let words =
            vec!["FUNCTION".into(), "RESTORE".into(), payload::seal(content, payload::VERSION)];
        loaded += usize::from(scene.run_checked(&words, &mut faults));
    }
    scene.check(&mut faults);
    faults.assert_none();
    assert!(loaded > 4, "only {loaded} libraries were restored");
    assert!(restored > 9 * lengths().len(), "only {restored} payloads were restored");
}
