//! The command line of `cairn cluster`.

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::connect_args::ConnectArgs;
use super::values::integer;

/// Arguments of `cairn cluster`.
#[derive(Debug)]
pub struct ClusterArgs {
    /// How to connect to the node.
    pub node: ConnectArgs,
    /// The arguments of `CAIRN.CLUSTER`.
    pub order: Vec<String>,
    /// Print JSON.
    pub json: bool,
}

const EXAMPLES: &str = "\
Examples:
  cairn cluster status                      show nodes, shards and running migrations
  cairn cluster shards 16                   reshard online to 16 shards
  cairn cluster drain 10.0.0.4:6379         drain a node before removing it

The operation continues if this command is interrupted.";

pub(super) fn cluster_command(node: impl IntoIterator<Item = Arg>) -> Command {
    let value = |name: &'static str, help: &'static str| Arg::new(name).required(true).help(help);
    let sub = |name: &'static str, about: &'static str| Command::new(name).about(about);
    let number = |text: &str| integer::<u16>(text, 1, 16384).map(|number| number.to_string());
    let count = |help| value("count", help).value_parser(number);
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
                .arg(count("Number of shards; cannot be reduced")),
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
        .subcommand(sub("rebalance", "Wait for automatic rebalancing to finish"))
        .subcommand(
            sub("move", "Move a shard's replica to another node")
                .arg(value("shard", "The shard's number").value_parser(number))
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
        "move" => &["shard", "from", "to"],
        _ => &[],
    };
    let words = words.iter().filter_map(|word| given.get_one::<String>(word).cloned());
    let order = std::iter::once(name.to_owned()).chain(words).collect();
    ClusterArgs { node, order, json: name == "status" && given.get_flag("json") }
}
