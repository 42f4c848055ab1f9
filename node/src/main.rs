//! The `cairn` binary: dispatches the subcommand and maps its result to an exit code.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use cairn_node::ops::config::{CommandLineError, Invocation, parse_command_line};
use cairn_node::ops::{clock, logging, private_files};
use cairn_node::tools::Verdict;
use cairn_node::{node, tools};

/// Exit code for invalid flags, environment variables or config file. Matches clap's.
const USAGE_EXIT_CODE: u8 = 2;

fn main() -> ExitCode {
    let started = clock::now();
    let invocation = parse_command_line(std::env::args_os());
    // The client tools write only what the user asks for, such as a model's files, as `cp` does.
    if !matches!(invocation, Ok(Invocation::ClientTool(_))) {
        private_files::restrict_umask();
    }
    let outcome = match invocation {
        Ok(Invocation::Server(settings)) => tools::exit_with_dev_parent()
            .and_then(|()| node::serve(*settings, started, tools::load_redis_files)),
        Ok(Invocation::Check(args)) => return verdict_exit_code(tools::check(&args)),
        Ok(Invocation::Inspect(args)) => return verdict_exit_code(tools::inspect(&args)),
        Ok(Invocation::Repair(args)) => return verdict_exit_code(tools::repair(&args)),
        Ok(Invocation::Health(args)) => tools::health(&args),
        Ok(Invocation::Call(args)) => tools::call(&args),
        Ok(Invocation::Dev(args)) => tools::dev(&args),
        Ok(Invocation::Cluster(args)) => tools::cluster(&args),
        Ok(Invocation::Backup(args)) => tools::backup(&args),
        Ok(Invocation::Restore(args)) => tools::restore(&args),
        Ok(Invocation::Import(args)) => tools::import(&args),
        Ok(Invocation::Export(args)) => tools::export(&args),
        Ok(Invocation::ClientTool(args)) => tools::client_tool(*args),
        Err(CommandLineError::Usage(usage)) => usage.exit(),
        Err(CommandLineError::Config(error)) => {
            logging::print_exit_reason(&error.to_string());
            return ExitCode::from(USAGE_EXIT_CODE);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(what) => {
            logging::print_exit_reason(&what);
            ExitCode::FAILURE
        }
    }
}

/// Returns the exit code of `check`, `inspect` or `repair`.
fn verdict_exit_code(outcome: Result<Verdict, String>) -> ExitCode {
    let verdict = outcome.unwrap_or_else(|what| {
        logging::print_exit_reason(&what);
        Verdict::Refused
    });
    verdict.into()
}
