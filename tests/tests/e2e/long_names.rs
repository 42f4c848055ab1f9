//! Keys, fields and members of several megabytes, for applications that store payloads in them.

use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::scratch::{Medium, Scratch};

const NAME_BYTES_MAX: usize = 4_000_000;

fn name(len: usize, last: u8) -> Vec<u8> {
    let mut name = vec![b'n'; len];
    name[len - 1] = last;
    name
}

fn assert_all_there(node: &Node, lengths: &[usize]) {
    let mut conn = node.connect();
    let mut ask = |args: &[&[u8]]| conn.call(args).expect("a reply").text();
    for &len in lengths {
        let (a, b) = (name(len, b'a'), name(len, b'b'));
        assert_eq!(ask(&[b"GET", &a]), "1", "{len}");
        assert_eq!(ask(&[b"EXISTS", &b]), "0", "{len}");
        assert_eq!(ask(&[b"ZSCORE", b"z", &a]), "5", "{len}");
        assert_eq!(ask(&[b"SISMEMBER", b"s", &a]), "1", "{len}");
        assert_eq!(ask(&[b"HGET", b"h", &a]), "v", "{len}");
        assert_eq!(ask(&[b"HEXISTS", b"h", &b]), "0", "{len}");
    }
}

#[test]
#[ignore = "slow"]
fn names_of_megabytes_are_kept_and_longer_ones_refused() {
    let lengths = [15_001, 200_000, 1_500_000, NAME_BYTES_MAX];
    for medium in Medium::ALL {
        let scratch = Scratch::new(medium);
        let node = NodeOptions::new(scratch.path()).start();
        let mut conn = node.connect();
        let mut ask = |args: &[&[u8]]| conn.call(args).expect("a reply").text();
        // Start with the longest name: even a pool's first write may have one.
        for len in lengths.into_iter().rev() {
            let name = name(len, b'a');
            assert_eq!(ask(&[b"SET", &name, b"1"]), "OK", "{len}");
            assert_eq!(ask(&[b"ZADD", b"z", b"5", &name]), "1", "{len}");
            assert_eq!(ask(&[b"SADD", b"s", &name]), "1", "{len}");
            assert_eq!(ask(&[b"HSET", b"h", &name, b"v"]), "1", "{len}");
        }
        let too_long = name(NAME_BYTES_MAX + 1, b'a');
        for (args, what) in [
            (&[&b"SET"[..], &too_long, b"1"][..], "a key"),
            (&[b"SADD", b"s", &too_long], "a member"),
            (&[b"HSET", b"h", &too_long, b"v"], "a field"),
        ] {
            let wanted = format!("ERR {what} of 4000001 bytes is longer than the 4000000 allowed");
            assert_eq!(ask(args), wanted);
        }
        assert_all_there(&node, &lengths);
        let node = node.kill9().start();
        assert_all_there(&node, &lengths);
        let node = node.stop().0.start();
        assert_all_there(&node, &lengths);
    }
}
