//! The settings of a node on this machine, from which the subcommands learn how to reach it.

use std::convert::identity;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use cairn_host::lock_file;

use crate::cli::{Invocation, parse_command_line};
use crate::load::{ConfigError, FileValues, settings_from};
use crate::redis;
use crate::redis::flags::is_invoked_as;
use crate::settings::Settings;

/// Returns the settings of the node that holds the lock on `CAIRN_DIR` or is the container's PID 1.
pub fn colocated_node_settings() -> Option<Settings> {
    let dir = std::env::var_os("CAIRN_DIR").filter(|dir| !dir.is_empty())?;
    let holder = lock_file::holder(&Path::new(&dir).join(lock_file::LOCK_FILE));
    [holder.as_str(), "1"].into_iter().find_map(|pid| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        settings_from_cmdline(&line)
    })
}

/// Parses a process's NUL-separated command line. Returns `None` unless it is a node.
fn settings_from_cmdline(line: &[u8]) -> Option<Settings> {
    let words = line.strip_suffix(b"\0")?.split(|byte| *byte == 0);
    let words: Vec<OsString> = words.map(|word| OsString::from_vec(word.to_vec())).collect();
    if Path::new(words.first()?).file_name()? != "cairn" && !is_invoked_as(&words[0], "server") {
        return None;
    }
    match parse_command_line(words, std::io::empty(), identity) {
        Ok(Invocation::Server(settings)) => Some(*settings),
        _ => None,
    }
}

/// Reads the connection-related settings from a node's configuration file, if there is one.
pub fn connection_settings(file: Option<&Path>) -> Result<Settings, ConfigError> {
    const ROWS: [&str; 9] = [
        "unixsocket",
        "port",
        "requirepass",
        "requirepass-file",
        "tls-port",
        "tls-cert-file",
        "tls-key-file",
        "tls-key-file-pass",
        "http-port",
    ];
    let file = file.map(FileValues::read).transpose()?.unwrap_or_default();
    let mut settings = settings_from(&[&|row| file.get(row).filter(|_| ROWS.contains(&row.name))])?;
    let mut directives = file.directives;
    directives.retain(|it| it.name == "dir" || ROWS.contains(&&*it.name));
    redis::apply(&mut settings, &directives, |_| false)?;
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_in_a_container_knows_the_flags_of_its_node() {
        let settings = |line: &str| settings_from_cmdline(line.replace(' ', "\0").as_bytes());
        let of = |line| settings(line).map(|settings| (settings.port, settings.requirepass));
        assert_eq!(of("/cairn --port 7000 --requirepass pw "), Some((7000, "pw".to_owned())));
        assert_eq!(of("/cairn server --port 7001 "), Some((7001, String::new())));
        assert_eq!(of("/cairn "), Some((6379, String::new())));
        for other in ["/cairn health --port 7000 ", "/sbin/init --port 7000 ", "/cairn --nope ", ""]
        {
            assert_eq!(of(other), None, "{other}");
        }
    }
}
