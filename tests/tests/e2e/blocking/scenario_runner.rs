//! Runs several clients in a scripted order against a node and redis-server. After each line, both
//! servers must have sent the same bytes to the same clients.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_tests::node::Node;
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A server under test.
pub trait Server {
    /// Returns its client address.
    fn address(&self) -> SocketAddr;
}

impl Server for Node {
    fn address(&self) -> SocketAddr {
        Node::address(self)
    }
}

/// Whether the client is blocked on a key.
pub fn is_blocked(address: SocketAddr, id: &str) -> bool {
    flags(&mut Conn::open(address).expect("it listens"), id).contains('b')
}

fn flags(conn: &mut Conn, id: &str) -> String {
    let list = conn.call(&["CLIENT", "LIST", "ID", id]).expect("answered").text();
    let flags = list.split(' ').find_map(|field| field.strip_prefix("flags="));
    flags.unwrap_or_default().to_owned()
}

/// One server's clients, keyed by their letters in the script.
struct Side {
    address: SocketAddr,
    control: Conn,
    clients: BTreeMap<char, (Conn, String)>,
    protocol: u8,
}

/// Replies by client.
type Answers = BTreeMap<char, Vec<Reply>>;

impl Side {
    fn start(address: SocketAddr, protocol: u8) -> Side {
        let mut control = Conn::open(address).expect("it listens");
        // A blocked client of the previous script could consume elements until the server notices
        // its disconnect.
        let mut clients = || control.call(&["INFO", "clients"]).expect("answered").text();
        assert!(eventually(TIMEOUT, || clients().contains("\nblocked_clients:0\r")));
        control.call(&["FLUSHALL"]).expect("answered");
        Side { address, control, clients: BTreeMap::new(), protocol }
    }

    fn client(&mut self, name: char) -> &mut (Conn, String) {
        let (address, protocol) = (self.address, self.protocol);
        self.clients.entry(name).or_insert_with(|| {
            let mut conn = match protocol {
                2 => Conn::open(address).expect("it listens"),
                other => Conn::open_with(address, other).expect("it listens"),
            };
            let id = conn.call(&["CLIENT", "ID"]).expect("answered").text();
            (conn, id)
        })
    }

    fn send(&mut self, name: char, commands: &[Vec<&str>]) {
        let (conn, _) = self.client(name);
        commands.iter().for_each(|command| conn.queue(command));
        conn.flush().expect("sent");
    }

    fn has_reply(&mut self, name: char) -> bool {
        let stream = self.clients[&name].0.stream();
        stream.set_nonblocking(true).expect("a socket");
        let seen = stream.peek(&mut [0]);
        stream.set_nonblocking(false).expect("a socket");
        !matches!(seen, Err(error) if error.kind() == ErrorKind::WouldBlock)
    }

    fn is_blocked(&mut self, name: char) -> bool {
        let id = self.clients[&name].1.clone();
        flags(&mut self.control, &id).contains('b')
    }

    fn receive(&mut self, name: char, count: usize, lines: &[String]) -> Vec<Reply> {
        let (conn, _) = self.client(name);
        let receive = |_| {
            let reply = conn.receive();
            reply.unwrap_or_else(|error| panic!("{name}: {error}, behind\n{}", lines.join("\n")))
        };
        (0..count).map(receive).collect()
    }
}

/// A script in progress on both servers.
pub struct Play {
    node: Side,
    redis: Side,
    waiting: BTreeSet<char>,
    /// The lines so far, for failure messages.
    lines: Vec<String>,
}

impl Play {
    /// Connects to both servers and flushes them.
    pub fn start([node, redis]: [SocketAddr; 2], protocol: u8) -> Play {
        let [node, redis] = [node, redis].map(|address| Side::start(address, protocol));
        Play { node, redis, waiting: BTreeSet::new(), lines: Vec::new() }
    }

    pub fn is_waiting(&self, client: char) -> bool {
        self.waiting.contains(&client)
    }

    /// Runs one line: a client sends commands, and all resulting replies are compared.
    pub fn step(&mut self, line: &str) {
        self.lines.push(line.to_owned());
        let (name, commands) = line.split_once(": ").expect("client: command");
        let is_answered = name.ends_with('!');
        let name = name.trim_end_matches('!').parse().expect("a letter");
        let commands: Vec<Vec<&str>> =
            commands.split(';').map(|command| command.split_whitespace().collect()).collect();
        let theirs = self.ask_redis(name, &commands, is_answered);
        self.node.send(name, &commands);
        let mut ours = Answers::new();
        for (client, replies) in &theirs {
            ours.insert(*client, self.node.receive(*client, replies.len(), &self.lines));
        }
        assert_eq!(ours, theirs, "behind\n{}", self.lines.join("\n"));
        for client in self.waiting.clone() {
            let waits = eventually(TIMEOUT, || self.node.is_blocked(client));
            assert!(waits, "{client} does not wait behind\n{}", self.lines.join("\n"));
            assert!(!self.node.has_reply(client), "{client}, behind\n{}", self.lines.join("\n"));
        }
    }

    /// Returns redis-server's replies by client. Redis serves all unblocked clients before it
    /// executes the next command.
    fn ask_redis(&mut self, name: char, commands: &[Vec<&str>], is_answered: bool) -> Answers {
        let redis = &mut self.redis;
        redis.send(name, commands);
        let mut answers = Answers::new();
        let waits = |redis: &mut Side| {
            let mut waits = false;
            let known = eventually(TIMEOUT, || {
                waits = redis.is_blocked(name);
                waits || redis.has_reply(name)
            });
            assert!(known, "redis-server does not answer");
            waits && !redis.has_reply(name)
        };
        match commands.len() == 1 && !is_answered && waits(redis) {
            true => drop(self.waiting.insert(name)),
            false => drop(answers.insert(name, redis.receive(name, commands.len(), &self.lines))),
        }
        for client in self.waiting.clone() {
            if !redis.is_blocked(client) {
                answers.insert(client, redis.receive(client, 1, &self.lines));
                self.waiting.remove(&client);
            }
        }
        answers
    }

    /// Compares the final content of the keys.
    pub fn end(mut self) {
        for command in ["DBSIZE", "LRANGE k1 0 -1", "LRANGE k2 0 -1", "LRANGE k3 0 -1"] {
            self.step(&format!("z: {command}"));
        }
    }
}
