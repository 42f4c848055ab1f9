//! A node starts from common Redis configurations, and CONFIG REWRITE persists changes.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_tests::node::{Node, NodeOptions, binary, standalone_node};
use cairn_tests::scratch::{Medium, Scratch};

use crate::shards::{call_text, check};

fn with_file(scratch: &Scratch, name: &str, content: &[u8]) -> (NodeOptions, PathBuf) {
    let path = scratch.path().join(name);
    fs::write(&path, content).expect("written");
    (NodeOptions::new(scratch.path()).set("config", &path.display().to_string()), path)
}

fn parameter(node: &Node, password: &str, name: &str) -> String {
    let mut conn = node.connect();
    conn.call(&["AUTH", password]).expect("answered");
    conn.call(&["CONFIG", "GET", name]).expect("answered").items()[1].text()
}

fn link(scratch: &Scratch, name: &str) -> PathBuf {
    let path = scratch.path().join(name);
    symlink(binary(), &path).expect("a link");
    path
}

fn output(program: &Path, args: &[&str], input: &str) -> String {
    let mut command = Command::new(program);
    let mut child =
        command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("written");
    let ended = child.wait_with_output().expect("it ends");
    assert!(ended.status.success(), "{args:?}");
    String::from_utf8_lossy(&ended.stdout).into_owned()
}

#[test]
fn the_parameters_of_redis_8_and_of_old_files_start_a_node() {
    let scratch = Scratch::new(Medium::Memory);
    let more = b"# J\xfcrgen's caf\xe9\nproto-max-bulk-len 2gb\nmaxmemory 2mb\nmaxmemory-policy volatile-lrm\n\
        list-max-ziplist-entries 512\nlist-max-ziplist-value 64\nlua-replicate-commands yes\ngopher-enabled no\n\
        replica-announce-ip 127.0.0.1\nsearch-timeout 500\nslowlog-max-len 1000000\nwatchdog-period 0\n\
        bind 127.0.0.1\nrequirepass pw\nsyslog-ident caf\xe9\r\nuser j on >caf\xe9 ~* +get\n";
    let content = [include_bytes!("redis_conf/parameters-8.8.conf"), &more[..]].concat();
    let node = with_file(&scratch, "redis.conf", &content).0.without("memory").start();
    for (name, wanted) in [
        ("proto-max-bulk-len", "536870912"),
        ("maxmemory", "16777216"),
        ("slowlog-max-len", "100000"),
        ("maxmemory-policy", "volatile-lrm"),
    ] {
        assert_eq!(parameter(&node, "pw", name), wanted, "{name}");
    }
    check(
        &mut node.connect(),
        &[("AUTH pw", "OK"), ("DEBUG SLEEP 0", "ERR DEBUG command not allowed*")],
    );
    let login = node.connect().call(&[&b"AUTH"[..], b"j", b"caf\xe9"]).expect("answered");
    assert_eq!(login.text(), "OK");
}

#[test]
fn rules_may_name_commands_that_only_redis_has() {
    let scratch = Scratch::new(Medium::Memory);
    let file = scratch.path().join("users");
    let users = b"# caf\xe9\nuser exporter on >pw ~* -@all +@connection +arcount +get +sentinel|masters +@bloom \
        -@timeseries +ts.get +cluster|migration +json.get\n";
    fs::write(&file, users).expect("written");
    let node = NodeOptions::new(scratch.path()).set("aclfile", &file.display().to_string()).start();
    let rows = [
        ("ACL SETUSER other +bf.add -@array +@search", "OK"),
        ("ACL SETUSER other -flushal", "ERR Error in ACL SETUSER modifier*"),
        ("ACL SETUSER other -@dangerus", "ERR Error in ACL SETUSER modifier*"),
        ("SET k v", "OK"),
        ("AUTH exporter pw", "OK"),
        ("GET k", "v"),
        ("SET k w", "NOPERM*"),
    ];
    check(&mut node.connect(), &rows);
}

#[test]
fn a_command_that_is_renamed_to_nothing_is_forbidden_to_all() {
    let scratch = Scratch::new(Medium::Memory);
    let conf = b"rename-command FLUSHALL \"\"\nrename-command config ''\n";
    let node = with_file(&scratch, "redis.conf", conf).0.start();
    let mut conn = node.connect();
    check(&mut conn, &[("SET k v", "OK"), ("ACL SETUSER ada on >pw ~* &* +@all", "OK")]);
    for login in ["PING", "AUTH ada pw"] {
        call_text(&mut conn, login);
        let rows = [
            ("FLUSHALL", "NOPERM*"),
            ("CONFIG GET port", "NOPERM*"),
            ("EVAL return(redis.call('flushall')) 0", "ERR ACL failure*"),
            ("GET k", "v"),
        ];
        check(&mut conn, &rows);
    }
}

#[test]
fn a_node_may_have_only_a_unix_socket_and_read_its_file_from_standard_input() {
    let scratch = Scratch::new(Medium::Memory);
    let socket = scratch.path().join("redis.sock").display().to_string();
    let (options, conf) =
        with_file(&scratch, "in", format!("port 0\nunixsocket {socket}\n").as_bytes());
    let conf = conf.display().to_string();
    let line = format!("exec \"$0\" - \"$@\" <{conf}");
    let options =
        options.without("port").without("config").program(&link(&scratch, "redis-server"));
    let options = options.within(&["sh", "-c", &line]).reached_at(([127, 0, 0, 1], 0).into());
    let node = options.start();
    assert!(node.ready_line().contains("ready on its Unix socket"), "{}", node.ready_line());
    let cli = link(&scratch, "redis-cli");
    assert_eq!(output(&cli, &["-s", &socket, "-x", "set", "k"], "a b"), "OK\n");
    assert_eq!(output(&cli, &["-s", &socket], "append k ' c'\n\nget k\n"), "5\na b c\n");
    output(binary(), &["health", "--ready", "--config", &conf], "");
}

#[test]
fn config_rewrite_keeps_what_was_set_and_all_other_lines() {
    let scratch = Scratch::new(Medium::Memory);
    let included = scratch.path().join("more");
    fs::write(&included, "maxclients 50").expect("written");
    let conf = format!(
        "maxclients 40\ninclude {}\nTIMEOUT 100\nlua-time-limit 9\nuser app on >a +get",
        included.display()
    );
    let (options, path) =
        with_file(&scratch, "redis.conf", &[b"# caf\xe9\n", conf.as_bytes()].concat());
    let node = options.without("memory").env("CAIRN_MEMORY", "32mb").start();
    let mut conn = node.connect();
    let set = [
        ("timeout", "200"),
        ("maxclients", "60"),
        ("maxmemory", "67108864"),
        ("busy-reply-threshold", "77"),
        ("client-output-buffer-limit", "normal 1000000 2000000 3 slave 4 5 6 pubsub 7 8 9"),
        ("hz", "50"),
        ("requirepass", "a \"b\" \\ é"),
    ];
    for (name, value) in set {
        assert_eq!(conn.call(&["CONFIG", "SET", name, value]).expect("answered").text(), "OK");
    }
    check(&mut conn, &[("ACL SETUSER new on >n (~a:* +get)", "OK"), ("CONFIG REWRITE", "OK")]);
    let once = fs::read(&path).expect("it is there");
    let start = format!("include {}\ntimeout 200\n", included.display());
    assert!(
        once.starts_with(&[b"# caf\xe9\n", start.as_bytes()].concat()),
        "{}",
        once.escape_ascii()
    );
    check(&mut conn, &[("CONFIG REWRITE", "OK")]);
    assert_eq!(fs::read(&path).expect("it is there"), once);
    let node = node.kill9().start();
    for (name, value) in set {
        assert_eq!(parameter(&node, set[6].1, name), value, "{name}");
    }
    check(&mut node.connect(), &[("AUTH app a", "OK"), ("AUTH new n", "OK"), ("GET b", "NOPERM*")]);
}

#[test]
fn config_rewrite_writes_toml_and_needs_a_file() {
    let scratch = Scratch::new(Medium::Memory);
    let (options, path) = with_file(&scratch, "cairn.toml", b"# ours\ntimeout=100\n");
    let node = options.start();
    let rows = [("CONFIG SET timeout 200 hz 50 requirepass a\"b", "OK"), ("CONFIG REWRITE", "OK")];
    check(&mut node.connect(), &rows);
    assert!(
        fs::read_to_string(path).expect("it is there").starts_with("# ours\ntimeout = \"200\"\n")
    );
    assert_eq!(parameter(&node.kill9().start(), "a\"b", "timeout"), "200");
    let (_scratch, node) = standalone_node();
    check(
        &mut node.connect(),
        &[("CONFIG REWRITE", "ERR The server is running without a config file")],
    );
}
