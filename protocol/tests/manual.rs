//! Generates the reference page for `CAIRN.*` commands from the command table.
//!
//! `CAIRN_WRITE_DOCS=1 cargo test -p cairn-protocol --test manual` rewrites the page.

use std::path::Path;

use cairn_protocol::command::spec::{Arg, ArgType};
use cairn_protocol::command::{Spec, TABLE};

const HEAD: &str = "\
# Cairn commands

<!-- Generated from the command table: CAIRN_WRITE_DOCS=1 cargo test -p cairn-protocol --test manual -->

Any Redis client can send these commands. Those with subcommands also accept `HELP`. \
For standard commands, see [Redis compatibility](redis-compatibility.md).
";

struct Section {
    title: &'static str,
    /// The page that explains these commands.
    guide: &'static str,
    /// Command names, without `cairn.` and without subcommands.
    commands: &'static [&'static str],
}

const SECTIONS: &[Section] = &[
    Section { title: "Databases", guide: "databases.md", commands: &["in", "db"] },
    Section { title: "Erasure", guide: "databases.md#erasing-data", commands: &["erase"] },
    Section {
        title: "Deletion by prefix",
        guide: "../guides/cache.md#delete-by-prefix",
        commands: &["delprefix"],
    },
    Section { title: "Tenants", guide: "tenants.md", commands: &["tenant"] },
    Section {
        title: "Snapshots and backups of all data",
        guide: "guarantees.md#snapshots-and-backups",
        commands: &["snapshot", "backup"],
    },
    Section {
        title: "Exactly-once execution",
        guide: "guarantees.md#cairnonce",
        commands: &["once"],
    },
    Section {
        title: "Mapped values",
        guide: "../guides/zero-copy-arrays.md#cairnmap",
        commands: &["map"],
    },
    Section {
        title: "Artifacts",
        guide: "artifacts.md",
        commands: &["create", "write", "seal", "adopt", "read", "stat"],
    },
    Section {
        title: "Tables",
        guide: "../guides/embedding-tables.md#commands",
        commands: &["gather", "scatter"],
    },
    Section {
        title: "Members",
        guide: "../operations/scaling.md#add-or-remove-a-member",
        commands: &["raft"],
    },
    Section {
        title: "Shards",
        guide: "../operations/scaling.md#shard-the-data",
        commands: &["cluster"],
    },
];

/// Returns the commands to list, each with the name used in [`SECTIONS`].
fn cairn_commands() -> impl Iterator<Item = (&'static str, &'static Spec)> {
    TABLE
        .iter()
        .filter(|spec| !spec.has_subcommands && spec.short_name() != "help")
        .filter_map(|spec| Some((spec.name.strip_prefix("cairn.")?.split('|').next()?, spec)))
}

/// Formats an argument in the notation of Redis's manual.
fn syntax(arg: &Arg) -> String {
    let parts: Vec<_> = arg.args.iter().map(syntax).collect();
    let value = match arg.kind {
        ArgType::PureToken => String::new(),
        // An unescaped pipe would end the table cell.
        ArgType::OneOf => format!("<{}>", parts.join(" \\| ")),
        ArgType::Block => parts.join(" "),
        _ => arg.name.to_owned(),
    };
    let more = if arg.multiple { " ..." } else { "" };
    let words = format!("{} {value}{more}", arg.token).trim().to_owned();
    if arg.optional { format!("[{words}]") } else { words }
}

fn row(spec: &Spec) -> String {
    let mut call = vec![spec.name.to_ascii_uppercase().replace('|', " ")];
    call.extend(spec.docs.args.iter().map(syntax));
    let categories: Vec<_> = spec.categories.names().collect();
    format!("| `{}` | {} | {} |\n", call.join(" "), spec.docs.summary, categories.join(", "))
}

fn page() -> String {
    let mut page = HEAD.to_owned();
    for Section { title, guide, commands } in SECTIONS {
        page += &format!("\n## {title}\n\nSee [usage and details]({guide}).\n\n");
        page += "| Command | Description | ACL categories |\n|---|---|---|\n";
        let listed = cairn_commands().filter(|(name, _)| commands.contains(name));
        page.extend(listed.map(|(_, spec)| row(spec)));
    }
    page
}

#[test]
fn every_cairn_command_has_one_section() {
    for (name, spec) in cairn_commands() {
        let sections = SECTIONS.iter().filter(|section| section.commands.contains(&name));
        assert_eq!(sections.count(), 1, "name {} once in SECTIONS", spec.name);
    }
}

#[test]
fn the_page_matches_the_command_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/commands.md");
    if std::env::var_os("CAIRN_WRITE_DOCS").is_some() {
        return std::fs::write(&path, page()).expect("the page can be written");
    }
    let written = std::fs::read_to_string(&path).expect("the page");
    assert_eq!(written, page(), "regenerate it with CAIRN_WRITE_DOCS=1");
}
