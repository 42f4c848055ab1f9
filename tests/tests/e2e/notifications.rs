//! Keyspace notifications match redis-server's, and have the same order on every node.

use std::net::SocketAddr;

use cairn_needs::needs;
use cairn_tests::cluster::Cluster;
use cairn_tests::node::standalone_node;
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

const EVENTS: &str = "__key*__:*";

/// A client subscribed to all keyspace events of a server.
struct Listener {
    conn: Conn,
    /// Writes the marker that ends each step.
    other: Conn,
    steps: usize,
}

impl Listener {
    fn of(address: SocketAddr, classes: &str) -> Listener {
        let [mut conn, mut other] = [(); 2].map(|()| Conn::open(address).expect("it listens"));
        let set = other.call(&["CONFIG", "SET", "notify-keyspace-events", classes]);
        assert_eq!(set.expect("answered").text(), "OK");
        conn.call(&["PSUBSCRIBE", EVENTS]).expect("answered");
        Listener { conn, other, steps: 0 }
    }

    /// Returns the next event, as `channel payload`.
    fn next(&mut self) -> String {
        let message = self.conn.receive().expect("an event comes");
        let [.., channel, payload] = message.items() else { panic!("{message:?}") };
        format!("{} {}", channel.text(), payload.text())
    }

    /// Writes a marker key, and returns all events before its own.
    fn settle(&mut self) -> Vec<String> {
        self.steps += 1;
        let last = format!("settled-{}", self.steps);
        self.other.call(&["SETRANGE", &last, "0", "x"]).expect("answered");
        let mut events = Vec::new();
        loop {
            let event = self.next();
            if event == format!("__keyevent@0__:setrange {last}") {
                events.retain(|event: &String| !event.contains(&last));
                return events;
            }
            events.push(event);
        }
    }
}

/// Every write command, in each form that produces different events.
const COMMANDS: &[&str] = &[
    "SET a 1",
    "SET a 2",
    "SET a 2 NX",
    "SET a 3 EX 100",
    "SET a 3 KEEPTTL",
    "SET a 4 GET",
    "GET missing",
    "GETSET a 5",
    "GETSET fresh 5",
    "SETNX a 1",
    "SETNX b 1",
    "SETEX b 100 1",
    "PSETEX b 100000 1",
    "MSET a 1 b 2 c 3",
    "MSETNX a 1 d 2",
    "MSETNX d 1 e 2",
    "APPEND a x",
    "APPEND f x",
    "SETRANGE a 1 xyz",
    "SETRANGE none 1 ",
    "SETBIT bits 9 1",
    "SETBIT bits 9 1",
    "BITFIELD bits GET u8 0",
    "BITFIELD bits SET u8 0 1 INCRBY u8 8 1",
    "BITFIELD bits SET u8 0 1",
    "BITOP NOT other bits",
    "BITOP AND other nosuch",
    "BITOP AND other nosuch",
    "PFADD sketch x",
    "PFADD sketch x",
    "PFMERGE merged sketch",
    "SET n 1",
    "INCR n",
    "DECR n",
    "INCRBY n 5",
    "DECRBY n 5",
    "INCRBYFLOAT n 0.5",
    "INCR a",
    "GETDEL a",
    "GETDEL a",
    "GETEX b EX 100",
    "GETEX b PERSIST",
    "GETEX b PERSIST",
    "GETEX b EXAT 1",
    "DEL c d c nosuch",
    "UNLINK e nosuch",
    "SET a 1",
    "EXPIRE a 100",
    "EXPIRE a 10 GT",
    "PEXPIRE a 100000",
    "EXPIREAT a 33333333333",
    "PERSIST a",
    "PERSIST a",
    "EXPIRE nosuch 1",
    "RENAME a b",
    "RENAME b b",
    "SET a 1",
    "RENAME a b",
    "RENAMENX b a",
    "COPY a b",
    "COPY a b",
    "COPY a b DB 3",
    "MOVE a 4",
    "MOVE a 4",
    "EXPIRE b -1",
    "RPUSH l a b c",
    "LPUSH l a b c",
    "LPUSHX l a",
    "RPUSHX nosuch a",
    "LSET l 0 z",
    "LINSERT l BEFORE a y",
    "LINSERT l BEFORE nosuch y",
    "LREM l 0 z",
    "LREM l 0 z",
    "LTRIM l 0 -1",
    "LTRIM l 0 3",
    "LPOP l",
    "RPOP l 1",
    "LMOVE l m LEFT RIGHT",
    "LMOVE m m LEFT RIGHT",
    "RPOPLPUSH l m",
    "LMPOP 2 l m LEFT COUNT 10",
    "LPOP l 0",
    "RPUSH l a",
    "LTRIM l 1 0",
    "SADD s a b c 1",
    "SADD s a",
    "SREM s a nosuch",
    "SREM s nosuch",
    "SMOVE s t b",
    "SMOVE s t nosuch",
    "SMOVE s s c",
    "SADD t b x",
    "SINTERSTORE u s t",
    "SUNIONSTORE u s t",
    "SDIFFSTORE u s s",
    "SPOP t 100",
    "SREM s c 1",
    "HSET h a 1 b 2",
    "HSET h a 1",
    "HSETNX h a 1",
    "HSETNX h c 1",
    "HMSET h a 1",
    "HINCRBY h a 1",
    "HINCRBYFLOAT h a 1",
    "HDEL h nosuch",
    "HDEL h a b",
    "HDEL h c",
    "ZADD z 1 a 2 b 3 c 4 d 5 e 6 f 7 g",
    "ZADD z 1 a",
    "ZADD z CH 2 a",
    "ZADD z XX 1 nosuch",
    "ZADD z INCR 1 a",
    "ZINCRBY z 1 a",
    "ZREM z a nosuch",
    "ZREM z nosuch",
    "ZREMRANGEBYRANK z 0 0",
    "ZREMRANGEBYSCORE z 3 3",
    "ZADD lex 0 a 0 b",
    "ZREMRANGEBYLEX lex [a [a",
    "ZREMRANGEBYRANK z 90 91",
    "ZRANGESTORE y z 0 -1",
    "ZUNIONSTORE y 1 z",
    "ZINTERSTORE y 2 z z",
    "ZDIFFSTORE y 2 z z",
    "ZPOPMIN z",
    "ZPOPMAX z",
    "ZMPOP 1 z MIN COUNT 10",
    "RPUSH l 3 1 2",
    "SORT l STORE l",
    "SORT nosuch STORE l",
    "SET a 1",
    "FLUSHDB",
    "SELECT 3",
    "SET a 1",
    "DEL a b",
    "SELECT 0",
    "SWAPDB 0 3",
    "FLUSHALL",
];

#[needs(redis)]
#[test]
#[ignore = "slow"]
fn events_are_those_of_redis() {
    let oracle = Peer::oracle();
    let (_scratch, node) = standalone_node();
    for classes in ["KEA", "KEg$lshzxe"] {
        let mut sides = [node.address(), oracle.address()]
            .map(|address| (Listener::of(address, classes), Conn::open(address).expect("a reply")));
        for command in COMMANDS {
            let words: Vec<&str> = command.split(' ').collect();
            let [ours, theirs] = sides.each_mut().map(|(listener, conn)| {
                let reply = conn.call(&words).expect("answered");
                (listener.settle(), reply.is_error())
            });
            assert_eq!(ours, theirs, "{command}");
        }
    }
    for letters in ["KEAnm", "g$K", "", "nothing"] {
        let [ours, theirs] = [node.address(), oracle.address()].map(|address| {
            let mut conn = Conn::open(address).expect("it listens");
            let set = conn.call(&["CONFIG", "SET", "notify-keyspace-events", letters]);
            let get = conn.call(&["CONFIG", "GET", "notify-keyspace-events"]);
            (set.expect("answered"), get.expect("answered"))
        });
        assert_eq!(ours, theirs);
    }
}

#[test]
fn only_enabled_event_classes_are_sent() {
    let (_scratch, node) = standalone_node();
    let mut listener = Listener::of(node.address(), "E$xnm");
    let mut conn = node.connect();
    for command in ["SET a 1 PX 1", "RPUSH l 1", "GET nosuch", "DEL l"] {
        conn.say(command);
    }
    let wanted = [
        "__keyevent@0__:new a",
        "__keyevent@0__:set a",
        "__keyevent@0__:new l",
        "__keyevent@0__:keymiss nosuch",
    ];
    // The key is expired in the background, so its `expired` event may arrive anywhere among the
    // others.
    let mut events: Vec<String> = (0..5).map(|_| listener.next()).collect();
    let expired = events.iter().position(|event| event == "__keyevent@0__:expired a");
    events.remove(expired.expect("its time has passed"));
    assert_eq!(events, wanted);
}

// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
#[ignore = "slow"]
fn every_node_sends_the_same_events_in_the_same_order() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("notify-keyspace-events", "KA");
    let cluster = cluster.started();
    cluster.leader();
    let mut listeners: Vec<Conn> = (0..3).map(|at| cluster.node(at).connect()).collect();
    for conn in &mut listeners {
        conn.call(&["PSUBSCRIBE", EVENTS]).expect("answered");
    }
    let writers = (0..3).map(|at| cluster.node(at).connect()).enumerate();
    std::thread::scope(|scope| {
        for (at, mut conn) in writers {
            scope.spawn(move || {
                for number in 0..200 {
                    let key = format!("{at}-{number}");
                    let reply = conn.call(&["SET", &key, "x"]).expect("answered");
                    assert_eq!(reply.text(), "OK");
                }
            });
        }
    });
    let told: Vec<Vec<String>> = listeners
        .iter_mut()
        .map(|conn| {
            let event = |_| conn.receive().expect("an event comes").items()[2].text();
            (0..600).map(event).collect()
        })
        .collect();
    assert!(told[0] == told[1] && told[1] == told[2]);
}
