//! The architecture rules that the compiler does not enforce: which crates may depend on each other,
//! APIs banned from the core, and the layers within the largest crates.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().expect("the workspace")
}

fn sources(dir: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let mut open = vec![root().join(dir)];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(&dir).expect("a source directory").flatten() {
            let path = entry.path();
            if path.is_dir() {
                open.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                let text = fs::read_to_string(&path).expect("a source file");
                found.push((path, text));
            }
        }
    }
    assert!(!found.is_empty(), "no sources in {dir}");
    found
}

/// Returns each line with its number. Comments are stripped, since they may mention banned names.
fn code_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines()
        .enumerate()
        .map(|(number, line)| (number + 1, line.split("//").next().unwrap_or("")))
}

fn uses_of(sources: &[(PathBuf, String)], word: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in sources {
        for (number, line) in code_lines(text) {
            if line.contains(word) {
                found.push(format!("{}:{number}: {}", path.display(), line.trim()));
            }
        }
    }
    found
}

/// Returns each package that `cargo tree` lists with `options`, as `package:feature,feature`.
fn libraries(options: &str) -> BTreeSet<String> {
    let words = format!("tree --offline --prefix none --format {{p}}:{{f}} {options}");
    let mut cargo = Command::new(env!("CARGO"));
    let tree = cargo.args(words.split(' ')).current_dir(root()).output().expect("cargo runs");
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let tree = String::from_utf8_lossy(&tree.stdout).replace(" (*)", "");
    tree.lines().map(str::to_owned).collect()
}

/// The crates of the server that lie above the engine.
const SERVER_CRATES: [&str; 10] = [
    "node/host/src",
    "node/config/src",
    "node/transport/src",
    "node/raft/src",
    "node/replica/src",
    "node/acl/src",
    "node/cluster/src",
    "node/server/src",
    "node/admin/src",
    "node/src",
];

/// Cargo refuses cycles. These are the dependencies that it would accept, but the design does not.
#[test]
fn crates_do_not_know_what_their_headers_exclude() {
    let excluded = [
        ("cairn-tools", "cairn-store"),
        ("cairn-server", "object_store"),
        ("cairn-lua", "cairn-store"),
        ("cairn-engine", "tokio"),
        ("cairn-raft", "cairn-engine"),
        ("cairn-server", "cairn-admin"),
        ("cairn-admin", "cairn-server"),
        ("cairn-tests", "cairn-replica"),
    ];
    for (package, other) in excluded {
        let used = libraries(&format!("-p {package} --edges normal"));
        assert!(!used.iter().any(|it| it.starts_with(&format!("{other} "))), "{package}: {other}");
    }
}

/// `cargo build` unifies the features of all members, so none of them may enable `testing`, except
/// through a dev-dependency.
#[test]
fn the_product_is_built_without_test_doubles() {
    let with_testing = |options: &str| -> Vec<String> {
        let has_testing = |line: &String| line.split([':', ',']).any(|it| it == "testing");
        libraries(options).into_iter().filter(has_testing).collect()
    };
    assert_eq!(with_testing("--workspace --edges no-dev"), [""; 0]);
    assert!(!with_testing("--workspace").is_empty(), "the feature has been renamed");
}

/// If the features differed, the short command in `docs/internals/testing.md` would spend minutes
/// recompiling dependencies.
#[test]
fn tests_of_one_crate_use_the_libraries_of_the_workspace() {
    let workspace = libraries("--workspace");
    for name in "engine host config transport raft replica acl cluster server admin node".split(' ')
    {
        let mut again = &libraries(&format!("-p cairn-{name} -p cairn-tests")) - &workspace;
        again.retain(|line| !line.starts_with(&format!("cairn-{name} ")));
        assert!(
            again.is_empty(),
            "cairn-{name} or cairn-tests must ask for more features of {again:#?}"
        );
    }
}

#[test]
fn unsafe_code_is_confined_to_the_store_and_two_modules() {
    let client = sources("client/src");
    let forbidding =
        uses_of(&client, r#"#![cfg_attr(not(feature = "mmap"), forbid(unsafe_code))]"#);
    assert!(forbidding.iter().any(|it| it.contains("src/lib.rs")), "the client allows unsafe code");
    let uses = uses_of(&client, "unsafe ");
    assert!(matches!(&uses[..], [only] if only.contains("src/mapping.rs")), "{uses:#?}");
    let lua = sources("node/lua/src");
    assert!(uses_of(&lua, "#![deny(unsafe_code)]").iter().any(|it| it.contains("src/lib.rs")));
    let uses = uses_of(&lua, "unsafe ");
    assert!(uses.iter().all(|it| it.contains("src/stack_arguments.rs")), "{uses:#?}");
    let others = [
        "protocol/src",
        "client/embeddings/src",
        "client/tools/src",
        "node/engine/src",
        "tests/src",
        "tests/sim/src",
    ];
    for dir in others.into_iter().chain(SERVER_CRATES) {
        let lib = fs::read_to_string(root().join(dir).join("lib.rs")).expect("lib.rs");
        assert!(lib.contains("#![forbid(unsafe_code)]"), "{dir}/lib.rs must forbid unsafe code");
        assert_eq!(uses_of(&sources(dir), "unsafe {"), Vec::<String>::new());
    }
    for (path, text) in sources("node/store/src").into_iter().chain(lua) {
        let unsafe_blocks = code_lines(&text).filter(|(_, line)| line.contains("unsafe {")).count();
        let reasons = text.matches("SAFETY:").count();
        assert!(reasons >= unsafe_blocks, "{}: an unsafe block without its reason", path.display());
    }
}

#[test]
fn the_core_uses_no_runtime_clock_randomness_or_network() {
    let forbidden = [
        "tokio",
        "Instant::now",
        "SystemTime",
        "rand::",
        "getrandom",
        "RandomState",
        "thread_rng",
        "std::net",
    ];
    for dir in ["protocol/src", "node/store/src", "node/lua/src", "node/engine/src"] {
        let sources = sources(dir);
        for word in forbidden {
            assert_eq!(uses_of(&sources, word), Vec::<String>::new(), "{word} in {dir}");
        }
    }
}

#[test]
fn special_crates_and_the_clock_are_confined_to_their_modules() {
    let rooms = [
        ("openraft", "node/raft/"),
        ("quinn", "node/transport/"),
        ("hyper::", "node/server/src/http"),
        ("prometheus_client", "node/server/src/http"),
        ("bincode", "protocol/src/cluster/wire.rs"),
        ("SystemTime::now", "node/host/src/clock.rs"),
    ];
    let core = ["protocol/src", "node/store/src", "node/engine/src"];
    for sources in core.into_iter().chain(SERVER_CRATES).map(sources) {
        for (word, room) in rooms {
            for found in uses_of(&sources, word) {
                assert!(found.contains(room), "{word} outside {room}: {found}");
            }
        }
    }
}

/// Returns the crate-relative paths in a file's non-test code. Tests may use any layer.
fn paths_in(module: &[&str], text: &str) -> Vec<String> {
    let own = text.split("\nmod tests {").next().unwrap_or("");
    let code: String = code_lines(own).flat_map(|(_, line)| [line, " "]).collect();
    let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let mut paths = Vec::new();
    for (at, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if code[..at].ends_with(is_in_path) {
            continue;
        }
        let rest = code[at..].trim_start_matches(is_in_path);
        let path = &code[at..code.len() - rest.len()];
        let from = match path.matches("super::").count() {
            0 => &[][..],
            ups => &module[..module.len().saturating_sub(ups)],
        };
        let path = path.trim_start_matches("crate::").trim_start_matches("super::");
        let path = [from, &[path]].concat().join("::");
        let group = rest.strip_prefix('{').and_then(|rest| rest.split(';').next());
        let names = group.unwrap_or("").split(',');
        paths.extend(names.map(|name| format!("{path}{}", name.trim_matches([' ', '}']))));
    }
    paths
}

/// Asserts that each module under the path prefix `house` belongs to a layer and imports nothing
/// from a higher layer. `floors` lists the layers from lowest to highest, separated by spaces.
fn assert_layers(src: &str, house: &str, floors: &str) {
    let floor_of = |path: &str| {
        let name = path.strip_prefix(house)?.split("::").next()?;
        floors.split(' ').position(|floor| floor == name)
    };
    let mut upwards = Vec::new();
    for (file, text) in sources(src) {
        let name = file.strip_prefix(root().join(src)).expect("below it").with_extension("");
        let module: Vec<&str> =
            name.iter().filter_map(|it| it.to_str()).filter(|it| *it != "mod").collect();
        let is_exempt = module.iter().any(|it| ["lib", "main", "test", "tests"].contains(it));
        let own = module.join("::");
        if is_exempt || !own.starts_with(house) {
            continue;
        }
        let floor = floor_of(&own).unwrap_or_else(|| panic!("{own} lies on no floor"));
        for path in paths_in(&module, &text) {
            // A crate's root re-exports from all layers, but the server's holds their shared state.
            let is_root_above = house.is_empty() && src != "node/server/src";
            if floor_of(&path).map_or(is_root_above, |other| other > floor) {
                upwards.push(format!("{own} imports {path}"));
            }
        }
    }
    assert_eq!(upwards, [""; 0]);
}

#[test]
fn the_engine_imports_downwards() {
    let floors = "recorded_replies base values observe query index keyspace search commands entry capacity maintenance \
                  speculation transfer script_tests";
    assert_layers("node/engine/src", "", floors);
}

#[test]
fn the_cluster_imports_downwards() {
    assert_layers("node/cluster/src", "", "compat routing artifacts membership restore background");
}

#[test]
fn the_tools_of_clients_import_downwards() {
    assert_layers("client/tools/src", "", "base history db tenant model mcp");
    let floors =
        "words passages legibility documents index embedder ranking query reconcile indexer";
    assert_layers("client/tools/src", "mcp::search::", floors);
}

#[test]
fn the_redis_rs_interface_imports_downwards() {
    assert_layers("client/src", "redis::", "convert config session pubsub connection client aio");
}

#[test]
fn the_server_imports_downwards() {
    let floors = "shutdown_signal members rdb net acl clients messages settings stats erasure http commands connection tasks sentinel";
    assert_layers("node/server/src", "", floors);
}
