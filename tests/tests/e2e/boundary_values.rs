//! Boundary lengths and numbers for the commands that the server handles itself. The engine has a
//! matching test for all other commands.

use cairn_engine::LIMITS;
use cairn_tests::node::standalone_node;
use cairn_tests::resp::Conn;

/// Pipelines of requests. `@` is replaced by a string of each boundary length, and `#` by each
/// boundary number.
const REQUESTS: &[&str] = &[
    "ACL SETUSER @ on nopass; ACL GETUSER @; ACL DRYRUN @ GET @; ACL LIST; ACL DELUSER @",
    "ACL SETUSER u >@; ACL SETUSER u ~@; ACL SETUSER u &@; ACL SETUSER u +select|@; ACL LIST; ACL DELUSER u",
    "ACL SETUSER u @; ACL CAT @; AUTH @ @; HELLO 2 AUTH @ @; ACL LOG 1; ACL DELUSER u",
    "ACL GENPASS #; ACL LOG #; SLOWLOG GET #; COMMANDLOG GET # slow; LOLWUT VERSION # #",
    "CLIENT SETNAME @; CLIENT SETINFO LIB-NAME @; CLIENT INFO; CLIENT LIST TYPE @; CLIENT KILL USER @",
    "CLIENT LIST ID #; CLIENT UNBLOCK #; CLIENT TRACKING ON REDIRECT #; CLIENT TRACKING OFF",
    "CLIENT TRACKING ON BCAST PREFIX @; SET @ v; CLIENT TRACKING OFF; DEL @",
    "PING @; ECHO @; INFO @; CONFIG GET @; COMMAND INFO @; COMMAND DOCS @; COMMAND LIST FILTERBY PATTERN @",
    "COMMAND GETKEYS EVAL s # k; COMMAND GETKEYS ZUNIONSTORE d # k; COMMAND GETKEYS LMPOP # k LEFT",
    "PUBLISH @ @; SPUBLISH @ @; PUBSUB CHANNELS @; PUBSUB NUMSUB @; LATENCY HISTORY @; LATENCY HISTOGRAM @",
    "WATCH @; MULTI; SET @ @; EXEC; MEMORY USAGE @; CLUSTER KEYSLOT @; DEL @",
    "MEMORY USAGE k SAMPLES #; CLUSTER COUNTKEYSINSLOT #; CLUSTER GETKEYSINSLOT # #; WAIT # 1",
    "SELECT #; SET k v; DEL k; SELECT 0; CAIRN.IN # SET k v; CAIRN.IN # DEL k",
    "FT.CURSOR READ @ 1; FT.CURSOR DEL @ 1; CAIRN.MAP @; CAIRN.STAT @",
    "FT.CURSOR READ i # COUNT #",
    "CAIRN.CREATE @ 1; CAIRN.WRITE @ 0 v; CAIRN.SEAL @; CAIRN.READ @ 0 1 ID @; CAIRN.STAT @; DEL @",
    "CAIRN.CREATE a 2; CAIRN.WRITE a # v; CAIRN.SEAL a; CAIRN.READ a # 1; CAIRN.READ a 1 #; CAIRN.READ a # #",
];

/// Writes of each type, run after changing an encoding limit.
const WRITES: &str = "HSET h f v; SADD s 1; SADD s m; ZADD z 1 m; RPUSH l a b; XADD x MAXLEN ~ 1 * f v; \
                      XINFO STREAM x; PFADD p a; DEL h s z l x p";

const LENGTHS: [usize; 14] =
    [0, 255, 256, 1000, 1001, 1024, 1025, 4081, 15_000, 15_001, 16_001, 16_369, 65_536, 300_000];
const NUMBERS: [i128; 13] = [
    0,
    -1,
    4097,
    16_384,
    65_536,
    i32::MIN as i128,
    i32::MAX as i128,
    1 << 31,
    1 << 32,
    i64::MIN as i128,
    i64::MAX as i128,
    1 << 63,
    u64::MAX as i128,
];

/// Checks that each request gets a reply, and that a write succeeds afterwards.
fn ask(conn: &mut Conn, requests: &str, mark: char, value: &str) {
    let words = |request: &str| request.split(' ').map(|word| word.replace(mark, value)).collect();
    let all: Vec<Vec<String>> = requests.split("; ").chain(["SET witness v"]).map(words).collect();
    let what = format!("{requests}, with {value:.30} ({} bytes)", value.len());
    let replies = conn.call_all(&all).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_eq!(replies[all.len() - 1].text(), "OK", "{what}");
}

// Promise: reference/limits.md#data-and-commands
#[test]
fn no_length_or_number_harms_the_server() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    let settings = LIMITS.iter().map(|limit| format!("CONFIG SET {} #; {WRITES}", limit.name));
    for requests in REQUESTS.iter().map(|requests| (*requests).to_owned()).chain(settings) {
        match requests.contains('@') {
            true => {
                LENGTHS.iter().for_each(|len| ask(&mut conn, &requests, '@', &"v".repeat(*len)))
            }
            false => NUMBERS.iter().for_each(|n| ask(&mut conn, &requests, '#', &n.to_string())),
        }
    }
    let log = node.log();
    assert!(!log.contains("panicked"), "{log}");
    node.stop();
}
