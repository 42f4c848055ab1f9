//! A command must touch only the keys that its key specs find, since ACL checks and routing rely on
//! them. These tests name keys, groups and members like options, and move, duplicate and drop
//! arguments, to expose any disagreement between the two parsers.

use std::collections::BTreeSet;

use cairn_protocol::command::keys::{keys_and_flags, keys_of};
use cairn_protocol::command::spec::{AnsweredBy, Arg, ChangedKeys, Group, KeyFlags};
use cairn_protocol::command::{CommandId, Flags, Spec, TABLE, blocking, resolve};
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::Argv;

use super::harness::{Replica, Rng, StoredKey, content, seeds};
use super::request_generator::{RequestParams, any_request};

const START_MS: u64 = 1_700_000_000_000;

/// Key names that are also command keywords.
const NAMES: [&str; 12] = [
    "STREAMS",
    "keys",
    "STORE",
    "storedist",
    "GET",
    "by",
    "COUNT",
    "group",
    "1",
    "2",
    "LIMIT",
    "weights",
];

/// Commands that need only read permission, as in Redis: they change just an encoding or a group's
/// delivery state.
const CHANGE_NO_CONTENT: [&str; 2] = ["pfdebug", "xreadgroup"];

/// Whether a request accesses keys by pattern, which requires permission for all keys.
fn names_others(spec: &Spec, words: &[Vec<u8>]) -> bool {
    let is = |word: &Vec<u8>, other: &str| word.eq_ignore_ascii_case(other.as_bytes());
    matches!(spec.id, CommandId::Sort | CommandId::SortRo)
        && words.iter().any(|word| is(word, "BY") || is(word, "GET"))
}

/// Returns the commands that touch only the keys they name.
fn rows() -> Vec<&'static Spec> {
    let answered = [AnsweredBy::Read, AnsweredBy::Write, AnsweredBy::Attempt];
    let rows = TABLE.iter().filter(|spec| answered.contains(&spec.answered_by));
    rows.filter(|spec| !spec.is_internal() && !spec.keys.is_empty())
        .filter(|spec| spec.changes != ChangedKeys::Any)
        .collect()
}

/// Fills these keys with values of a command group's type.
fn fill(replica: &mut Replica, names: &[&str], group: Group, value: &str) {
    let commands: &[&str] = match group {
        Group::Hash => &["HSET KEY member:0 VALUE member:1 1"],
        Group::List => &["RPUSH KEY VALUE 1 2"],
        Group::Set => &["SADD KEY VALUE member:0"],
        Group::SortedSet => &["ZADD KEY 1 VALUE 2 member:0"],
        Group::Geo => &["GEOADD KEY 1 1 VALUE 2 2 member:0"],
        Group::Stream => &[
            "XADD KEY 5-1 field VALUE",
            "XGROUP CREATE KEY STREAMS 0",
            "XGROUP CREATE KEY COUNT 0",
            "XGROUP CREATE KEY group 0",
        ],
        Group::HyperLogLog => &["PFADD KEY VALUE"],
        Group::VectorSet => &["VADD KEY VALUES 2 1 2 VALUE", "VADD KEY VALUES 2 2 1 member:0"],
        Group::Suggestion => &["FT.SUGADD KEY member:0 1 PAYLOAD VALUE"],
        Group::Json => &[
            r#"JSON.SET KEY $ {"vector":[2,3],"flag":true,"list":[2,[3]]}"#,
            "JSON.SET KEY $.text QUOTED",
        ],
        _ => &["SET KEY VALUE"],
    };
    for name in names {
        for command in commands {
            let words = command.split(' ').map(|word| match word {
                "KEY" => name.as_bytes().to_vec(),
                "VALUE" => value.into(),
                "QUOTED" => format!("\"{value}\"").into(),
                word => word.into(),
            });
            let reply = replica.run(&words.collect::<Vec<_>>());
            assert!(!reply.starts_with(b"-"), "{command}: {}", reply.escape_ascii());
        }
    }
}

/// Returns a command's option keywords.
fn tokens(args: &'static [Arg]) -> Vec<&'static str> {
    let own = args.iter().map(|arg| arg.token).filter(|token| !token.is_empty());
    own.chain(args.iter().flat_map(|arg| tokens(arg.args))).collect()
}

/// Returns an easily misparsed request: options are reordered, and names look like keywords.
fn odd_request(rng: &mut Rng, spec: &'static Spec) -> Vec<Vec<u8>> {
    let style = RequestParams { keys: 2, members: 2, typical: 2, now_ms: START_MS };
    let mut words = any_request(rng, spec, style);
    words.truncate(24);
    let (first, tokens) = (spec.name.split('|').count(), tokens(spec.docs.args));
    let names: Vec<&str> = NAMES
        .into_iter()
        .filter(|name| tokens.iter().any(|token| token.eq_ignore_ascii_case(name)))
        .collect();
    let begins = |word: &Vec<u8>| tokens.iter().any(|token| token.as_bytes() == word);
    let mut options: Vec<Vec<Vec<u8>>> = vec![Vec::new()];
    for mut word in words.split_off(first) {
        if begins(&word) {
            options.push(Vec::new());
        }
        let is_name = word.contains(&b':') && !word.starts_with(b"member") && word[0] != b'{';
        if is_name || rng.one_in(20) {
            let own = rng.one_in(2) && !names.is_empty();
            word = rng.pick(if own { &names } else { &NAMES }).into();
        }
        options.last_mut().expect("one at least").push(word);
    }
    if options.len() > 2 && rng.one_in(2) {
        let [one, other] = [0; 2].map(|_| 1 + rng.below(options.len() as u64 - 1) as usize);
        options.swap(one, other);
    }
    words.extend(options.into_iter().flatten());
    while words.len() > first + 1 && rng.one_in(3) {
        let [one, other] = [0; 2].map(|_| first + rng.below((words.len() - first) as u64) as usize);
        match rng.below(4) {
            0 => words.swap(one, other),
            1 => words.insert(one, words[other].clone()),
            2 => words.insert(one, rng.pick(&NAMES).into()),
            _ => drop(words.remove(one)),
        }
    }
    words
}

/// Runs a request with the keys `others` holding `value`. Returns the reply and the contents before
/// and after.
fn outcome(
    (spec, words): (&'static Spec, &[Vec<u8>]),
    judged: &[&str],
    others: &[&str],
    value: &str,
) -> (Vec<u8>, [Vec<StoredKey>; 2]) {
    let mut replica = Replica::new(START_MS);
    fill(&mut replica, judged, spec.group, "one");
    fill(&mut replica, others, spec.group, value);
    let before = content(replica.engine.store());
    let slices: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let reply = match blocking::parse_blocking(spec, 0, Argv::from(&slices[..])) {
        // Run a blocking command's non-blocking form.
        Some(Ok(attempt)) => {
            let op = OpRef::decode(&attempt.op).expect("encoded");
            replica.propose(|out| encode_op(out, op.command, op.db, op.argv()), 1)
        }
        Some(Err(_)) => Vec::new(),
        None => replica.run(words),
    };
    (reply, [before, content(replica.engine.store())])
}

// Promise: reference/guarantees.md#users
#[test]
#[ignore = "slow"]
fn commands_touch_only_their_declared_keys() {
    let (rows, mut done, mut changing) = (rows(), BTreeSet::new(), BTreeSet::new());
    for seed in seeds(1) {
        println!("seed {seed}");
        let mut rng = Rng(seed);
        // Test commands with movable keys more often.
        let is_movable = |spec: &&&Spec| spec.flags.contains(Flags::MOVABLEKEYS);
        let movable = rows.iter().filter(is_movable).cycle().take(6000);
        let each = rows.iter().cycle().take(rows.len() * 20);
        for (step, spec) in each.chain(movable).copied().enumerate() {
            let words = odd_request(&mut rng, spec);
            let slices: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let argv = Argv::from(&slices[..]);
            if !resolve(argv).is_ok_and(|found| found.id == spec.id) || names_others(spec, &words) {
                continue;
            }
            let named: BTreeSet<&[u8]> = keys_of(spec, argv).map(|at| &argv[at]).collect();
            let (judged, others): (Vec<&str>, Vec<&str>) =
                NAMES.iter().partition(|name| named.contains(name.as_bytes()));
            let request = (spec, &words[..]);
            let (reply, [before, after]) = outcome(request, &judged, &others, "one");
            let (other_reply, [_, other_after]) = outcome(request, &judged, &others, "another");
            let text = || {
                let words = words.iter().map(|word| word.escape_ascii().to_string());
                format!("seed {seed}, step {step}: {}", words.collect::<Vec<_>>().join(" "))
            };
            assert_eq!(
                reply.escape_ascii().to_string(),
                other_reply.escape_ascii().to_string(),
                "{} tells of a key that it does not name",
                text()
            );
            let of_judged = |after: Vec<StoredKey>| -> Vec<StoredKey> {
                after.into_iter().filter(|kept| named.contains(&kept.key[..])).collect()
            };
            let untouched = |after: &[StoredKey]| {
                after
                    .iter()
                    .filter(|kept| others.iter().any(|name| name.as_bytes() == kept.key))
                    .count()
            };
            assert_eq!(
                untouched(&after),
                others.len(),
                "{} deletes a key that it does not name",
                text()
            );
            let changes = [KeyFlags::INSERT, KeyFlags::DELETE, KeyFlags::UPDATE];
            let writes = |flags: KeyFlags| changes.iter().any(|change| flags.contains(*change));
            let written: BTreeSet<&[u8]> = keys_and_flags(spec, argv)
                .filter(|(_, flags)| writes(*flags))
                .map(|(at, _)| &argv[at])
                .collect();
            let stays = |kept: &StoredKey| written.contains(&kept.key[..]) || after.contains(kept);
            if !before.iter().all(stays) {
                changing.insert(spec.name);
            }
            assert_eq!(of_judged(after), of_judged(other_after), "{}", text());
            if !reply.starts_with(b"-") {
                done.insert(spec.name);
            }
        }
    }
    assert_eq!(
        Vec::from_iter(changing),
        CHANGE_NO_CONTENT,
        "change keys that they are said to read"
    );
    let never: Vec<&str> =
        rows.iter().map(|spec| spec.name).filter(|name| !done.contains(name)).collect();
    assert!(never.len() * 10 < rows.len(), "never executed: {never:?}");
}
