//! A tenant's named databases.

use cairn_tests::cluster::{Cluster, await_sharded, call_retrying};
use cairn_tests::node::standalone_node;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

use crate::databases::{TIMEOUT, pipeline};
use crate::shards::check;
use crate::tenants::{Login, call, tenant_info_field, two_tenants};

fn names(conn: &mut Conn, options: &str) -> Vec<String> {
    let (mut cursor, mut names) = ("0".to_owned(), Vec::new());
    loop {
        let page = call(conn, format!("CAIRN.DB LIST {cursor} {options}").trim_end());
        let [next, found] = page.items() else { panic!("{page:?}") };
        names.extend(found.items().iter().map(|it| it.field("name").expect("a name").text()));
        cursor = next.text();
        if cursor == "0" {
            names.sort();
            return names;
        }
    }
}

// Promise: reference/tenants.md#named-databases
#[test]
fn names_belong_to_their_tenant() {
    let (_scratch, node) = standalone_node();
    let ([a, b], op) = (&mut two_tenants(&node).map(|it| it.at(&node)), &mut node.connect());
    check(op, &[("CAIRN.IN ada SET k operator", "OK")]);
    let script = "EVAL redis.call('SELECT','ada')return(redis.call('GET','k')) 0";
    check(a, &[("CAIRN.IN ada EXISTS k", "0"), (script, "NOSUCHDB*")]);
    assert_eq!(names(a, ""), [""; 0]);
    check(a, &[("CAIRN.IN ada SET k a", "OK"), (script, "a"), ("CAIRN.IN @a:ada GET k", "a")]);
    check(b, &[("SET k b", "OK"), ("CAIRN.IN ada SET n 1", "OK"), ("MOVE k ada", "1")]);
    check(op, &[("CAIRN.IN ada GET k", "operator"), ("CAIRN.IN @b:ada GET k", "b")]);
    check(op, &[("CAIRN.IN @nobody:ada SET k v", "NOSUCHDB*")]);
    let number = call(a, "CAIRN.IN ada CAIRN.DB INFO")
        .field("db")
        .and_then(|it| it.int())
        .expect("a number");
    check(b, &[("SELECT @a:ada", "NOPERM*"), (&format!("SELECT {number}"), "NOPERM*")]);
    for prefix in ["@a:", &format!("@{}:", number as u32)] {
        assert_eq!(names(b, &format!("PREFIX {prefix}")), [""; 0]);
    }
    assert_eq!(names(b, "COUNT 1"), ["ada"]);
    assert_eq!(names(op, "PREFIX @a:"), ["@a:ada"]);
    assert_eq!(tenant_info_field(op, "b", "keys"), 2);
    check(
        a,
        &[
            ("CAIRN.IN bob SETRANGE k 3000000 x", "3000001"),
            ("CAIRN.IN eve SETRANGE k 3000000 x", "OOM*"),
        ],
    );
}

// Promise: reference/tenants.md#named-databases
#[test]
fn each_database_has_its_own_history() {
    let (_scratch, node) = standalone_node();
    let a = &mut Login::of(&mut node.connect(), "CREATE a BRANCHES 1 CPU 0 TIMELIMIT 0").at(&node);
    for db in ["0", "ada", "bob"] {
        pipeline(a, [&format!("SELECT {db}"), "CAIRN.DB SNAPSHOT s", "CAIRN.DB BRANCH NAME run"]);
        check(
            a,
            &[(&format!("CAIRN.IN /run SET k {db}"), "OK"), ("CAIRN.DB BRANCH", "BRANCHLIMIT*")],
        );
    }
    check(a, &[("CAIRN.IN ada/run GET k", "ada"), ("CAIRN.IN eve/run GET k", "NOSUCHDB*")]);
    assert_eq!(names(a, ""), ["ada", "ada/run", "bob", "bob/run"]);
    call(a, "CAIRN.DB MERGE /run FORGET");
    check(
        a,
        &[("CAIRN.IN ada CAIRN.DB FORGET", "OK"), ("GET k", "bob"), ("CAIRN.IN 0/run GET k", "0")],
    );
    check(a, &[("CAIRN.DB ROLLBACK s", "OK"), ("DBSIZE", "0")]);
    assert_eq!(names(a, ""), ["bob"]);
}

// Promise: reference/tenants.md#named-databases
#[test]
fn a_selected_name_outlives_its_data() {
    let (_scratch, node) = standalone_node();
    let (a, op) = (&mut two_tenants(&node)[0].at(&node), &mut node.connect());
    check(op, &[("CAIRN.SNAPSHOT CREATE before", "OK")]);
    check(a, &[("SELECT ada", "OK"), ("INCR n", "1")]);
    for line in ["FLUSHALL", "CAIRN.DB FORGET", "CAIRN.IN 0 CAIRN.DB FORGET"] {
        check(a, &[(line, "OK"), ("INCR n", "1")]);
    }
    for line in ["FLUSHALL", "CAIRN.SNAPSHOT ROLLBACK before"] {
        check(op, &[(line, "OK")]);
        check(a, &[("INCR n", "1"), ("CAIRN.IN bob INCR n", "1")]);
    }
    check(op, &[("CAIRN.TENANT DELETE a", "1")]);
    check(&mut Login::of(op, "CREATE a").at(&node), &[("CAIRN.IN ada DBSIZE", "0")]);
}

#[test]
#[ignore = "slow"]
fn names_and_history_survive_resharding_and_a_failover() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let [follower, other] = [1, 2].map(|step| (leader + step) % 3);
    let login = Login::of(&mut cluster.node(leader).connect(), "CREATE a CPU 0 TIMELIMIT 0");
    let a = &mut login.at(cluster.node(follower));
    for n in 0..100 {
        check(a, &[(&format!("SELECT auth0|{n}"), "OK"), (&format!("SET k {n}"), "OK")]);
        pipeline(a, ["CAIRN.DB BRANCH NAME run", "CAIRN.DB SNAPSHOT s", "DEL k"]);
    }
    let address = cluster.node(follower).address();
    call_retrying(address, &["TRYAGAIN"], &["CAIRN.CLUSTER", "SHARDS", "3"]);
    await_sharded(address, 3, TIMEOUT);
    cluster.kill9(leader);
    let b = &mut login.at(cluster.node(other));
    for n in 0..100 {
        for db in [format!("auth0|{n}/run"), format!("auth0|{n} AT s")] {
            check(b, &[(&format!("CAIRN.IN {db} GET k"), &n.to_string())]);
        }
    }
    check(a, &[("SET k again", "OK"), ("CAIRN.IN new SET k v", "OK")]);
    check(b, &[("CAIRN.IN auth0|99 GET k", "again")]);
    assert_eq!(names(b, "").len(), 201);
}
