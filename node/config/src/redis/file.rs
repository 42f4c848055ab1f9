//! Reads a redis.conf, and the files that it includes.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_host::text_file;
use cairn_protocol::glob;
use cairn_protocol::resp::inline_split;

use super::Directive;
use crate::load::ConfigError;

/// Maximum include depth, which stops include cycles.
const DEPTH_MAX: usize = 16;

/// Whether the `--config` file is a redis.conf. The name is not enough: a TOML file may be called
/// cairn.conf.
pub fn is_redis_conf(path: &Path, text: &str) -> bool {
    let is_directive = |line: &str| {
        let (name, rest) = line.split_once([' ', '\t']).unwrap_or(("=", ""));
        !name.contains(['=', '[']) && !rest.trim_start().starts_with('=')
    };
    path.extension().is_none_or(|extension| extension != "toml")
        && lines(text).next().is_some_and(|(_, line)| is_directive(line))
}

/// Returns the numbered lines, without blanks and comments.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Reads a file and appends its directives to `out`.
pub(super) fn read(path: &Path, depth: usize, out: &mut Vec<Directive>) -> Result<(), ConfigError> {
    let text = text_file::read_commented(path)
        .map_err(|reason| ConfigError::File { path: path.to_owned(), reason })?;
    parse(path, &text, depth, out)
}

/// Parses `text` and appends its directives to `out`.
pub fn parse(
    path: &Path,
    text: &str,
    depth: usize,
    out: &mut Vec<Directive>,
) -> Result<(), ConfigError> {
    lines(text).try_for_each(|(number, line)| {
        add(split(format!("{}:{number}", path.display()), line)?, depth, out)
    })
}

/// Parses one line into a directive.
pub(super) fn split(source: String, line: &str) -> Result<Directive, ConfigError> {
    let refused =
        |reason: &str| ConfigError::Directive { source: source.clone(), reason: reason.to_owned() };
    if let Some(why) = text_file::diagnose_unicode_space(line) {
        return Err(refused(&why));
    }
    let words = inline_split(line.as_bytes())
        .ok_or_else(|| refused("a quote is not closed at the end of a word"))?;
    let words: Result<Vec<String>, _> = words.into_iter().map(String::from_utf8).collect();
    let mut words = words.map_err(|_| refused("a value is not UTF-8"))?.into_iter();
    let name = words.next().unwrap_or_default().to_ascii_lowercase();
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
    let pattern = dir.map_or(Path::new("."), Path::new).join(pattern);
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
