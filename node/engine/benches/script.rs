//! Script overhead against a stub host: a lock release, an empty script, arithmetic, JSON and
//! pattern matching.

use cairn_lua::{Host, LuaVm, Script};
use cairn_protocol::resp::{Argv, Proto};
use criterion::{Criterion, criterion_group, criterion_main};

struct Trivial;

impl Host for Trivial {
    fn call(&mut self, argv: Argv<'_>, _: Proto, out: &mut Vec<u8>) {
        let reply: &[u8] = if &argv[0] == b"get" { b"$5\r\ntoken\r\n" } else { b":1\r\n" };
        out.extend_from_slice(reply);
    }

    fn check(&mut self) -> Result<(), String> {
        Ok(())
    }

    fn log(&mut self, _: i64, _: &[u8]) {}

    fn permits(&mut self, _: Argv<'_>) -> Option<bool> {
        None
    }
}

const SCRIPTS: [(&str, &str); 6] = [
    (
        "release a lock",
        "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end",
    ),
    ("nothing", "return 1"),
    ("a loop of 100,000", "local s = 0 for i = 1, 100000 do s = s + i % 7 end return s"),
    (
        "JSON, there and back",
        "return cjson.encode(cjson.decode('{\"id\":17,\"name\":\"job\",\"tags\":[\"a\",\"b\"],\"opts\":{\"x\":1.5}}'))",
    ),
    ("a pattern", "return ('key:{user1000}.following'):match('{(.-)}')"),
    ("a list of 100", "local t = {} for i = 1, 100 do table.insert(t, i) end return #t"),
];

fn scripts(c: &mut Criterion) {
    let mut machine = LuaVm::new(64 << 20);
    let (keys, args) = ([&b"lock:resource"[..]], [&b"token"[..]]);
    let mut out = Vec::new();
    for (name, body) in SCRIPTS {
        let script = Script::new(body.as_bytes());
        c.bench_function(name, |b| {
            b.iter(|| {
                out.clear();
                let (keys, args) = (Argv::from(&keys), Argv::from(&args));
                machine.run(&mut Trivial, &script, keys, args, Proto::Resp2, &mut out);
            });
        });
        assert!(!out.starts_with(b"-"), "{}", out.escape_ascii());
    }
}

criterion_group!(benches, scripts);
criterion_main!(benches);
