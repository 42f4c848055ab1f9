//! Many small databases, and a user for each.

use std::time::Instant;

use cairn_tests::bench::{key_counts, load, median, send_pipelined};
use cairn_tests::node::Node;
use cairn_tests::process::cpu_seconds;
use cairn_tests::rng::Rng;
use cairn_tests::{bench, http};

use crate::{Figures, format_latencies, timed, words};

const FIRST: u64 = 16;
const KEYS: u64 = 10;
const READS: u64 = 800_000;
const PIPELINE: u64 = 16;
const ADMINS: u64 = 8;

pub fn databases(node: Node, count: u64, figures: &mut Figures) {
    let before = [node.number("used_memory"), node.anonymous_bytes()];
    let pairs: String = (0..KEYS).map(|n| format!(" state:{n} 0123456789abcdef")).collect();
    let requests = (FIRST..FIRST + count).map(|db| words(&format!("CAIRN.IN {db} MSET{pairs}")));
    let start = Instant::now();
    send_pipelined(node.address(), requests).expect("the node takes the keys");
    figures.add("made a second", format!("{:.0}", count as f64 / start.elapsed().as_secs_f64()));
    assert_eq!(node.number("databases"), count);
    let bytes = (node.number("used_memory") - before[0]) / count;
    figures.add("bytes a database, ten keys of 7 + 16 bytes", bytes.to_string());
    let grown = node.anonymous_bytes().saturating_sub(before[1]);
    figures.add("the process's own memory grew by, MiB", (grown >> 20).to_string());

    load(node.address(), count, 0, bench::key).expect("the node takes the keys");
    let plain = |rng: &mut Rng| vec![b"GET".to_vec(), bench::key(rng.below(count))];
    let of_any = |rng: &mut Rng| {
        words(&format!("CAIRN.IN {} GET state:{}", FIRST + rng.below(count), rng.below(KEYS)))
    };
    let of_one = |rng: &mut Rng| words(&format!("GET state:{}", rng.below(KEYS)));
    for pipeline in [1, PIPELINE] {
        let rounds: Vec<[f64; 3]> = (0..3)
            .map(|_| {
                let cost = |db, request: &dyn Fn(&mut Rng) -> _| read(&node, db, pipeline, request);
                [cost(0, &plain), cost(0, &of_any), cost(FIRST, &of_one)]
            })
            .collect();
        let [plain, any, one] = [0, 1, 2].map(|n| median(rounds.iter().map(|it| it[n]).collect()));
        figures.add(
            &format!(
                "CPU us a GET, {pipeline} at a time: database 0, CAIRN.IN any, a selected one"
            ),
            format!("{plain:.2}, {any:.2}, {one:.2}"),
        );
    }

    let mut conn = node.connect();
    figures.add("INFO", format_latencies((0..100).map(|_| timed(&mut conn, "INFO").1).collect()));
    let listed = (0..100).map(|_| timed(&mut conn, "CAIRN.DB LIST 0").1);
    figures.add("a page of the list", format_latencies(listed.collect()));
    let status = (0..20).map(|_| {
        let start = Instant::now();
        assert_eq!(http::get(node.console(), "/api/status", &[]).expect("answered").status, 200);
        start.elapsed().as_secs_f64() * 1e6
    });
    figures.add("the console's status", format_latencies(status.collect()));
    restart(node, &format!("CAIRN.IN {} GET state:0", FIRST + count - 1), figures);
}

pub fn names(node: Node, count: u64, figures: &mut Figures) {
    let name = |n: u64| format!("user:{n:07}");
    let (before, start) = (node.number("used_memory"), Instant::now());
    // This write allocates a number for the name without creating a database.
    send_pipelined(
        node.address(),
        (0..count).map(|n| words(&format!("CAIRN.IN {} DEL k", name(n)))),
    )
    .expect("the node takes the names");
    figures.add("made a second", format!("{:.0}", count as f64 / start.elapsed().as_secs_f64()));
    let bytes = (node.number("used_memory") - before) as f64 / count as f64;
    figures.add("bytes a name of 12 bytes", format!("{bytes:.1}"));
    let both = (0..count).flat_map(|n| [name(n), (FIRST + n).to_string()]);
    send_pipelined(node.address(), both.map(|db| words(&format!("CAIRN.IN {db} SET k v"))))
        .expect("the node takes the keys");
    assert_eq!(node.number("databases"), 2 * count);
    let mut conn = node.connect();
    timed(&mut conn, &format!("CAIRN.IN {} CAIRN.DB BRANCH NAME run", name(0)));
    let places: [&dyn Fn(u64) -> String; 3] =
        [&|n| (FIRST + n).to_string(), &name, &|_| name(0) + "/run"];
    for (command, pipeline) in [("GET k", 1), ("GET k", PIPELINE), ("SET k v", PIPELINE)] {
        let cost = |place: &dyn Fn(u64) -> String| {
            read(&node, 0, pipeline, &|rng| {
                words(&format!("CAIRN.IN {} {command}", place(rng.below(count))))
            })
        };
        let rounds = [(); 3].map(|()| places.map(cost));
        let medians = [0, 1, 2].map(|n| format!("{:.2}", median(rounds.map(|it| it[n]).to_vec())));
        let what = format!(
            "CPU us a {command}, {pipeline} at a time: any number, any name, one named branch"
        );
        figures.add(&what, medians.join(", "));
    }
    let (start, mut cursor, mut found) = (Instant::now(), "0".to_owned(), 0);
    loop {
        let page =
            timed(&mut conn, &format!("CAIRN.DB LIST {cursor} PREFIX user:00001 COUNT 1000")).0;
        (cursor, found) = (page.items()[0].text(), found + page.items()[1].items().len());
        if cursor == "0" {
            break;
        }
    }
    figures.add(&format!("listing {found} by prefix, ms"), start.elapsed().as_millis().to_string());
    restart(node, &format!("CAIRN.IN {} GET k", name(count - 1)), figures);
}

/// Returns the node's CPU time per request, in microseconds.
fn read(node: &Node, db: u64, pipeline: u64, request: &dyn Fn(&mut Rng) -> Vec<Vec<u8>>) -> f64 {
    let (mut conn, mut rng) = (node.connect(), Rng::new(db));
    timed(&mut conn, &format!("SELECT {db}"));
    let (rounds, before) = (READS.min(key_counts()[0]).div_ceil(PIPELINE), cpu_seconds(node.pid()));
    for _ in 0..rounds {
        let requests: Vec<_> = (0..pipeline).map(|_| request(&mut rng)).collect();
        let replies = conn.call_all(&requests).expect("the node answers");
        assert!(replies.iter().all(|reply| !reply.is_error() && !reply.is_null()));
    }
    (cpu_seconds(node.pid()) - before) * 1e6 / (rounds * pipeline) as f64
}

fn restart(node: Node, first: &str, figures: &mut Figures) -> Node {
    let (options, start) = (node.kill9(), Instant::now());
    let node = options.start();
    assert!(!timed(&mut node.connect(), first).0.is_null());
    figures.add("kill -9 to the first answer, ms", start.elapsed().as_millis().to_string());
    node
}

pub fn users(node: Node, count: u64, figures: &mut Figures) {
    let before = [node.number("used_memory"), node.anonymous_bytes()];
    let rules = |n: u64| {
        format!("ACL SETUSER agent{n} on >token{n} ~* &* +@all -@admin home={}", FIRST + n)
    };
    let start = Instant::now();
    // Use several connections, since each changes only one user at a time.
    std::thread::scope(|scope| {
        for first in 0..ADMINS {
            let (address, own) = (node.address(), (first..count).step_by(ADMINS as usize));
            let requests = own.map(move |n| words(&rules(n)));
            scope.spawn(move || {
                send_pipelined(address, requests).expect("the node takes the users")
            });
        }
    });
    figures.add("made a second", format!("{:.0}", count as f64 / start.elapsed().as_secs_f64()));
    figures.add("bytes a user", ((node.number("used_memory") - before[0]) / count).to_string());
    let grown = node.anonymous_bytes().saturating_sub(before[1]);
    figures.add("the process's own memory grew by, MiB", (grown >> 20).to_string());
    let (mut admin, mut agent, mut rng) = (node.connect(), node.connect(), Rng::new(1));
    let (mut changes, mut logins) = (Vec::new(), Vec::new());
    for more in count..count + 1000 {
        changes.push(timed(&mut admin, &rules(more)).1);
        let n = rng.below(count);
        logins.push(timed(&mut agent, &format!("AUTH agent{n} token{n}")).1);
    }
    figures.add("ACL SETUSER", format_latencies(changes));
    figures.add("a first AUTH, after a change of users", format_latencies(logins));
    let node = restart(node, "AUTH agent0 token0", figures);
    figures.add("the process's own memory then, MiB", (node.anonymous_bytes() >> 20).to_string());
}
