//! Extracts a redis.conf path and Redis-style flags from a command line. Such flags take any number
//! of values: `--save 60 1`.

use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cairn_host::text_file;

use super::{Directive, file, is_known};
use crate::load::ConfigError;
use crate::options::OPTIONS;

/// A command line, split into Cairn's arguments and Redis directives.
#[derive(Debug, Default)]
pub struct SplitCommandLine {
    /// The program name and Cairn's own arguments.
    pub own: Vec<OsString>,
    /// The redis.conf path that precedes the flags, if any.
    pub file: Option<PathBuf>,
    /// The file's directives, followed by those from flags.
    pub directives: Vec<Directive>,
}

/// Whether the binary was invoked as `redis-<tool>` or `valkey-<tool>`.
pub fn is_invoked_as(program: &OsStr, tool: &str) -> bool {
    let name = Path::new(program).file_name().and_then(OsStr::to_str).unwrap_or_default();
    ["redis-", "valkey-"].iter().any(|product| name.strip_prefix(product) == Some(tool))
}

fn is_flag(word: &OsString) -> bool {
    word.as_encoded_bytes().starts_with(b"--") || ["-c", "-h", "-V"].iter().any(|flag| word == flag)
}

/// Recognizes the additional addresses that Redis's `--bind` accepts. None can be mistaken for a
/// subcommand.
fn is_address(word: &OsString) -> bool {
    let address = word.to_str().unwrap_or_default().trim_start_matches('-');
    ["*", "::*", "localhost"].contains(&address) || address.parse::<IpAddr>().is_ok()
}

impl SplitCommandLine {
    /// Splits a command line. A flag known to both is Cairn's, unless the program was invoked under
    /// Redis's name. In that case `-` as the first or last argument reads directives from `input`.
    pub fn split(
        args: impl IntoIterator<Item = OsString>,
        input: impl Read,
    ) -> Result<SplitCommandLine, ConfigError> {
        let mut words: Vec<OsString> = args.into_iter().collect();
        let is_redis = words.first().is_some_and(|program| is_invoked_as(program, "server"));
        let is_dash = |at: &usize| is_redis && words.get(*at).is_some_and(|word| word == "-");
        let dash = [1, words.len().saturating_sub(1)].into_iter().find(is_dash);
        if let Some(at) = dash {
            words.remove(at);
        }
        if is_redis && words.get(1).is_some_and(|word| word == "-v") {
            words[1] = "--version".into();
        }
        let (mut line, mut words) = (SplitCommandLine::default(), words.into_iter().peekable());
        line.own.extend(words.next());
        line.own.extend(words.next_if(|word| word == "server" || word == "cairn"));
        let is_file = |word: &OsString| {
            let word = word.as_encoded_bytes();
            !word.starts_with(b"-") && (is_redis || word.ends_with(b".conf"))
        };
        line.file = words.next_if(is_file).map(PathBuf::from);
        if let Some(path) = &line.file {
            file::read(path, 0, &mut line.directives)?;
        }
        if dash.is_some() {
            let path = Path::new("standard input");
            let bytes = text_file::read_all(input)
                .map_err(|reason| ConfigError::File { path: path.into(), reason })?;
            file::parse(path, &bytes, 0, &mut line.directives)?;
        }
        while let Some(word) = words.next_if(is_flag) {
            let flag = word.to_str().and_then(|word| word.strip_prefix("--")).unwrap_or_default();
            let (name, rest) = flag.split_at(flag.find([' ', '=']).unwrap_or(flag.len()));
            let is_own =
                !is_redis && !rest.starts_with(' ') && OPTIONS.iter().any(|row| row.name == name);
            if is_own || !is_known(&name.to_ascii_lowercase()) {
                let value = words.next_if(|_| rest.is_empty());
                let is_bind = name == "bind";
                line.own.extend([word].into_iter().chain(value));
                while let Some(address) = words.next_if(|word| is_bind && is_address(word)) {
                    line.own.extend(["--bind".into(), address]);
                }
                continue;
            }
            // Compose files often put a flag and its value in a single argument.
            let attached = rest.strip_prefix('=');
            let mut directive = file::split(
                "the command line".to_owned(),
                if attached.is_some() { name } else { flag }.as_bytes(),
            )?;
            directive.args.extend(attached.map(Vec::from));
            while let Some(value) = words.next_if(|word| !is_flag(word)) {
                directive.args.push(value.into_encoded_bytes());
            }
            file::add(directive, 0, &mut line.directives)?;
        }
        line.own.extend(words);
        Ok(line)
    }
}
