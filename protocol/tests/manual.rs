//! Makes the manual's page of Cairn's own commands from the command table.
//!
//! `CAIRN_WRITE_DOCS=1 cargo test -p cairn-protocol --test manual` writes the page anew.

use std::path::Path;

use cairn_protocol::command::spec::{Arg, ArgType};
use cairn_protocol::command::{Spec, TABLE};

const HEAD: &str = "\
# Cairn's own commands

<!-- Made from the command table: CAIRN_WRITE_DOCS=1 cargo test -p cairn-protocol --test manual -->

Any Redis client can send these commands. Those with subcommands also take `HELP`. \
[differences.md](differences.md) is about the commands of Redis.
";

struct Section {
    title: &'static str,
    /// The page that explains these commands.
    guide: &'static str,
    /// Their names, without `cairn.` and without subcommands.
    commands: &'static [&'static str],
}

const SECTIONS: &[Section] = &[
    Section { title: "One database", guide: "databases.md", commands: &["in", "db"] },
    Section { title: "Tenants", guide: "tenants.md", commands: &["tenant"] },
    Section {
        title: "Snapshots and backups of all data",
        guide: "consistency.md#snapshots-and-backups",
        commands: &["snapshot", "backup"],
    },
    Section { title: "Repetitions", guide: "consistency.md#cairnonce", commands: &["once"] },
    Section { title: "Mapped values", guide: "arrays.md#cairnmap", commands: &["map"] },
    Section {
        title: "Artifacts",
        guide: "artifacts.md",
        commands: &["create", "write", "seal", "adopt", "read", "stat"],
    },
    Section {
        title: "Members",
        guide: "runbook.md#add-a-member-take-one-out",
        commands: &["raft"],
    },
    Section {
        title: "Shards",
        guide: "runbook.md#spread-the-data-over-several-shards",
        commands: &["cluster"],
    },
];

/// The rows that the page lists, each with the name by which a section claims it.
fn own_commands() -> impl Iterator<Item = (&'static str, &'static Spec)> {
    TABLE
        .iter()
        .filter(|spec| !spec.has_subcommands && spec.short_name() != "help")
        .filter_map(|spec| Some((spec.name.strip_prefix("cairn.")?.split('|').next()?, spec)))
}

/// An argument in the notation of Redis's manual.
fn syntax(arg: &Arg) -> String {
    let parts: Vec<_> = arg.args.iter().map(syntax).collect();
    let value = match arg.kind {
        ArgType::PureToken => String::new(),
        // A bare bar would end the cell of the table.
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
        let file = guide.split_once('#').map_or(*guide, |(file, _)| file);
        page += &format!("\n## {title}\n\nSee [{file}]({guide}).\n\n");
        page += "| command | does | ACL categories |\n|---|---|---|\n";
        let listed = own_commands().filter(|(name, _)| commands.contains(name));
        page.extend(listed.map(|(_, spec)| row(spec)));
    }
    page
}

#[test]
fn every_own_command_has_one_section() {
    for (name, spec) in own_commands() {
        let sections = SECTIONS.iter().filter(|section| section.commands.contains(&name));
        assert_eq!(sections.count(), 1, "name {} once in SECTIONS", spec.name);
    }
}

#[test]
fn the_page_says_what_the_table_says() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/docs/commands.md");
    if std::env::var_os("CAIRN_WRITE_DOCS").is_some() {
        return std::fs::write(&path, page()).expect("the page can be written");
    }
    let written = std::fs::read_to_string(&path).expect("the page");
    assert_eq!(written, page(), "write it anew with CAIRN_WRITE_DOCS=1");
}
