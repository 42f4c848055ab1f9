//! The command-line tools: authentication, health probes, file ownership and exit codes.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use cairn_needs::needs;
use cairn_tests::node::NodeOptions;
use cairn_tests::ports;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::tool;

/// Runs a tool with `env`. Returns its exit code and output.
fn cairn(args: &[&str], env: &[(&str, &str)]) -> (i32, String) {
    let ran = tool::Ran::of(tool::command(args).envs(env.iter().copied()));
    (ran.code.expect("an exit code"), ran.said())
}

#[track_caller]
fn run_ok(args: &[&str], env: &[(&str, &str)]) -> String {
    let (code, said) = cairn(args, env);
    assert_eq!(code, 0, "{args:?}: {said}");
    said
}

fn ok(conn: &mut Conn, command: &str) {
    assert_eq!(conn.say(command).text(), "OK", "{command}");
}

#[test]
#[ignore = "slow"]
fn every_tool_accepts_credentials() {
    let (scratch, out) = (Scratch::new(Medium::Memory), Scratch::new(Medium::Memory));
    let node = NodeOptions::new(scratch.path()).start();
    let mut conn = node.connect();
    ok(&mut conn, "ACL SETUSER admin on >se:cret ~* &* +@all");
    ok(&mut conn, "AUTH admin se:cret");
    ok(&mut conn, "ACL SETUSER default off");
    ok(&mut conn, "SET a 1");
    let (place, port) = (node.address().to_string(), node.address().port().to_string());
    let file = |name: &str| out.path().join(name).display().to_string();
    let (dir, flags) = (file("."), ["--user", "admin", "--requirepass", "se:cret"]);
    let env = [("CAIRN_USER", "admin"), ("CAIRN_REQUIREPASS", "se:cret")];
    let url = format!("redis://admin:se%3Acret@{place}");
    let [first, second, third, never] = ["1.rdb", "2.rdb", "3.rdb", "4.rdb"].map(file);
    run_ok(&["health", "--port", &port], &[]);
    for (args, name) in [
        (&["health", "--ready"][..], None),
        (&["cluster", "status"], None),
        (&["backup", "--to", &dir], None),
        (&["export"], Some([&first, &second, &third, &never])),
    ] {
        let of = |at: usize| {
            let file = name.map(|names: [&String; 4]| names[at].as_str());
            args.iter().copied().chain(file).collect::<Vec<&str>>()
        };
        run_ok(&[&of(0)[..], &["--port", &port], &flags].concat(), &[]);
        run_ok(&[&of(1)[..], &["--port", &port]].concat(), &env);
        run_ok(&[&of(2)[..], &["-u", &url]].concat(), &[]);
        let (code, said) = cairn(&[&of(3)[..], &["--port", &port]].concat(), &[]);
        assert!(code == 1 && (said.contains("password") || said.contains("NOAUTH")), "{said}");
    }
    run_ok(&["import", &first, "--replace", "--to", &url], &[]);
    run_ok(&["import", &first, "--replace", "--to", &place], &env);
}

/// As in a container, the probe has the node's environment variables but not its flags.
#[test]
fn a_probe_finds_its_node_and_outlives_a_changed_password() {
    let scratch = Scratch::new(Medium::Memory);
    let [port, http] = [ports::claim(1), ports::claim(1)].map(|port| port.to_string());
    let options = NodeOptions::new(scratch.path()).set("port", &port).set("http-port", &http);
    let node = options.env("CAIRN_REQUIREPASS", "first").start();
    let dir = scratch.path().display().to_string();
    let env = [("CAIRN_DIR", dir.as_str()), ("CAIRN_REQUIREPASS", "first")];
    let probes = [&["health"][..], &["health", "--ready"]];
    probes.iter().for_each(|probe| drop(run_ok(probe, &env)));
    assert!(run_ok(&["cluster", "status"], &env).contains("online"));
    let mut conn = node.connect();
    ok(&mut conn, "AUTH first");
    ok(&mut conn, "CONFIG SET requirepass second");
    probes.iter().for_each(|probe| drop(run_ok(probe, &env)));
    run_ok(&["health", "--port", &port, "--requirepass", "first"], &[]);
    node.kill9();
    probes.iter().for_each(|probe| assert_eq!(cairn(probe, &env).0, 1));
}

fn owners(dir: &Path) -> Vec<u32> {
    let entries = fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path());
    let mut owners = vec![fs::metadata(dir).expect("it is there").uid()];
    for path in entries {
        match path.is_dir() {
            true => owners.extend(self::owners(&path)),
            false => owners.push(fs::metadata(&path).expect("it is there").uid()),
        }
    }
    owners
}

/// The service's user owns the directory, and root restores into it.
#[needs(root)]
#[test]
fn a_restore_by_root_is_owned_by_the_service_user() {
    const SERVICE: u32 = 4711;
    let scratch = Scratch::new(Medium::Memory);
    let (from, backups, to) =
        (scratch.path().join("from"), scratch.path().join("backups"), scratch.path().join("to"));
    [&from, &backups, &to].iter().for_each(|dir| fs::create_dir(dir).expect("made"));
    chown(scratch.path(), Some(SERVICE), Some(SERVICE)).expect("root may");
    chown(&to, Some(SERVICE), Some(SERVICE)).expect("root may");
    let node = NodeOptions::new(&from).start();
    ok(&mut node.connect(), "SET a 1");
    let port = node.address().port().to_string();
    let backups = backups.display().to_string();
    let file = run_ok(&["backup", "--quiet", "--port", &port, "--to", &backups], &[]);
    // One directory exists, and the other is created.
    for dir in [to, scratch.path().join("new")] {
        let dir_text = dir.display().to_string();
        run_ok(&["restore", "--from", file.trim(), "--dir", &dir_text], &[]);
        let owners = owners(&dir);
        assert!(owners.len() > 3 && owners.iter().all(|owner| *owner == SERVICE), "{owners:?}");
        let node = NodeOptions::new(&dir).user(SERVICE).start();
        assert_eq!(node.connect().call(&["GET", "a"]).expect("an answer").text(), "1");
    }
}

#[test]
fn a_wrong_value_is_wrong_usage_everywhere() {
    let missing = ["--config", "/no/such/file.toml"];
    for args in [
        &["--port", "x"][..],
        &["--memory", "1.5x"],
        &["server", "--port", "x"],
        &["health", "--port", "x"],
        &["dev", "--memory", "much"],
        &["cluster", "shards", "many"],
        &["backup", "--port", "x", "--to", "."],
        &["import", "redis://", "--port", "1"],
        &["import", "dump.rdb", "--to", "nowhere"],
        &["health", "--url", "nowhere"],
        &missing,
        &[&["health"][..], &missing].concat(),
        &["--nope"],
    ] {
        let (code, said) = cairn(args, &[]);
        assert!(code == 2 && !said.is_empty(), "{args:?} exits with {code}: {said}");
    }
}

/// A node that cannot start because of file ownership names the owner.
#[needs(root)]
#[test]
fn a_file_of_roots_in_a_users_directory_is_named() {
    let scratch = Scratch::new(Medium::Memory);
    chown(scratch.path(), Some(4711), Some(4711)).expect("root may");
    fs::write(scratch.path().join("cairn.lock"), "").expect("written");
    let refusal = NodeOptions::new(scratch.path()).user(4711).try_start();
    let said = refusal.expect_err("the file is root's").text;
    assert!(
        said.contains("cairn.lock belongs to user 0") && said.contains("chown -R 4711"),
        "{said}"
    );
}
