//! Tests that need the inside of a running node. `tests/serve.rs` has those that do not.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::thread::{JoinHandle, sleep};

use cairn_cluster::background::expiry;
use cairn_config::{Invocation, parse_command_line};
use cairn_host::logging::LogControl;
use cairn_protocol::ids::ShardId;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);

fn start(dir: &Path, flags: &[&str]) -> (SocketAddr, Arc<Shared>, JoinHandle<Result<(), String>>) {
    let fixed = ["cairn", "--dir", dir.to_str().expect("UTF-8"), "--port", "0"];
    let args = fixed.iter().chain(flags).map(Into::into);
    let Ok(Invocation::Server(settings)) =
        parse_command_line(args, std::io::empty(), std::convert::identity)
    else {
        panic!("{flags:?} are refused");
    };
    let (node, signals) =
        Node::start(*settings, clock::now(), LogControl::none(), cairn_admin::load_redis_files)
            .expect("it starts");
    (node.addresses()[0], Arc::clone(&node.shared), std::thread::spawn(|| node.run(signals)))
}

struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(address: SocketAddr) -> Client {
        let stream = TcpStream::connect(address).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        Client(BufReader::new(stream))
    }

    /// Sends a request, and reads up to the line `last`.
    fn call(&mut self, request: &str, last: &str) {
        self.0.get_mut().write_all(format!("{request}\r\n").as_bytes()).expect("sent");
        self.read_until(last);
    }

    fn read_until(&mut self, last: &str) {
        let mut lines = self.0.by_ref().lines().map_while(Result::ok);
        assert!(lines.any(|line| line == last), "{last} did not arrive");
    }
}

// Promise: reference/guarantees.md#pubsub-and-notifications
#[test]
fn a_replica_that_is_put_back_has_the_current_settings_and_delivers_events() {
    let dir = tempfile::tempdir().expect("a directory");
    let (address, shared, running) = start(dir.path(), &["--memory", "256mb", "--shards", "2"]);
    let (shards, since) = (&shared.shards, Instant::now());
    let is_sharded = || {
        let table = shards.table();
        shards.is_sharded() && !table.is_moving && !table.map.shards_of(0).contains(&ShardId::FIRST)
    };
    while !is_sharded() {
        assert!(since.elapsed() < TIMEOUT, "the data is not sharded");
        sleep(Duration::from_millis(10));
    }
    let (mut writer, mut subscriber) = (Client::connect(address), Client::connect(address));
    subscriber.call("PSUBSCRIBE __keyevent@0__:*", ":1");
    let mut assert_notifies = |writer: &mut Client, command: &str, reply: &str| {
        for key in (0..20).map(|number| format!("{command}:{number}")) {
            writer.call(&format!("{command} {key} 1"), reply);
            subscriber.read_until(&key);
        }
    };
    writer.call("CONFIG SET notify-keyspace-events E$", "+OK");
    assert_notifies(&mut writer, "SET", "+OK");

    let routers = shards.with_data();
    assert_eq!(routers.len(), 2);
    routers.iter().for_each(|router| shards.withdraw(router.replica().shard()));
    writer.call("CONFIG SET notify-keyspace-events El maxmemory-policy volatile-ttl", "+OK");
    // Let the messages thread see that the replicas are withdrawn.
    sleep(Duration::from_millis(100));
    routers.iter().for_each(|router| shards.put_back(router.replica().shard()));

    for router in &routers {
        assert_eq!(router.replica().eviction().policy, shared.config.get().eviction().policy);
    }
    assert_notifies(&mut writer, "LPUSH", ":1");
    shared.stop.request(StopReason::Command);
    assert_eq!(running.join().expect("the node does not panic"), Ok(()));
}

/// Housekeeping can block on the engine if a slow write takes the lock just after it was seen
/// free. New connections must still be accepted.
#[test]
fn a_client_gets_in_while_the_periodic_work_waits_for_the_engine() {
    let dir = tempfile::tempdir().unwrap();
    let (address, shared, running) = start(dir.path(), &["--memory", "64mb"]);
    let ping = || {
        let (mut stream, mut reply) = (TcpStream::connect(address)?, [0; 7]);
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        stream.write_all(b"PING\r\n")?;
        stream.read_exact(&mut reply).map(|()| reply)
    };
    ping().unwrap();
    let reply = std::thread::scope(|scope| {
        // A waiting writer blocks all new readers.
        let _reading = shared.first_replica().read();
        scope.spawn(|| shared.first_replica().pool.requested_space());
        std::thread::sleep(5 * expiry::INTERVAL);
        ping()
    });
    shared.stop.request(StopReason::Command);
    assert_eq!(running.join().unwrap(), Ok(()));
    assert_eq!(&reply.unwrap(), b"+PONG\r\n");
}
