//! Integration tests of a whole in-process node, over TCP.
#![forbid(unsafe_code)]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_admin::load_redis_files;
use cairn_config::{Invocation, Settings, parse_command_line};
use cairn_host::logging::LogControl;
use cairn_node::node::Node;
use cairn_protocol::command::{AnsweredBy, Spec, TABLE};
use cairn_server::shutdown_signal::{Stop, StopReason};

struct Running {
    address: SocketAddr,
    ready: String,
    stop: Arc<Stop>,
    thread: JoinHandle<Result<(), String>>,
}

fn settings(dir: &Path, flags: &[&str]) -> Settings {
    let dir = dir.display().to_string();
    let fixed = ["cairn", "--dir", &dir, "--port", "0", "--memory", "256mb"];
    let args = fixed.iter().chain(flags).map(Into::into);
    match parse_command_line(args, std::io::empty(), std::convert::identity) {
        Ok(Invocation::Server(settings)) => *settings,
        other => panic!("{flags:?} gives {other:?}"),
    }
}

fn start(dir: &Path, flags: &[&str]) -> Running {
    let (node, signals) =
        Node::start(settings(dir, flags), Instant::now(), LogControl::none(), load_redis_files)
            .unwrap_or_else(|error| panic!("{error}"));
    let (address, stop) = (node.addresses()[0], node.stop_handle());
    let ready = node.ready_line().to_owned();
    let thread = std::thread::spawn(move || node.run(signals));
    Running { address, ready, stop, thread }
}

impl Running {
    fn stop(self) {
        self.stop.request(StopReason::Command);
        assert_eq!(self.thread.join().expect("the node does not panic"), Ok(()));
    }

    fn connect(&self) -> Client {
        let stream = TcpStream::connect(self.address).expect("the node listens");
        stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
        Client { reader: BufReader::new(stream) }
    }
}

struct Client {
    reader: BufReader<TcpStream>,
}

impl Client {
    fn send(&mut self, bytes: &[u8]) {
        self.reader.get_mut().write_all(bytes).expect("the node reads");
    }

    /// Reads a reply: one line, or the contents of a bulk string.
    fn reply(&mut self) -> String {
        let mut line = String::new();
        self.reader.read_line(&mut line).expect("a reply");
        let line = line.trim_end_matches(['\r', '\n']).to_owned();
        match line.strip_prefix('$').map(str::parse::<usize>) {
            Some(Ok(len)) => {
                let mut bytes = vec![0; len + 2];
                self.reader.read_exact(&mut bytes).expect("the rest of a bulk string");
                String::from_utf8_lossy(&bytes[..len]).into_owned()
            }
            _ => line,
        }
    }

    fn ask(&mut self, request: &str) -> String {
        self.send(request.as_bytes());
        self.send(b"\r\n");
        self.reply()
    }

    fn is_closed(&mut self) -> bool {
        matches!(self.reader.read(&mut [0; 1]), Ok(0) | Err(_))
    }
}

fn scratch() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// Returns a directory on tmpfs if available, where the log uses a different code path than on
/// disk.
fn memory_scratch() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| scratch())
}

fn bulk(args: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
    out
}

#[test]
fn a_pipeline_is_answered_in_order_on_memory_and_on_files() {
    for dir in [memory_scratch(), scratch()] {
        let node = start(dir.path(), &[]);
        let mut client = node.connect();
        client.send(
            b"GET k\r\nSET k 1\r\nGET k\r\nPING\r\nINCR k\r\nECHO hi\r\nNOPE\r\nGET k\r\n\
              SELECT 1\r\nGET k\r\nSET k other\r\nCLIENT GETNAME\r\nSELECT 0\r\nGET k\r\nINCR\r\n",
        );
        let replies: Vec<String> = (0..15).map(|_| client.reply()).collect();
        assert_eq!(
            replies,
            [
                "$-1",
                "+OK",
                "1",
                "+PONG",
                ":2",
                "hi",
                "-ERR unknown command 'NOPE', with args beginning with: ",
                "2",
                "+OK",
                "$-1",
                "+OK",
                "$-1",
                "+OK",
                "2",
                "-ERR wrong number of arguments for 'incr' command",
            ]
        );
        node.stop();
    }
}

#[test]
fn many_connections_write_at_once_and_nothing_is_lost_over_a_restart() {
    for dir in [memory_scratch(), scratch()] {
        let node = start(dir.path(), &["--io-threads", "3"]);
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let mut client = node.connect();
                    for _ in 0..25 {
                        client.send(&b"INCR counter\r\n".repeat(20));
                        (0..20).for_each(|_| assert!(client.reply().starts_with(':')));
                    }
                });
            }
        });
        node.stop();
        let node = start(dir.path(), &[]);
        assert!(node.ready.contains("1 keys"), "{}", node.ready);
        assert!(node.ready.contains("0 log records replayed"), "{}", node.ready);
        assert_eq!(node.connect().ask("GET counter"), "4000");
        node.stop();
    }
}

#[test]
#[ignore = "slow"]
fn a_large_value_is_chunked_and_round_trips() {
    let dir = memory_scratch();
    let node = start(dir.path(), &[]);
    let mut client = node.connect();
    let value: Vec<u8> = (0..5_000_000u32).map(|i| (i % 251) as u8 + 1).collect();
    client.send(&bulk(&[b"SET", b"long", &value, b"EX", b"100"]));
    assert_eq!(client.reply(), "+OK");
    assert_eq!(client.ask("STRLEN long"), ":5000000");
    client.send(&bulk(&[b"APPEND", b"long", &value[..2_000_000]]));
    assert_eq!(client.reply(), ":7000000");
    client.send(b"GETRANGE long 4999999 5000001\r\n");
    let wanted = [value[4_999_999], value[0], value[1]];
    assert_eq!(client.reply(), String::from_utf8_lossy(&wanted));
    let huge = vec![b'x'; 300 << 20];
    client.send(&bulk(&[b"SET", b"huge", &huge]));
    assert!(client.reply().starts_with("-OOM"));
    assert_eq!(client.ask("DBSIZE"), ":1");
    node.stop();
}

#[test]
fn a_protocol_error_closes_the_connection_after_earlier_replies() {
    let dir = memory_scratch();
    let node = start(dir.path(), &[]);
    let mut client = node.connect();
    client.send(b"SET k v\r\n*1\r\n$x\r\n");
    assert_eq!(client.reply(), "+OK");
    assert_eq!(client.reply(), "-ERR Protocol error: invalid bulk length");
    assert!(client.is_closed());
    assert_eq!(node.connect().ask("GET k"), "v");
    node.stop();
}

#[test]
fn a_password_is_required_and_unauthenticated_requests_are_limited() {
    let dir = memory_scratch();
    let node = start(dir.path(), &["--requirepass", "secret"]);
    let mut client = node.connect();
    assert_eq!(client.ask("GET k"), "-NOAUTH Authentication required.");
    assert!(client.ask("AUTH wrong").starts_with("-WRONGPASS"));
    // AUTH applies to the commands that follow it in the same packet.
    let long = vec![b'x'; 20_000];
    client.send(&[&b"AUTH secret\r\n"[..], &bulk(&[b"SET", b"k", &long])].concat());
    assert_eq!(client.reply(), "+OK");
    assert_eq!(client.reply(), "+OK");
    let mut stranger = node.connect();
    stranger.send(&bulk(&[b"SET", b"k", &long]));
    assert_eq!(stranger.reply(), "-ERR Protocol error: unauthenticated bulk length");
    assert!(stranger.is_closed());
    node.stop();
}

#[test]
fn every_command_of_the_server_has_a_handler() {
    let dir = memory_scratch();
    let node = start(dir.path(), &[]);
    let is_servers = |spec: &&Spec| spec.answered_by == AnsweredBy::Server;
    for spec in TABLE.iter().filter(is_servers).filter(|spec| !spec.has_subcommands) {
        if spec.name == "sync" {
            // The reply is not a bulk string: the connection closes after the file.
            let (mut client, mut reply) = (node.connect(), Vec::new());
            client.send(b"SYNC\r\n");
            client.reader.read_to_end(&mut reply).expect("a file");
            assert!(
                reply.windows(7).any(|bytes| bytes == b"\r\nREDIS"),
                "{}",
                reply.escape_ascii()
            );
            continue;
        }
        // Give variadic commands an extra argument, so that SHUTDOWN fails instead of stopping the
        // node.
        let more = usize::from(spec.arity < 0);
        let words = spec.name.split('|').chain(std::iter::repeat("x"));
        let words: Vec<&str> = words.take(usize::from(spec.arity.unsigned_abs()) + more).collect();
        let reply = node.connect().ask(&words.join(" "));
        assert!(!reply.contains("not answered by the server"), "{}: {reply}", spec.name);
    }
    let mut client = node.connect();
    assert_eq!(client.ask("OBJECT HELP"), "*15");
    assert!(client.reply().starts_with("+OBJECT <subcommand>"));
    node.stop();
}

#[test]
fn clients_are_listed_killed_and_counted() {
    let dir = memory_scratch();
    let node = start(dir.path(), &["--maxclients", "2"]);
    let (mut one, mut two) = (node.connect(), node.connect());
    assert_eq!(two.ask("CLIENT SETNAME idle"), "+OK");
    let list = one.ask("CLIENT LIST");
    assert!(list.contains(" name=idle "), "{list}");
    let mut third = node.connect();
    assert_eq!(third.reply(), "-ERR max number of clients reached");
    assert!(third.is_closed());
    assert_eq!(one.ask("CLIENT KILL TYPE normal"), ":1");
    assert!(two.is_closed());
    assert_eq!(one.ask("CONFIG SET maxclients 5"), "+OK");
    assert_eq!(one.ask("CLIENT REPLY SKIP\r\nSET a 1\r\nPING"), "+PONG");
    assert_eq!(one.ask("CLIENT REPLY OFF\r\nSET a 2\r\nGET a\r\nCLIENT REPLY ON"), "+OK");
    assert_eq!(one.ask("GET a"), "2");
    assert_eq!(one.ask("CLIENT KILL SKIPME no"), ":1");
    assert!(one.is_closed());
    node.stop();
}

#[test]
#[ignore = "slow"]
fn a_client_that_reads_nothing_is_bounded_then_closed() {
    let dir = memory_scratch();
    let node = start(dir.path(), &["--output-stall-timeout", "1", "--io-threads", "1"]);
    let mut greedy = node.connect();
    let value = vec![b'v'; 1 << 20];
    greedy.send(&bulk(&[b"SET", b"k", &value]));
    assert_eq!(greedy.reply(), "+OK");
    // Far more reply data than the kernel's buffers can hold.
    greedy.send(&b"GET k\r\n".repeat(200));
    let start = Instant::now();
    let mut other = node.connect();
    while other.ask("CLIENT LIST").lines().count() > 1 {
        assert!(start.elapsed() < Duration::from_secs(15), "it is still there");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(other.ask("INFO stats").contains("client_output_buffer_limit_disconnections:1"));
    node.stop();
}

#[test]
fn a_second_node_on_the_directory_is_refused_with_the_pid() {
    let dir = memory_scratch();
    let node = start(dir.path(), &[]);
    let second = Node::start(
        settings(dir.path(), &[]),
        Instant::now(),
        LogControl::none(),
        load_redis_files,
    );
    let refusal = second.err().expect("the directory is in use").to_string();
    assert!(refusal.contains(&format!("pid {}", std::process::id())), "{refusal}");
    node.stop();
}

#[test]
fn keys_sees_earlier_writes_and_replies_in_order() {
    let dir = memory_scratch();
    let node = start(dir.path(), &[]);
    let mut client = node.connect();
    client.send(b"SET a 1\r\nKEYS *\r\nDEL a\r\nKEYS *\r\nPING\r\n");
    let replies: Vec<String> = (0..6).map(|_| client.reply()).collect();
    assert_eq!(replies, ["+OK", "*1", "a", ":1", "*0", "+PONG"]);
    node.stop();
}

#[test]
fn the_slow_log_records_pipelined_commands_individually() {
    let dir = memory_scratch();
    let node = start(dir.path(), &["--slowlog-log-slower-than", "0"]);
    let mut client = node.connect();
    client.send(b"SET a 1\r\nGET a\r\nSET b 2\r\nSLOWLOG LEN\r\n");
    (0..3).for_each(|_| drop(client.reply()));
    assert_eq!(client.reply(), ":3");
    let info = client.ask("INFO commandstats");
    assert!(info.contains("cmdstat_set:calls=2,"), "{info}");
    node.stop();
}

#[test]
#[ignore = "slow"]
fn expired_keys_are_reclaimed_unless_told_not_to() {
    let dir = memory_scratch();
    let node = start(dir.path(), &[]);
    let mut client = node.connect();
    assert_eq!(client.ask("DEBUG SET-ACTIVE-EXPIRE 0"), "+OK");
    assert_eq!(client.ask("SET k v PX 1"), "+OK");
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(client.ask("GET k"), "$-1");
    assert!(client.ask("INFO stats").contains("expired_keys:0"));
    assert_eq!(client.ask("DEBUG SET-ACTIVE-EXPIRE 1"), "+OK");
    std::thread::sleep(Duration::from_millis(500));
    assert!(client.ask("INFO stats").contains("expired_keys:1"));
    node.stop();
}

// Promise: reference/failure-modes.md#at-startup
#[test]
#[ignore = "slow"]
fn a_log_without_its_pool_and_a_pool_without_its_log_are_refused() {
    let dir = scratch();
    let node = start(dir.path(), &["--epoch-ms", "5"]);
    let mut client = node.connect();
    for i in 0..20 {
        assert_eq!(client.ask(&format!("SET k{i} v")), "+OK");
        std::thread::sleep(Duration::from_millis(5));
    }
    node.stop();
    let start_again = || {
        let node = Node::start(
            settings(dir.path(), &[]),
            Instant::now(),
            LogControl::none(),
            load_redis_files,
        );
        node.err().map(|error| error.to_string())
    };
    let log = dir.path().join("log");
    std::fs::rename(&log, dir.path().join("elsewhere")).expect("the log is there");
    let refusal = start_again().expect("the log is gone");
    assert!(refusal.contains("the log was removed"), "{refusal}");
    std::fs::remove_dir_all(&log).expect("a new log was begun");
    std::fs::rename(dir.path().join("elsewhere"), &log).expect("the log comes back");
    std::fs::remove_file(dir.path().join("shard-0.pool")).expect("the pool is there");
    let refusal = start_again().expect("the pool is gone");
    assert!(refusal.contains("the pool is missing"), "{refusal}");
}

// Promise: reference/guarantees.md#reads
#[test]
fn long_reads_see_exactly_the_writes_before_them_on_their_connection() {
    // More keys than a reader may fetch while holding the lock.
    const KEYS: usize = 1500;
    let dir = memory_scratch();
    let node = start(dir.path(), &[]);
    let mut client = node.connect();
    let names: Vec<String> = (0..KEYS).map(|n| format!("k{n}")).collect();
    let read = bulk(
        &[&[&b"MGET"[..]], &names.iter().map(String::as_bytes).collect::<Vec<_>>()[..]].concat(),
    );
    let silenced = [&b"CLIENT REPLY SKIP\r\n"[..], &read].concat();
    let pipeline = [
        &read[..],
        b"SET k0 first\r\n",
        &read,
        b"GET k0\r\n",
        b"SET k0 second\r\n",
        &silenced,
        &read,
        b"SET k0 third\r\nPING\r\n",
    ]
    .concat();
    client.send(&pipeline);
    let array = |client: &mut Client| {
        assert_eq!(client.reply(), format!("*{KEYS}"));
        let values: Vec<String> = (0..KEYS).map(|_| client.reply()).collect();
        assert!(values[1..].iter().all(|value| value == "$-1"));
        values[0].clone()
    };
    assert_eq!(array(&mut client), "$-1");
    assert_eq!(client.reply(), "+OK");
    assert_eq!(array(&mut client), "first");
    assert_eq!([client.reply(), client.reply()], ["first", "+OK"]);
    assert_eq!(array(&mut client), "second");
    assert_eq!([client.reply(), client.reply()], ["+OK", "+PONG"]);
    assert_eq!(client.ask("GET k0"), "third");
    node.stop();
}

#[test]
fn encoding_limits_persist_and_are_shared_by_aliases() {
    let dir = memory_scratch();
    let node = start(dir.path(), &[]);
    let mut client = node.connect();
    let get = |client: &mut Client, name: &str| {
        assert_eq!(client.ask(&format!("CONFIG GET {name}")), "*2");
        [client.reply(), client.reply()][1].clone()
    };
    assert_eq!(get(&mut client, "hash-max-ziplist-entries"), "512");
    assert_eq!(get(&mut client, "list-max-listpack-size"), "-2");
    let two = "CONFIG SET hash-max-listpack-entries 1 list-max-listpack-size -6";
    assert_eq!(client.ask(two), "+OK");
    assert_eq!(get(&mut client, "hash-max-ziplist-entries"), "1");
    for (name, value, reason) in [
        ("maxclients", "x", "argument couldn't be parsed into an integer"),
        ("hash-max-listpack-entries", "-1", "between 0 and 9223372036854775807 inclusive"),
        ("hash-max-listpack-value", "x", "argument must be a memory value"),
        ("list-max-listpack-size", "3000000000", "between -2147483648 and 2147483647 inclusive"),
    ] {
        let reply = client.ask(&format!("CONFIG SET set-max-intset-entries 7 {name} {value}"));
        let cause = format!("-ERR CONFIG SET failed (possibly related to argument '{name}') - ");
        assert!(reply.starts_with(&cause) && reply.ends_with(reason), "{reply}");
    }
    assert_eq!(get(&mut client, "set-max-intset-entries"), "512", "all or nothing");
    client.send(b"MULTI\r\nCONFIG SET hash-max-ziplist-value 3\r\nHSET h f 1234\r\nEXEC\r\n");
    let replies: Vec<String> = (0..6).map(|_| client.reply()).collect();
    assert_eq!(replies, ["+OK", "+QUEUED", "+QUEUED", "*2", "+OK", ":1"]);
    assert_eq!(client.ask("HSET g f 1234"), ":1");
    node.stop();
    let node = start(dir.path(), &[]);
    let mut client = node.connect();
    assert_eq!(get(&mut client, "list-max-ziplist-size"), "-6");
    assert_eq!(get(&mut client, "hash-max-listpack-value"), "3");
    assert_eq!(client.ask("OBJECT ENCODING g"), "hashtable");
    assert_eq!(client.ask("HSET new a 1 b 2"), ":2");
    assert_eq!(client.ask("OBJECT ENCODING new"), "hashtable");
    node.stop();
}

/// Guards against cross-protocol attacks, in which a web page makes a browser send Redis commands
/// in an HTTP body.
#[test]
fn nothing_after_an_http_line_is_executed() {
    let dir = memory_scratch();
    let node = start(dir.path(), &[]);
    for request in [
        &b"POST / HTTP/1.1\r\nHost: node\r\n\r\nSET evil 1\r\n"[..],
        b"GET / HTTP/1.1\r\nhost: node\r\nX: y\r\n\r\nSET evil 1\r\n",
        b"PUT / HTTP/1.1\r\nHost: node\r\n\r\n*3\r\n$3\r\nSET\r\n$4\r\nevil\r\n$1\r\n1\r\n",
        b"SET before 1\r\nGET before\r\npost\r\nSET evil 1\r\n",
        b"MULTI\r\nSET evil 1\r\nHost:\r\nEXEC\r\n",
        b"*1\r\n$4\r\nPOST\r\nSET evil 1\r\n",
    ] {
        let mut client = node.connect();
        client.send(request);
        assert!(client.is_closed(), "{}", request.escape_ascii());
    }
    // Replies are discarded, but commands before the HTTP line are executed.
    assert_eq!(node.connect().ask("EXISTS evil before"), ":1");
    assert_eq!(node.connect().ask("ECHO POST"), "POST");
    node.stop();
}

#[test]
fn no_touch_reads_do_not_update_access_metadata() {
    let dir = memory_scratch();
    let node = start(dir.path(), &["--maxmemory-policy", "allkeys-lfu"]);
    let mut client = node.connect();
    assert_eq!(client.ask("SET k v"), "+OK");
    let uses = client.ask("OBJECT FREQ k");
    assert_eq!(client.ask("CLIENT NO-TOUCH on"), "+OK");
    // On its own, after a write, and in a transaction.
    client.send(b"GET k\r\nSET other 1\r\nGET k\r\nMULTI\r\nGET k\r\nEXEC\r\n");
    let replies: Vec<String> = (0..7).map(|_| client.reply()).collect();
    assert_eq!(replies, ["v", "+OK", "v", "+OK", "+QUEUED", "*1", "v"]);
    assert_eq!(client.ask("OBJECT FREQ k"), uses);
    // Soon after startup the metadata moves to a new table, which can hide one concurrent access.
    let mut counters = (0..3).map(|_| {
        assert_eq!(client.ask("TOUCH k"), ":1");
        client.ask("OBJECT FREQ k")
    });
    let touched = counters.find(|counter| *counter != uses).expect("TOUCH counts despite NO-TOUCH");
    assert_eq!(client.ask("CLIENT NO-TOUCH off"), "+OK");
    // The LFU counter increments probabilistically.
    let is_used = |_| client.ask("GET k") == "v" && client.ask("OBJECT FREQ k") != touched;
    assert!((0..1000).any(is_used), "a thousand reads were none");
    node.stop();
}

/// Redis test suites set the memory limit just above current usage, and remove it by setting 0.
#[test]
fn a_standalone_node_accepts_any_memory_limit() {
    let dir = memory_scratch();
    let node = start(dir.path(), &[]);
    let mut client = node.connect();
    let limit = |client: &mut Client| {
        client.send(b"CONFIG GET maxmemory\r\n");
        [client.reply(), client.reply(), client.reply()][2].clone()
    };
    let given = limit(&mut client);
    assert_eq!(client.ask("SET k v"), "+OK");
    assert_eq!(client.ask("CONFIG SET maxmemory 1"), "+OK");
    assert_eq!(limit(&mut client), "1");
    assert!(client.ask("SET other v").starts_with("-OOM"));
    assert_eq!((client.ask("GET k"), client.ask("DEL k")), ("v".into(), ":1".into()));
    assert_eq!(client.ask("CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru"), "+OK");
    let value = "x".repeat(1000);
    let sets: String = (0..2000).map(|n| format!("SET key{n} {value}\r\n")).collect();
    let fill = |client: &mut Client| {
        client.send(sets.as_bytes());
        (0..2000).for_each(|_| assert_eq!(client.reply(), "+OK"));
    };
    fill(&mut client);
    let kept: u64 = client.ask("DBSIZE")[1..].parse().expect("a number");
    assert!((100..1200).contains(&kept), "{kept} keys of 1000 bytes in a megabyte");
    assert_eq!(client.ask("CONFIG SET maxmemory 0"), "+OK");
    assert_eq!(limit(&mut client), given);
    fill(&mut client);
    assert_eq!(client.ask("DBSIZE"), ":2000");
    node.stop();
}
