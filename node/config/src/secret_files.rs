//! Secrets read from files, as is usual in containers. Each `*-file` option fills in the
//! corresponding secret option.

use std::io::{self, Write};
use std::path::Path;

use cairn_host::{entropy, text_file};
use tempfile::NamedTempFile;

use super::settings::Settings;

/// Reads the passwords and the cluster secret from their files. A node that bootstraps a cluster
/// generates a missing secret file, so nodes that share a directory need no manual setup.
///
/// # Errors
/// A secret is given twice, or its file is unreadable or empty.
pub fn read_secret_files(settings: &mut Settings) -> Result<(), String> {
    if let Some(path) = &settings.requirepass_file {
        refuse_both("requirepass", &settings.requirepass)?;
        settings.requirepass = read_secret(path)?;
    }
    if let Some(path) = &settings.sentinel.password_file {
        refuse_both("sentinel-password", &settings.sentinel.password)?;
        settings.sentinel.password = read_secret(path)?;
    }
    if let Some(path) = &settings.cluster_secret_file {
        refuse_both("cluster-secret", &settings.cluster_secret)?;
        settings.cluster_secret = match settings.expect {
            0 => read_secret(path)?,
            _ => read_or_make_secret(path)?,
        };
    }
    Ok(())
}

fn refuse_both(option: &str, given: &str) -> Result<(), String> {
    match given {
        "" => Ok(()),
        _ => Err(format!("--{option} and --{option}-file are both given: leave one of them out")),
    }
}

/// Reads a secret from a file and trims surrounding whitespace.
///
/// # Errors
/// The file is unreadable or empty.
pub fn read_secret(path: &Path) -> Result<String, String> {
    let unreadable = |why| format!("cannot read the secret in {}: {why}", path.display());
    let bytes = text_file::read(path).map_err(unreadable)?;
    let text = text_file::decode(&bytes).map_err(unreadable)?;
    match text.trim() {
        "" => Err(format!("the secret file {} is empty", path.display())),
        secret => Ok(secret.to_owned()),
    }
}

/// Like [`read_secret`], but creates a missing file with a random secret, readable only by its
/// owner. Concurrent callers get the same secret.
///
/// # Errors
/// As [`read_secret`], or the file cannot be created.
pub fn read_or_make_secret(path: &Path) -> Result<String, String> {
    match path.try_exists() {
        Ok(false) => {
            make_secret(path).map_err(|error| {
                format!("cannot save a new secret in {}: {error}", path.display())
            })?;
            read_secret(path)
        }
        // If the existence check failed, the read reports the same error.
        _ => read_secret(path),
    }
}

fn make_secret(path: &Path) -> io::Result<()> {
    // Write a temporary file first, so that no reader sees a partial secret.
    let mut file = NamedTempFile::new_in(path.parent().unwrap_or(Path::new(".")))?;
    writeln!(file, "{}", hex::encode(entropy::secret_32()?))?;
    file.as_file().sync_all()?;
    match file.persist_noclobber(path).map_err(io::Error::from) {
        // Another node won the race; use its secret.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        saved => saved.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn nodes_that_start_together_share_one_secret() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("cluster");
        let secrets = std::thread::scope(|scope| {
            let readers: Vec<_> =
                (0..8).map(|_| scope.spawn(|| read_or_make_secret(&path))).collect();
            readers.into_iter().map(|reader| reader.join().expect("no panic")).collect::<Vec<_>>()
        });
        let first = secrets[0].as_ref().expect("a secret");
        assert_eq!(first.len(), 64);
        assert!(secrets.iter().all(|secret| secret.as_ref() == Ok(first)), "{secrets:?}");
        let mode = fs::metadata(&path).expect("it exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 1);
    }

    #[test]
    fn a_file_fills_in_its_option_and_no_other() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("password");
        fs::write(&path, "two words\r\n").expect("written");
        let mut settings = Settings::defaults();
        settings.requirepass_file = Some(path.clone());
        read_secret_files(&mut settings).expect("a password");
        assert_eq!(settings.requirepass, "two words");
        let twice = read_secret_files(&mut settings).expect_err("given twice");
        assert!(twice.contains("--requirepass-file"), "{twice}");
    }

    #[test]
    fn a_node_that_only_joins_makes_no_secret() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut settings = Settings::defaults();
        settings.cluster_secret_file = Some(dir.path().join("cluster"));
        let missing = read_secret_files(&mut settings).expect_err("nobody made it");
        assert!(missing.contains("cluster"), "{missing}");
        fs::write(dir.path().join("cluster"), " \n").expect("written");
        let empty = read_secret_files(&mut settings).expect_err("nothing in it");
        assert!(empty.contains("is empty"), "{empty}");
        settings.expect = 3;
        assert!(read_secret_files(&mut settings).is_err(), "an empty file is never written over");
    }
}
