//! Configuring a node like Redis: with a redis.conf, Redis's flags, and Redis's program names.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use cairn_needs::needs;
use cairn_tests::node::{Node, NodeOptions, binary};
use cairn_tests::ports;
use cairn_tests::redis_process::Peer;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

use crate::shards::call_text;

fn write(scratch: &Scratch, name: &str, text: &str) -> String {
    let path = scratch.path().join(name);
    fs::write(&path, text).expect("written");
    path.display().to_string()
}

fn with_conf(scratch: &Scratch, text: &str) -> NodeOptions {
    NodeOptions::new(scratch.path()).set("config", &write(scratch, "redis.conf", text))
}

fn parameter(node: &Node, name: &str) -> String {
    let mut conn = node.connect();
    assert_eq!(call_text(&mut conn, "AUTH secret"), "OK");
    conn.call(&["CONFIG", "GET", name]).expect("answered").items()[1].text()
}

#[test]
fn debians_file_starts_a_node_and_flags_override_it() {
    let scratch = Scratch::new(Medium::Memory);
    write(&scratch, "other.rdb", "");
    write(&scratch, "1.more", "timeout 7\nsave 60 1\nsave 1 9\nmaxmemory 1gb\ndatabases 64");
    write(
        &scratch,
        "2.more",
        "TIMEOUT 80\r\nrequirepass \"s\\x65cret\"\nuser app on '>a b' ~* +get",
    );
    let more = format!(
        "client-output-buffer-limit normal 9m 0 0\ninclude {}/*.more",
        scratch.path().display()
    );
    let options = with_conf(&scratch, &[include_str!("redis_conf/debian.conf"), &more].concat());
    let node = options
        .without("memory")
        .set("maxmemory", "64mb")
        .env("CAIRN_PROTECTED_MODE", "no")
        .start();
    for (name, wanted) in [
        ("maxmemory", "67108864"),
        ("timeout", "80"),
        ("appendfsync", "everysec"),
        ("protected-mode", "yes"),
    ] {
        assert_eq!(parameter(&node, name), wanted, "{name}");
    }
    assert!(parameter(&node, "client-output-buffer-limit").starts_with("normal 9000000 "));
    assert_eq!(node.connect().call(&["AUTH", "app", "a b"]).expect("answered").text(), "OK");
    assert_eq!(parameter(&node, "save"), "60 1 1 9");
    assert!(node.eventually_logs("other.rdb is not loaded"));
    let log = node.log();
    for name in ["daemonize", "logfile", "hz"] {
        assert_eq!(
            log.split([' ', ',', '\n']).filter(|word| *word == name).count(),
            1,
            "{name}: {log}"
        );
    }
}

#[needs(redis)]
#[test]
fn every_redis_parameter_is_accepted_in_the_file() {
    let (oracle, scratch) = (Peer::oracle(), Scratch::new(Medium::Memory));
    let all = Conn::open(oracle.address()).and_then(|mut conn| conn.call(&["CONFIG", "GET", "*"]));
    let all = all.expect("answered");
    let lines =
        all.items().chunks(2).map(|pair| format!("{} '{}'\n", pair[0].text(), pair[1].text()));
    let text = lines.collect::<String>() + "bind 127.0.0.1\nrequirepass secret";
    assert_eq!(parameter(&with_conf(&scratch, &text).start(), "io-threads"), "1");
}

#[test]
fn a_refusal_names_the_line_and_no_password() {
    let scratch = Scratch::new(Medium::Memory);
    for (line, advice) in [
        ("replicaof 127.0.0.1 1", "--join"),
        ("cluster-enabled yes", "--direct-port"),
        ("rename-command CONFIG sesame", "forbid the command"),
        ("loadmodule /json/redisbloom.so", "leave other modules out"),
        ("requirepas sesame", "no such directive"),
        ("requirepass open sesame", "one value"),
        ("requirepass", "one value"),
        ("appendonly yes requirepass sesame", "stray words"),
        ("appendonly 'yes --requirepass sesame'", "stray words"),
        ("save 60 1 redis.conf", "stray words"),
        ("user 'default on >sesame'", "cannot contain spaces"),
        ("requirepass \"sesame", "quote"),
        ("port 0", "nothing is left to listen on"),
        ("user a on\naclfile users", "move the users"),
        (&format!("include {}/redis.conf", scratch.path().display()), "include each other"),
    ] {
        let options =
            with_conf(&scratch, &format!("port {}\n{line}", ports::claim(1))).without("port");
        let text = options.try_start().expect_err(line).text;
        assert!(text.contains("redis.conf:2: ") && text.contains(advice), "{line}: {text}");
        assert!(!text.contains("sesame"), "{text}");
    }
}

#[test]
fn the_program_answers_to_the_names_of_redis() {
    let (scratch, port) = (Scratch::new(Medium::Memory), ports::claim(1).to_string());
    let [server, cli] = ["redis-server", "valkey-cli"].map(|name| scratch.path().join(name));
    [&server, &cli].iter().for_each(|link| symlink(binary(), link).expect("a link"));
    write(&scratch, "users", "user default on >secret ~* +@all");
    let conf = write(&scratch, "options", &format!("port {port}\naclfile users\ntimeout 9"));
    let line = format!(
        "exec \"$0\" {conf} --save 60 1 --save '--timeout 70' --bind 127.0.0.1 -::1 \"$@\""
    );
    let options = NodeOptions::new(scratch.path()).without("port").program(&server);
    let node = options.within(&["sh", "-c", &line]).start();
    assert_eq!(parameter(&node, "timeout"), "70");
    for (args, code, printed) in [
        ("-a secret --no-auth-warning ping", 0, "PONG\n"),
        ("-h 127.0.0.1 -a secret -n 1 --raw incrby n -2", 0, "-2\n"),
        ("ping", 0, "NOAUTH Authentication required.\n"),
        ("-e ping", 1, ""),
        ("-a secret -n 1 --scan --pattern n*", 0, "n\n"),
        ("--bigkeys", 2, ""),
    ] {
        let ran =
            Command::new(&cli).args(["-p", &port]).args(args.split(' ')).output().expect("it runs");
        assert_eq!(
            (ran.status.code(), &*String::from_utf8_lossy(&ran.stdout)),
            (Some(code), printed),
            "{args}"
        );
    }
    let health = Command::new(binary()).args(["health", "--config", &conf]).status();
    assert!(health.expect("it runs").success());
}

#[test]
fn an_empty_aclfile_does_not_disable_authentication() {
    let scratch = Scratch::new(Medium::Memory);
    let file = write(&scratch, "users", "user default on >secret ~* +@all");
    let node = NodeOptions::new(scratch.path()).set("aclfile", &file).start();
    let mut conn = node.connect();
    assert_eq!(call_text(&mut conn, "AUTH secret"), "OK");
    write(&scratch, "users", "# nobody\n");
    assert!(call_text(&mut conn, "ACL LOAD").contains("has no users"));
    assert!(call_text(&mut node.connect(), "PING").starts_with("NOAUTH"));
    let (options, _) = node.stop();
    assert!(options.try_start().expect_err("it would be open").text.contains("has no users"));
    let node = options.clone().set("requirepass", "other").start();
    assert!(call_text(&mut node.connect(), "PING").starts_with("NOAUTH"));
    node.stop();
    write(&scratch, "users", "user app on >secret ~* +@all");
    let node = options.start();
    assert!(call_text(&mut node.connect(), "PING").starts_with("NOAUTH"));
    let new = options.in_dir(&scratch.path().join("new")).start();
    assert!(new.eventually_logs("'default' is not among the users"));
}
