//! The command line of `cairn cluster`.

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::connect_args::ConnectArgs;
use super::values::{integer, or_auto};

/// Arguments of `cairn cluster`.
#[derive(Debug)]
pub struct ClusterArgs {
    /// How to connect to the node.
    pub node: ConnectArgs,
    /// The arguments of `CAIRN.CLUSTER`.
    pub order: Vec<String>,
    /// Print JSON.
    pub json: bool,
    /// Shard the data without asking.
    pub is_confirmed: bool,
}

const EXAMPLES: &str = "\
Examples:
  cairn cluster status                      show nodes, shards and running migrations
  cairn cluster shards 16                   reshard online to 16 shards
  cairn cluster shards auto                 let the number of shards follow the data
  cairn cluster shard-db 1                  divide database 1 among the shards too
  cairn cluster drain 10.0.0.4:6379         drain a node before removing it

The operation continues if this command is interrupted.";

pub(super) fn cluster_command(node: impl IntoIterator<Item = Arg>) -> Command {
    let value = |name: &'static str, help: &'static str| Arg::new(name).required(true).help(help);
    let sub = |name: &'static str, about: &'static str| Command::new(name).about(about);
    let number = |text: &str| integer::<u16>(text, 1, 16384).map(|number| number.to_string());
    let count = |help| value("count", help).value_parser(number);
    let number_or_auto =
        move |text: &str| or_auto(text, number).map(|it| it.unwrap_or_else(|| "auto".to_owned()));
    let id = |text: &str| integer::<u32>(text, 1, u32::MAX.into()).map(|id| id.to_string());
    let db = |text: &str| integer::<u8>(text, 1, 15).map(|db| db.to_string());
    let databases = Arg::new("databases").long("databases").value_name("DB,...");
    let databases = databases.value_delimiter(',').value_parser(db);
    let yes = Arg::new("yes").long("yes").action(ArgAction::SetTrue);
    let member = |name| value(name, "A node's ID, or its address as `status` shows it");
    let json = Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print JSON");
    Command::new("cluster")
        .about("Show or change sharding and replica placement")
        .after_help(EXAMPLES)
        // Accepted before or after the subcommand.
        .args(node.into_iter().map(|arg| arg.global(true)))
        .subcommand_required(true)
        .subcommand(sub("status", "Show nodes and shards").arg(json))
        .subcommand(
            sub("shards", "Reshard the data online")
                .arg(
                    count("Number of shards, at least 2, or `auto` to follow the data")
                        .value_parser(number_or_auto),
                )
                .arg(
                    databases.help("When first sharding, also divide these databases by hash slot"),
                )
                .arg(
                    yes.clone()
                        .help("Do not ask, even if clients use commands that sharding rejects"),
                ),
        )
        .subcommand(
            sub("shard-db", "Divide a database among all shards by hash slot, like database 0")
                .arg(value("db", "The database's number, from 1 to 15").value_parser(db))
                .arg(yes.help("Do not ask for confirmation")),
        )
        .subcommand(
            sub("replicas", "Set the replication factor")
                .arg(count("Replicas per shard, capped at the number of nodes")),
        )
        .subcommand(
            sub("drain", "Move all replicas off a node, so that it can be removed")
                .arg(member("node")),
        )
        .subcommand(sub("undrain", "Allow replicas on a drained node again").arg(member("node")))
        .subcommand(
            sub("discard", "Give up the keys of lost shards, and serve their slots again")
                .arg(value("shard", "The shards' numbers").num_args(1..).value_parser(id)),
        )
        .subcommand(sub(
            "accept-copies",
            "Let members vote that were started from copied directories",
        ))
        .subcommand(sub("rebalance", "Wait for automatic rebalancing to finish"))
        .subcommand(
            sub("move", "Move a shard's replica to another node")
                .arg(value("shard", "The shard's number").value_parser(id))
                .arg(member("from"))
                .arg(member("to")),
        )
}

pub(super) fn cluster_args(node: ConnectArgs, matches: &ArgMatches) -> ClusterArgs {
    // clap requires a subcommand.
    let (name, given) = matches.subcommand().unwrap_or(("status", matches));
    let words = match name {
        "shards" | "replicas" => &["count"][..],
        "drain" | "undrain" => &["node"],
        "shard-db" => &["db"],
        "discard" => &["shard"],
        "move" => &["shard", "from", "to"],
        _ => &[],
    };
    let words = words.iter().filter_map(|word| given.get_many::<String>(word)).flatten().cloned();
    let mut order: Vec<String> = std::iter::once(name.to_owned()).chain(words).collect();
    if name == "shards"
        && let Some(databases) = given.get_many::<String>("databases")
    {
        order.extend(["databases".to_owned()].into_iter().chain(databases.cloned()));
    }
    let is_confirmed = matches!(name, "shards" | "shard-db") && given.get_flag("yes");
    ClusterArgs { node, order, is_confirmed, json: name == "status" && given.get_flag("json") }
}
