//! The Sentinel port, maintenance notifications, and zones. `tests/rigs/sentinel` tests real client
//! libraries and compares replies with Redis.

use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use cairn_tests::cluster::{Cluster, await_sharded, call_ok};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::process::{self, eventually};
use cairn_tests::resp::{Conn, Reply, ask};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(20);
const ADDRESS: [&str; 3] = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"];

fn at_port(port: u64) -> Conn {
    Conn::open(SocketAddr::from(([127, 0, 0, 1], port as u16))).expect("it listens")
}

fn sentinel(node: &Node) -> Conn {
    at_port(node.number("sentinel_port"))
}

fn words(reply: &Reply) -> String {
    reply.items().iter().map(Reply::text).collect::<Vec<_>>().join(" ")
}

/// Returns the field `name` of each entry.
fn column(entries: &Reply, name: &str) -> Vec<String> {
    entries.items().iter().map(|entry| entry.field(name).expect(name).text()).collect()
}

fn host_and_port(node: &Node) -> String {
    format!("127.0.0.1 {}", node.address().port())
}

fn start_cluster(scratch: &Scratch, shards: usize) -> Cluster {
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("sentinel-port", "0");
    cluster.set("shards", &shards.to_string());
    let cluster = cluster.started();
    if shards > 1 {
        await_sharded(cluster.node(0).address(), shards, TIMEOUT * 3);
    }
    cluster
}

/// Waits until all running nodes report the leader as master, and returns its index.
fn agreed_master(cluster: &Cluster) -> usize {
    let mut leader = 0;
    assert!(eventually(TIMEOUT, || {
        leader = cluster.leader();
        let mut named = cluster.nodes.iter().flatten().map(|it| sentinel(it).call(&ADDRESS));
        named.all(|named| named.is_ok_and(|it| words(&it) == host_and_port(cluster.node(leader))))
    }));
    leader
}

// Promise: reference/sentinel.md#the-sentinel-port
#[test]
fn the_port_has_its_own_password_and_reaches_no_data() {
    let scratch = Scratch::new(Medium::Memory);
    let file = scratch.path().join("password");
    std::fs::write(&file, "own\n").expect("written");
    let options = NodeOptions::new(&scratch.path().join("data"))
        .set("sentinel-port", "0")
        .set("sentinel-master-name", "gitlab");
    let node = options.clone().set("sentinel-password-file", &file.to_string_lossy()).start();
    let (mut conn, mut data) = (sentinel(&node), node.connect());
    ask(&mut data, &["CONFIG", "SET", "requirepass", "data"]);
    assert!(data.say("SENTINEL MASTERS").text().starts_with("ERR unknown command"));
    for (request, reply) in [
        ("SENTINEL MASTERS", "NOAUTH"),
        ("SUBSCRIBE +switch-master", "NOAUTH"),
        ("HELLO 3", "NOAUTH"),
        ("AUTH data", "WRONGPASS"),
        ("AUTH other own", "WRONGPASS"),
        ("AUTH own", "OK"),
        ("GET key", "ERR unknown command"),
        ("SHUTDOWN", "ERR 'shutdown' is not supported"),
        ("SENTINEL MASTER", "ERR wrong number"),
        ("SENTINEL MASTER mymaster", "ERR No such master"),
        ("SENTINEL SET gitlab quorum 1", "ERR Cairn does not support"),
        ("SENTINEL CKQUORUM gitlab", "OK 1 usable"),
        ("SENTINEL FAILOVER gitlab", "NOGOODSLAVE"),
        (&format!("SUBSCRIBE {}", "x".repeat(129)), "ERR the Sentinel port takes"),
    ] {
        let text = conn.say(request).text();
        assert!(text.starts_with(reply), "{request}: {text}");
    }
    assert!(ask(&mut conn, &ADDRESS).is_null());
    assert_eq!(conn.say("HELLO 3").field("mode").expect("a mode").text(), "sentinel");
    assert!(matches!(conn.say("SENTINEL MASTER gitlab"), Reply::List(b'%', _)));
    conn.send_raw(b"*1\r\n$99999\r\n").expect("sent");
    assert!(conn.drain().expect("closed").starts_with(b"-ERR Protocol error"));
    node.stop();

    let node = options.in_dir(&scratch.path().join("other")).start();
    let mut conn = sentinel(&node);
    ask(&mut node.connect(), &["CONFIG", "SET", "requirepass", "data"]);
    let named = conn.say("SENTINEL GET-MASTER-ADDR-BY-NAME gitlab");
    assert_eq!(words(&named), host_and_port(&node));
    assert!(conn.say("SENTINEL FAILOVER gitlab").text().starts_with("NOPERM"));
}

// Promise: reference/sentinel.md#the-sentinel-port
#[test]
fn acl_users_log_in_at_the_port() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("sentinel-port", "0");
    let node = options.set("sentinel-password", "own").start();
    let (mut conn, mut data) = (sentinel(&node), node.connect());
    for user in ["app on >pw -@all +sentinel|masters", "admin on >pw +@all", "guest on nopass"] {
        assert_eq!(data.say(&format!("ACL SETUSER {user}")).text(), "OK");
    }
    for (request, reply) in [
        ("AUTH app own", "WRONGPASS"),
        ("AUTH guest any", "WRONGPASS"),
        ("AUTH admin pw", "OK"),
        ("SENTINEL FAILOVER mymaster", "NOGOODSLAVE"),
        ("AUTH app pw", "OK"),
        ("SENTINEL FAILOVER mymaster", "NOPERM"),
    ] {
        let text = conn.say(request).text();
        assert!(text.starts_with(reply), "{request}: {text}");
    }
    assert_eq!(words(&ask(&mut conn, &ADDRESS)), host_and_port(&node));
    ask(&mut data, &["ACL", "DELUSER", "app"]);
    assert!(conn.call(&ADDRESS).is_err(), "a deleted user is disconnected");
}

// Promise: reference/sentinel.md#the-sentinel-port
#[test]
fn a_failover_at_a_follower_is_published_with_several_shards() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = start_cluster(&scratch, 2);
    let old = agreed_master(&cluster);
    let [mut conn, mut events] = [(); 2].map(|()| sentinel(cluster.node((old + 1) % 3)));
    let mut lists = |request, flags| column(&conn.say(request), "flags") == [flags; 2];
    assert!(eventually(TIMEOUT, || lists("SENTINEL SENTINELS mymaster", "sentinel")));
    assert!(eventually(TIMEOUT, || lists("SENTINEL REPLICAS mymaster", "slave")));
    for port in column(&conn.say("SENTINEL SENTINELS mymaster"), "port") {
        let id = at_port(port.parse().expect("a port")).say("SENTINEL MYID").text();
        assert!(id.len() == 40 && id != conn.say("SENTINEL MYID").text());
    }
    events.say("SUBSCRIBE +switch-master");
    assert_eq!(conn.say("SENTINEL FAILOVER mymaster").text(), "OK");
    let event = words(&events.receive().expect("an event"));
    let [old, new] = [old, agreed_master(&cluster)].map(|at| host_and_port(cluster.node(at)));
    assert_eq!(event, format!("message +switch-master mymaster {old} {new}"));
}

// Promise: reference/sentinel.md#node-failures
#[test]
#[ignore = "slow"]
fn an_isolated_node_reports_no_master_and_disconnects_its_clients() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = start_cluster(&scratch, 1);
    cluster.kill9(agreed_master(&cluster));
    let leader = agreed_master(&cluster);
    let (mut conn, mut data) = (sentinel(cluster.node(leader)), cluster.node(leader).connect());
    ask(&mut data, &["SET", "key", "value"]);
    let other =
        (0..3).find(|at| *at != leader && cluster.nodes[*at].is_some()).expect("two are up");
    let (mut waiting, mut events) =
        (cluster.node(leader).connect(), sentinel(cluster.node(leader)));
    events.say("PSUBSCRIBE *");
    process::pause(cluster.node(other).pid());
    assert!(eventually(TIMEOUT, || conn.say("INFO").text().contains("status=sdown")));
    waiting.send_raw(b"GET key\r\n").expect("sent");
    let replies = conn.call_all(&[
        ADDRESS.to_vec(),
        vec!["SENTINEL", "MASTERS"],
        vec!["SENTINEL", "CKQUORUM", "mymaster"],
    ]);
    let replies = replies.expect("the node answers for a second before it closes");
    assert!(replies[0].is_null());
    assert_eq!(column(&replies[1], "flags"), ["s_down,master,disconnected"]);
    assert!(replies[2].text().starts_with("NOQUORUM"));
    assert!(eventually(TIMEOUT, || data.is_closed()));
    assert_eq!(cluster.node(leader).connect().say("ROLE").items()[0].text(), "slave");
    // A library that sticks to the first responsive Sentinel must be forced to try the next.
    assert!(eventually(TIMEOUT, || conn.is_closed()));
    assert!(events.drain().is_ok());
    assert!(sentinel(cluster.node(leader)).call(&["PING"]).is_err());
    process::signal(cluster.node(other).pid(), "CONT");
    assert_eq!(waiting.drain().expect("closed"), b"");
    agreed_master(&cluster);
}

/// Connects as the library `name` and configures maintenance notifications.
fn connect_with_notifications(node: &Node, name: &str, wish: &str) -> Conn {
    let mut conn = Conn::open_with(node.address(), 3).expect("it listens");
    assert_eq!(conn.say(&format!("CLIENT MAINT_NOTIFICATIONS {wish}")).text(), "OK");
    if !name.is_empty() {
        assert_eq!(conn.say(&format!("CLIENT SETINFO LIB-NAME {name}")).text(), "OK");
    }
    conn
}

const INTERNAL: &str = "ON moving-endpoint-type internal-ip";
const NO_ENDPOINT: &str = "ON moving-endpoint-type none";

// Promise: reference/sentinel.md#maintenance-notifications
#[test]
#[ignore = "slow"]
fn a_node_that_stops_names_the_leader_and_serves_until_its_clients_have_moved() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = start_cluster(&scratch, 1);
    let leader = agreed_master(&cluster);
    let node = cluster.nodes[leader].take().expect("it is up");
    call_ok(node.address(), &["SET", "key", "value"]);
    assert!(node.connect().say("CLIENT MAINT_NOTIFICATIONS ON").text().contains("RESP3"));
    let [mut inside, mut idle, mut blocked] =
        [(); 3].map(|()| connect_with_notifications(&node, "redis-py(kombu_v5)", INTERNAL));
    let mut addressless = connect_with_notifications(&node, "redis-py", NO_ENDPOINT);
    let mut untold = [
        ("redis-py", "OFF"),
        // The node has no external address, and the client did not request a null endpoint.
        ("redis-py", "ON moving-endpoint-type external-ip"),
        ("node-redis", INTERNAL),
        ("node-redis", NO_ENDPOINT),
        ("go-redis(,go1.25)", INTERNAL),
        ("redis-py-lookalike", INTERNAL),
        ("", INTERNAL),
    ]
    .map(|(name, wish)| connect_with_notifications(&node, name, wish));
    blocked.send_raw(b"BLPOP nothing 0\r\n").expect("sent");
    assert!(eventually(TIMEOUT, || node.number("blocked_clients") == 1));
    process::terminate(node.pid());
    let notice = blocked.receive().expect("a notice");
    assert!(matches!(notice, Reply::List(b'>', _)) && words(&notice).starts_with("MOVING "));
    assert!(addressless.say("PING").items()[3].is_null());
    for (at, conn) in untold.iter_mut().enumerate() {
        assert_eq!(conn.say("PING").text(), "PONG", "client {at}");
    }
    assert_eq!(inside.say("INCR moved"), notice);
    assert_eq!(inside.receive().expect("the reply").int(), Some(1));
    assert!(Conn::open(node.address()).is_err(), "no client comes back here");
    assert_eq!(notice.items()[3].text(), cluster.node(cluster.leader()).address().to_string());
    assert_eq!(idle.drain().expect("closed"), b"", "an unread notice would hide the end");
    assert!(node.wait().1.success());
}

// Promise: reference/sentinel.md#maintenance-notifications
#[test]
#[ignore = "slow"]
fn a_host_with_a_subscriber_of_redis_py_gets_no_notice() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = start_cluster(&scratch, 1);
    let leader = agreed_master(&cluster);
    let node = cluster.nodes[leader].take().expect("it is up");
    let [mut subscriber, mut worker] =
        [(); 2].map(|()| connect_with_notifications(&node, "redis-py", INTERNAL));
    subscriber.say("SUBSCRIBE news");
    worker.send_raw(b"BLPOP nothing 0\r\n").expect("sent");
    assert!(eventually(TIMEOUT, || node.number("blocked_clients") == 1));
    assert!(node.stop().1.success());
    for mut conn in [subscriber, worker] {
        assert_eq!(conn.drain().expect("closed"), b"");
    }
}

/// A connection pool that mimics go-redis: on `+switch-master` it closes all connections, even busy
/// ones, and it resends any command whose connection broke.
struct Pool {
    /// The master, and the connections to it.
    state: Mutex<(SocketAddr, Vec<TcpStream>)>,
    acknowledged: AtomicI64,
    is_done: AtomicBool,
}

impl Pool {
    fn count_up(&self) {
        let mut conn: Option<Conn> = None;
        // Even after the stop request, keep retrying until the last INCR has a reply.
        while conn.is_none() || !self.is_done.load(Ordering::Relaxed) {
            conn = conn.or_else(|| self.dial());
            match conn.as_mut().map(|conn| conn.call(&["INCR", "counter"])) {
                Some(Ok(reply)) => {
                    assert!(reply.int().is_some(), "{reply:?}");
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                _ => conn = None,
            }
        }
    }

    fn dial(&self) -> Option<Conn> {
        let mut state = self.state.lock().expect("no panic");
        let conn = Conn::open(state.0).ok()?;
        state.1.push(conn.stream().try_clone().ok()?);
        Some(conn)
    }

    fn switch(&self, events: &mut Conn) {
        // As go-redis does, ignore a late announcement of the current master.
        let current = self.state.lock().expect("no panic").0.port();
        let mut port = current;
        while port == current {
            let event = words(&events.receive().expect("an event"));
            port = event.rsplit(' ').next().and_then(|port| port.parse().ok()).expect("a port");
        }
        let mut state = self.state.lock().expect("no panic");
        state.0.set_port(port);
        // The server may already have closed the connection.
        state.1.drain(..).for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
    }
}

// Promise: reference/sentinel.md#planned-failovers
#[test]
#[ignore = "slow"]
fn a_pool_that_closes_busy_connections_at_a_planned_switch_writes_nothing_twice() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = start_cluster(&scratch, 1);
    let master = cluster.node(agreed_master(&cluster)).address();
    let (acknowledged, is_done) = Default::default();
    let pool = Pool { state: Mutex::new((master, Vec::new())), acknowledged, is_done };
    let await_writes = || {
        let before = pool.acknowledged.load(Ordering::Relaxed);
        assert!(eventually(TIMEOUT, || pool.acknowledged.load(Ordering::Relaxed) > before + 50));
    };
    let switch_all = || {
        for way in
            ["SENTINEL FAILOVER mymaster", "FAILOVER", "SENTINEL FAILOVER mymaster", "SHUTDOWN"]
        {
            let old = agreed_master(&cluster);
            let mut events = sentinel(cluster.node((old + 1) % 3));
            events.say("SUBSCRIBE +switch-master");
            await_writes();
            let mut operator = match way.starts_with("SENTINEL") {
                true => sentinel(cluster.node((old + 2) % 3)),
                false => cluster.node(old).connect(),
            };
            operator.send_raw(format!("{way}\r\n").as_bytes()).expect("sent");
            pool.switch(&mut events);
        }
        await_writes();
    };
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| pool.count_up());
        }
        let switched = scope.spawn(switch_all).join();
        pool.is_done.store(true, Ordering::Relaxed);
        assert!(switched.is_ok());
    });
    let (master, _) = pool.state.into_inner().expect("no panic");
    assert_eq!(
        call_ok(master, &["GET", "counter"]).text(),
        pool.acknowledged.into_inner().to_string()
    );
}

// Promise: reference/sentinel.md#zones
#[test]
fn a_node_reports_its_zone_like_valkey() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("zone", "west").set("direct-port", "0").start();
    let mut conn = at_port(node.number("direct_port"));
    let zone = |of: &Reply, name| of.field(name).expect(name).text();
    assert_eq!(node.info("availability_zone"), "west");
    assert_eq!(zone(&conn.say("HELLO 3"), "availability_zone"), "west");
    assert_eq!(words(&conn.say("CONFIG GET availability-zone")), "availability-zone west");
    let (slots, shards) = (conn.say("CLUSTER SLOTS"), conn.say("CLUSTER SHARDS"));
    assert_eq!(zone(&slots.items()[0].items()[2].items()[3], "availability-zone"), "west");
    let nodes = shards.items()[0].field("nodes").expect("nodes");
    assert_eq!(column(nodes, "availability-zone"), ["west"]);
}
