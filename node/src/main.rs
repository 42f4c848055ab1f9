//! The `cairn` binary: dispatches the subcommand and maps its result to an exit code.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use cairn_admin::{CallArgs, Command, Verdict};
use cairn_config::{CommandLineError, Invocation, is_invoked_as, parse_command_line};
use cairn_host::{clock, logging, private_files};
use cairn_node::node;

/// Exit code for invalid flags, environment variables or config file. Matches clap's.
const USAGE_EXIT_CODE: u8 = 2;

fn main() -> ExitCode {
    let started = clock::now();
    if let Some(commit) = option_env!("BUILT_FROM_COMMIT") {
        cairn_config::versions::set_commit(commit);
    }
    let mut args = std::env::args_os().peekable();
    if args.peek().is_some_and(|program| is_invoked_as(program, "cli")) {
        let args = CallArgs::from_line(args).unwrap_or_else(|usage| usage.exit());
        private_files::restrict_umask();
        return exit_code(cairn_admin::call(&args));
    }
    match parse_command_line(args, std::io::stdin(), Command::add_to) {
        Ok(Invocation::Server(settings)) => {
            private_files::restrict_umask();
            let serve = |()| node::serve(*settings, started, cairn_admin::load_redis_files);
            exit_code(cairn_admin::exit_with_dev_parent().and_then(serve))
        }
        Ok(Invocation::Subcommand(matches)) => {
            run(Command::parse(&matches).unwrap_or_else(|usage| usage.exit()))
        }
        Err(CommandLineError::Usage(usage)) => usage.exit(),
        Err(CommandLineError::Config(error)) => {
            logging::print_exit_reason(&error.to_string());
            ExitCode::from(USAGE_EXIT_CODE)
        }
    }
}

fn run(command: Command) -> ExitCode {
    // The client tools write only what the user asks for, such as a model's files, as `cp` does.
    if !matches!(command, Command::Client(_)) {
        private_files::restrict_umask();
    }
    match command {
        Command::Dev(args) => exit_code(cairn_admin::dev(&args)),
        Command::Health(args) => exit_code(cairn_admin::health(&args)),
        Command::Cluster(args) => exit_code(cairn_admin::cluster(&args)),
        Command::Backup(args) => exit_code(cairn_admin::backup(&args)),
        Command::Restore(args) => exit_code(cairn_admin::restore(&args)),
        Command::Import(args) => exit_code(cairn_admin::import(&args)),
        Command::Export(args) => exit_code(cairn_admin::export(&args)),
        Command::Check(args) => verdict_exit_code(cairn_admin::check(&args)),
        Command::Inspect(args) => verdict_exit_code(cairn_admin::inspect(&args)),
        Command::Repair(args) => verdict_exit_code(cairn_admin::repair(&args)),
        Command::Client(args) => exit_code(cairn_admin::client_tool(*args)),
    }
}

fn exit_code(outcome: Result<(), String>) -> ExitCode {
    let Err(what) = outcome else { return ExitCode::SUCCESS };
    logging::print_exit_reason(&what);
    ExitCode::FAILURE
}

/// Returns the exit code of `check`, `inspect` or `repair`.
fn verdict_exit_code(outcome: Result<Verdict, String>) -> ExitCode {
    let verdict = outcome.unwrap_or_else(|what| {
        logging::print_exit_reason(&what);
        Verdict::Refused
    });
    verdict.into()
}
