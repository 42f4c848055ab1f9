//! Tests of `cairn-tools` that need no server. The others are in `tests/tests/e2e/client_tools.rs`.

use std::process::Command;

#[test]
fn the_help_of_each_command_names_this_program() {
    for command in ["mcp", "db", "model", "tenant"] {
        let output =
            Command::new(env!("CARGO_BIN_EXE_cairn-tools")).args([command, "--help"]).output();
        let help = String::from_utf8(output.expect("it runs").stdout).expect("text");
        assert!(help.contains(&format!("Usage: cairn-tools {command}")), "{help}");
    }
}
