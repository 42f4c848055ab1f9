//! Runs a subcommand of `cairn`, without options from the user's environment.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::node::binary;

/// The result of a subcommand.
#[derive(Debug)]
pub struct Ran {
    /// The exit code, or `None` after a signal.
    pub code: Option<i32>,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

impl Ran {
    /// Runs `command` to its end.
    pub fn of(command: &mut Command) -> Ran {
        let output = command.output().expect("the cairn binary can be run");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ran {
            code: output.status.code(),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        }
    }

    /// Whether the exit code is 0.
    pub fn is_ok(&self) -> bool {
        self.code == Some(0)
    }

    /// Returns both outputs.
    pub fn said(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Asserts success, and returns the standard output without its last line break.
    #[track_caller]
    pub fn assert_ok(self) -> String {
        assert!(self.is_ok(), "exit code {:?}: {}", self.code, self.said());
        self.stdout.trim_end().to_owned()
    }
}

/// Returns the command, for a test that sets more than its arguments.
pub fn command(args: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(args).env_clear().stdin(Stdio::null());
    command
}

/// Runs `cairn` with `args`.
pub fn run(args: &[&str]) -> Ran {
    Ran::of(&mut command(args))
}

/// Runs an offline tool on the data directory `dir`.
pub fn run_on(args: &[&str], dir: &Path) -> Ran {
    Ran::of(command(args).arg("--dir").arg(dir))
}

/// Runs `cairn check --deep`.
pub fn check_deep(dir: &Path) -> Ran {
    run_on(&["check", "--deep"], dir)
}
