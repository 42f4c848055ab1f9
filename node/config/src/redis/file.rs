//! Reads a redis.conf, and the files that it includes.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_host::text_file;
use cairn_protocol::glob;
use cairn_protocol::resp::inline_split;

use super::{Directive, path_of};
use crate::load::ConfigError;

/// Maximum include depth, which stops include cycles.
const DEPTH_MAX: usize = 16;

/// Whether the `--config` file is a redis.conf. The name is not enough: a TOML file may be called
/// cairn.conf.
pub fn is_redis_conf(path: &Path, bytes: &[u8]) -> bool {
    let is_directive = |line: &[u8]| {
        let line = String::from_utf8_lossy(line);
        let (name, rest) = line.split_once([' ', '\t']).unwrap_or(("=", ""));
        !name.contains(['=', '[']) && !rest.trim_start().starts_with('=')
    };
    path.extension().is_none_or(|extension| extension != "toml")
        && text_file::lines(bytes).next().is_some_and(|(_, line)| is_directive(line))
}

/// Reads a file and appends its directives to `out`.
pub(super) fn read(path: &Path, depth: usize, out: &mut Vec<Directive>) -> Result<(), ConfigError> {
    let bytes = text_file::read(path)
        .map_err(|reason| ConfigError::File { path: path.to_owned(), reason })?;
    parse(path, &bytes, depth, out)
}

/// Parses `bytes` and appends its directives to `out`.
pub fn parse(
    path: &Path,
    bytes: &[u8],
    depth: usize,
    out: &mut Vec<Directive>,
) -> Result<(), ConfigError> {
    text_file::lines(bytes).try_for_each(|(number, line)| {
        add(split(format!("{}:{number}", path.display()), line)?, depth, out)
    })
}

/// Parses one line into a directive.
pub(super) fn split(source: String, line: &[u8]) -> Result<Directive, ConfigError> {
    let refused =
        |reason: &str| ConfigError::Directive { source: source.clone(), reason: reason.to_owned() };
    if let Some(why) = text_file::diagnose_unicode_space(&String::from_utf8_lossy(line)) {
        return Err(refused(&why));
    }
    let words =
        inline_split(line).ok_or_else(|| refused("a quote is not closed at the end of a word"))?;
    let mut words = words.into_iter();
    let name = String::from_utf8_lossy(&words.next().unwrap_or_default()).to_ascii_lowercase();
    Ok(Directive { source, name, args: words.collect() })
}

/// Appends a directive to `out`, expanding `include`.
pub(super) fn add(
    directive: Directive,
    depth: usize,
    out: &mut Vec<Directive>,
) -> Result<(), ConfigError> {
    if directive.name != "include" {
        out.push(directive);
        return Ok(());
    }
    let [pattern] = &directive.args[..] else { return Err(directive.refused("it takes one path")) };
    if depth == DEPTH_MAX {
        return Err(directive.refused("the files include each other"));
    }
    let dir = out.iter().rfind(|it| it.name == "dir").and_then(|dir| dir.args.first());
    let pattern = dir.map_or(Path::new("."), |dir| path_of(dir)).join(path_of(pattern));
    let paths = matching(&pattern)
        .map_err(|error| directive.refused(&format!("{}: {error}", pattern.display())))?;
    paths.iter().try_for_each(|path| read(path, depth + 1, out))
}

/// Expands wildcards in a path's last component, in sorted order.
fn matching(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    let pattern = path.file_name().unwrap_or_default().as_bytes();
    let Some(dir) = path.parent().filter(|_| pattern.iter().any(|byte| b"*?[".contains(byte)))
    else {
        return Ok(vec![path.to_owned()]);
    };
    let mut paths = Vec::new();
    for entry in dir.read_dir()? {
        let name = entry?.file_name();
        if !name.as_bytes().starts_with(b".") && glob::matches(pattern, name.as_bytes(), false) {
            paths.push(dir.join(name));
        }
    }
    paths.sort();
    Ok(paths)
}
