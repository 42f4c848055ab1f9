//! Compiles Lua 5.1.5, by Lua.org and PUC-Rio (see `NOTICE`), from the crate `lua-src`, with the changes in `patches`:
//!
//! - `hash.h`. Lua interns all strings, and its hash reads at most 32 bytes of each. Strings that differ only in other
//!   bytes collide, so creating them takes quadratic time. This hash reads every byte. The count hook is also due after
//!   each very large string.
//! - `count_token.h`. Some sources take quadratic time to compile, such as a long chain of `or`. The compiler calls the
//!   count hook, which may abort it.
//! - `compare.h`. Strings are compared by `memcmp`. Lua calls `strcoll` for each zero byte, which takes milliseconds.
//! - `parse_integer.h`. Short integers are parsed without `strtod`, which `tonumber` calls twice for each.
//! - `format_integer.h`. Positive integers are formatted without `sprintf`, as in `"user:" .. id`.
//!
//! `lua-src` reveals its source directory only to the C compiler. So this program runs itself as a child that starts
//! `lua-src`'s build, and again as that build's compiler, which records the path and compiles nothing.
#![forbid(unsafe_code)]

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

/// Set in both child processes: the file that receives the source directory's path.
const REPORT_VARIABLE: &str = "CAIRN_LUA_REPORT";

/// An edit of one file, located by anchors. The build fails unless each anchor occurs exactly once.
enum Edit {
    /// Inserts text before an anchor.
    Insert { before: &'static str, text: &'static str },
    /// Replaces everything from one anchor up to, but excluding, another.
    Replace { from: &'static str, until: &'static str, text: &'static str },
}

const EDITS: [(&str, Edit); 10] = [
    ("lstring.c", Edit::Insert { before: "TString *luaS_newlstr", text: "#include \"hash.h\"\n" }),
    (
        "lstring.c",
        Edit::Replace {
            from: "cast(unsigned int, l);",
            until: "for (o = ",
            text: "cairn_hash(str, l);\ncairn_count_string(L, l);\n",
        },
    ),
    // Avoids a `memcmp` with each string of equal length in the bucket.
    ("lstring.c", Edit::Insert { before: "ts->tsv.len == l", text: "ts->tsv.hash == h && " }),
    ("llex.c", Edit::Insert { before: "void luaX_next", text: "#include \"count_token.h\"\n" }),
    ("llex.c", Edit::Insert { before: "ls->lastline = ls->", text: "cairn_count_token(ls);\n" }),
    (
        "lobject.c",
        Edit::Insert { before: "int luaO_str2d", text: "#include \"parse_integer.h\"\n" },
    ),
    (
        "lobject.c",
        Edit::Insert {
            before: "*result = lua_str2number",
            text: "if (cairn_parse_integer(s, result)) return 1;\n",
        },
    ),
    (
        "lvm.c",
        Edit::Replace {
            from: "static int l_strcmp",
            until: "int luaV_lessthan",
            text: "#include \"compare.h\"\n",
        },
    ),
    (
        "lvm.c",
        Edit::Replace { from: "lua_number2str", until: "(s, n);", text: "cairn_format_number" },
    ),
    (
        "lvm.c",
        Edit::Insert { before: "int luaV_tostring", text: "#include \"format_integer.h\"\n" },
    ),
];

impl Edit {
    fn apply(&self, file: &Path) {
        let mut source = fs::read_to_string(file).expect("a source file to edit");
        let find = |anchor| match source.match_indices(anchor).collect::<Vec<_>>()[..] {
            [(at, _)] => at,
            _ => panic!("`{anchor}` must occur exactly once in {}", file.display()),
        };
        match *self {
            Edit::Insert { before, text } => source.insert_str(find(before), text),
            Edit::Replace { from, until, text } => {
                source.replace_range(find(from)..find(until), text);
            }
        }
        fs::write(file, source).expect("the edited source file");
    }
}

fn main() -> ExitCode {
    let Some(report) = env::var_os(REPORT_VARIABLE) else {
        build();
        return ExitCode::SUCCESS;
    };
    let mut arguments = env::args_os().skip(1).map(PathBuf::from);
    if arguments.len() == 0 {
        lua_src::Build::new().build(lua_src::Lua51);
    } else if let Some(file) = arguments.find(|argument| argument.ends_with("lapi.c")) {
        let directory = file.parent().and_then(Path::to_str).expect("a UTF-8 path");
        fs::write(report, directory).expect("the report");
    }
    // A failing compiler ends `lua-src`'s build at its first file.
    ExitCode::FAILURE
}

fn build() {
    println!("cargo::rerun-if-changed=patches");
    // The stack size of scripts depends on it.
    println!("cargo::rustc-check-cfg=cfg(unoptimized)");
    if env::var("OPT_LEVEL").as_deref() == Ok("0") {
        println!("cargo::rustc-cfg=unoptimized");
    }
    // Build nothing on other systems, so that C compiler errors do not obscure the error that Linux
    // is required.
    if env::var("CARGO_CFG_TARGET_OS").as_deref() != Ok("linux") {
        return;
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    let copy = out.join("lua");
    // An earlier run's report must not hide a failure of this one.
    if copy.exists() {
        fs::remove_dir_all(&copy).expect("removal of the previous copy");
    }
    fs::create_dir(&copy).expect("a directory for the sources");

    let mut files = Vec::new();
    for entry in fs::read_dir(locate_sources(&copy.join("origin"))).expect("Lua's sources") {
        let entry = entry.expect("a directory entry");
        let file = copy.join(entry.file_name());
        // Avoid `fs::copy`: it preserves permissions, and the sources in Cargo's registry may be
        // read-only.
        fs::write(&file, fs::read(entry.path()).expect("a source file")).expect("its copy");
        if file.extension().is_some_and(|extension| extension == "c") {
            files.push(file);
        }
    }
    // A fixed order makes the build reproducible.
    files.sort();
    for (file, edit) in EDITS {
        edit.apply(&copy.join(file));
    }

    cc::Build::new()
        .files(files)
        .include("patches")
        .define("LUA_USE_LINUX", None)
        .flag_if_supported("-fno-common")
        .warnings(false)
        // mlua does not depend on this crate, so the linker may see the archive before its users.
        .link_lib_modifier("+whole-archive")
        .compile("lua5.1");
}

fn locate_sources(report: &Path) -> String {
    let this = env::current_exe().expect("the build script's path");
    let target = env::var("TARGET").expect("Cargo sets TARGET");
    let child = Command::new(&this)
        .env(REPORT_VARIABLE, report)
        // The target-specific variable takes precedence over any `CC` that the user has set.
        .env(format!("CC_{target}"), &this)
        // Otherwise `cc` would run the fake compiler through a wrapper such as sccache.
        .env_remove("RUSTC_WRAPPER")
        .output()
        .expect("the build script runs itself");
    fs::read_to_string(report).unwrap_or_else(|error| {
        let stderr = String::from_utf8_lossy(&child.stderr);
        panic!("cannot locate the sources of lua-src: {error}\n{stderr}")
    })
}
