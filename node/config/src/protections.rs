//! Refuses settings that were meant to protect something and would not: empty, blank, misspelt or
//! without effect. A missing client password is left to [`password_hint`](super::password_hint),
//! because the stored data may have one.

use std::ffi::OsString;

use super::cli::{is_service_link, unknown_variables};
use super::load::{ConfigError, SourcedValue};
use super::options::{Group, OPTIONS, OptionRow};
use super::password_hint::is_of_another_image;
use super::redis;
use super::settings::{DerivedPort, Settings};
use super::values::{text_value, yes_no};

/// Words that identify a protection even in a truncated name.
const TELLING_WORDS: [&str; 6] = ["ACL", "KEY", "PASS", "PROTECT", "REQUIRE", "TLS"];

/// Checks a server's settings. `given` returns an option's values in all sources, including empty
/// and overridden ones.
pub(super) fn check_server(
    settings: &Settings,
    given: &dyn Fn(&str) -> Vec<SourcedValue>,
    variables: &[(OsString, OsString)],
) -> Result<(), ConfigError> {
    let ignored = ignored_variables(variables);
    check_spelling(&ignored)?;
    check_passwords(settings, given)?;
    check_tls(settings, given, &ignored)?;
    let disables = |(name, value): &&Ignored| {
        name.ends_with("DISABLE_COMMANDS") || value.contains("rename-command")
    };
    match ignored.iter().find(disables).filter(|_| settings.disabled_commands.is_empty()) {
        Some((name, _)) => Err(refusal(
            name,
            "Cairn does not read it, so the commands would stay enabled. Give --rename-command \
             NAME \"\" for each, or unset it",
        )),
        None => Ok(()),
    }
}

/// Returns a variable that seems to hold the key of a backup, and that Cairn does not read.
pub fn misnamed_backup_key(variables: &[(OsString, OsString)]) -> Option<String> {
    ignored_variables(variables).into_iter().map(|(name, _)| name).find(|name| {
        own_letters(name).is_some_and(|letters| {
            ["BACKUPKEY", "BACKUPKEYFILE", "KEYFILE"].iter().any(|key| resembles(&letters, key))
                || letters.contains("CRYPT")
                || letters.contains("BACKUP")
                    && ["KEY", "PASS", "SECRET"].iter().any(|word| letters.contains(word))
        })
    })
}

/// The name and value of a variable that Cairn does not read.
type Ignored = (String, String);

/// Returns the non-empty variables that are meant for this server, and that it does not read.
fn ignored_variables(variables: &[(OsString, OsString)]) -> Vec<Ignored> {
    let unknown = unknown_variables(variables.iter().cloned());
    let is_ignored = |name: &String| match name.starts_with("CAIRN_") {
        true => unknown.contains(name),
        false => own_letters(name).is_some() || is_of_another_image(name),
    };
    let text = |text: &OsString| text.to_string_lossy().into_owned();
    let all = variables.iter().map(|(name, value)| (text(name), text(value)));
    all.filter(|(name, value)| is_ignored(name) && !value.is_empty()).collect()
}

/// Returns the letters after `CAIRN` in upper case, or `None` for another program's variable.
fn own_letters(name: &str) -> Option<String> {
    name.replace(['_', '-'], "").to_ascii_uppercase().strip_prefix("CAIRN").map(str::to_owned)
}

/// Whether `given` is `known` with a typing error, a suffix or a missing end.
fn resembles(given: &str, known: &str) -> bool {
    given.starts_with(known)
        || strsim::osa_distance(given, known) <= (known.len() / 5).min(2)
        || known.starts_with(given) && TELLING_WORDS.iter().any(|word| given.contains(word))
}

fn protects(row: &OptionRow) -> bool {
    matches!(row.group, Group::Security | Group::Tls)
        || row.name.starts_with("sentinel-password")
        || ["bind", "http-bind", "http-data"].contains(&row.name)
}

fn check_spelling(ignored: &[Ignored]) -> Result<(), ConfigError> {
    for (name, _) in ignored {
        let Some(given) = own_letters(name) else { continue };
        let known = OPTIONS.iter().filter(|row| protects(row)).map(OptionRow::env_name);
        let similar =
            known.filter(|known| own_letters(known).is_some_and(|known| resembles(&given, &known)));
        if let Some(meant) = similar.min_by_key(|known| strsim::osa_distance(name, known)) {
            let advice = format!("there is no such option. Did you mean {meant}? If not, unset it");
            return Err(refusal(name, &advice));
        }
    }
    Ok(())
}

fn check_passwords(
    settings: &Settings,
    given: &dyn Fn(&str) -> Vec<SourcedValue>,
) -> Result<(), ConfigError> {
    let passwords = ["requirepass", "sentinel-password", "metrics-password"];
    for SourcedValue { source, value } in passwords.into_iter().flat_map(given) {
        if !value.is_empty() && text_value(&value).is_empty() {
            return Err(refusal(&source, "the password is only white space or quotes"));
        }
        // After an unquoted empty variable, the next flag takes the place of the value.
        let flag = value.strip_prefix("--").and_then(|flag| flag.split(['=', ' ']).next());
        if flag.is_some_and(redis::is_known) {
            return Err(refusal(&source, "the password is missing: another option follows"));
        }
    }
    let sentinel = &settings.sentinel;
    let is_open = sentinel.port != DerivedPort::Off
        && sentinel.password.is_empty()
        && sentinel.password_file.is_none();
    let mut all = ["sentinel-password", "sentinel-password-file"].into_iter().flat_map(given);
    match all.find(|it| text_value(&it.value).is_empty()) {
        Some(empty) if is_open && !settings.allows_unauthenticated => Err(refusal(
            &empty.source,
            "the value is empty, so the Sentinel port would have no password. Set one, or leave \
             the option out",
        )),
        _ => Ok(()),
    }
}

/// Refuses to serve only plaintext where TLS was meant, unless the TLS port is explicitly 0.
fn check_tls(
    settings: &Settings,
    given: &dyn Fn(&str) -> Vec<SourcedValue>,
    ignored: &[Ignored],
) -> Result<(), ConfigError> {
    let is_set = |it: &SourcedValue| !text_value(&it.value).is_empty();
    let mut ports = given("tls-port");
    ports.retain(|it| !is_service_link(&it.value));
    if settings.tls.port > 0 || ports.iter().any(is_set) {
        return Ok(());
    }
    let asks_for_tls = |(name, value): &&Ignored| {
        let is_about_tls = match own_letters(name) {
            Some(letters) => letters.contains("TLS") || letters.contains("SSL"),
            None => name.contains("TLS_ENABLED") || name.contains("TLS_CERT"),
        };
        is_about_tls && yes_no(value) != Ok(false) || value.contains("tls-port")
    };
    let files = ["tls-cert-file", "tls-key-file", "tls-ca-cert-file", "tls-ca-cert-dir"];
    let mut files = files.into_iter().flat_map(given);
    let evidence = (ports.pop().map(|it| (it.source, "the value is empty")))
        .or_else(|| files.find(is_set).map(|it| (it.source, "there is no --tls-port")))
        .or_else(|| Some((ignored.iter().find(asks_for_tls)?.0.clone(), "Cairn does not read it")));
    let Some((source, why)) = evidence else { return Ok(()) };
    let advice = "Set --tls-port (CAIRN_TLS_PORT) to a port, or to 0 for no TLS";
    Err(refusal(&source, &format!("{why}, so all clients would connect without TLS. {advice}")))
}

/// Builds an error. It omits the value, which may be a secret.
fn refusal(source: &str, reason: &str) -> ConfigError {
    ConfigError::Directive { source: source.to_owned(), reason: reason.to_owned() }
}
