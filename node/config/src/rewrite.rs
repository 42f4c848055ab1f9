//! CONFIG REWRITE: writes changed parameters to the configuration file and preserves all other
//! lines.

use std::path::Path;

use cairn_host::{atomic_file, text_file};
use cairn_protocol::resp::inline_split;

use super::load::FileValues;
use super::redis::file::is_redis_conf;
use super::redis::{Directive, row_of};
use super::settings::Settings;

/// The lines that replace all existing lines for one parameter.
struct Replacement {
    name: String,
    lines: Vec<String>,
}

impl Settings {
    /// Returns the `user` flags, and the `user` lines that the configuration file has now, after
    /// any edit or rewrite.
    ///
    /// # Errors
    /// The file cannot be read or parsed.
    pub fn current_user_lines(&self) -> Result<Vec<Directive>, String> {
        let Some(path) = &self.config_file else { return Ok(self.users.clone()) };
        let file = FileValues::read(path).map_err(|error| error.to_string())?;
        // The source of a file's line is `PATH:NUMBER`.
        let flags = self.users.iter().filter(|line| !line.source.contains(':')).cloned();
        Ok(file.directives.into_iter().filter(|line| line.name == "user").chain(flags).collect())
    }
}

/// Writes `parameters`, named as in CONFIG GET, to the file. If `users` is given, also replaces the
/// `user` lines; each item is a name followed by its rules.
///
/// # Errors
/// The file cannot be read or written, or would be rejected at the next startup. The file is left
/// unchanged.
pub fn rewrite(
    path: &Path,
    parameters: &[(String, String)],
    users: Option<&[Vec<u8>]>,
) -> Result<(), String> {
    let old = text_file::read(path)?;
    let is_toml = path.extension().is_some_and(|extension| extension == "toml")
        || !is_redis_conf(path, &old) && text_file::lines(&old).next().is_some();
    let mut replacements: Vec<Replacement> =
        parameters.iter().filter_map(|(name, value)| replacement(name, value, is_toml)).collect();
    if let Some(users) = users {
        let line = |user: &Vec<u8>| {
            let words: Vec<String> = user.split(|byte| *byte == b' ').map(quoted).collect();
            format!("user {}", words.join(" "))
        };
        replacements
            .push(Replacement { name: "user".into(), lines: users.iter().map(line).collect() });
    }
    let new = replacements.iter().fold(old.clone(), |content, it| replace(&content, it));
    if new == old {
        return Ok(());
    }
    FileValues::parse(path, &new).map_err(|error| error.to_string())?;
    atomic_file::replace(path, &new).map_err(|error| error.to_string())
}

/// Formats a parameter for the file. Returns `None` if the file is TOML and has no key for this
/// Redis parameter.
fn replacement(name: &str, value: &str, is_toml: bool) -> Option<Replacement> {
    let line = match is_toml {
        true => format!("{} = {}", row_of(name)?.name, toml_string(value)),
        false => format!("{name} {}", quoted(value.as_bytes())),
    };
    // An empty password in the file would look like a failed substitution.
    let lines = if name == "requirepass" && value.is_empty() { Vec::new() } else { vec![line] };
    Some(Replacement { name: canonical(name), lines })
}

/// Replaces a parameter's lines, at the position of the last one. Appends instead if there is none,
/// or if a later `include` could override it.
fn replace(content: &[u8], new: &Replacement) -> Vec<u8> {
    let (mut lines, mut position) = (Vec::new(), None);
    for line in content.split_inclusive(|byte| *byte == b'\n') {
        match name_in(line) {
            Some(name) if name == new.name => position = Some(lines.len()),
            name => {
                position = position.filter(|_| name.as_deref() != Some("include"));
                lines.push([line, if line.ends_with(b"\n") { b"" } else { b"\n" }].concat());
            }
        }
    }
    let at = position.unwrap_or(lines.len());
    lines.splice(at..at, new.lines.iter().map(|line| format!("{line}\n").into_bytes()));
    lines.concat()
}

/// Returns the name of the parameter set by a TOML or redis.conf line.
fn name_in(line: &[u8]) -> Option<String> {
    let first = line.trim_ascii().split(|byte| b" \t=".contains(byte)).next()?;
    let name = inline_split(first).filter(|_| !first.starts_with(b"#"))?.pop()?;
    Some(canonical(&String::from_utf8_lossy(&name).to_ascii_lowercase()))
}

/// Returns the canonical name of a parameter that may have aliases.
fn canonical(name: &str) -> String {
    match name {
        "lua-time-limit" => "busy-reply-threshold".to_owned(),
        name => row_of(name).map_or(name, |row| row.name).to_owned(),
    }
}

/// Quotes a word for redis.conf, if necessary.
fn quoted(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
    if !word.is_empty() && word.iter().all(is_plain) && !word.starts_with(b"=") {
        return String::from_utf8_lossy(word).into_owned();
    }
    let mut text = String::from('"');
    for byte in word {
        match is_plain(byte) || *byte == b' ' {
            true => text.push(char::from(*byte)),
            false => text.push_str(&format!("\\x{byte:02x}")),
        }
    }
    text + "\""
}

fn toml_string(value: &str) -> String {
    let escaped =
        value.chars().map(|letter| match letter.is_control() || "\"\\".contains(letter) {
            true => format!("\\u{:04x}", u32::from(letter)),
            false => letter.to_string(),
        });
    format!("\"{}\"", escaped.collect::<String>())
}
