//! Published scripting attacks, and other scripts that could stall a server. Each must terminate
//! within its budget of host polls, and leave the interpreter usable.

use cairn_lua::LuaVm;
use cairn_protocol::resp::Proto;

use super::{MEMORY_LIMIT_BYTES, TestHost, eval};

const KILLED: &str = "-ERR Script killed by user with SCRIPT KILL...";

#[test]
#[ignore = "slow"]
fn hostile_scripts_terminate() {
    super::on_a_nodes_stack(run_attacks);
}

fn run_attacks() {
    // Each row is a script and the expected prefix of its reply.
    let rows = [
        // Infinite loops, and attempts to catch the abort.
        ("while true do end", KILLED),
        ("while true do pcall(function() while true do end end) end", KILLED),
        (
            "while true do xpcall(function() while true do end end, function() while true do end end) end",
            KILLED,
        ),
        ("xpcall(function() error('x') end, function() while true do end end)", KILLED),
        (
            "local c = coroutine.create(function() while true do end end) while true do coroutine.resume(c) end",
            KILLED,
        ),
        ("local function f() pcall(f) end f() while true do f() end", KILLED),
        ("coroutine.wrap(function() while true do end end)()", KILLED),
        ("load(function() while true do end end)", KILLED),
        ("table.sort({3, 2, 1}, function() while true do end end)", KILLED),
        ("(('x'):gsub('x', function() while true do end end))", "-ERR Error compiling"),
        ("return ('x'):gsub('x', function() while true do end end)", KILLED),
        (
            "return ('x'):gsub('x', setmetatable({}, {__index = function() while true do end end}))",
            KILLED,
        ),
        ("return setmetatable({}, {__index = function() return 1 end})", "*0"),
        (
            "local t = setmetatable({}, {__eq = function() while true do end end}) return t == setmetatable({}, getmetatable(t))",
            KILLED,
        ),
        // Recursion.
        ("local function f() return coroutine.wrap(f)() end f()", "-ERR"),
        ("local function f() return pcall(f) end return f()", ""),
        ("local function f() return ('x'):gsub('x', f) end return f()", "-ERR"),
        (
            "local t = {} for i = 1, 20000 do t = {t} end return #cjson.encode(t)",
            "-ERR user_script:1: Cannot serialise, excessive nesting (1001)",
        ),
        ("local t = {} for i = 1, 20000 do t = {t} end return #cmsgpack.pack(t)", ":17"),
        ("local t = {} for i = 1, 20000 do t = {t} end return t", "*1"),
        (
            "cjson.encode_max_depth(2147483647) local t = {} t[1] = t return cjson.encode(t)",
            "-ERR user_script:1: Cannot serialise, excessive nesting (1001)",
        ),
        (
            "cjson.decode_max_depth(2147483647) return cjson.decode(('['):rep(1000000))",
            "-ERR user_script:1: Found too many nested data structures (1001)",
        ),
        ("return cjson.decode(('{\"a\":'):rep(1000000))", "-ERR user_script:1: Found too many"),
        ("return cmsgpack.unpack(('\\145'):rep(1000000))", "-ERR user_script:1: stack overflow"),
        ("return cmsgpack.unpack(('\\129'):rep(1000000))", "-ERR user_script:1: stack overflow"),
        // Extreme numbers.
        ("return bit.tohex(65535, -2147483648)", "$8\\r\\n0000FFFF"),
        ("return unpack({1, 2, 3}, -2, 2147483647)", "-ERR too many results to unpack"),
        ("return unpack({}, -2147483648, 2147483647)", "-ERR"),
        ("return select('#', unpack({1}, 2147483648, 2))", ":0"),
        ("return select('#', unpack({1}, 0, -2147483649))", ":0"),
        ("return unpack({}, 0, 1e300)", "-ERR"),
        ("return unpack({}, 0/0, 0/0)", ""),
        ("return struct.pack('i4294967295', 1)", "-ERR user_script:1: integral size overflow"),
        ("return {struct.unpack('c0', 'x', -9007199254740992)}", "-ERR"),
        ("return {struct.unpack('bc0', '\\255x')}", "-ERR"),
        ("return cmsgpack.unpack_limit('\\1', 2147483647, -2147483648)", "-ERR"),
        ("return ('x'):sub(-2^63, 2^63)", ""),
        ("return table.concat({}, 'x', 1, 2147483647)", "-ERR"),
        // Patterns.
        ("return ('a'):rep(3e5):find(('.?'):rep(3e5))", "-ERR user_script:1: pattern too complex"),
        ("return ('x'):find(('('):rep(1e6))", "-ERR user_script:1: too many captures"),
        ("local s = ('a'):rep(1e6) return s:find(('a'):rep(5e5) .. 'b', 1, true)", "$-1"),
        // Memory.
        ("return ('x'):rep(1e10)", "-ERR"),
        ("return ('x'):rep(2^31)", "$0"),
        ("return (''):rep(2147483647)", "$0"),
        ("local s = 'x' while true do s = s .. s end", "-ERR"),
        ("local t = {} while true do t[#t + 1] = ('x'):rep(1e5) .. #t end", "-ERR"),
        (
            "while true do pcall(function() local t = {} while true do t[#t + 1] = {} end end) end",
            KILLED,
        ),
        ("local s = ('x'):rep(1e6) return s:gsub('x', s)", "-ERR"),
        ("local s, t = ('x'):rep(1e6), {} for i = 1, 1000 do t[i] = s end return t", "-ERR"),
        (
            "local s, t = ('x'):rep(1e6), {} for i = 1, 1000 do t[i] = s end return cjson.encode(t)",
            "-ERR",
        ),
        (
            "local s, t = ('x'):rep(1e6), {} for i = 1, 1000 do t[i] = s end return cmsgpack.pack(t)",
            "-ERR",
        ),
        (
            "cjson.encode_sparse_array(true, 0, 0) return cjson.encode({[1] = 1, [2^53] = 1})",
            "-ERR",
        ),
        // Lists with large holes.
        ("local t = {} for i = 0, 29 do t[2 ^ i] = 1 end table.insert(t, 1, 1)", "$-1"),
        ("local t = {} for i = 0, 29 do t[2 ^ i] = 1 end table.remove(t, 1)", "$-1"),
        ("local t = {} for i = 0, 29 do t[2 ^ i] = 1 end table.sort(t, rawequal)", "$-1"),
        (
            "local t = {} for i = 0, 29 do t[2 ^ i] = 1 end table.foreachi(t, math.randomseed)",
            "$-1",
        ),
        ("local t = {} for i = 0, 29 do t[2 ^ i] = 1 end return t", "*2"),
        // Loading code.
        ("return loadstring(string.dump(function() return 1 end))", "$-1"),
        ("return loadstring('\\27Lua')", "$-1"),
        ("return loadstring(('('):rep(1e6))", "$-1"),
        ("return loadstring('return ' .. ('{'):rep(1e5))", "$-1"),
        ("return loadstring(('a.'):rep(1e4))", "$-1"),
        ("return loadstring(('a.'):rep(1e6))", KILLED),
        ("return loadstring('[' .. ('='):rep(1e6))", "$-1"),
        ("return loadstring('local a = [' .. ('='):rep(1e6) .. '[')", "$-1"),
        (
            "local n = 0 return load(function() n = n + 1 collectgarbage() if n < 50 then return 'local a' .. n .. ' = \"' .. ('x'):rep(n) .. '\" ' end end, ('n'):rep(100))()",
            "$-1",
        ),
        (
            "for i = 1, 200 do loadstring('return \"' .. ('y'):rep(i) .. '\"', ('z'):rep(i))() collectgarbage('step') end",
            "$-1",
        ),
        (
            "return newproxy(true)",
            "-ERR user_script:1: Script attempted to access nonexistent global",
        ),
        (
            "return debug.getinfo(1)",
            "-ERR user_script:1: Script attempted to access nonexistent global",
        ),
        ("return getfenv(0)", "-ERR user_script:1: Script attempted to access nonexistent global"),
        (
            "return {io, package}",
            "-ERR user_script:1: Script attempted to access nonexistent global",
        ),
        ("return {os.execute, os.exit, os.getenv}", "*0"),
        ("while true do collectgarbage() end", KILLED),
        ("error(setmetatable({}, {__tostring = function() while true do end end}))", "-ERR"),
        ("error({})", "-ERR"),
        ("return redis.call(('x'):rep(1e6))", "-ERR Unknown Redis command"),
        ("return redis.call('del', unpack({}, 1, 7000))", "-ERR Lua redis lib command arguments"),
        (
            "local t = {} for i = 1, 7000 do t[i] = 'k' .. i end return redis.call('del', unpack(t))",
            ":0",
        ),
    ];
    assert_terminates(&rows, 4000);
}

#[test]
fn patterns_that_would_take_forever_end() {
    let rows = [
        ("return ('a'):rep(50):find(('a?'):rep(50) .. ('a'):rep(50))", KILLED),
        ("return ('a'):rep(1e5):find(('.-'):rep(100) .. 'b')", KILLED),
        ("return ('('):rep(1e5):match('%b()')", KILLED),
    ];
    assert_terminates(&rows, 20);
}

fn assert_terminates(rows: &[(&str, &str)], checks: usize) {
    let (mut machine, mut server) = (LuaVm::new(MEMORY_LIMIT_BYTES), TestHost::new());
    let mut wrong = String::new();
    for (script, begins) in rows {
        server.checks_left = checks;
        let reply = eval(&mut machine, &mut server, script.as_bytes(), Proto::Resp2);
        if !reply.starts_with(begins) {
            wrong += &format!("{script}\n  answers {reply:.200}\n");
        }
        server.checks_left = usize::MAX;
        let next = eval(&mut machine, &mut server, b"return {#KEYS, ('x'):upper()}", Proto::Resp2);
        assert_eq!(next, "*2\\r\\n:2\\r\\n$1\\r\\nX\\r\\n", "after {script}");
    }
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
#[ignore = "slow"]
fn memory_is_released() {
    let (mut machine, mut server) = (LuaVm::new(MEMORY_LIMIT_BYTES), TestHost::new());
    // Each script uses most of the memory limit.
    for round in 0..8 {
        let script = format!("local s = ('{round}'):rep(4e7) return #s");
        let reply = eval(&mut machine, &mut server, script.as_bytes(), Proto::Resp2);
        assert_eq!(reply, ":40000000\\r\\n");
    }
}

#[test]
fn scripts_run_after_cache_overflow() {
    let (mut machine, mut server) = (LuaVm::new(4 << 20), TestHost::new());
    for i in 0..3000 {
        let script = format!("return {i}");
        let reply = eval(&mut machine, &mut server, script.as_bytes(), Proto::Resp2);
        assert_eq!(reply, format!(":{i}\\r\\n"));
    }
}
