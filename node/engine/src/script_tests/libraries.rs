//! Tests that function libraries load and run as in redis-server 7.0.15.

use cairn_lua::{Flags, Function, LuaVm, Script};
use cairn_protocol::resp::{Argv, Proto};

use super::{MEMORY_LIMIT_BYTES, TestHost, escaped};

#[test]
fn library_errors_match_redis() {
    let rows = [
        ("x", "ERR Missing library metadata"),
        ("#!lua", "ERR Invalid library metadata"),
        ("#!lua\n", "ERR Library name was not given"),
        ("#!lua name=a\n", "ERR No functions registered"),
        (
            "#!lua name=a\nreturn (",
            "ERR Error compiling function: user_function:2: unexpected symbol near '<eof>'",
        ),
        (
            "#!lua name=a\nerror('x')",
            "ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'error'",
        ),
        (
            "#!lua name=a\nredis.call('get','x')",
            "ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'call'",
        ),
        (
            "#!lua name=a\nstring.format('x')",
            "ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'string'",
        ),
        (
            "#!lua name=a\nredis.register_function('f-1', function() end)",
            "ERR Error registering functions: ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        ),
        (
            "#!lua name=a\nredis.register_function('f')",
            "ERR Error registering functions: ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
        ),
        (
            "#!lua name=a\nredis.register_function()",
            "ERR Error registering functions: ERR wrong number of arguments to redis.register_function",
        ),
        (
            "#!lua name=a\nredis.register_function('a',2)",
            "ERR Error registering functions: ERR second argument to redis.register_function must be a function",
        ),
        (
            "#!lua name=a\nredis.register_function{function_name='a'}",
            "ERR Error registering functions: ERR redis.register_function must get a callback argument",
        ),
        (
            "#!lua name=a\nredis.register_function{callback=function() end}",
            "ERR Error registering functions: ERR redis.register_function must get a function name argument",
        ),
        (
            "#!lua name=a\nredis.register_function{function_name='a',callback=2}",
            "ERR Error registering functions: ERR callback argument given to redis.register_function must be a function",
        ),
        (
            "#!lua name=a\nredis.register_function{function_name='a',flags=2}",
            "ERR Error registering functions: ERR flags argument to redis.register_function must be a table representing function flags",
        ),
        (
            "#!lua name=a\nredis.register_function{function_name='a',flags={'x'}}",
            "ERR Error registering functions: ERR unknown flag given",
        ),
        (
            "#!lua name=a\nredis.register_function{foo=1}",
            "ERR Error registering functions: ERR unknown argument given to redis.register_function",
        ),
        (
            "#!lua name=a\nlocal f = function() end redis.register_function('f', f) redis.register_function('f', f)",
            "ERR Error registering functions: ERR Function already exists in the library",
        ),
        (
            "#!lua name=a\nx=1",
            "ERR Error registering functions: ERR user_function:2: Attempt to modify a readonly table",
        ),
        (
            "#!lua name=a\nredis.x=1",
            "ERR Error registering functions: ERR user_function:2: Attempt to modify a readonly table",
        ),
    ];
    let (mut machine, mut server) = (LuaVm::new(MEMORY_LIMIT_BYTES), TestHost::new());
    for (code, error) in rows {
        let loaded = machine.load_library(&mut server, &Script::new(code.as_bytes()));
        assert_eq!(loaded, Err(error.to_owned()), "{code}");
    }
}

const LIBRARY: &[u8] = b"#!lua name=mine
local n = 0
redis.register_function('count', function(keys, args) n = n + 1 return {n, keys, args} end)
redis.register_function{function_name='described', callback=function() return KEYS end,
    flags={'no-writes'}, description='what it does'}
redis.register_function('unknown', function() return redis.call('foo') end)
redis.register_function('fails', function() error('zz') end)
redis.register_function('format', function() return string.format('%d', 3) end)
redis.register_function('sets', function() x=1 end)
redis.register_function('registers', function() return redis.register_function('h', 1) end)
redis.register_function('loads', function() return loadstring('return KEYS')() end)
local kept = redis
redis.register_function('registers_late', function()
    return kept.register_function('h', function() end) end)
";

#[test]
fn functions_are_registered_and_called() {
    let (mut machine, mut server) = (LuaVm::new(MEMORY_LIMIT_BYTES), TestHost::new());
    let library = Script::new(LIBRARY);
    // A script's keys must not be seen by functions.
    super::eval(&mut machine, &mut server, b"return KEYS", Proto::Resp2);
    let loaded = machine.load_library(&mut server, &library).unwrap();
    assert_eq!(loaded.name, "mine");
    assert_eq!(loaded.functions.len(), 9);
    assert_eq!(
        loaded.functions[1],
        Function {
            name: "described".to_owned(),
            description: Some(b"what it does".to_vec()),
            flags: Flags { declared: true, no_writes: true, ..Flags::default() },
        }
    );
    let missing = "user_function:4: Script attempted to access nonexistent global variable 'KEYS'";
    let rows = [
        ("count", "*3\\r\\n:1\\r\\n*1\\r\\n$1\\r\\na\\r\\n*1\\r\\n$1\\r\\nb\\r\\n".to_owned()),
        ("count", "*3\\r\\n:2\\r\\n*1\\r\\n$1\\r\\na\\r\\n*1\\r\\n$1\\r\\nb\\r\\n".to_owned()),
        ("described", format!("-ERR {missing} script: described, on @user_function:4.\\r\\n")),
        (
            "unknown",
            "-ERR Unknown Redis command called from script script: unknown, on @user_function:6.\\r\\n"
                .to_owned(),
        ),
        (
            "fails",
            "-ERR user_function:7: zz script: fails, on @user_function:7.\\r\\n".to_owned(),
        ),
        ("format", "$1\\r\\n3\\r\\n".to_owned()),
        (
            "sets",
            "-ERR user_function:9: Attempt to modify a readonly table script: sets, on \
             @user_function:9.\\r\\n"
                .to_owned(),
        ),
        (
            "registers",
            "-ERR user_function:10: attempt to call field 'register_function' (a nil value) script: \
             registers, on @user_function:10.\\r\\n"
                .to_owned(),
        ),
        (
            "registers_late",
            "-ERR redis.register_function can only be called on FUNCTION LOAD command script: \
             registers_late, on @user_function:14.\\r\\n"
                .to_owned(),
        ),
        ("nosuch", "-ERR Function not found\\r\\n".to_owned()),
    ];
    for (function, wanted) in rows {
        assert_eq!(call(&mut machine, &mut server, &library, function), wanted, "{function}");
    }
    let sees_keys = call(&mut machine, &mut server, &library, "loads");
    assert!(sees_keys.contains("nonexistent global variable 'KEYS'"), "{sees_keys}");
    // Another interpreter loads the library on demand.
    let mut other = LuaVm::new(MEMORY_LIMIT_BYTES);
    assert_eq!(call(&mut other, &mut server, &library, "format"), "$1\\r\\n3\\r\\n");
}

fn call(machine: &mut LuaVm, server: &mut TestHost, library: &Script<'_>, name: &str) -> String {
    let mut out = Vec::new();
    let (keys, args) = ([&b"a"[..]], [&b"b"[..]]);
    let (keys, args) = (Argv::from(&keys), Argv::from(&args));
    machine.call_function(server, library, name, keys, args, Proto::Resp2, &mut out);
    escaped(&out)
}
