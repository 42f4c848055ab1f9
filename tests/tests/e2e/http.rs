//! The HTTP port: access control, metrics checked by promtool, and the console in a browser.

use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_needs::needs;
use cairn_tests::browser::Browser;
use cairn_tests::cluster::{Cluster, await_sharded, call_ok};
use cairn_tests::http::{ask, get};
use cairn_tests::node::NodeOptions;
use cairn_tests::scratch::{Medium, Scratch};
use cairn_tests::{external_programs, process};
use serde_json::Value;

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

fn status(at: SocketAddr, path: &str, headers: &[&str]) -> u16 {
    get(at, path, headers).expect("an answer").status
}

// Promise: operations/monitoring.md#access
#[test]
#[ignore = "slow"]
fn the_port_answers_this_machine_and_no_page_of_another_site() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("http-port", "0").start();
    let at = node.console();
    for path in ["/", "/metrics", "/health", "/ready", "/api/status"] {
        assert_eq!(status(at, path, &[]), 200, "{path}");
    }
    assert_eq!(status(at, "/nothing", &[]), 404);
    assert_eq!(status(at, "/metrics", &["Host: evil.example"]), 403);
    let other_site =
        ["Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: no-cors", "Sec-Fetch-Dest: script"];
    for path in ["/api/status", "/health"] {
        assert_eq!(status(at, path, &other_site), 403, "{path}");
    }
    assert_eq!(status(at, "/api/status", &["Origin: http://evil.example"]), 403);
    let long = format!("X: {}", "x".repeat(64 << 10));
    assert_eq!(status(at, "/", &[&long]), 431);
    let post = "POST /metrics HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\nhello";
    let refused = ask(at, post).expect("an answer, and the end of the connection");
    assert_eq!((refused.status, refused.header("allow")), (405, "GET, HEAD"));
    let page = get(at, "/", &[]).expect("the page");
    assert!(page.header("content-security-policy").starts_with("default-src 'none'; "));
    assert_eq!(page.header("x-frame-options"), "DENY");
    assert_eq!(page.header("cache-control"), "no-store");
    assert_eq!(page.header("access-control-allow-origin"), "");
    // Shutdown does not wait for open connections.
    let _open = std::net::TcpStream::connect(at).expect("it is there");
    assert!(node.stop().1.success());
}

// Promise: operations/monitoring.md#access
#[test]
fn tenants_and_other_databases_are_not_shown_to_a_user_with_a_home() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).unauthenticated().set("http-port", "0").start();
    let (at, address) = (node.console(), node.address());
    let token = call_ok(address, &["CAIRN.TENANT", "CREATE", "acme"]).items()[3].text();
    let mut tenant = node.connect();
    assert_eq!(tenant.call(&["AUTH", "acme", &token]).expect("an answer").text(), "OK");
    assert_eq!(tenant.call(&["SET", "k", "v"]).expect("an answer").text(), "OK");
    call_ok(address, &["CAIRN.IN", "7", "SET", "k", "v"]);
    call_ok(
        address,
        &["ACL", "SETUSER", "some", "on", ">pw", "~*", "+@all", "-@admin", "home=4711"],
    );
    call_ok(address, &["ACL", "SETUSER", "viewer", "on", ">pw", "+info"]);
    let [viewer, some] =
        ["dmlld2VyOnB3", "c29tZTpwdw=="].map(|it| format!("Authorization: Basic {it}"));
    for (path, database) in [("/metrics", "db=\"7\""), ("/api/status", "\"db\":7")] {
        let sees = |who: &[&str]| {
            let answer = get(at, path, who).expect("an answer");
            assert_eq!(answer.status, 200);
            ["acme", database].map(|text| answer.body.contains(text))
        };
        assert!(process::eventually(TIMEOUT, || sees(&[]) == [true, true]), "{path}");
        assert_eq!(sees(&[&viewer]), [false, true], "{path}");
        assert_eq!(sees(&[&some]), [false, false], "{path}");
    }
}

/// A user sees each part of the status only if it may run the command that returns the same
/// information.
// Promise: operations/monitoring.md#access
#[test]
#[ignore = "slow"]
fn the_status_is_filtered_by_acl() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("slowlog-log-slower-than", "0");
    let node = options.set("http-port", "0").start();
    let (at, address) = (node.console(), node.address());
    call_ok(address, &["SET", "secret-key", "1"]);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "secret-moment"]);
    let mut client = node.connect();
    client.call(&["CLIENT", "SETNAME", "secret-client"]).expect("an answer");
    call_ok(address, &["SLOWLOG", "RESET"]);
    call_ok(address, &["GET", "secret-question"]);
    call_ok(address, &["ACL", "SETUSER", "viewer", "on", ">pw", "-@all", "+info"]);
    // A user who may access only some keys must not see key sizes.
    let some = ["~secret-*", "+info", "+scan", "+memory", "+client|list"];
    call_ok(address, &[&["ACL", "SETUSER", "some", "on", ">pw", "-@all"][..], &some[..]].concat());
    let may = ["+info", "+slowlog|get", "+cairn.snapshot|list"];
    call_ok(address, &[&["ACL", "SETUSER", "ops", "on", ">pw", "-@all"][..], &may[..]].concat());
    // Base64 of viewer:pw, some:pw and ops:pw.
    let [viewer, some, ops] = ["dmlld2VyOnB3", "c29tZTpwdw==", "b3BzOnB3"]
        .map(|login| format!("Authorization: Basic {login}"));
    let (viewer, some, ops) = (viewer.as_str(), some.as_str(), ops.as_str());
    let sees = |who: &[&str]| {
        let answer = get(at, "/api/status", who).expect("an answer");
        assert_eq!(answer.status, 200);
        ["question", "moment", "key", "client"]
            .map(|secret| answer.body.contains(&format!("secret-{secret}")))
    };
    assert_eq!(sees(&[]), [true; 4], "whoever needs no password may do everything");
    call_ok(address, &["ACL", "SETUSER", "default", "-slowlog"]);
    assert_eq!(sees(&[]), [false, true, true, true]);
    assert_eq!(sees(&[viewer]), [false; 4]);
    assert_eq!(sees(&[some]), [false, false, false, true]);
    assert_eq!(sees(&[ops]), [true, true, false, false]);
    call_ok(address, &["ACL", "SETUSER", "default", "-info"]);
    for path in ["/", "/metrics", "/api/status"] {
        assert_eq!(status(at, path, &[]), 401, "{path}");
        assert_eq!(status(at, path, &[viewer]), 200, "{path}");
    }
    assert_eq!(status(at, "/health", &[]), 200);
}

// Promise: operations/monitoring.md#access
#[test]
#[ignore = "slow"]
fn http_requires_the_password_except_for_probes() {
    let scratch = Scratch::new(Medium::Memory);
    let options = NodeOptions::new(scratch.path()).set("requirepass", "sesame");
    let node = options.set("http-port", "0").start();
    let at = node.console();
    // Base64 of default:sesame and default:secret.
    let (right, wrong) =
        ("Authorization: Basic ZGVmYXVsdDpzZXNhbWU=", "Authorization: Basic ZGVmYXVsdDpzZWNyZXQ=");
    for path in ["/", "/metrics", "/api/status"] {
        let refused = get(at, path, &[]).expect("an answer");
        assert_eq!(refused.status, 401, "{path}");
        assert!(refused.header("www-authenticate").starts_with("Basic "));
        assert_eq!(status(at, path, &[right]), 200, "{path}");
    }
    assert_eq!(status(at, "/metrics", &[wrong]), 401);
    assert_eq!([status(at, "/health", &[]), status(at, "/ready", &[])], [200, 200]);
    let metrics = get(at, "/metrics", &[right]).expect("an answer").body;
    assert!(metrics.contains("cairn_acl_access_denied_auth_total 1\n"), "{metrics}");
}

/// Asserts that promtool accepts the input.
fn assert_accepted(args: &[&str], input: &str) {
    let program = external_programs::program("promtool");
    let mut judge = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("promtool runs");
    let mut pipe = judge.stdin.take().expect("a pipe");
    // Ignore errors: the checker might not read its input.
    let _ = pipe.write_all(input.as_bytes());
    drop(pipe);
    let said = judge.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&said.stdout) + String::from_utf8_lossy(&said.stderr);
    assert!(said.status.success(), "{text}");
    assert!(args[1] == "rules" || text.is_empty(), "{text}");
}

fn monitoring(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operations/monitoring").join(file)
}

#[needs(promtool)]
#[test]
#[ignore = "slow"]
fn promtool_accepts_metrics_and_alerts_and_their_names_match() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("http-port", "0").start();
    let mut conn = node.connect();
    for command in [&["SET", "a", "1"][..], &["GET", "a"], &["INCR", "b"], &["LPUSH", "a", "x"]] {
        conn.call(command).expect("a reply");
    }
    let metrics = get(node.console(), "/metrics", &[]).expect("the metrics").body;
    for line in [
        "cairn_command_duration_seconds_count{command=\"get\"} 1",
        "cairn_failed_commands_total{command=\"lpush\"} 1",
        "cairn_errors_total{code=\"WRONGTYPE\"} 1",
        "cairn_keys{db=\"0\"} 2",
        "cairn_raft_leader 1",
    ] {
        assert!(metrics.lines().any(|other| other == line), "{line} is not in {metrics}");
    }
    assert_accepted(&["check", "metrics"], &metrics);
    let alerts = monitoring("alerts.yml");
    assert_accepted(&["check", "rules", &alerts.display().to_string()], "");
    for file in ["alerts.yml", "grafana.json"] {
        let text = std::fs::read_to_string(monitoring(file)).expect("a file of the documentation");
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        for name in words.filter(|word| word.starts_with("cairn_") || word.starts_with("process_"))
        {
            let name = ["_bucket", "_count", "_sum"]
                .iter()
                .fold(name, |name, end| name.trim_end_matches(end));
            assert!(metrics.contains(&format!("# TYPE {name} ")), "{file} speaks of {name}");
        }
    }
}

/// A script that lists the texts below WCAG's contrast ratio of 4.5.
const FAINT: &str = r#"(() => {
  const light = (rgb) => rgb.match(/[\d.]+/g).slice(0, 3).map((c) => c / 255)
    .map((c) => (c <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4))
    .reduce((sum, c, at) => sum + c * [0.2126, 0.7152, 0.0722][at], 0);
  const behind = (element) => {
    for (; element; element = element.parentElement) {
      const color = getComputedStyle(element).backgroundColor;
      if (!/, 0\)$/.test(color)) return color;
    }
    return 'rgb(255, 255, 255)';
  };
  const shown = [...document.querySelectorAll('body *')].filter((element) => element.checkVisibility()
    && [...element.childNodes].some((child) => child.nodeType === 3 && child.data.trim()));
  return shown.map((element) => {
    const style = getComputedStyle(element);
    const [a, b] = [light(element.closest('svg') ? style.fill : style.color), light(behind(element))];
    return [(Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05), element.textContent];
  }).filter(([contrast]) => contrast < 4.5).map(([contrast, text]) => `${contrast.toFixed(1)}: ${text}`).join('; ');
})()"#;

/// Asserts that the page is readable in narrow and wide windows, in light and dark mode.
pub fn assert_readable(browser: &mut Browser, page: &str) {
    for (width, is_dark) in [(360, false), (360, true), (1280, true), (1280, false)] {
        browser.emulate(width, is_dark);
        // The window is resized asynchronously.
        browser.until(&format!("document.documentElement.scrollWidth === {width}"));
        assert_eq!(browser.evaluate(FAINT), "", "{page} at {width}, dark: {is_dark}");
        if let Some(dir) = std::env::var_os("CAIRN_SCREENSHOTS") {
            browser.screenshot(&Path::new(&dir).join(format!("{page}-{width}-{is_dark}.png")));
        }
    }
}

/// Asserts that links have accessible names, and that the page has a status region and headings.
fn assert_named(browser: &mut Browser) {
    let tree = browser.call("Accessibility.getFullAXTree", serde_json::json!({}));
    let nodes = tree["nodes"].as_array().expect("a tree");
    let role = |node: &&Value, role: &str| node["role"]["value"] == role;
    let links: Vec<&Value> = nodes.iter().filter(|node| role(node, "link")).collect();
    assert!(links.len() >= 2 && links.iter().all(|link| link["name"]["value"] != ""), "{links:?}");
    assert!(nodes.iter().any(|node| role(&node, "status")));
    assert!(nodes.iter().filter(|node| role(node, "heading")).count() >= 5);
}

/// The status of a sharded cluster, as a surviving node reports it.
#[test]
#[ignore = "slow"]
fn sharded_status_shows_snapshots_and_no_dead_leaders() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("http-port", "0");
    cluster.set("shards", "3");
    let mut cluster = cluster.started();
    let (at, address) = (cluster.node(0).console(), cluster.node(0).address());
    await_sharded(address, 3, TIMEOUT * 3);
    call_ok(address, &["SET", "a", "1"]);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "before"]);
    let status = || -> Value {
        let status = get(at, "/api/status", &[]).expect("an answer").body;
        serde_json::from_str(&status).expect("JSON")
    };
    let is_there = || status()["snapshots"].as_array().is_some_and(|all| all.len() == 1);
    assert!(process::eventually(TIMEOUT, is_there), "{}", status());
    assert_eq!(status()["snapshots"][0]["name"], "before");
    for name in ["ada", "bob", "eve"] {
        call_ok(address, &["CAIRN.IN", name, "SET", "owner", name]);
        let read = || crate::console::send(at, &[], &format!("CAIRN.IN {name} GET owner")).body;
        assert!(
            process::eventually(TIMEOUT, || read() == format!(r#"[{{"value":"{name}"}}]"#)),
            "{}",
            read()
        );
    }
    let dead = [1, 2].map(|node| cluster.node(node).address().to_string());
    [1, 2].into_iter().for_each(|node| cluster.kill9(node));
    let leads = || {
        let layout = &status()["layout"];
        let nodes = layout["nodes"].as_array().expect("nodes").clone();
        let nodes =
            nodes.iter().filter(|node| dead.iter().any(|dead| node["address"] == dead.as_str()));
        let gone: Vec<Value> = nodes.map(|node| node["node"].clone()).collect();
        assert_eq!(gone.len(), 2, "{layout}");
        let shards = layout["shards"].as_array().expect("shards").clone();
        shards.iter().any(|shard| gone.contains(&shard["leader"]))
    };
    assert!(process::eventually(TIMEOUT, || !leads()), "{}", status()["layout"]);
}

#[needs(chromium)]
#[test]
#[ignore = "slow"]
fn the_console_of_any_node_shows_the_cluster_and_a_dead_node() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("http-port", "0");
    cluster.set("slowlog-log-slower-than", "0");
    let mut cluster = cluster.started();
    let leader = cluster.leader();
    let (asked, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    let (at, address) = (cluster.node(asked).console(), cluster.node(asked).address());
    call_ok(address, &["SET", "<img src=x onerror=alert(1)>", "1"]);
    call_ok(address, &["CAIRN.SNAPSHOT", "CREATE", "<b>before</b>"]);
    let nodes = || {
        let status = get(at, "/api/status", &[]).expect("an answer").body;
        let status: Value = serde_json::from_str(&status).expect("JSON");
        status["nodes"].as_array().expect("some").clone()
    };
    let all_report = || nodes().len() == 3 && nodes().iter().all(|node| node["report"].is_object());
    assert!(process::eventually(TIMEOUT, all_report), "{:?}", nodes());

    let _client = cluster.node(asked).connect();
    let mut browser = Browser::start(&scratch.path().join("browser"));
    browser.open(&format!("http://{at}/"));
    browser.until("document.querySelectorAll('article').length === 3");
    browser.until("/^All is well: 3 nodes/.test(document.getElementById('verdict').textContent)");
    for (page, part, text) in [
        ("commands", "slow", "<img src=x"),
        ("commands", "kinds", "CAIRN.SNAPSHOT CREATE"),
        ("commands", "clients", "127.0.0.1"),
        ("memory", "snapshots", "<b>before</b>"),
        ("memory", "holders", "<img src=x"),
        ("load", "plots", "commands per second"),
    ] {
        browser.evaluate(&format!("location.hash = '/{page}'"));
        browser
            .until(&format!("document.getElementById('{part}')?.textContent.includes('{text}')"));
        assert_eq!(browser.evaluate("document.images.length"), 0, "texts are no markup");
        if ["clients", "holders", "plots"].contains(&part) {
            assert_readable(&mut browser, page);
        }
    }
    browser.evaluate("document.getElementById('today').click()");
    browser.until("document.getElementById('plots-title').textContent === 'The last 24 hours'");
    browser.evaluate("document.getElementById('lately').click()");
    browser.evaluate("location.hash = '/cluster'");
    let gone = cluster.node(dead).address().to_string();
    cluster.kill9(dead);
    let is_silent =
        || nodes().iter().any(|n| n["address"] == gone.as_str() && n["answers"] == false);
    assert!(process::eventually(TIMEOUT, is_silent), "{:?}", nodes());
    browser.until(&format!("document.getElementById('problems')?.textContent.includes('{gone}')"));
    browser.until("document.querySelector('article.silent') !== null");
    assert_readable(&mut browser, "cluster");
    assert_named(&mut browser);
    assert_eq!(browser.complaints, [""; 0]);
    assert_eq!(status(at, "/ready", &[]), 200);
    cluster.kill9(leader);
    let is_ready = || status(at, "/ready", &[]) == 200;
    assert!(process::eventually(TIMEOUT, || !is_ready()), "one of three cannot serve");
    browser.until("document.getElementById('verdict').textContent.endsWith('no quorum.')");
    browser.until("document.querySelector('.leads') === null");
    assert_eq!(status(at, "/health", &[]), 200);
}
