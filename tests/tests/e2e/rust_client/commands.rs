//! Typed methods of the Rust client that its tests against Debian's redis-server do not cover.

use cairn_client::commands::bitmaps::{BitField, BitFieldOp, BitRange, BitUnit, Overflow};
use cairn_client::commands::streams::{Consumer, Deletion, Keep, References};
use cairn_client::commands::strings::GetExTtl;
use cairn_client::{Client, Cmd, Error};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::scratch::{Medium, Scratch};

async fn connect() -> Result<(Scratch, Node, Client), Error> {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("maxmemory-policy", "allkeys-lfu").start();
    let client = Client::connect(&node.address().to_string()).await?;
    Ok((scratch, node, client))
}

#[tokio::test]
async fn bits_and_sketches() -> Result<(), Error> {
    let (_scratch, _node, client) = connect().await?;
    assert!(!client.set_bit("b", 9, true).await? && client.get_bit("b", 9).await?);
    assert_eq!((client.bit_count("b").await?, client.bit_pos("b", true).await?), (1, Some(9)));
    for (unit, count, first) in [(BitUnit::Byte, 1, Some(9)), (BitUnit::Bit, 0, None)] {
        let range = BitRange { start: 0, end: 1, unit };
        assert_eq!(client.bit_count_in("b", range).await?, count);
        assert_eq!(client.bit_pos_in("b", true, range).await?, first);
    }
    let byte = BitField { is_signed: false, bits: 8, offset: 8 };
    let ways = [Overflow::Fail, Overflow::Saturate, Overflow::Wrap];
    let sums = client.bit_field("b", ways.map(|way| BitFieldOp::Add(byte, 200, way))).await?;
    assert_eq!(sums, [None, Some(255), Some(199)]);
    assert_eq!(client.bit_fields("b", [BitField { is_signed: true, ..byte }]).await?, [-57]);

    assert!(client.pf_add("p", ["a", "b"]).await? && client.pf_add("q", ["b", "c"]).await?);
    client.pf_merge("r", ["p", "q"]).await?;
    assert_eq!(client.pf_count(["r"]).await?, 3);
    Ok(())
}

#[tokio::test]
async fn fields_ranks_and_indexes() -> Result<(), Error> {
    let (_scratch, _node, client) = connect().await?;
    client.call::<u64>(Cmd::new("HSETEX h PXAT 9000000000000 FIELDS 2 a 1 b 2")).await?;
    let one = Some(b"1".to_vec());
    assert_eq!(client.hget_ex("h", GetExTtl::Persist, ["a", "c"]).await?, [one.clone(), None]);
    assert_eq!(client.hexpire_time_ms("h", ["a", "b"]).await?, [None, Some(9_000_000_000_000)]);
    assert_eq!(client.hget_del("h", ["a", "a"]).await?, [one, None]);
    assert!(client.object_freq("h").await?.is_some());

    client.call::<u64>(Cmd::new("ZADD z 1.5 a 2 b")).await?;
    assert_eq!(client.zrank_with_score("z", "a").await?, Some((0, 1.5)));
    assert_eq!(client.zrev_rank_with_score("z", "a").await?, Some((1, 1.5)));
    assert_eq!(client.zrank_with_score("z", "c").await?, None);

    client.call::<()>(Cmd::new("FT.CREATE i SCHEMA b TAG")).await?;
    assert_eq!(client.ft_list().await?, [b"i"]);
    client.ft_drop_index("i", false).await?;
    assert!(client.ft_list().await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn streams_and_groups() -> Result<(), Error> {
    let (_scratch, _node, client) = connect().await?;
    client.xgroup_create("s", "g", "0").await?;
    let first = client.xadd_once("s", ("me", "1"), [("n", "1")]).await?;
    assert_eq!(client.xadd_once("s", ("me", "1"), [("n", "1")]).await?, first);
    let second = client.xadd_trimming("s", Keep::Last(2), [("n", "2")]).await?;
    let third = client.xadd_trimming("s", Keep::Last(2), [("n", "3")]).await?;
    let left = client.xrange_reverse("s", ("-", "+"), 9).await?;
    assert_eq!(left.iter().map(|entry| &entry.id).collect::<Vec<_>>(), [&third, &second]);

    let [ada, bob] = ["ada", "bob"].map(|name| Consumer { group: "g", name });
    assert_eq!(client.xread_group(ada, &[("s", ">")], 1).await?[0].1[0].id, second);
    let claimed = &client.xread_group_claiming(bob, &["s"], 1, 0).await?[0].1[0];
    assert_eq!((&claimed.entry.id, claimed.deliveries), (&second, 1));
    let deleted = client.xdel_ex("s", References::Acked, [&first, &second]).await?;
    assert_eq!(deleted, [Deletion::Missing, Deletion::Referenced]);
    assert_eq!(client.xack_del("s", "g", References::Acked, [&second]).await?, [Deletion::Deleted]);
    assert!(client.xgroup_destroy("s", "g").await? && !client.xgroup_destroy("s", "g").await?);
    Ok(())
}
