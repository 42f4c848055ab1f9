//! Starts servers in memory-limited containers, loads them and verifies every reply.
//! `../run` builds this program and cleans up after it. See `../README.md`.

#[path = "../../tables/common.rs"]
mod common;
mod data;
mod measure;
mod model;
mod options;
mod resp;
mod servers;
mod soak;
mod sys;
mod table;

use std::io::{Error, Result};
use std::process::ExitCode;

use options::Options;
use servers::Product;

fn fail<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::other(message.into()))
}

fn run() -> Result<()> {
    let options = Options::parse(std::env::args().skip(1).collect())?;
    if options.has("soak") {
        return soak::run(&options);
    }
    for (product, program) in
        [(Product::Cairn, &options.cairn), (Product::Kvrocks, &options.kvrocks)]
    {
        if let Some(program) = program {
            table::run(&options, product, program)?;
        }
    }
    Ok(())
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("FAILED: {error}");
            ExitCode::FAILURE
        }
    }
}
