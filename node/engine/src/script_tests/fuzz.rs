//! Seeded fuzz tests: values round-trip, and malformed input is harmless.

use cairn_lua::{LuaVm, Script};
use cairn_protocol::resp::{Argv, Proto};

use super::{MEMORY_LIMIT_BYTES, TestHost, escaped};

/// A small seeded PRNG, so that failures are reproducible.
struct Lcg(u64);

impl Lcg {
    fn next(&mut self, below: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % below
    }

    /// Generates bytes mostly from `alphabet`, so that they sometimes parse.
    fn bytes(&mut self, alphabet: &[u8]) -> Vec<u8> {
        let len = self.next(40);
        let mut bytes = Vec::new();
        for _ in 0..len {
            bytes.push(match self.next(4) {
                0 => self.next(256) as u8,
                _ => alphabet[self.next(alphabet.len())],
            });
        }
        bytes
    }

    /// Generates a Lua expression for a random value.
    fn value(&mut self, depth: usize) -> String {
        match self.next(if depth < 4 { 8 } else { 5 }) {
            0 => "true".to_owned(),
            1 => "false".to_owned(),
            2 => (self.next(1 << 31) as i64 - (1 << 30)).to_string(),
            3 => format!("{}.5", self.next(1000)),
            4 => {
                let bytes: String =
                    (0..self.next(50)).map(|_| format!("\\{:03}", self.next(256))).collect();
                format!("'{bytes}'")
            }
            5 | 6 => {
                let items: Vec<String> =
                    (0..self.next(20)).map(|_| self.value(depth + 1)).collect();
                format!("{{{}}}", items.join(","))
            }
            _ => {
                let items: Vec<String> = (0..self.next(20))
                    .map(|i| format!("['k{i}']={}", self.value(depth + 1)))
                    .collect();
                format!("{{{}}}", items.join(","))
            }
        }
    }
}

fn run(machine: &mut LuaVm, server: &mut TestHost, script: &str, args: &[&[u8]]) -> String {
    let mut out = Vec::new();
    let script = Script::new(script.as_bytes());
    machine.run(server, &script, Argv::EMPTY, Argv::from(args), Proto::Resp2, &mut out);
    escaped(&out)
}

#[test]
fn json_and_msgpack_round_trip() {
    const SAME: &str = "
        local function same(a, b)
            if type(a) ~= 'table' or type(b) ~= 'table' then return a == b end
            for k, v in pairs(a) do if not same(v, b[k]) then return false end end
            for k in pairs(b) do if a[k] == nil then return false end end
            return true
        end ";
    let (mut machine, mut server) = (LuaVm::new(MEMORY_LIMIT_BYTES), TestHost::new());
    for seed in 0..150 {
        let value = Lcg(seed).value(0);
        let script = format!(
            "{SAME} local v = {value}
            return {{same(v, cjson.decode(cjson.encode(v))), same(v, (cmsgpack.unpack(cmsgpack.pack(v))))}}"
        );
        let reply = run(&mut machine, &mut server, &script, &[]);
        assert_eq!(reply, "*2\\r\\n:1\\r\\n:1\\r\\n", "seed {seed}: {value}");
    }
}

#[test]
#[ignore = "slow"]
fn any_bytes_are_read_or_refused() {
    let (mut machine, mut server) = (LuaVm::new(MEMORY_LIMIT_BYTES), TestHost::new());
    let script = "
        local format, text, pattern = ARGV[1], ARGV[2], ARGV[3]
        local ok = {pcall(cjson.decode, text)}
        if ok[1] then pcall(cjson.encode, ok[2]) end
        ok = {pcall(cmsgpack.unpack, text)}
        if ok[1] then pcall(cmsgpack.pack, unpack(ok)) end
        pcall(struct.unpack, format, text)
        pcall(struct.pack, format, 1, text, 3, text)
        pcall(struct.size, format)
        pcall(string.find, text, pattern)
        pcall(string.gsub, text, pattern, text)
        pcall(loadstring, text)
        return 1";
    for seed in 0..4000 {
        let mut draws = Lcg(seed);
        let format = draws.bytes(b"<>!0123456789bBhHlLiIfdcsx ");
        let text =
            draws.bytes(b"{}[],:\"\\u0123456789aeE+-.tfn \x80\x90\x81\x91\xa1\xc0\xcb\xd9\xdc\xdf");
        let pattern = draws.bytes(b"ab%[]^$()*+-?.1fbw");
        // A pattern may backtrack almost indefinitely.
        server.checks_left = 50;
        let reply = run(&mut machine, &mut server, script, &[&format, &text, &pattern]);
        assert!(reply == ":1\\r\\n" || reply.contains("SCRIPT KILL"), "seed {seed}: {reply}");
    }
}
