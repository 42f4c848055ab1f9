//! The command line of `cairn model`.

use std::path::PathBuf;

use crate::base::database;
use crate::base::program::with_program_name;

const EXAMPLES: &str = "\
Examples:
  cairn model push tiny v2 ./checkpoint    store a directory beside the current version
  cairn model switch tiny v2               all readers get it from now on
  cairn model rollback tiny                go back to the version before";

#[derive(Debug, clap::Args)]
#[command(after_help = with_program_name(EXAMPLES))]
pub struct Args {
    #[command(subcommand)]
    pub order: Order,
    /// The database that has the models [default: that of --url, or 0]
    #[arg(long, global = true, value_name = "DATABASE", value_parser = database)]
    pub db: Option<String>,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Debug, clap::Subcommand)]
pub enum Order {
    /// List the models
    List,
    /// List a model's versions, the newest first
    Log { model: String },
    /// Store a new version beside the others
    Push {
        model: String,
        version: String,
        /// A file, or a directory, whose hidden files are left out
        path: PathBuf,
        /// Make it the current version once it is whole
        #[arg(long)]
        switch: bool,
    },
    /// Copy a version into a new directory
    Pull { model: String, version: String, directory: PathBuf },
    /// Make a version the current one, for all readers at once
    Switch { model: String, version: String },
    /// Go back to the version that was current before
    Rollback { model: String },
    /// Delete a version that is not current. Readers that have it open keep it
    Drop { model: String, version: String },
}
