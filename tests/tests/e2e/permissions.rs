//! Checks ACL enforcement for every command in the table, with a range of restricted users. Each
//! decision is compared with the command's spec, and with redis-server if it has the command. New
//! commands are covered automatically: only exceptions are listed here.

use std::collections::BTreeMap;

use cairn_needs::needs;
use cairn_protocol::command::spec::{Arg, ArgType};
use cairn_protocol::command::{Categories, Flags, Spec, TABLE};
use cairn_tests::cluster::open;
use cairn_tests::node::standalone_node;
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::{Conn, Reply};

use super::users::TIMEOUT;

/// A request, and whether it has keys or channels. That is derived from the documented arguments,
/// not from the key specs under test.
struct Request {
    spec: &'static Spec,
    words: Vec<String>,
    has_keys: bool,
    has_channels: bool,
}

impl Request {
    /// Builds the minimal request, or one with all options.
    fn of(spec: &'static Spec, with_options: bool) -> Request {
        let words = spec.name.split('|').map(str::to_owned).collect();
        let mut request = Request { spec, words, has_keys: false, has_channels: false };
        spec.docs.args.iter().for_each(|arg| request.add(arg, with_options));
        while !spec.accepts(request.words.len()) && request.words.len() < 4 {
            // The remaining arguments form a nested command.
            request.words.push("get".to_owned());
        }
        assert!(spec.accepts(request.words.len()), "its arguments make {:?}", request.words);
        request
    }

    fn add(&mut self, arg: &Arg, with_options: bool) {
        if arg.optional && !with_options {
            return;
        }
        if !arg.token.is_empty() {
            self.words.push(arg.token.to_owned());
        }
        // PUBSUB only reports on channels, which needs no channel permission.
        let is_of_channels =
            self.spec.flags.contains(Flags::PUBSUB) && !self.spec.name.starts_with("pubsub|");
        match arg.kind {
            ArgType::PureToken => {}
            ArgType::OneOf => self.add(&arg.args[0], with_options),
            ArgType::Block => arg.args.iter().for_each(|part| self.add(part, with_options)),
            ArgType::Key => {
                self.has_keys = true;
                self.words.push("k:1".to_owned());
            }
            _ if is_of_channels && arg.name != "message" => {
                self.has_channels = true;
                // A pattern must match one of the user's patterns literally.
                let is_pattern = arg.kind == ArgType::Pattern;
                self.words.push(if is_pattern { "c:*" } else { "c:1" }.to_owned());
            }
            _ => self.words.push("1".to_owned()),
        }
    }

    /// Whether it accesses keys by pattern or through an index, which requires read access to all
    /// keys.
    fn accesses_unnamed_keys(&self) -> bool {
        // A merge may change any key, and its conflicts name fields.
        if self.spec.name == "cairn.db|merge" {
            return true;
        }
        INDEX_COMMANDS.contains(&self.spec.name)
            || self.spec.name.starts_with("sort") && self.words.iter().any(|word| word == "GET")
    }
}

/// Commands that read or delete the keys in an index.
const INDEX_COMMANDS: [&str; 7] = [
    "ft.aggregate",
    "ft.dropindex",
    "ft.hybrid",
    "ft.info",
    "ft.profile",
    "ft.search",
    "ft.tagvals",
];

fn requests() -> Vec<Request> {
    // A container command cannot be called without a subcommand.
    let can_be_asked = |spec: &&Spec| !spec.has_subcommands || spec.accepts(1);
    let rows = TABLE.iter().filter(|spec| !spec.is_internal()).filter(can_be_asked);
    rows.flat_map(|spec| [false, true].map(|with_options| Request::of(spec, with_options)))
        .collect()
}

/// The outcome of an ACL check: allowed, or the part of the request that was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AclOutcome {
    Allowed,
    Command,
    Key,
    Channel,
}

fn parse_outcome(reply: &Reply) -> AclOutcome {
    let text = reply.text();
    match &text[..] {
        "OK" => AclOutcome::Allowed,
        _ if text.contains("permissions to run") => AclOutcome::Command,
        _ if text.contains("' key") => AclOutcome::Key,
        _ if text.contains("' channel") => AclOutcome::Channel,
        _ => panic!("no judgement: {text}"),
    }
}

/// Returns the names and rules of the test users.
fn users() -> Vec<(String, String)> {
    let mut users = Vec::new();
    for (_, name) in Categories::NAMES {
        users.push((format!("without-{name}"), format!("~* &* +@all -@{name}")));
        users.push((format!("only-{name}"), format!("~* &* -@all +@{name}")));
    }
    for (name, rules) in [
        ("nothing", "~* &* -@all"),
        ("reader", "%R~k:* &* +@all"),
        ("writer", "%W~k:* &* +@all"),
        ("elsewhere", "~other:* &* +@all"),
        ("here", "~k:* &* +@all"),
        ("deaf", "~* resetchannels &other:* +@all"),
        ("listener", "~* resetchannels &c:* +@all"),
        ("selectors", "-@all (+@read %R~k:*) (+@write ~other:*) (+@pubsub resetchannels &c:*)"),
        ("subcommands", "~* &* -@all +config|get +client|list +acl|whoami +object|encoding"),
        ("parents", "~* &* +@all -config|set -acl -cluster +cluster|info"),
    ] {
        users.push((name.to_owned(), rules.to_owned()));
    }
    users
}

fn create_users(conn: &mut Conn, users: &[(String, String)]) {
    for (name, rules) in users {
        let head = ["ACL", "SETUSER", name.as_str(), "reset", "on", "nopass"];
        let words: Vec<&str> = head.into_iter().chain(split(rules)).collect();
        let reply = conn.call(&words).expect("answered");
        assert_eq!(reply.text(), "OK", "{name}: {rules}");
    }
}

/// Splits ACL rules at spaces. A selector in parentheses is one rule.
fn split(rules: &str) -> Vec<&str> {
    let (mut words, mut depth, mut start) = (Vec::new(), 0, 0);
    for (at, letter) in rules.char_indices().chain([(rules.len(), ' ')]) {
        match letter {
            '(' => depth += 1,
            ')' => depth -= 1,
            ' ' if depth == 0 => {
                words.extend(Some(&rules[start..at]).filter(|word| !word.is_empty()));
                start = at + 1;
            }
            _ => {}
        }
    }
    words
}

/// Returns the server's ACL DRYRUN reply for each request.
fn dry_run_all(conn: &mut Conn, user: &str, requests: &[Request]) -> Vec<Reply> {
    let ask = |request: &Request| -> Vec<String> {
        let head = ["ACL", "DRYRUN", user].map(str::to_owned);
        head.into_iter().chain(request.words.iter().cloned()).collect()
    };
    conn.call_all(&requests.iter().map(ask).collect::<Vec<_>>()).expect("answered")
}

/// Commands that are logged as writes, although they may only read their keys or leave the content
/// unchanged.
const ONLY_READ: [&str; 6] =
    ["bitfield", "georadius", "georadiusbymember", "pfdebug", "sort", "xreadgroup"];

/// Returns the outcome implied by the command's spec and the user's rules, or `None` if several
/// rules interact.
fn expected_outcome(request: &Request, user: &str) -> Option<AclOutcome> {
    let spec = request.spec;
    let only_if = |is_denied, denied| if is_denied { denied } else { AclOutcome::Allowed };
    let is_in =
        |name: &str| spec.categories.contains(Categories::named(name.as_bytes()).expect("one"));
    let is_denied = match user.split_once('-') {
        Some(("without", name)) => is_in(name),
        Some(("only", name)) => !is_in(name),
        _ => user == "nothing",
    };
    let reaches_keys = request.has_keys || request.accesses_unnamed_keys();
    match user {
        "elsewhere" => Some(only_if(reaches_keys, AclOutcome::Key)),
        "here" => Some(only_if(request.accesses_unnamed_keys(), AclOutcome::Key)),
        "reader" if spec.is_write() && !ONLY_READ.contains(&spec.name) => {
            Some(only_if(reaches_keys, AclOutcome::Key))
        }
        "deaf" => {
            let listens = request.has_channels && !spec.name.ends_with("unsubscribe");
            Some(only_if(listens, AclOutcome::Channel))
        }
        "listener" => Some(AclOutcome::Allowed),
        "reader" | "writer" | "selectors" | "subcommands" | "parents" => None,
        // Commands that need no authentication are always allowed.
        _ => Some(only_if(is_denied && !spec.flags.contains(Flags::NO_AUTH), AclOutcome::Command)),
    }
}

/// Checks every command in the table for about sixty users.
// Promise: reference/guarantees.md#users
#[test]
#[ignore = "slow"]
fn acls_are_enforced_for_every_command() {
    let (_scratch, node) = standalone_node();
    let (mut admin, users, requests) = (node.connect(), users(), requests());
    create_users(&mut admin, &users);
    // The requests name this index, and it covers all keys.
    assert_eq!(
        admin.call(&["FT.CREATE", "1", "SCHEMA", "1", "TAG"]).expect("answered").text(),
        "OK"
    );
    let mut wrong = Vec::new();
    for (user, rules) in &users {
        let mut conn = open(node.address(), TIMEOUT).expect("it listens");
        assert_eq!(conn.call(&["AUTH", user.as_str(), "x"]).expect("answered").text(), "OK");
        for (request, reply) in requests.iter().zip(dry_run_all(&mut admin, user, &requests)) {
            let found = parse_outcome(&reply);
            if expected_outcome(request, user).is_some_and(|wanted| wanted != found) {
                wrong.push(format!("{user} ({rules}): {:?}: {found:?}", request.words));
            }
            // A request that the dry run denies is also denied when sent.
            if found != AclOutcome::Allowed {
                let reply = conn.call(&request.words).expect("answered");
                if !reply.text().starts_with("NOPERM") {
                    wrong.push(format!("{user} ({rules}): {:?} answers {reply:?}", request.words));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} of them:\n{}", wrong.len(), wrong.join("\n"));
}

// Promise: reference/guarantees.md#users
#[test]
#[ignore = "slow"]
fn scripts_and_transactions_cannot_bypass_acls() {
    let (_scratch, node) = standalone_node();
    let ways = ["eval", "multi", "exec", "discard"];
    let rules = format!("~* &* -@all +{}", ways.join(" +"));
    create_users(&mut node.connect(), &[("scripter".to_owned(), rules)]);
    let mut conn = open(node.address(), TIMEOUT).expect("it listens");
    conn.call(&["AUTH", "scripter", "x"]).expect("answered");
    for Request { spec, words, .. } in requests() {
        if spec.flags.contains(Flags::NO_AUTH) || ways.contains(&spec.name) {
            continue;
        }
        let script = ["EVAL", "return redis.call(unpack(ARGV))", "0"].map(str::to_owned);
        let script: Vec<String> = script.into_iter().chain(words.clone()).collect();
        let reply = conn.call(&script).expect("answered");
        assert!(reply.is_error(), "{words:?} in a script: {reply:?}");
        conn.call(&["MULTI"]).expect("answered");
        let reply = conn.call(&words).expect("answered").text();
        assert!(reply.starts_with("NOPERM"), "{words:?} in a transaction: {reply}");
        let reply = conn.call(&["EXEC"]).expect("answered").text();
        assert!(reply.starts_with("EXECABORT"), "{words:?} in a transaction: {reply}");
    }
}

/// Commands for which Redis's ACL DRYRUN differs. Redis checks SORT patterns only at execution. It
/// finds no keys in a single-key PFMERGE, or in a MIGRATE with keys in both positions, which
/// neither server executes. Unlike later versions, Redis 7.0 does not categorize WAIT as blocking.
const KNOWN_DIFFERENCES: [&str; 5] = ["migrate", "pfmerge", "sort", "sort_ro", "wait"];

/// Uses redis-server as the oracle.
// Promise: reference/guarantees.md#users
#[needs(redis)]
#[test]
fn redis_permits_the_same() {
    let redis = Peer::oracle();
    let (_scratch, node) = standalone_node();
    let (mut ours, mut theirs, mut users) = (node.connect(), redis.connect(), users());
    // Redis knows the categories of modules only if it has loaded them.
    let known = theirs.call(&["ACL", "CAT"]).expect("answered");
    users.retain(|(name, _)| match name.split_once('-') {
        Some((_, category)) => known.items().iter().any(|known| known.text() == category),
        None => true,
    });
    create_users(&mut ours, &users);
    create_users(&mut theirs, &users);
    let mut requests = requests();
    requests.retain(|request| !KNOWN_DIFFERENCES.contains(&request.spec.name));
    let (mut wrong, mut compared) = (BTreeMap::<String, Vec<&str>>::new(), 0);
    for (user, _) in &users {
        let ours = dry_run_all(&mut ours, user, &requests);
        let theirs = dry_run_all(&mut theirs, user, &requests);
        // Redis returns an error for commands or arguments that its version lacks.
        let both = requests.iter().zip(ours.iter().zip(&theirs));
        for (request, (ours, theirs)) in both.filter(|(_, (_, theirs))| !theirs.is_error()) {
            let (ours, theirs) = (parse_outcome(ours), parse_outcome(theirs));
            compared += 1;
            if ours != theirs {
                let what = format!("{:?}: {ours:?}, and by Redis {theirs:?}", request.words);
                wrong.entry(what).or_default().push(user);
            }
        }
    }
    assert!(wrong.is_empty(), "{} of them: {wrong:#?}", wrong.len());
    assert!(compared > 500 * users.len(), "{compared}");
}
