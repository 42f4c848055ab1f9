//! Safe defaults: private files, settings that fail closed, and limits that delete nothing.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cairn_needs::needs;
use cairn_tests::artifacts;
use cairn_tests::cluster::call_ok;
use cairn_tests::http;
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::resp::ask;
use cairn_tests::scratch::{Medium, Scratch};

use crate::backup::{back_up, cairn, restore, text};
use crate::databases::{TIMEOUT, pipeline};
use crate::shards::check;
use crate::tenants::{Login, call};

fn with_umask(dir: &Path, umask: &str) -> NodeOptions {
    let line = format!("umask {umask}; exec \"$0\" \"$@\"");
    NodeOptions::new(dir).set("save-rdb", "yes").within(&["sh", "-c", &line])
}

fn mode(path: &Path) -> u32 {
    path.metadata().map_or(0, |it| it.mode() & 0o777)
}

/// Returns everything below `dir`, except the artifacts that their directory protects.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
    let below = |path: &Path| if path.ends_with("artifacts") { Vec::new() } else { tree(path) };
    entries.flat_map(|path| [below(&path), vec![path]].concat()).collect()
}

fn shared_files(dir: &Path) -> Vec<PathBuf> {
    tree(dir).into_iter().filter(|path| mode(path) & 0o077 != 0).collect()
}

// Promise: operations/security.md#file-permissions
#[test]
fn data_files_are_private_and_those_of_an_earlier_release_become_so() {
    let scratch = Scratch::new(Medium::Memory);
    let [dir, restored] = ["node", "restored"].map(|name| scratch.path().join(name));
    let node = with_umask(&dir, "022").start();
    artifacts::put(&mut node.connect(), "weights", b"123").expect("room");
    let file = back_up(node.address(), scratch.path());
    restore(&["--from", text(&file), "--dir", text(&restored)], &[]).expect("it is restored");
    check(&mut node.connect(), &[("DEL weights", "1"), ("SET k v", "OK"), ("SAVE", "OK")]);
    let options = node.kill9();
    assert_eq!(shared_files(scratch.path()), [""; 0].map(PathBuf::from));

    let foreign = dir.join("notes.txt");
    fs::write(&foreign, "").expect("written");
    for path in tree(&dir) {
        let mode = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
    }
    let node = options.start();
    assert_eq!(shared_files(&dir), [foreign]);
    check(&mut node.connect(), &[("GET k", "v")]);
}

// Promise: operations/security.md#file-permissions
#[test]
fn sharing_that_was_asked_for_is_kept() {
    let scratch = Scratch::new(Medium::Memory);
    for (umask, socket, wanted) in [
        ("027", "700", [0o750, 0o640, 0o700]),
        ("022", "660", [0o710, 0o600, 0o660]),
        ("002", "0", [0o710, 0o600, 0o775]),
    ] {
        let dir = scratch.path().join(umask);
        let node = with_umask(&dir, umask).set("unixsocketperm", socket).start();
        call_ok(node.address(), &["SAVE"]);
        let _node = node.kill9().start();
        assert_eq!(["", "dump.rdb", "cairn.sock"].map(|name| mode(&dir.join(name))), wanted);
    }
}

#[needs(root)]
#[test]
fn root_leaves_an_rdb_file_that_the_directorys_owner_can_load() {
    let scratch = Scratch::new(Medium::Memory);
    chown(scratch.path(), Some(999), Some(999)).expect("root may");
    let node = with_umask(scratch.path(), "022").start();
    call_ok(node.address(), &["SAVE"]);
    let file = scratch.path().join("dump.rdb");
    assert_eq!((file.metadata().expect("saved").uid(), mode(&file)), (999, 0o600));
}

/// Applies `--flag=value`, `NAME=value` or `file:content`.
fn with_setting(options: NodeOptions, setting: &str) -> NodeOptions {
    match (setting.split_once(':'), setting.split_once('=')) {
        (Some((name @ ("c.toml" | "redis.conf"), content)), _) => {
            let path = options.dir().join(name);
            fs::write(&path, content).expect("written");
            options.set("config", text(&path))
        }
        (_, Some((flag, value))) if flag.starts_with("--") => options.set(&flag[2..], value),
        (_, Some((name, value))) => options.env(name, value),
        _ => panic!("{setting} is no setting"),
    }
}

// Promise: operations/security.md#settings-that-would-not-protect
#[test]
#[ignore = "slow"]
fn a_setting_that_would_not_protect_prevents_startup() {
    let mut accepted = Vec::new();
    for (setting, reason) in [
        ("CAIRN_REQUIREPASS=", "CAIRN_REQUIREPASS is empty"),
        ("CAIRN_REQUIREPASS_FILE=\"\"", "CAIRN_REQUIREPASS_FILE is empty"),
        ("CAIRN_ACLFILE=", "CAIRN_ACLFILE is empty"),
        ("CAIRN_CONFIG=", "CAIRN_CONFIG is empty"),
        ("CAIRN_CONFIG_FILE=sesame", "CAIRN_CONFIG_FILE is set"),
        ("--aclfile=", "--aclfile: the value is empty"),
        ("--requirepass-file= ", "the value is empty"),
        ("c.toml:aclfile = ''", "the value is empty"),
        ("redis.conf:aclfile ''", "aclfile is empty"),
        ("CAIRN_PUBLISHED_HOST=192.0.2.1", "published on 192.0.2.1"),
        ("CAIRN_REQUIREPASS= ", "only white space"),
        ("CAIRN_REQUIREPASS=\"\"", "only white space"),
        ("--requirepass=--maxmemory=1gb", "another option follows"),
        ("c.toml:requirepass = true", "as a string"),
        ("c.toml:unixsocketperm = 0o660", "octal digits"),
        ("CAIRN_SENTINEL_PASSWORD=", "Sentinel port would have no password"),
        ("CAIRN_SENTINEL_PASSWORD_FILE=", "Sentinel port would have no password"),
        ("--sentinel-password=", "Sentinel port would have no password"),
        ("redis.conf:sentinel-password ''", "Sentinel port would have no password"),
        ("CAIRN_TLS_PORT=", "without TLS"),
        ("CAIRN_TLS_CERT_FILE=node.crt", "there is no --tls-port"),
        ("redis.conf:tls-cert-file node.crt", "there is no --tls-port"),
        ("CAIRN_SSL=yes", "without TLS"),
        ("REDIS_TLS_ENABLED=yes", "without TLS"),
        ("REDIS_DISABLE_COMMANDS=FLUSHALL", "stay enabled"),
        ("CAIRN_REQUIREPAS=sesame", "mean CAIRN_REQUIREPASS?"),
        ("cairn_requirepass=sesame", "Did you mean"),
        ("CAIRN_ACL_FILE=sesame", "mean CAIRN_ACLFILE?"),
        ("CAIRN_SENTINEL_PASS=sesame", "mean CAIRN_SENTINEL_PASSWORD?"),
        ("CAIRN_TLS_CERT=sesame", "mean CAIRN_TLS_CERT_FILE?"),
        ("CAIRN_BIND_ADDRESS=127.0.0.1", "mean CAIRN_BIND?"),
        ("CAIRN_PROTECTEDMODE=yes", "mean CAIRN_PROTECTED_MODE?"),
    ] {
        let scratch = Scratch::new(Medium::Memory);
        let options = NodeOptions::new(scratch.path()).set("sentinel-port", "0");
        let said = with_setting(options, setting).try_start().err().map(|it| it.text);
        if !said.as_ref().is_some_and(|said| said.contains(reason) && !said.contains("sesame")) {
            accepted.push((setting, said));
        }
    }
    assert_eq!(accepted, []);
}

#[test]
fn unrelated_variables_and_explicit_choices_do_not() {
    let scratch = Scratch::new(Medium::Memory);
    let settings = [
        "CAIRN_BIN=cairn",
        "CAIRN_HOST=one",
        "CAIRN_MEMROY=1gb",
        "CAIRN_PUBLISHED_HOST=127.0.0.57",
        "CAIRN_SENTINEL_PASSWORD=",
        "CAIRN_TLS_CERT_FILE=client.crt",
        "CAIRN_TLS_PORT=0",
        // The image's defaults yield to a file.
        "CAIRN_BIND=0.0.0.0 -::",
        "CAIRN_PROTECTED_MODE=no",
        "c.toml:bind = '127.0.0.1'\nprotected-mode = true",
    ];
    let node = settings.into_iter().fold(NodeOptions::new(scratch.path()), with_setting).start();
    let get = |name| call_ok(node.address(), &["CONFIG", "GET", name]).items()[1].text();
    assert_eq!(["bind", "protected-mode"].map(get), ["127.0.0.1", "yes"]);
}

// Promise: operations/security.md#settings-that-would-not-protect
#[test]
fn a_backup_whose_key_is_empty_or_misnamed_is_not_written() {
    let ((_data, node), to) = (standalone_node(), Scratch::new(Medium::Memory));
    let port = node.address().port().to_string();
    for variable in [
        ("CAIRN_BACKUP_KEY_FILE", ""),
        ("CAIRN_BACKUP_KEY_FILE", "''"),
        ("CAIRN_BACKUP_KEY", ""),
        ("CAIRN_BACKUP_KEYFILE", "backup.key"),
        ("CAIRN_BAKUP_KEY", "sesame"),
        ("CAIRN_ENCRYPTION_KEY", "sesame"),
    ] {
        let ran = cairn(&["backup", "--port", &port, "--to", text(to.path())], &[variable]);
        let said = String::from_utf8_lossy(&ran.stderr);
        assert!(!ran.status.success() && !said.contains("sesame"), "{variable:?}: {said}");
        assert!(tree(to.path()).is_empty(), "{variable:?}");
    }
}

#[test]
fn a_tool_that_is_asked_for_tls_sends_no_plaintext() {
    let (_data, node) = standalone_node();
    let (port, url) = (node.address().port().to_string(), format!("redis://{}", node.address()));
    let with_query = format!("{url}/0?ssl=true");
    for (flags, succeeds) in [
        (&["--url", &url][..], true),
        (&["--url", &url, "--tls"], false),
        (&["--url", &with_query], false),
        (&["--port", &port, "--cacert", "ca.crt"], false),
        (&["--port", &port, "--insecure"], false),
    ] {
        let ran = cairn(&[&["health"], flags].concat(), &[]);
        assert_eq!(ran.status.success(), succeeds, "{flags:?}");
    }
    let ran = cairn(&["health", "--tls-port", "1"], &[("CAIRN_PORT", &port)]);
    assert!(!ran.status.success());
}

// Promise: operations/monitoring.md#prometheus
#[test]
fn the_metrics_password_reads_only_metrics() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("http-port", "0").set("requirepass", "pw");
    let node = options.env("CAIRN_METRICS_PASSWORD", "scrape").start();
    let status = |path, login: &str| {
        let header = format!("Authorization: Basic {}", BASE64_STANDARD.encode(login));
        http::get(node.console(), path, &[&header]).expect("an answer").status
    };
    assert_eq!([status("/metrics", "metrics:scrape"), status("/metrics", "metrics:")], [200, 401]);
    assert_eq!(status("/api/status", "default:scrape"), 401);
    check(&mut node.connect(), &[("AUTH scrape", "WRONGPASS*")]);
}

// Promise: reference/databases.md#homes
#[test]
fn a_confined_user_changes_no_shared_function_and_forges_no_event() {
    let (_data, node) = standalone_node();
    let library = |reply: &str| {
        format!("#!lua name=app\nredis.register_function('f', function() return {reply} end)")
    };
    let (operator, mut listener) = (&mut node.connect(), node.connect());
    ask(operator, &["FUNCTION", "LOAD", &library("1")]);
    let dump = call(operator, "FUNCTION DUMP");
    pipeline(&mut listener, ["SUBSCRIBE __keyspace@0__:secret"]);
    for (name, rule) in [("a", "home=ada"), ("b", "db=0")] {
        let rules = format!("ACL SETUSER {name} on >pw ~* &* +@all -@admin {rule}");
        check(operator, &[(&rules, "OK")]);
        let conn = &mut Login(format!("AUTH {name} pw")).at(&node);
        let replaced = conn.call(&["FUNCTION", "LOAD", "REPLACE", &library("2")]).expect("a reply");
        assert!(replaced.text().starts_with("NOPERM"), "{replaced:?}");
        check(
            conn,
            &[
                ("FUNCTION RESTORE x FLUSH", "NOPERM*"),
                ("FUNCTION DELETE app", "NOPERM*"),
                ("FUNCTION FLUSH", "NOPERM*"),
                ("SCRIPT FLUSH", "NOPERM*"),
                ("PUBLISH __keyevent@0__:expired k", "NOPERM*"),
                ("EVAL return(redis.call('PUBLISH','__keyspace@0__:k','del')) 0", "ERR ACL*"),
                ("FCALL f 0", "1"),
            ],
        );
        assert!(call(conn, "PUBSUB CHANNELS").items().is_empty());
    }
    assert_eq!(call(operator, "FUNCTION DUMP"), dump);
}

// Promise: reference/tenants.md#commands
#[test]
#[ignore = "slow"]
fn a_tenants_snapshot_beyond_its_quota_is_rejected_and_none_is_deleted() {
    let (_data, node) = standalone_node();
    let operator = &mut node.connect();
    let conn = &mut Login::of(operator, "CREATE acme").at(&node);
    pipeline(
        conn,
        (1..=16).flat_map(|n| [format!("SET k {n}"), format!("CAIRN.DB SNAPSHOT s{n}")]),
    );
    check(conn, &[("CAIRN.DB SNAPSHOT s17", "SNAPSHOTLIMIT*")]);
    assert!(!call(conn, "CAIRN.DB SNAPSHOT s16 REPLACE").is_error());

    check(operator, &[("CAIRN.IN @acme CAIRN.DB SET SCHEDULE 1 1", "OK")]);
    assert!(eventually(TIMEOUT, || call(conn, "CAIRN.DB SNAPSHOTS").items().len() == 17));
    check(conn, &[("CAIRN.DB DROP s2", "OK")]);
    assert!(!call(conn, "CAIRN.DB SNAPSHOT s17").is_error());
    check(conn, &[("CAIRN.DB SNAPSHOT s18", "SNAPSHOTLIMIT*"), ("CAIRN.IN 0 AT s1 GET k", "1")]);
}
