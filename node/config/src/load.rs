//! Merges values from the command line, environment and file over the defaults.

use std::path::{Path, PathBuf};

use cairn_host::text_file;

use super::options::{OPTIONS, OptionRow};
use super::redis::{self, Directive};
use super::settings::Settings;

/// A configuration error. Its message gives the location and a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigError {
    /// The file cannot be read.
    File {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        reason: String,
    },
    /// The file is invalid TOML or has an unknown option.
    Content {
        /// The file.
        path: PathBuf,
        /// The location and cause.
        reason: String,
    },
    /// An unsupported or invalid Redis directive, or a setting that would not protect.
    Directive {
        /// The file and its line, the command line, or a variable.
        source: String,
        /// The cause and a remedy.
        reason: String,
    },
    /// An invalid option value.
    Value {
        /// The flag, environment variable or file key that supplied the value.
        source: String,
        /// The value.
        value: String,
        /// Why the value is invalid.
        reason: String,
    },
}

impl std::fmt::Display for ConfigError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ConfigError::File { path, reason } => {
                write!(f, "cannot read the configuration file {}: {reason}", path.display())
            }
            ConfigError::Content { path, reason } => {
                write!(f, "in the configuration file {}: {reason}", path.display())
            }
            ConfigError::Directive { source, reason } => write!(f, "{source}: {reason}"),
            ConfigError::Value { source, value, reason } => {
                write!(f, "{source} '{value}': {reason} (see cairn --help-all)")
            }
        }
    }
}

impl std::error::Error for ConfigError {}

/// A value and its origin, for error messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SourcedValue {
    pub source: String,
    pub value: String,
}

/// Looks up an option in one configuration source.
pub(super) type Source<'a> = dyn Fn(&OptionRow) -> Option<SourcedValue> + 'a;

/// Builds the settings, taking each option from the first source that has it (flag, environment,
/// file), or else its default.
pub(super) fn settings_from(sources: &[&Source<'_>]) -> Result<Settings, ConfigError> {
    let mut settings = Settings::defaults();
    for row in OPTIONS {
        let Some(given) = sources.iter().find_map(|source| source(row)) else { continue };
        (row.set)(&mut settings, &given.value).map_err(|reason| ConfigError::Value {
            source: given.source,
            reason: text_file::diagnose_unicode_space(&given.value).unwrap_or(reason),
            value: given.value,
        })?;
    }
    Ok(settings)
}

/// The parsed and validated contents of a configuration file.
#[derive(Debug, Default)]
pub(super) struct FileValues {
    path: PathBuf,
    table: toml::Table,
    /// Used instead of `table` if the file is a redis.conf.
    pub(super) directives: Vec<Directive>,
}

impl FileValues {
    pub(super) fn read(path: &Path) -> Result<FileValues, ConfigError> {
        let file_error = |reason| ConfigError::File { path: path.to_owned(), reason };
        FileValues::parse(path, &text_file::read(path).map_err(file_error)?)
    }

    pub(super) fn parse(path: &Path, bytes: &[u8]) -> Result<FileValues, ConfigError> {
        if redis::file::is_redis_conf(path, bytes) {
            let mut values = FileValues::default();
            redis::file::parse(path, bytes, 0, &mut values.directives)?;
            return Ok(values);
        }
        let content = |reason| ConfigError::Content { path: path.to_owned(), reason };
        let text = text_file::decode(bytes).map_err(content)?;
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
            // The full error quotes the line, which may contain a password.
            let before = error.span().and_then(|span| text.get(..span.start));
            let at = before.map(|before| before.split('\n').count());
            let line = at.map(|at| format!("line {at}: ")).unwrap_or_default();
            let blank =
                at.and_then(|at| text_file::diagnose_unicode_space(text.lines().nth(at - 1)?));
            if let Some(why) = blank {
                return content(format!("{line}{why}"));
            }
            let why = error.message();
            content(format!("{line}{why}\nOptions are written in TOML, as in: port = 6379"))
        })?;
        for (key, value) in &table {
            if !OPTIONS.iter().any(|row| row.name == key) {
                return Err(content(format!(
                    "'{key}' is not an option{}",
                    suggest_option_name(key)
                )));
            }
            // `requirepass = true` would set the password "yes".
            let is_password =
                OPTIONS.iter().any(|row| row.name == key && row.value_name == "PASSWORD");
            if is_password && !value.is_str() && !value.is_integer() {
                return Err(content(format!("'{key}' must be the password, as a string")));
            }
            if plain_text(value).is_none() {
                return Err(content(format!("'{key}' must be a string, a number or a list")));
            }
        }
        Ok(FileValues { path: path.to_owned(), table, directives: Vec::new() })
    }

    pub(super) fn get(&self, row: &OptionRow) -> Option<SourcedValue> {
        let value = self.table.get(row.name).and_then(plain_text)?;
        Some(SourcedValue { source: format!("{} in {}", row.name, self.path.display()), value })
    }
}

/// Suggests the option name for a key that uses Redis's name or underscores.
fn suggest_option_name(key: &str) -> String {
    let key = key.replace('_', "-").to_ascii_lowercase();
    let row = OPTIONS.iter().find(|row| row.name == key || row.config_name == key);
    row.map_or(" (see cairn --help-all)".to_owned(), |row| {
        format!(": it is called '{}' here", row.name)
    })
}

/// Formats a TOML value as a flag argument. Returns `None` for dates and tables.
fn plain_text(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Boolean(yes) => Some(if *yes { "yes" } else { "no" }.to_owned()),
        toml::Value::Array(items) => {
            let words: Option<Vec<String>> = items.iter().map(plain_text).collect();
            Some(words?.join(" "))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(
        name: &'static str,
        value: &'static str,
    ) -> impl Fn(&OptionRow) -> Option<SourcedValue> {
        move |row| {
            (row.name == name)
                .then(|| SourcedValue { source: format!("--{name}"), value: value.into() })
        }
    }

    #[test]
    fn the_earlier_source_wins_and_the_default_fills_in() {
        let file = FileValues::parse(
            Path::new("c.toml"),
            b"port = 3\nmaxclients = 30\nbind = [\"127.0.0.1\", \"::1\"]\nprotected-mode = false\n",
        )
        .expect("a good file");
        let settings =
            settings_from(&[&given("port", "1"), &given("port", "2"), &|row| file.get(row)])
                .expect("good values");
        assert_eq!(settings.port, 1);
        assert_eq!(settings.maxclients, 30);
        assert_eq!(settings.bind.len(), 2);
        assert!(!settings.protected_mode);
        assert_eq!(settings.databases, 16);
    }

    #[test]
    fn a_bad_value_names_its_source() {
        let error = settings_from(&[&given("port", "http")]).expect_err("not a number");
        assert_eq!(
            error.to_string(),
            "--port 'http': argument couldn't be parsed into an integer (see cairn --help-all)"
        );
    }

    #[test]
    fn a_file_with_an_unknown_or_odd_entry_is_refused_as_a_whole() {
        for (text, part) in [
            ("prot = 1", "'prot' is not an option (see cairn --help-all)"),
            ("io_threads = 1", "it is called 'io-threads' here"),
            ("maxmemory = '1gb'", "it is called 'memory' here"),
            ("port 6379", "port = 6379"),
            ("port = 1979-05-27", "'port' must be"),
            ("[port]\nx = 1", "'port' must be"),
            ("port = = 1", "c.toml"),
            ("port = 1\nmemory\u{a0}= '1gb'", "line 2: it has a no-break space"),
        ] {
            let error = FileValues::parse(Path::new("c.toml"), text.as_bytes()).expect_err(text);
            assert!(error.to_string().contains(part), "{error}");
        }
    }

    #[test]
    fn a_toml_error_does_not_reveal_a_password() {
        let text = "port = 1\nrequirepass = \"open\\sesame\"\n";
        let error =
            FileValues::parse(Path::new("c.toml"), text.as_bytes()).expect_err("no such escape");
        let error = error.to_string();
        assert!(error.contains("line 2: ") && !error.contains("sesame"), "{error}");
    }
}
