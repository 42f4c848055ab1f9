//! Redis's `aclfile` format: one `user NAME rules...` line per user.

use std::io;
use std::path::Path;

use cairn_acl::user::{User, merge_selectors};
use cairn_config::{Directive, Settings};
use cairn_host::{atomic_file, text_file};

/// Returns the users defined by the `aclfile` or by the `user` lines of a redis.conf.
///
/// # Errors
/// Lists the invalid lines.
pub fn configured(settings: &Settings) -> Result<Vec<User>, String> {
    defined(settings, &settings.users)
}

/// Like [`configured`], but also reads the redis.conf again.
///
/// # Errors
/// As [`configured`].
pub fn reread(settings: &Settings) -> Result<Vec<User>, String> {
    match settings.aclfile {
        Some(_) => configured(settings),
        None => defined(settings, &settings.current_user_lines()?),
    }
}

fn defined(settings: &Settings, lines: &[Directive]) -> Result<Vec<User>, String> {
    let all_channels = settings.default_all_channels;
    let Some(path) = &settings.aclfile else {
        return collect(lines.iter().map(|line| {
            (line.source.clone(), user_with(line.args.iter().map(Vec::as_slice), all_channels))
        }));
    };
    let users = read(path, all_channels)?;
    // A failed copy or a missing secret leaves such a file.
    if users.is_empty() && settings.requirepass.is_empty() {
        return Err(format!(
            "{} has no users, which would let everybody in: restore it, set requirepass, or write \
             'user default on nopass ~* &* +@all' into it",
            path.display()
        ));
    }
    Ok(users)
}

/// Reads the users from a file. With `all_channels`, they may use all channels by default.
///
/// # Errors
/// Lists the invalid lines.
fn read(path: &Path, all_channels: bool) -> Result<Vec<User>, String> {
    let content = text_file::read(path)
        .map_err(|why| format!("cannot read the users in {}: {why}", path.display()))?;
    collect(text_file::lines(&content).map(|(number, line)| {
        let user = text_file::diagnose_unicode_space(&String::from_utf8_lossy(line))
            .map_or_else(|| user_of(line, all_channels), Err);
        (format!("{}:{number}", path.display()), user)
    }))
}

/// Collects parsed lines, reporting errors and duplicates with their locations.
fn collect(
    lines: impl Iterator<Item = (String, Result<User, String>)>,
) -> Result<Vec<User>, String> {
    let (mut users, mut wrong) = (Vec::<User>::new(), Vec::new());
    for (location, user) in lines {
        match user {
            Ok(user) if users.iter().any(|known| known.name() == user.name()) => {
                let name = String::from_utf8_lossy(user.name());
                wrong.push(format!("{location}: the user '{name}' is defined twice"));
            }
            Ok(user) => users.push(user),
            Err(why) => wrong.push(format!("{location}: {why}")),
        }
    }
    if wrong.is_empty() { Ok(users) } else { Err(wrong.join("; ")) }
}

fn user_of(line: &[u8], all_channels: bool) -> Result<User, String> {
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if words.next() != Some(b"user") {
        return Err("a line should begin with 'user', the user's name and its rules".to_owned());
    }
    user_with(words, all_channels)
}

/// Parses a user name followed by rules.
fn user_with<'a>(
    mut words: impl Iterator<Item = &'a [u8]>,
    all_channels: bool,
) -> Result<User, String> {
    let mut user =
        User::with_channel_default(all_channels, words.next().ok_or("the user has no name")?);
    let rules = merge_selectors(words).map_err(|word| {
        format!("the selector '{}' is not closed", String::from_utf8_lossy(&word))
    })?;
    for rule in rules {
        user.apply_with_channel_default(all_channels, &rule)
            .map_err(|why| format!("'{}': {}", String::from_utf8_lossy(&rule), why.text()))?;
    }
    Ok(user)
}

/// Writes users to a file.
///
/// # Errors
/// An I/O operation fails.
pub fn write(path: &Path, users: &cairn_acl::stored_users::Rules) -> io::Result<()> {
    let lines =
        users.iter().map(|(name, rules)| [b"user ", &name[..], b" ", rules, b"\n"].concat());
    atomic_file::replace(path, &lines.collect::<Vec<_>>().concat())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_file_keeps_its_mode_its_owner_and_its_links() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, link) = (dir.path().join("users"), dir.path().join("link"));
        symlink("users", &link).expect("a link");
        let user = User::with_channel_default(true, b"app");
        let state = || {
            let found = fs::metadata(&file).expect("it exists");
            (found.permissions().mode() & 0o777, found.uid())
        };
        write(&link, &[(user.name().to_vec(), user.describe())].into()).expect("written");
        let own = state().1;
        assert_eq!(state(), (0o600, own), "a new one");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).expect("it is ours");
        // Only root can change the owner.
        let other = if own == 0 { 4711 } else { own };
        std::os::unix::fs::chown(&file, Some(other), None).expect("it may be given away");
        write(&link, &[(user.name().to_vec(), user.describe())].into()).expect("written");
        assert_eq!(state(), (0o640, other));
        assert!(link.symlink_metadata().expect("it exists").is_symlink());
        assert_eq!(read(&file, true).expect("users").len(), 1);
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 2);
    }

    #[test]
    fn saved_names_and_patterns_need_not_be_utf8() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("users");
        let user = user_of(b"user j\xfcrgen on >caf\xe9 ~\xff*", true).expect("a user");
        write(&file, &[(user.name().to_vec(), user.describe())].into()).expect("written");
        let users = read(&file, true).expect("what ACL SAVE writes is read");
        assert_eq!((users[0].name(), users[0].describe()), (user.name(), user.describe()));
    }

    #[test]
    fn a_no_break_space_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("users");
        fs::write(&file, "user a on >x ~*\nuser b on >secret\u{a0}~app:*\n").expect("written");
        let why = read(&file, true).expect_err("it would be a part of the password");
        assert!(why.contains("users:2: it has a no-break space"), "{why}");
    }
}
