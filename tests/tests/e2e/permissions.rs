//! Every command of the table, asked for by users who may do some things and not others. What Cairn permits is held
//! against the command's row, and against redis-server where that knows the command. A command that comes later is
//! asked with the others: only exceptions are named here.

use std::collections::BTreeMap;

use cairn_needs::needs;
use cairn_protocol::command::spec::{Arg, ArgType};
use cairn_protocol::command::{Categories, Flags, Spec, TABLE};
use cairn_tests::cluster::open;
use cairn_tests::node::lone_node;
use cairn_tests::peer::Peer;
use cairn_tests::resp::{Conn, Reply};

use super::users::PATIENCE;

/// A request, and what it names: told by the arguments of its row, not by the key specifications that are judged here.
struct Request {
    spec: &'static Spec,
    words: Vec<String>,
    has_keys: bool,
    has_channels: bool,
}

impl Request {
    /// The shortest there is, or one with all options.
    fn of(spec: &'static Spec, with_options: bool) -> Request {
        let words = spec.name.split('|').map(str::to_owned).collect();
        let mut request = Request { spec, words, has_keys: false, has_channels: false };
        spec.docs.args.iter().for_each(|arg| request.add(arg, with_options));
        while !spec.accepts(request.words.len()) && request.words.len() < 4 {
            // Its arguments are those of another command.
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
        // PUBSUB tells of channels, which anybody may ask for.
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
                // A pattern must be one that the user has, letter by letter.
                let is_pattern = arg.kind == ArgType::Pattern;
                self.words.push(if is_pattern { "c:*" } else { "c:1" }.to_owned());
            }
            _ => self.words.push("1".to_owned()),
        }
    }

    /// Whether it reaches keys by a pattern or through an index: then only who may read all keys may do that.
    fn names_others(&self) -> bool {
        // A merge may change any key, and its conflicts name fields.
        if self.spec.name == "cairn.db|merge" {
            return true;
        }
        THROUGH_AN_INDEX.contains(&self.spec.name)
            || self.spec.name.starts_with("sort") && self.words.iter().any(|word| word == "GET")
    }
}

/// Commands that read or delete whichever keys an index has.
const THROUGH_AN_INDEX: [&str; 7] = [
    "ft.aggregate",
    "ft.dropindex",
    "ft.hybrid",
    "ft.info",
    "ft.profile",
    "ft.search",
    "ft.tagvals",
];

fn requests() -> Vec<Request> {
    // What has subcommands, and does nothing by itself, cannot be asked for.
    let can_be_asked = |spec: &&Spec| !spec.has_subcommands || spec.accepts(1);
    let rows = TABLE.iter().filter(|spec| !spec.is_internal()).filter(can_be_asked);
    rows.flat_map(|spec| [false, true].map(|with_options| Request::of(spec, with_options)))
        .collect()
}

/// How a request is judged: nothing is denied, or the command, a key, a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Judgement {
    Allowed,
    Command,
    Key,
    Channel,
}

fn judgement(reply: &Reply) -> Judgement {
    let text = reply.text();
    match &text[..] {
        "OK" => Judgement::Allowed,
        _ if text.contains("permissions to run") => Judgement::Command,
        _ if text.contains("' key") => Judgement::Key,
        _ if text.contains("' channel") => Judgement::Channel,
        _ => panic!("no judgement: {text}"),
    }
}

/// All users that ask: names and rules.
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

fn make(conn: &mut Conn, users: &[(String, String)]) {
    for (name, rules) in users {
        let head = ["ACL", "SETUSER", name.as_str(), "reset", "on", "nopass"];
        let words: Vec<&str> = head.into_iter().chain(split(rules)).collect();
        let reply = conn.call(&words).expect("answered");
        assert_eq!(reply.text(), "OK", "{name}: {rules}");
    }
}

/// Rules; what stands in parentheses is one.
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

/// What a server says of all requests by `user`.
fn judged(conn: &mut Conn, user: &str, requests: &[Request]) -> Vec<Reply> {
    let ask = |request: &Request| -> Vec<String> {
        let head = ["ACL", "DRYRUN", user].map(str::to_owned);
        head.into_iter().chain(request.words.iter().cloned()).collect()
    };
    conn.call_all(&requests.iter().map(ask).collect::<Vec<_>>()).expect("answered")
}

/// Commands that the log has to know of though they may only read their keys, or change no content.
const ONLY_READ: [&str; 6] =
    ["bitfield", "georadius", "georadiusbymember", "pfdebug", "sort", "xreadgroup"];

/// What the row of a request says of it, and the rules of the user who asks; None where several things count.
fn wanted(request: &Request, user: &str) -> Option<Judgement> {
    let spec = request.spec;
    let only_if = |is_denied, denied| if is_denied { denied } else { Judgement::Allowed };
    let is_in =
        |name: &str| spec.categories.contains(Categories::named(name.as_bytes()).expect("one"));
    let is_denied = match user.split_once('-') {
        Some(("without", name)) => is_in(name),
        Some(("only", name)) => !is_in(name),
        _ => user == "nothing",
    };
    let reaches_keys = request.has_keys || request.names_others();
    match user {
        "elsewhere" => Some(only_if(reaches_keys, Judgement::Key)),
        "here" => Some(only_if(request.names_others(), Judgement::Key)),
        "reader" if spec.is_write() && !ONLY_READ.contains(&spec.name) => {
            Some(only_if(reaches_keys, Judgement::Key))
        }
        "deaf" => {
            let listens = request.has_channels && !spec.name.ends_with("unsubscribe");
            Some(only_if(listens, Judgement::Channel))
        }
        "listener" => Some(Judgement::Allowed),
        "reader" | "writer" | "selectors" | "subcommands" | "parents" => None,
        // Whoever has not logged in yet may say so.
        _ => Some(only_if(is_denied && !spec.flags.contains(Flags::NO_AUTH), Judgement::Command)),
    }
}

/// Every row of the command table, asked for by some sixty users.
// Promise: consistency.md#users
#[test]
#[ignore = "slow"]
fn every_command_is_held_to_what_its_user_may_do() {
    let (_scratch, node) = lone_node();
    let (mut admin, users, requests) = (node.connect(), users(), requests());
    make(&mut admin, &users);
    // The requests name this index, and it covers all keys.
    assert_eq!(
        admin.call(&["FT.CREATE", "1", "SCHEMA", "1", "TAG"]).expect("answered").text(),
        "OK"
    );
    let mut wrong = Vec::new();
    for (user, rules) in &users {
        let mut conn = open(node.address(), PATIENCE).expect("it listens");
        assert_eq!(conn.call(&["AUTH", user.as_str(), "x"]).expect("answered").text(), "OK");
        for (request, reply) in requests.iter().zip(judged(&mut admin, user, &requests)) {
            let found = judgement(&reply);
            if wanted(request, user).is_some_and(|wanted| wanted != found) {
                wrong.push(format!("{user} ({rules}): {:?}: {found:?}", request.words));
            }
            // What is denied on paper is denied.
            if found != Judgement::Allowed {
                let reply = conn.call(&request.words).expect("answered");
                if !reply.text().starts_with("NOPERM") {
                    wrong.push(format!("{user} ({rules}): {:?} answers {reply:?}", request.words));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} of them:\n{}", wrong.len(), wrong.join("\n"));
}

// Promise: consistency.md#users
#[test]
#[ignore = "slow"]
fn scripts_and_transactions_are_no_way_around() {
    let (_scratch, node) = lone_node();
    let ways = ["eval", "multi", "exec", "discard"];
    let rules = format!("~* &* -@all +{}", ways.join(" +"));
    make(&mut node.connect(), &[("scripter".to_owned(), rules)]);
    let mut conn = open(node.address(), PATIENCE).expect("it listens");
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

/// Of these ACL DRYRUN says otherwise in Redis: it judges the patterns of SORT when it executes the command, and finds
/// no keys in a PFMERGE of one, nor in a MIGRATE that names some in both places, which neither executes. And
/// Redis 7.0 does not count WAIT among the commands that block, as later ones do.
const OTHERWISE: [&str; 5] = ["migrate", "pfmerge", "sort", "sort_ro", "wait"];

/// With redis-server as the judge.
// Promise: consistency.md#users
#[needs(redis)]
#[test]
fn redis_permits_the_same() {
    let redis = Peer::oracle();
    let (_scratch, node) = lone_node();
    let (mut ours, mut theirs, mut users) = (node.connect(), redis.connect(), users());
    // Redis knows the categories of modules only if it has loaded them.
    let known = theirs.call(&["ACL", "CAT"]).expect("answered");
    users.retain(|(name, _)| match name.split_once('-') {
        Some((_, category)) => known.items().iter().any(|known| known.text() == category),
        None => true,
    });
    make(&mut ours, &users);
    make(&mut theirs, &users);
    let mut requests = requests();
    requests.retain(|request| !OTHERWISE.contains(&request.spec.name));
    let (mut wrong, mut compared) = (BTreeMap::<String, Vec<&str>>::new(), 0);
    for (user, _) in &users {
        let ours = judged(&mut ours, user, &requests);
        let theirs = judged(&mut theirs, user, &requests);
        // What that version does not know, or takes other arguments for, is an error.
        let both = requests.iter().zip(ours.iter().zip(&theirs));
        for (request, (ours, theirs)) in both.filter(|(_, (_, theirs))| !theirs.is_error()) {
            let (ours, theirs) = (judgement(ours), judgement(theirs));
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
