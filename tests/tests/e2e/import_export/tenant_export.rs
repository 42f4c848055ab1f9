//! `cairn export` by a tenant or a user with a home.

use std::fs;
use std::net::SocketAddr;
use std::thread;

use cairn_needs::needs;
use cairn_tests::cluster::await_sharded;
use cairn_tests::node::{Node, NodeOptions, standalone_node};
use cairn_tests::resp::{Conn, ask};
use cairn_tests::scratch::{Medium, Scratch};

use super::{add_large, assert_same, cairn, redis};
use crate::backup::text;
use crate::databases::{TIMEOUT, pipeline};
use crate::shards::{call_text, check};
use crate::tenants::{Login, call};

const LIBRARY: &str = "#!lua name=own\nredis.register_function('seven', function() return 7 end)";
const SCANNED: &str = "not point-in-time";

fn tenant(node: &Node, name_and_quotas: &str) -> Login {
    Login::of(&mut node.connect(), &format!("CREATE {name_and_quotas} CPU 0 TIMELIMIT 0"))
}

/// Returns a directory with only `dump.rdb`, and the export's messages.
fn export(address: SocketAddr, login: &Login) -> Result<(Scratch, String), String> {
    export_with(address, login, &[])
}

fn export_with(
    address: SocketAddr,
    login: &Login,
    more: &[&str],
) -> Result<(Scratch, String), String> {
    let dir = Scratch::new(Medium::Memory);
    let credentials = login.0.trim_start_matches("AUTH ").replace(' ', ":");
    let url = format!("redis://{credentials}@{address}");
    let said =
        cairn(&[&["export", text(&dir.path().join("dump.rdb")), "--url", &url], more].concat());
    assert_eq!(fs::read_dir(dir.path()).expect("it exists").count(), usize::from(said.is_ok()));
    Ok((dir, said?))
}

fn import(dir: &Scratch) -> (Scratch, Node) {
    let (data, node) = standalone_node();
    let (file, to) = (dir.path().join("dump.rdb"), node.address().to_string());
    cairn(&["import", text(&file), "--to", &to]).expect("imported");
    (data, node)
}

fn branch_count(conn: &mut Conn) -> usize {
    call(conn, "CAIRN.DB INFO").field("branches").expect("a field").items().len()
}

// Promise: reference/import-export.md#export-by-a-tenant
#[needs(redis)]
#[test]
#[ignore = "slow"]
fn a_tenant_exports_only_its_own_data_and_keeps_its_snapshots() {
    let ((_data, node), (_model_data, model)) = (standalone_node(), standalone_node());
    let login = tenant(&node, "acme KEEP 1");
    for mut other in [node.connect(), tenant(&node, "other").at(&node)] {
        ask(&mut other, &["SET", "foreign", "1"]);
        ask(&mut other, &["FUNCTION", "LOAD", &LIBRARY.replace("own", "foreign")]);
    }
    for mut conn in [login.at(&node), model.connect()] {
        pipeline(&mut conn, ["HSET h f v", "CAIRN.IN 15 SET k v PXAT 9000000000000"]);
        add_large(&mut conn);
    }
    let conn = &mut login.at(&node);
    ask(conn, &["FUNCTION", "LOAD", LIBRARY]);
    pipeline(conn, ["CAIRN.CREATE a 1", "CAIRN.SEAL a", "FT.CREATE i SCHEMA f TAG"]);
    pipeline(conn, ["HEXPIRE h 9000 FIELDS 1 f", "CAIRN.DB SNAPSHOT mine"]);

    let refused = export(node.address(), &login).map(|(_, said)| said).expect_err("it has more");
    assert!(refused.contains("1 artifacts, 1 indexes, 1 snapshots"), "{refused}");
    let lossy = ["--accept-loss", "--for", "older"];
    let (dir, said) = export_with(node.address(), &login, &lossy).expect("written");
    for part in
        ["2 function libraries as of", "1 artifacts", "1 snapshots", "1 indexes", "1 hashes"]
    {
        assert!(said.contains(part), "{part}: {said}");
    }
    assert_eq!(branch_count(conn), 0);
    check(conn, &[("CAIRN.IN 0 AT mine HGET h f", "v"), ("HGET h f", "v")]);
    let ((_imported_data, imported), loaded) = (import(&dir), redis(dir.path(), &[]));
    for address in [imported.address(), loaded.address()] {
        assert_same(model.address(), address);
        let conn = &mut Conn::open(address).expect("it listens");
        check(conn, &[("FCALL seven 0", "7"), ("EXISTS foreign", "0")]);
        assert!(call(conn, "FUNCTION LIST LIBRARYNAME foreign").items().is_empty());
    }
}

#[test]
#[ignore = "slow"]
fn an_export_under_writes_is_point_in_time_across_databases() {
    let data = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(data.path())
        .unauthenticated()
        .set("memory", "512mb")
        .set("shards", "2")
        .start();
    await_sharded(node.address(), 2, TIMEOUT);
    let (login, address) = (tenant(&node, "acme"), node.address());
    let conn = &mut login.at(&node);
    let increment = ["MULTI", "INCR n", "CAIRN.IN 9 INCR n", "EXEC"];
    pipeline(conn, (0..3000).map(|n| format!("CAIRN.IN 4 SET k{n} v")));
    pipeline(conn, increment);
    let exporting = thread::spawn(move || export(address, &login));
    while !exporting.is_finished() {
        pipeline(conn, increment);
    }
    let (dir, said) = exporting.join().expect("no panic").expect("written");
    assert!(said.contains("3002 keys") && !said.contains(SCANNED), "{said}");
    let (_imported_data, imported) = import(&dir);
    let conn = &mut imported.connect();
    assert_eq!(call_text(conn, "GET n"), call_text(conn, "CAIRN.IN 9 GET n"));
}

#[test]
fn a_cache_or_a_tenant_with_too_few_branches_is_scanned() {
    let (_data, node) = standalone_node();
    for (quotas, reason) in [("a BRANCHES 1", "BRANCHLIMIT"), ("b POLICY allkeys-lru", "eviction")]
    {
        let login = tenant(&node, quotas);
        let conn = &mut login.at(&node);
        pipeline(conn, ["SET k v", "CAIRN.IN 3 SET k v"]);
        let (_dir, said) = export(node.address(), &login).expect("written");
        assert!([SCANNED, reason, "2 keys"].iter().all(|part| said.contains(part)), "{said}");
        assert_eq!(branch_count(conn), 0);
    }
}

#[test]
fn a_user_needs_a_home_and_permission_to_read_it() {
    let (_data, node) = standalone_node();
    let login = Login("AUTH ada secret".to_owned());
    let export_as = |rules: &str| {
        check(&mut node.connect(), &[(&format!("ACL SETUSER ada {rules}"), "OK")]);
        export(node.address(), &login).map(|(_, said)| said)
    };
    pipeline(&mut node.connect(), ["MSET a 1 b 2", "CAIRN.IN 4711 SET k v"]);
    assert!(export_as("on >secret ~* +@all -@admin").expect_err("no home").contains("NOPERM"));
    assert!(export_as("home=4711 -function").expect_err("no FUNCTION").contains("libraries"));
    let said = export_as("+function").expect("written");
    assert!(said.contains("1 keys and 0 function libraries as of"), "{said}");
    assert!(export_as("-dump").expect_err("no DUMP").contains("the key 'k': NOPERM"));
    assert_eq!(branch_count(&mut login.at(&node)), 0);
}

// Promise: reference/tenants.md#named-databases
#[test]
#[ignore = "slow"]
fn named_databases_are_in_a_tenants_and_an_operators_export() {
    let (_data, node) = standalone_node();
    let login = tenant(&node, "acme");
    pipeline(&mut login.at(&node), ["CAIRN.IN josé SET k named", "CAIRN.IN 3 SET k three"]);
    let (dir, _) = export(node.address(), &login).expect("exported");
    let (_data, own) = import(&dir);
    check(&mut own.connect(), &[("CAIRN.IN josé GET k", "named"), ("CAIRN.IN 3 GET k", "three")]);

    let (file, url) = (dir.path().join("all.rdb"), format!("redis://{}", node.address()));
    cairn(&["export", text(&file), "--url", &url]).expect("exported");
    let (_data, other) = standalone_node();
    let conn = &mut tenant(&other, "acme").at(&other);
    cairn(&["import", text(&file), "--to", &other.address().to_string()]).expect("imported");
    check(conn, &[("CAIRN.IN josé GET k", "named"), ("CAIRN.IN 3 GET k", "three")]);
}
