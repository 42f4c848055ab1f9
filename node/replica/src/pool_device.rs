//! A pool on a device is a symlink in `--dir` under the pool's usual name, so that later starts,
//! `cairn check` and `cairn inspect` find it like a file.

use std::io::ErrorKind;
use std::path::Path;

use cairn_protocol::ids::ShardId;
use cairn_store::media::is_device;

use super::recovery::pool_path;

/// Links the devdax `device` into `dir`.
///
/// # Errors
/// A message with the problem and its remedy. Nothing is changed then.
pub fn link_device(dir: &Path, device: &Path) -> Result<(), String> {
    let (link, shown) = (pool_path(dir, ShardId::FIRST), device.display());
    if !is_device(device) {
        return Err(format!(
            "--pool {shown} is not a character device: it is for devdax devices, such as \
             /dev/dax0.0; a file-backed pool is stored in --dir, so choose a --dir on the desired \
             file system"
        ));
    }
    let device = std::path::absolute(device).map_err(|error| format!("--pool {shown}: {error}"))?;
    let failed = |error| format!("cannot link {} to {shown}: {error}", link.display());
    match std::fs::symlink_metadata(&link) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            std::os::unix::fs::symlink(&device, &link).map_err(failed)?;
            std::fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)
        }
        Err(error) => Err(failed(error)),
        Ok(_) => match std::fs::read_link(&link) {
            Ok(target) if target == device => Ok(()),
            Ok(target) => Err(format!(
                "{} links to {}, not to {shown}: leave --pool out, or, if the device has a new \
                 name, remove that link first",
                link.display(),
                target.display()
            )),
            Err(_) => Err(format!(
                "{} is already a pool file: leave --pool out, or give another --dir",
                link.display()
            )),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_linked_once_and_nothing_else_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let (null, zero) = (Path::new("/dev/null"), Path::new("/dev/zero"));
        link_device(dir.path(), null).expect("links");
        link_device(dir.path(), null).expect("is linked");
        let link = pool_path(dir.path(), ShardId::FIRST);
        assert_eq!(std::fs::read_link(&link).expect("a link"), null);
        let refused = link_device(dir.path(), zero).expect_err("another device");
        assert!(refused.contains("/dev/null"), "{refused}");
        std::fs::remove_file(&link).expect("is there");
        std::fs::write(&link, b"a pool").expect("a file");
        let refused = link_device(dir.path(), null).expect_err("a pool is there");
        assert!(refused.contains("already a pool file"), "{refused}");
        let refused = link_device(dir.path(), &link).expect_err("no device");
        assert!(refused.contains("not a character device"), "{refused}");
    }
}
