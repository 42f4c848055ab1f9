//! The `cairn` binary: dispatches the subcommand and maps its result to an exit code.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use cairn_admin::Verdict;
use cairn_config::{CommandLineError, Invocation, parse_command_line};
use cairn_host::{clock, logging, private_files};
use cairn_node::node;

/// Exit code for invalid flags, environment variables or config file. Matches clap's.
const USAGE_EXIT_CODE: u8 = 2;

fn main() -> ExitCode {
    let started = clock::now();
    if let Some(commit) = option_env!("BUILT_FROM_COMMIT") {
        cairn_config::versions::set_commit(commit);
    }
    let invocation = parse_command_line(std::env::args_os());
    // The client tools write only what the user asks for, such as a model's files, as `cp` does.
    if !matches!(invocation, Ok(Invocation::ClientTool(_))) {
        private_files::restrict_umask();
    }
    let outcome = match invocation {
        Ok(Invocation::Server(settings)) => cairn_admin::exit_with_dev_parent()
            .and_then(|()| node::serve(*settings, started, cairn_admin::load_redis_files)),
        Ok(Invocation::Check(args)) => return verdict_exit_code(cairn_admin::check(&args)),
        Ok(Invocation::Inspect(args)) => return verdict_exit_code(cairn_admin::inspect(&args)),
        Ok(Invocation::Repair(args)) => return verdict_exit_code(cairn_admin::repair(&args)),
        Ok(Invocation::Health(args)) => cairn_admin::health(&args),
        Ok(Invocation::Call(args)) => cairn_admin::call(&args),
        Ok(Invocation::Dev(args)) => cairn_admin::dev(&args),
        Ok(Invocation::Cluster(args)) => cairn_admin::cluster(&args),
        Ok(Invocation::Backup(args)) => cairn_admin::backup(&args),
        Ok(Invocation::Restore(args)) => cairn_admin::restore(&args),
        Ok(Invocation::Import(args)) => cairn_admin::import(&args),
        Ok(Invocation::Export(args)) => cairn_admin::export(&args),
        Ok(Invocation::ClientTool(args)) => cairn_admin::client_tool(*args),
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
