//! The commands that are measured, each with the data that it needs.

use std::net::SocketAddr;

use cairn_tests::bench::{Collection, VALUE_BYTES, send_pipelined};
use cairn_tests::resp::Conn;

/// `redis.lock.Lock.LUA_RELEASE_SCRIPT` of redis-py.
const RELEASE: &str = "
    local token = redis.call('get', KEYS[1])
    if not token or token ~= ARGV[1] then
        return 0
    end
    redis.call('del', KEYS[1])
    return 1
";
/// The fixed-window script of the `limits` package.
const LIMITER: &str = "
    local current
    local amount = tonumber(ARGV[2])
    current = redis.call('incrby', KEYS[1], amount)
    if tonumber(current) == amount then
        redis.call('expire', KEYS[1], ARGV[1])
    end
    return current
";

/// Number of distinct keys, fields or members that a row uses.
const NAMES: u64 = 100_000;
/// Number of geo members, in a square of ten degrees.
const PLACES: u64 = 20_000;

/// One kind of request.
pub struct Row {
    pub name: &'static str,
    /// Commands separated by `;`. Placeholders: `#` is the request's number, `?` a number below
    /// [`NAMES`], `%` a number below 1000, `$` a number below 100, `VALUE` a 100-byte value and
    /// `SHA` the script's hash.
    request: &'static str,
    /// The cost of one request, as a multiple of a SET.
    pub weight: u64,
    data: Data,
}

/// The data loaded before a measurement.
#[derive(Clone, Copy)]
enum Data {
    Nothing,
    /// Run this command once per request.
    Each(&'static str),
    /// Run this command once for each number below [`NAMES`].
    Named(&'static str),
    Filled(Collection),
    Places,
    /// A stream with one entry per request, and a consumer group.
    Unread,
    Limiter,
    Locks,
}

const fn row(name: &'static str, request: &'static str, weight: u64, data: Data) -> Row {
    Row { name, request, weight, data }
}

const TEN: &str = "MULTI;SET a:? VALUE;INCR b:?;SET c:? VALUE;INCR d:?;HSET e:% f VALUE;\
                   GET a:?;SET g:? VALUE;EXPIRE g:? 600;HGET e:% f;INCR h:?;EXEC";

pub const ROWS: &[Row] = &[
    row("BRPOP, element there", "BRPOP queue 1", 1, Data::Each("LPUSH queue job:#")),
    row("XREADGROUP", "XREADGROUP GROUP all one COUNT 1 STREAMS events >", 3, Data::Unread),
    row("EVALSHA, limiter", "EVALSHA SHA 1 LIMITER/user-%/minute 60 1", 3, Data::Limiter),
    row("EVALSHA, release", "EVALSHA SHA 1 lock:# token", 3, Data::Locks),
    row("SETBIT", "SETBIT bits:? % 1", 1, Data::Nothing),
    row("GEOSEARCH", "GEOSEARCH places FROMLONLAT 5.% 5.% BYRADIUS 50 km", 60, Data::Places),
    row("SET", "SET key:? VALUE", 1, Data::Named("SET key:# VALUE")),
    row("GET", "GET key:?", 1, Data::Named("SET key:# VALUE")),
    row("INCR", "INCR counter:?", 1, Data::Nothing),
    row("LPUSH", "LPUSH queue VALUE", 1, Data::Nothing),
    row("LPOP", "LPOP queue", 1, Data::Each("LPUSH queue job:#")),
    row("HSET", "HSET hash field:? VALUE", 1, Data::Nothing),
    row("HSET, 100 fields each", "HSET hash:% field:$ 0123456789", 1, Data::Nothing),
    row("HMGET", "HMGET user:? name age", 1, Data::Named("HSET user:# name VALUE age 7")),
    row("ZADD", "ZADD zset % member:?", 2, Data::Nothing),
    row("ZRANGE", "ZRANGE filled 0 9", 2, Data::Filled(Collection::SortedSet)),
    row(
        "ZRANGEBYSCORE",
        "ZRANGEBYSCORE filled % inf LIMIT 0 100",
        10,
        Data::Filled(Collection::SortedSet),
    ),
    row("LRANGE 100", "LRANGE filled 0 99", 10, Data::Filled(Collection::List)),
    row("PFADD", "PFADD visitors #", 1, Data::Nothing),
    row("XADD", "XADD events MAXLEN ~ 100000 * field #", 1, Data::Nothing),
    row("PUBLISH", "PUBLISH channel VALUE", 1, Data::Nothing),
    row("MULTI of ten", TEN, 10, Data::Nothing),
];

/// Expands a command pattern for request `number`.
fn words(pattern: &str, number: u64, sha: &str) -> Vec<Vec<u8>> {
    let drawn = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24;
    let word = |word: &str| match word {
        "VALUE" => vec![b'v'; VALUE_BYTES],
        "SHA" => sha.into(),
        _ => {
            let numbers = [
                ('#', number),
                ('?', drawn % NAMES),
                ('%', drawn % 1000),
                ('$', drawn / 1000 % 100),
            ];
            let found = numbers.into_iter().filter(|(sign, _)| word.contains(*sign));
            found.fold(word.to_owned(), |word, (sign, n)| word.replace(sign, &n.to_string())).into()
        }
    };
    pattern.split(' ').map(word).collect()
}

impl Row {
    /// Returns the commands of one request.
    pub fn commands(&self, number: u64, sha: &str) -> impl Iterator<Item = Vec<Vec<u8>>> {
        self.request.split(';').map(move |pattern| words(pattern, number, sha))
    }

    /// Flushes the server and loads the data for `requests` requests. Returns the SHA of the row's
    /// script.
    pub fn prepare(&self, address: SocketAddr, requests: u64) -> String {
        let mut conn = Conn::open(address).expect("it listens");
        let mut call = |words: &[&str]| conn.call(words).expect("answered").text();
        let fill = |pattern: &str, count| {
            send_pipelined(address, (0..count).map(|number| words(pattern, number, "")))
                .expect("taken");
        };
        assert_eq!(call(&["FLUSHALL"]), "OK");
        match self.data {
            Data::Nothing => {}
            Data::Each(pattern) => fill(pattern, requests),
            Data::Named(pattern) => fill(pattern, NAMES),
            Data::Filled(collection) => collection.fill(address, "filled", NAMES).expect("taken"),
            Data::Places => {
                let degrees = |number: u64| (number % 100_000) as f64 / 10_000.0;
                let place =
                    |n| format!("GEOADD places {} {} {n}", degrees(n * 7919), degrees(n * n));
                send_pipelined(address, (0..PLACES).map(|n| words(&place(n), n, "")))
                    .expect("taken");
            }
            Data::Unread => {
                assert_eq!(call(&["XGROUP", "CREATE", "events", "all", "0", "MKSTREAM"]), "OK");
                // Use a script: XADD's replies have two lines, which `send_pipelined` cannot parse.
                let add = "for n = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'field', n) end";
                for _ in 0..requests.div_ceil(1000) {
                    call(&["EVAL", add, "1", "events", "1000"]);
                }
            }
            Data::Limiter => return call(&["SCRIPT", "LOAD", LIMITER]),
            Data::Locks => {
                fill("SET lock:# token PX 600000", requests);
                return call(&["SCRIPT", "LOAD", RELEASE]);
            }
        }
        String::new()
    }
}
