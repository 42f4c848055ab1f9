//! Script tests: compatibility with redis-server, known attacks, and panics.

mod attacks;
mod fuzz;
mod libraries;
mod string_hashing;

use cairn_lua::{Host, LuaVm, Script};
use cairn_protocol::command::{AnsweredBy, lookup};
use cairn_protocol::resp::{Argv, Proto};

use crate::commands::test::TestEngine;

pub(super) const MEMORY_LIMIT_BYTES: usize = 64 << 20;

/// A test host with its own engine and a budget of cancellation polls.
pub(super) struct TestHost {
    bench: TestEngine,
    pub(super) checks_left: usize,
    pub(super) log: Vec<(i64, String)>,
}

impl TestHost {
    pub(super) fn new() -> TestHost {
        TestHost { bench: TestEngine::new(), checks_left: usize::MAX, log: Vec::new() }
    }
}

impl Host for TestHost {
    fn call(&mut self, argv: Argv<'_>, proto: Proto, out: &mut Vec<u8>) {
        let words: Vec<&[u8]> = argv.iter().collect();
        let error = match lookup(words[0]) {
            None => "Unknown Redis command called from script",
            Some(spec) if !spec.accepts(words.len()) => {
                "Wrong number of args calling Redis command from script"
            }
            Some(spec) if spec.answered_by != AnsweredBy::Server => {
                self.bench.set_proto(proto);
                return out.extend_from_slice(&self.bench.run(&words));
            }
            _ => match &words[0].to_ascii_lowercase()[..] {
                b"ping" => return out.extend_from_slice(b"+PONG\r\n"),
                b"echo" => {
                    out.extend_from_slice(format!("${}\r\n", words[1].len()).as_bytes());
                    out.extend_from_slice(words[1]);
                    return out.extend_from_slice(b"\r\n");
                }
                _ => "This Redis command is not allowed from script",
            },
        };
        out.extend_from_slice(format!("-ERR {error}\r\n").as_bytes());
    }

    fn check(&mut self) -> Result<(), String> {
        self.checks_left = self
            .checks_left
            .checked_sub(1)
            .ok_or("ERR Script killed by user with SCRIPT KILL...")?;
        Ok(())
    }

    fn log(&mut self, level: i64, text: &[u8]) {
        self.log.push((level, String::from_utf8_lossy(text).into_owned()));
    }

    fn permits(&mut self, argv: Argv<'_>) -> Option<bool> {
        lookup(&argv[0]).map(|spec| spec.name != "flushall")
    }
}

pub(super) fn eval(
    machine: &mut LuaVm,
    server: &mut TestHost,
    script: &[u8],
    proto: Proto,
) -> String {
    let mut out = Vec::new();
    let (keys, args) = ([&b"k1"[..], b"k2"], [&b"a1"[..], b"a2"]);
    let script = Script::new(script);
    machine.run(server, &script, Argv::from(&keys), Argv::from(&args), proto, &mut out);
    escaped(&out)
}

/// Runs a script in a fresh interpreter, and returns the RESP2 reply.
pub(super) fn eval_fresh(script: &str) -> String {
    let mut machine = LuaVm::new(MEMORY_LIMIT_BYTES);
    eval(&mut machine, &mut TestHost::new(), script.as_bytes(), Proto::Resp2)
}

fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for &byte in bytes {
        match byte {
            b'\\' => text.push_str("\\\\"),
            b'\r' => text.push_str("\\r"),
            b'\n' => text.push_str("\\n"),
            32..127 => text.push(byte.into()),
            other => text.push_str(&format!("\\x{other:02x}")),
        }
    }
    text
}

/// Unescapes a script from a line of the recording.
fn unescaped(line: &str) -> Vec<u8> {
    line.replace("\\\\", "\0").replace("\\n", "\n").replace('\0', "\\").into_bytes()
}

#[test]
fn scripts_answer_as_redis_does() {
    on_a_nodes_stack(compare_with_recorded_replies);
}

fn on_a_nodes_stack(test: fn()) {
    let thread = std::thread::Builder::new().stack_size(cairn_lua::STACK_BYTES).spawn(test);
    thread.expect("a thread").join().expect("the test passes");
}

fn compare_with_recorded_replies() {
    let (mut machine, mut server) = (LuaVm::new(MEMORY_LIMIT_BYTES), TestHost::new());
    let (mut wrong, mut rows) = (String::new(), 0);
    let mut lines = include_str!("redis.txt").lines().peekable();
    while let Some(line) = lines.next() {
        let Some((proto, script)) = line.split_once("> ").filter(|(proto, _)| proto.len() < 2)
        else {
            continue;
        };
        let mut wanted = lines.next().and_then(|line| line.strip_prefix("< ")).expect("a reply");
        while let Some(line) = lines.next_if(|line| line.starts_with(['=', '#'])) {
            wanted = line.strip_prefix("= ").unwrap_or(wanted);
        }
        rows += 1;
        let proto = if proto == "3" { Proto::Resp3 } else { Proto::Resp2 };
        server.bench.run(&[b"FLUSHALL"]);
        let got = eval(&mut machine, &mut server, &unescaped(script), proto);
        if got != wanted {
            wrong += &format!("{line}\n  wanted {wanted}\n  got    {got}\n");
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
    assert!(rows > 600, "{rows}");
}

#[test]
fn integers_parse_like_other_numbers() {
    // A leading space bypasses the parser for short integers.
    let script = "for _, text in ipairs{'', '0', '007', '-0', '12x', '0x1f', '1e3', '1.5', '9 ', \
        '999999999999999', '9007199254740993', '99999999999999999999'} do \
        if tonumber(text) ~= tonumber(' ' .. text) then return text end end return tonumber('0420')";
    assert_eq!(eval_fresh(script), ":420\\r\\n");
}

#[test]
fn integers_are_formatted_like_other_numbers() {
    let script = "for _, n in ipairs{0, -1 / math.huge, 1, -1, 10, 0.5, 1.5, 1e14 - 1, 1e14, 2 ^ 63, \
        math.huge} do if n .. '' ~= string.format('%.14g', n) then return n .. '' end end return 420";
    assert_eq!(eval_fresh(script), ":420\\r\\n");
}

#[test]
fn text_and_binary_arguments_arrive_unchanged() {
    let long = "é".repeat(200);
    let words = [&b""[..], b"a\0b", b"\xff\xfe", long.as_bytes(), "é".as_bytes()];
    let script = Script::new(b"return table.concat(KEYS, '|') .. '|' .. table.concat(ARGV, '|')");
    let (keys, args, mut out) = (Argv::from(&words[..2]), Argv::from(&words[2..]), Vec::new());
    let mut machine = LuaVm::new(MEMORY_LIMIT_BYTES);
    machine.run(&mut TestHost::new(), &script, keys, args, Proto::Resp2, &mut out);
    assert_eq!(out, [b"$411\r\n", &words.join(&b'|')[..], b"\r\n"].concat());
}

#[test]
fn interpreter_is_send() {
    let mut machine = LuaVm::new(MEMORY_LIMIT_BYTES);
    let reply = std::thread::spawn(move || {
        eval(&mut machine, &mut TestHost::new(), b"return 1", Proto::Resp2)
    });
    assert_eq!(reply.join().unwrap(), ":1\\r\\n");
}

#[test]
fn settings_of_cjson_outlast_their_script() {
    let (mut machine, mut server) = (LuaVm::new(MEMORY_LIMIT_BYTES), TestHost::new());
    let mut run = |script: &str| eval(&mut machine, &mut server, script.as_bytes(), Proto::Resp2);
    assert_eq!(run("return cjson.encode_number_precision(3)"), ":3\\r\\n");
    assert_eq!(run("return cjson.encode(1/3)"), "$5\\r\\n0.333\\r\\n");
    assert_eq!(run("return cjson.new().encode_number_precision()"), ":14\\r\\n");
}

#[test]
fn scripts_leave_nothing_behind() {
    let mut machine = LuaVm::new(MEMORY_LIMIT_BYTES);
    let mut server = TestHost::new();
    let mut run = |script: &str| eval(&mut machine, &mut server, script.as_bytes(), Proto::Resp2);
    for script in [
        "local own = cjson.new() own.encode_max_depth(1) own.encode_number_precision(3)",
        "redis.setresp(3)",
        "KEYS[3] = 'x' ARGV.y = 'z'",
        "pcall(function() getmetatable('').__index = nil end)",
        "pcall(function() getmetatable(_G).__newindex = nil end)",
        "pcall(rawset, string, 'x', 1) pcall(rawset, _G, 'x', 1)",
        "pcall(function() string.format = nil end) pcall(function() redis = nil end)",
        "pcall(setmetatable, redis, {__index = function() return 1 end})",
        "for name, t in pairs(_G) do if type(t) == 'table' then pcall(table.insert, t, 1) end end",
        "collectgarbage('stop')",
        "local m = getmetatable(cjson.decode('[]')) if m then m.x = 1 end",
    ] {
        assert_eq!(run(script), "$-1\\r\\n", "{script}");
    }
    let rows = [
        ("return cjson.encode({{{1/3}}})", "$22\\r\\n[[[0.33333333333333]]]\\r\\n"),
        ("return type(redis.call('get', 'no'))", "$7\\r\\nboolean\\r\\n"),
        ("return {#KEYS, #ARGV, type(ARGV.y)}", "*3\\r\\n:2\\r\\n:2\\r\\n$3\\r\\nnil\\r\\n"),
        ("return ('%d'):format(5)", "$1\\r\\n5\\r\\n"),
        ("return {#string, #_G, #redis, #table}", "*4\\r\\n:0\\r\\n:0\\r\\n:0\\r\\n:0\\r\\n"),
        ("return rawget(string, 'x') == nil and rawget(_G, 'x') == nil", ":1\\r\\n"),
        ("return type(redis.call)", "$8\\r\\nfunction\\r\\n"),
    ];
    for (script, wanted) in rows {
        assert_eq!(run(script), wanted, "{script}");
    }
}

#[test]
fn the_host_gets_what_is_logged() {
    let (mut machine, mut server) = (LuaVm::new(MEMORY_LIMIT_BYTES), TestHost::new());
    let script = b"redis.log(redis.LOG_WARNING, 'a', 1, nil, 'b') redis.log(0, 'c')";
    assert_eq!(eval(&mut machine, &mut server, script, Proto::Resp2), "$-1\\r\\n");
    assert_eq!(server.log, [(3, "a 1 b".to_owned()), (0, "c".to_owned())]);
}

#[test]
fn acl_check_cmd_reports_permissions() {
    let script = "return {redis.acl_check_cmd('get', 'a'), redis.acl_check_cmd('flushall')}";
    assert_eq!(eval_fresh(script), "*2\\r\\n:1\\r\\n$-1\\r\\n");
}

#[test]
fn interpreter_survives_a_panic() {
    let (mut machine, mut server) = (LuaVm::new(MEMORY_LIMIT_BYTES), TestHost::new());
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    struct Panics;
    impl Host for Panics {
        fn call(&mut self, _: Argv<'_>, _: Proto, _: &mut Vec<u8>) {
            panic!("as asked");
        }
        fn check(&mut self) -> Result<(), String> {
            Ok(())
        }
        fn log(&mut self, _: i64, _: &[u8]) {}
        fn permits(&mut self, _: Argv<'_>) -> Option<bool> {
            None
        }
    }
    let mut out = Vec::new();
    let script = Script::new(b"while true do pcall(redis.call, 'x') end");
    machine.run(&mut Panics, &script, Argv::EMPTY, Argv::EMPTY, Proto::Resp2, &mut out);
    std::panic::set_hook(hook);
    assert_eq!(out, b"-ERR The script met an error of the server and was ended\r\n");
    assert_eq!(eval(&mut machine, &mut server, b"return 7", Proto::Resp2), ":7\\r\\n");
}

#[test]
fn compile_reports_syntax_errors() {
    let mut machine = LuaVm::new(MEMORY_LIMIT_BYTES);
    assert_eq!(machine.compile(&Script::new(b"return 1")), Ok(()));
    let wrong = "ERR Error compiling script (new function): user_script:1: unexpected symbol near \
                 '<eof>'";
    assert_eq!(machine.compile(&Script::new(b"return (")), Err(wrong.to_owned()));
}
