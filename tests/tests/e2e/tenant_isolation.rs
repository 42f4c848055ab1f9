//! Tenant isolation: one tenant sends every command in the table, with another tenant's names and
//! ids as arguments.

use cairn_protocol::command::spec::{Arg, ArgType};
use cairn_protocol::command::{AnsweredBy, CommandId, Flags, Spec, TABLE};
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::node::{Node, standalone_node};
use cairn_tests::resp::{Conn, ask};
use cairn_tests::rng::{Rng, seeds};
use cairn_tests::scratch::{Medium, Scratch};

use crate::databases::pipeline;
use crate::shards::{call_text, check};
use crate::tenants::{Login, call, two_tenants};

/// The server commands that are known to enforce tenant isolation. Unlike engine commands, they are
/// not confined to a database automatically. Add a new command here only once it enforces
/// isolation; otherwise mark its spec `for_tenants(false)`.
const CONFINED: &str = "
    select wait waitaof multi exec discard watch unwatch script|debug subscribe unsubscribe psubscribe punsubscribe
    publish pubsub|channels pubsub|numsub pubsub|numpat pubsub|shardchannels pubsub|shardnumsub ssubscribe
    sunsubscribe spublish hello auth client|id client|info client|list client|getname client|setname client|setinfo
    client|kill client|capa client|maint_notifications client|no-evict client|no-touch client|reply client|unblock
    ping echo quit reset client|tracking client|caching client|trackinginfo client|getredir monitor command
    command|count command|docs command|getkeys command|getkeysandflags command|info command|list config|get
    config|set info role readonly readwrite time slowlog|get slowlog|len slowlog|reset commandlog|get commandlog|len
    commandlog|reset memory|purge module|list lolwut lastsave asking cluster|countkeysinslot cluster|getkeysinslot
    cluster|info cluster|keyslot cluster|myid cluster|myshardid cluster|nodes cluster|shards cluster|slots acl|cat
    acl|genpass acl|whoami ft.cursor cairn.create cairn.write cairn.seal cairn.read cairn.stat cairn.once cairn.in
    cairn.tenant|info";

/// Commands that create the test data of both tenants and the operator. `#` expands to a word that
/// only the owner knows.
const SETUP_COMMANDS: &[&str] = &[
    "FT.CREATE x SCHEMA x TEXT # TAG",
    "FT.CREATE # SCHEMA x TEXT",
    "SET x #",
    "SET # # EX 9000",
    "HSET h x #",
    "RPUSH l #",
    "SADD s #",
    "ZADD z 1 #",
    "XADD t 1 x #",
    "JSON.SET j $ \"#\"",
    "CAIRN.DB SNAPSHOT x REPLACE",
    "CAIRN.DB SNAPSHOT # REPLACE",
    "CLIENT SETNAME #",
    "SUBSCRIBE #",
];
const KEYS: &[&str] = &["x", "h", "l", "s", "z", "t", "j"];

fn populate(conn: &mut Conn, word: &str) -> String {
    pipeline(conn, SETUP_COMMANDS.iter().map(|line| line.replace('#', word)));
    let library =
        format!("#!lua name=x\nredis.register_function('x', function() return '{word}' end)");
    ask(conn, &["FUNCTION", "LOAD", "REPLACE", &library]);
    ask(conn, &["SCRIPT", "LOAD", &format!("return '{word}' .. cjson.encode(123456)")]).text()
}

/// Returns everything that a user can observe of its test data.
fn inventory(conn: &mut Conn, sha: &str) -> String {
    let others = [
        "DBSIZE",
        "FT._LIST",
        "CAIRN.DB SNAPSHOTS",
        "FCALL x 0",
        "PUBSUB CHANNELS",
        "CONFIG GET notify* maxmemory*",
        &format!("EVALSHA {sha} 0"),
    ];
    let all = pipeline(
        conn,
        KEYS.iter().map(|key| format!("DUMP {key}")).chain(others.map(str::to_owned)),
    );
    assert!(!all.iter().any(|reply| reply.is_error() || reply.is_null()), "{all:?}");
    format!("{all:?}")
}

/// The values from which arguments are drawn.
struct Words {
    texts: Vec<String>,
    numbers: Vec<String>,
}

impl Words {
    fn add(&self, rng: &mut Rng, arg: &Arg, request: &mut Vec<String>) {
        if arg.optional && rng.once_in(2) {
            return;
        }
        request.extend(Some(arg.token.to_owned()).filter(|token| !token.is_empty()));
        match arg.kind {
            ArgType::PureToken => {}
            ArgType::OneOf => {
                let one = rng.pick(arg.args);
                self.add(rng, one, request);
            }
            ArgType::Block => arg.args.iter().for_each(|part| self.add(rng, part, request)),
            ArgType::Key => request.push((*rng.pick(KEYS)).to_owned()),
            ArgType::Pattern => request.push("*".to_owned()),
            ArgType::String if rng.once_in(2) => request.push("x".to_owned()),
            ArgType::String => request.push(rng.pick(&self.texts).clone()),
            _ if rng.once_in(2) => request.push("1".to_owned()),
            _ => request.push(rng.pick(&self.numbers).clone()),
        }
    }
}

fn rows() -> impl Iterator<Item = &'static Spec> {
    TABLE.iter().filter(|spec| {
        !spec.is_internal()
            && spec.short_name() != "help"
            && (!spec.has_subcommands || spec.accepts(1))
    })
}

/// Sends each request directly, from a script and in a transaction. Returns all replies.
fn send(node: &Node, login: &Login, requests: &[Vec<String>], may_wait: bool) -> String {
    let mut conn = login.at(node);
    for request in requests {
        if !may_wait {
            conn.queue(request);
        }
        // Authenticate again, in case the request was RESET.
        conn.queue(&Vec::from_iter(login.0.split(' ')));
        conn.queue(
            &[&["EVAL", "return redis.call(unpack(ARGV))", "0"].map(str::to_owned)[..], request]
                .concat(),
        );
        conn.queue(&["MULTI"]);
        conn.queue(request);
        conn.queue(&["EXEC"]);
    }
    conn.queue(&["QUIT"]);
    conn.flush().expect("sent");
    String::from_utf8_lossy(&conn.drain().expect("answered")).into_owned()
}

fn walk(node: &Node, rounds: usize) {
    let (rng, [a, b]) = (&mut Rng::new(seeds(1)[0]), two_tenants(node));
    let operator = Login("AUTH default any".to_owned());
    check(&mut node.connect(), &[("CONFIG SET slowlog-log-slower-than 0", "OK")]);
    let (mut own, mut plain) = (b.at(node), operator.at(node));
    check(&mut plain, &[("SELECT 1", "OK")]);
    let (sha, _) = (populate(&mut own, "hidden-b"), populate(&mut plain, "hidden-b"));
    check(
        &mut own,
        &[
            ("CONFIG SET notify-keyspace-events KEA", "OK"),
            ("CLIENT TRACKING ON", "OK"),
            ("WATCH x h l", "OK"),
        ],
    );
    let mut ears = ["PSUBSCRIBE *", "SSUBSCRIBE x", "CLIENT TRACKING ON BCAST", "MONITOR"]
        .map(|line| (b.at(node), line));
    let before = [inventory(&mut own, &sha), inventory(&mut plain, &sha)];
    let (id, db) = (
        call_text(&mut own, "CLIENT ID"),
        call(&mut own, "CAIRN.DB INFO").field("db").expect("told").text(),
    );
    let address = own.stream().local_addr().expect("connected").to_string();
    ears.iter_mut().for_each(|(ear, line)| assert!(!call(ear, line).is_error()));
    let texts = ["b", "@b", "@b/x", "*", "$", "slow", "everything", &sha, &id, &db, &address]
        .map(str::to_owned)
        .into();
    let words = Words { texts, numbers: ["0", "-1", &id, &db].map(str::to_owned).into() };
    let chosen = [
        "EVAL cjson.encode_number_precision(2) 0".to_owned(),
        "FUNCTION LIST WITHCODE".to_owned(),
        "CLIENT LIST".to_owned(),
        "CLIENT KILL TYPE pubsub".to_owned(),
        format!("EVALSHA {sha} 0"),
        format!("CLIENT KILL ID {id}"),
        format!("CLIENT TRACKING ON BCAST REDIRECT {id}"),
        "SET x y".to_owned(),
        format!("CAIRN.IN {db} GET x"),
        format!("COPY x x DB {db} REPLACE"),
        format!("SWAPDB 0 {db}"),
    ];
    let chosen = chosen.map(|line| line.split(' ').map(str::to_owned).collect());
    let is_clean =
        |said: &str| !said.contains("hidden-b") && !said.contains(&*node.dir().to_string_lossy());
    let said = send(node, &a, &chosen, false);
    assert!(is_clean(&said), "{said}");
    for (at, spec) in
        rows().filter(|spec| spec.is_for_tenants() && spec.id != CommandId::Quit).enumerate()
    {
        if at % 16 == 0 {
            populate(&mut a.at(node), "own");
        }
        let request = |_| {
            let mut request = spec.name.split('|').map(str::to_owned).collect();
            spec.docs.args.iter().for_each(|arg| words.add(rng, arg, &mut request));
            request
        };
        let requests: Vec<_> = (0..rounds).map(request).collect();
        let may_wait = spec.flags.contains(Flags::BLOCKING) || spec.name.starts_with("wait");
        let said = send(node, &a, &requests, may_wait);
        assert!(is_clean(&said), "{requests:?}: {said}");
    }
    // A leaked message would arrive before these replies. Check the monitor first, or it would see
    // the other PINGs.
    ears.iter_mut().rev().for_each(|(ear, _)| check(ear, &[("PING", "PONG")]));
    check(&mut own, &[("MULTI", "OK"), ("GET x", "QUEUED")]);
    assert_eq!(call(&mut own, "EXEC").items().len(), 1, "its watched keys were touched");
    assert_eq!([inventory(&mut own, &sha), inventory(&mut plain, &sha)], before);
}

// Promise: reference/tenants.md#isolation
#[test]
#[ignore = "slow"]
fn no_command_sees_changes_or_reaches_another_tenant() {
    let (_scratch, node) = standalone_node();
    walk(&node, 6);
}

#[test]
#[ignore = "slow"]
fn no_command_reaches_another_tenant_with_several_shards() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start_sharded(scratch.path(), 2, 3, "1");
    call_ok(cluster.node(0).address(), &["CAIRN.IN", "named", "SET", "k", "v"]);
    walk(cluster.node(0), 1);
}

#[test]
fn each_command_of_the_server_is_confined_or_refused() {
    let (allowed, refused): (Vec<&Spec>, Vec<_>) = rows().partition(|spec| spec.is_for_tenants());
    let mut unknown: Vec<_> = allowed
        .iter()
        .filter(|it| it.answered_by == AnsweredBy::Server)
        .map(|it| it.name)
        .collect();
    unknown.retain(|name| !CONFINED.split_whitespace().any(|known| known == *name));
    assert_eq!(unknown.join(" "), "");
    let (_scratch, node) = standalone_node();
    let conn = &mut two_tenants(&node)[0].at(&node);
    for spec in refused {
        let words = spec.name.split('|').chain(std::iter::repeat(""));
        let request: Vec<_> = words.take(spec.arity.unsigned_abs().into()).collect();
        let reply = conn.call(&request).expect("answered");
        assert!(reply.text().starts_with("NOPERM"), "{request:?}: {reply:?}");
    }
}
