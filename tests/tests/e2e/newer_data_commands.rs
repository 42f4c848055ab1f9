//! Data commands added after Redis 7.2, through typed client methods, in transactions and in
//! scripts.

use std::time::Duration;

use cairn_client::commands::bitmaps::BitOp;
use cairn_client::commands::fields::SetFieldsIf;
use cairn_client::commands::geo::{GeoOrder, GeoPolygon, Position};
use cairn_client::commands::strings::{Compare, IncrOptions, IncrTtl, SetIf, SetOptions, SetTtl};
use cairn_client::commands::zsets::{Aggregate, Combine};
use cairn_client::commands::{Expiry, MemberScanOptions};
use cairn_client::{Client, Error, Options};
use cairn_tests::node::standalone_node;
use cairn_tests::resp::Reply;

#[test]
fn typed_methods_of_newer_commands_work() {
    let (_scratch, node) = standalone_node();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let told = runtime.expect("a runtime").block_on(async {
        let client = Client::open(Options::new(node.address().to_string())).await?;
        strings(&client).await?;
        numbers(&client).await?;
        collections(&client).await
    });
    told.expect("the node answers");
}

async fn strings(client: &Client) -> Result<(), Error> {
    client.set("a", "hello").await?;
    assert_eq!(client.digest("a").await?.as_deref(), Some("9555e8555c62dcfd"));
    assert_eq!(client.digest("none").await?, None);
    assert!(!client.set_if("a", "b", Compare::IsNot(b"hello"), SetTtl::Clear).await?);
    assert!(client.set_if("a", "b", Compare::HasDigest("9555e8555c62dcfd"), SetTtl::Keep).await?);
    assert!(!client.del_if("a", Compare::Is(b"hello")).await?);
    assert!(client.del_if("a", Compare::HasOtherDigest("9555e8555c62dcfd")).await?);
    client.set("a", "hello").await?;
    assert!(!client.del_if_eq("a", "x").await? && client.del_if_eq("a", "hello").await?);
    let hour = SetTtl::Set(Expiry::In(Duration::from_secs(3600)));
    let missing = SetOptions { condition: SetIf::Missing, ttl: hour };
    assert!(client.mset_ex([("a", "5"), ("b", "6")], missing).await?);
    assert!(!client.mset_ex([("c", "5"), ("b", "7")], missing).await?);
    assert_eq!(client.mget(["b", "c"]).await?, [Some(b"6".to_vec()), None]);
    assert_eq!(client.bit_op(BitOp::AndOr, "d", ["a", "b"]).await?, 1);
    assert_eq!(client.get("d").await?.as_deref(), Some(&b"4"[..]));
    Ok(())
}

async fn numbers(client: &Client) -> Result<(), Error> {
    let upto = |upper| IncrOptions { upper: Some(upper), ..IncrOptions::default() };
    assert_eq!(client.incr_ex("n", 5, upto(6)).await?, (5, 5));
    assert_eq!(client.incr_ex("n", 5, upto(6)).await?, (5, 0));
    let ttl = IncrTtl::SetIfNone(Expiry::In(Duration::from_secs(3600)));
    let saturating = IncrOptions { saturate: true, ttl, ..upto(6) };
    assert_eq!(client.incr_ex("n", 5, saturating).await?, (6, 1));
    assert!(client.expire_time_ms("n").await?.is_some());
    let least = IncrOptions { lower: Some(0.5), ttl: IncrTtl::Persist, ..IncrOptions::default() };
    assert_eq!(client.incr_ex_by_float("n", -5.25, least).await?, (0.75, -5.25));
    assert_eq!(client.expire_time_ms("n").await?, None);
    Ok(())
}

async fn collections(client: &Client) -> Result<(), Error> {
    let fields = || [("f", "1")];
    let set = |condition| client.hset_ex("h", condition, SetTtl::Clear, fields());
    assert!(!set(SetFieldsIf::KeyExists).await?);
    assert!(set(SetFieldsIf::KeyMissing).await?);
    assert!(!set(SetFieldsIf::KeyMissing).await?);
    let all = MemberScanOptions::default();
    assert_eq!(client.hscan_names("h", 0, all).await?, (0, vec![b"f".to_vec()]));
    client.zadd("x", [(5.0, "m"), (1.0, "n")]).await?;
    assert_eq!(client.zscan_names("x", 0, all).await?.1.len(), 2);
    let counted = Combine { weights: &[2.0, 3.0], aggregate: Aggregate::Count };
    assert_eq!(
        client.zinter(["x", "x"], counted).await?,
        [(b"m".to_vec(), 5.0), (b"n".to_vec(), 5.0)]
    );
    let at = |longitude, latitude| Position { longitude, latitude };
    client.geoadd("geo", [(at(13.361389, 38.115556), "Palermo"), (at(0.0, 0.0), "zero")]).await?;
    let square = [at(12.0, 37.0), at(16.0, 37.0), at(16.0, 39.0), at(12.0, 39.0)];
    let search = GeoPolygon { order: Some(GeoOrder::Nearest), ..GeoPolygon::new(&square) };
    let found = client.geosearch_polygon("geo", search).await?;
    assert!(found.len() == 1 && found[0].distance == 56987.4933, "{found:?}");
    assert_eq!(client.geosearch_store_polygon("near", "geo", search, true).await?, 1);
    Ok(())
}

#[test]
fn transactions_and_scripts_have_the_newer_commands() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    // The sequence deletes its keys, so it can be repeated.
    let commands: &[&[&str]] = &[
        &["SET", "a", "1", "IFNE", "x"],
        &["MSETEX", "2", "a", "2", "b", "3", "KEEPTTL"],
        &["INCREX", "a", "UBOUND", "2"],
        &["INCREX", "a", "BYINT", "9", "UBOUND", "5", "SATURATE"],
        &["DIGEST", "b"],
        &["DELEX", "a", "IFEQ", "6"],
        &["DELIFEQ", "a", "5"],
        &["BITOP", "ONE", "d", "b"],
        &["DEL", "b", "d"],
    ];
    let one_by_one: Vec<_> =
        commands.iter().map(|command| conn.call(command).expect("answered")).collect();
    assert_eq!(one_by_one[3].items().iter().map(Reply::text).collect::<Vec<_>>(), ["5", "3"]);
    assert_eq!(one_by_one[8].text(), "2");
    conn.call(&["MULTI"]).expect("answered");
    for command in commands {
        assert_eq!(conn.call(command).expect("answered").text(), "QUEUED");
    }
    assert_eq!(conn.call(&["EXEC"]).expect("answered").items(), one_by_one);
    let call = |command: &&[&str]| {
        let words: Vec<_> = command.iter().map(|word| format!("'{word}'")).collect();
        format!("redis.call({})", words.join(", "))
    };
    let calls: Vec<_> = commands.iter().map(call).collect();
    let script = format!("return {{{}}}", calls.join(", "));
    let reply = conn.call(&["EVAL", &script, "3", "a", "b", "d"]).expect("answered");
    assert_eq!(reply.items(), one_by_one);
}
