//! Detects whether systemd (when the service stops) or logind (when the user logs out) will delete
//! the node's data. Sources: systemd.exec(5) on `RemoveIPC=`, `DynamicUser=`, `PrivateTmp=` and
//! `RuntimeDirectory=`, logind.conf(5), and "Users, Groups, UIDs and GIDs on systemd Systems".

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// The UIDs that `DynamicUser=` allocates.
const DYNAMIC_UIDS: RangeInclusive<u32> = 61_184..=65_519;
/// The highest UID of a system user. logind leaves their files alone.
const SYSTEM_UID_MAX: u32 = 999;

/// systemd's unit search path, in order of precedence.
const UNIT_DIRS: &[&str] = &[
    "run/systemd/transient",
    "etc/systemd/system",
    "run/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];
/// Where logind looks for its configuration.
const CONFIG_DIRS: &[&str] =
    &["etc/systemd", "run/systemd", "usr/local/lib/systemd", "usr/lib/systemd"];

/// Returns a warning, with a remedy, if systemd or logind will delete the data in `dir`.
pub fn deletion_warning(dir: &Path) -> Option<String> {
    let host = Host {
        root: "/".into(),
        uid: rustix::process::geteuid().as_raw(),
        runtime_directories: std::env::var("RUNTIME_DIRECTORY").unwrap_or_default(),
    };
    host.deletion_warning(&dir.canonicalize().ok()?)
}

/// The host properties that the check depends on.
struct Host {
    /// The file system root.
    root: PathBuf,
    /// The user that this process runs as.
    uid: u32,
    /// The colon-separated paths of the unit's `RuntimeDirectory=`.
    runtime_directories: String,
}

impl Host {
    fn deletion_warning(&self, dir: &Path) -> Option<String> {
        let (at, uid) = (dir.display(), self.uid);
        let by_service = |why: &str| {
            Some(format!("systemd will delete the data in {at} when this service ends: {why}"))
        };
        let is_below = |above: &str| dir.starts_with(above);
        if self.is_private_tmp(dir) {
            return by_service(
                "its unit has PrivateTmp=. Choose a --dir outside of /tmp and /var/tmp",
            );
        }
        let mut runtime = self.runtime_directories.split(':').filter(|path| !path.is_empty());
        if runtime.any(is_below) && !self.unit_enables("RuntimeDirectoryPreserve") {
            return by_service(
                "it is the unit's RuntimeDirectory=. Choose another --dir, or add \
                 RuntimeDirectoryPreserve=yes",
            );
        }
        let in_shm = is_below("/dev/shm");
        let is_removed = || self.unit_enables("DynamicUser") || self.unit_enables("RemoveIPC");
        if in_shm && uid != 0 && (DYNAMIC_UIDS.contains(&uid) || is_removed()) {
            return by_service(
                "its unit has DynamicUser= or RemoveIPC=. Give it a User= in their place, as \
                 packaging/cairn.service does, or choose a --dir outside of /dev/shm",
            );
        }
        let is_logged_out = in_shm && uid > SYSTEM_UID_MAX && self.logind_removes()
            || is_below(&format!("/run/user/{uid}"));
        if !is_logged_out || !self.path("run/systemd/seats").exists() {
            return None;
        }
        let user = self.user();
        let lingers = self.path("var/lib/systemd/linger").join(&user).exists();
        (!lingers).then(|| {
            format!(
                "logind will delete the data in {at} when {user} logs out. Run `loginctl enable-linger \
                 {user}`, or choose another --dir"
            )
        })
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.join(path)
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_default()
    }

    /// Whether `dir` is in the service's private /tmp. A `mountinfo` line starts with: id, parent,
    /// device, root, mount point.
    fn is_private_tmp(&self, dir: &Path) -> bool {
        let mounts = self.read("proc/self/mountinfo");
        let mounts = mounts.lines().filter_map(|line| {
            let mut fields = line.split(' ').skip(3);
            Some((fields.next()?, fields.next()?))
        });
        let containing =
            mounts.filter(|(_, at)| dir.starts_with(at)).max_by_key(|(_, at)| at.len());
        containing.is_some_and(|(root, _)| root.contains("/systemd-private-"))
    }

    /// Whether this process's unit enables the boolean setting `name`.
    fn unit_enables(&self, name: &str) -> bool {
        let groups = self.read("proc/self/cgroup");
        let mut parts = groups.lines().flat_map(|line| line.split('/'));
        let Some(unit) = parts.find(|part| part.ends_with(".service")) else { return false };
        let template = unit.split_once('@').map(|(name, _)| format!("{name}@.service"));
        let files = [Some(unit.to_owned()), template];
        files
            .into_iter()
            .flatten()
            .any(|file| self.read_bool_setting(UNIT_DIRS, &file, name) == Some(true))
    }

    /// Whether logind deletes users' files in /dev/shm, which is its default.
    fn logind_removes(&self) -> bool {
        self.read_bool_setting(CONFIG_DIRS, "logind.conf", "RemoveIPC") != Some(false)
    }

    /// Reads a boolean setting from a systemd file and its drop-ins. The last assignment wins.
    fn read_bool_setting(&self, directories: &[&str], file: &str, name: &str) -> Option<bool> {
        let find = |directory: &&str| fs::read_to_string(self.path(directory).join(file)).ok();
        let mut texts = vec![directories.iter().find_map(find).unwrap_or_default()];
        // A drop-in shadows those of the same name in later directories.
        let mut drop_ins = BTreeMap::new();
        for directory in directories.iter().rev() {
            let found = fs::read_dir(self.path(directory).join(format!("{file}.d")));
            let found = found.into_iter().flatten().flatten();
            drop_ins.extend(found.map(|entry| (entry.file_name(), entry.path())));
        }
        texts.extend(drop_ins.values().filter_map(|path| fs::read_to_string(path).ok()));
        let lines = texts.iter().flat_map(|text| text.lines());
        let mut values = lines.filter_map(|line| line.split_once('='));
        let (_, value) = values.rfind(|(key, _)| key.trim() == name)?;
        let value = value.trim().to_lowercase();
        match value.as_str() {
            "" => None,
            value => Some(["yes", "y", "true", "t", "on", "1"].contains(&value)),
        }
    }

    /// Returns the name of this process's user, falling back to its uid.
    fn user(&self) -> String {
        let users = self.read("etc/passwd");
        let number = self.uid.to_string();
        let mut users = users.lines().map(|line| line.split(':'));
        // The fields are name, password and uid.
        let name = users.find_map(|mut user| {
            let name = user.next()?;
            (user.nth(1)? == number).then(|| name.to_owned())
        });
        // Users from a directory service are not in /etc/passwd.
        let session = self.read(&format!("run/systemd/users/{number}"));
        let logged_in = session.lines().find_map(|line| line.strip_prefix("NAME="));
        name.or_else(|| logged_in.map(str::to_owned)).unwrap_or(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICE: (&str, &str) = ("proc/self/cgroup", "0::/system.slice/cairn.service\n");
    const LOGIND: (&str, &str) = ("run/systemd/seats/seat0", "");
    const PASSWD: (&str, &str) =
        ("etc/passwd", "root:x:0:0::/:/bin/sh\nann:x:1000:1000::/home/ann:/bin/sh\n");

    /// Returns the first word of the warning for `dir`, given a UID and the host's files.
    fn deleted_by(dir: &str, uid: u32, files: &[(&str, &str)]) -> Option<String> {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a directory")).expect("it can be made");
            fs::write(path, text).expect("it can be written");
        }
        let runtime_directories = "/run/cairn:/run/other".to_owned();
        let host = Host { root: root.path().into(), uid, runtime_directories };
        let warning = host.deletion_warning(Path::new(dir))?;
        Some(warning.split(' ').next().expect("a word").to_owned())
    }

    #[test]
    fn systemd_deletes_what_services_leave_in_memory_and_in_their_own_directories() {
        let unit = |text| ("etc/systemd/system/cairn.service", text);
        let shm = "/dev/shm/cairn";
        for (dir, uid, files, wanted) in [
            (shm, 61_184, vec![], true),
            (shm, 65_519, vec![], true),
            ("/var/lib/cairn", 61_184, vec![], false),
            ("/dev/shmem", 61_184, vec![], false),
            (
                shm,
                998,
                vec![SERVICE, unit(include_str!("../../../packaging/cairn.service"))],
                false,
            ),
            (shm, 998, vec![SERVICE, unit("[Service]\nRemoveIPC=yes\n")], true),
            // A static user of that name exists, but `DynamicUser=` still applies.
            (shm, 998, vec![SERVICE, unit("DynamicUser = true\n")], true),
            (shm, 0, vec![SERVICE, unit("RemoveIPC=yes\n")], false),
            (shm, 998, vec![unit("RemoveIPC=yes\n")], false),
            (
                shm,
                998,
                vec![
                    SERVICE,
                    unit("RemoveIPC=yes\n"),
                    ("etc/systemd/system/cairn.service.d/own.conf", "RemoveIPC=no"),
                ],
                false,
            ),
            (
                shm,
                998,
                vec![
                    ("proc/self/cgroup", "0::/system.slice/system-cairn.slice/cairn@1.service\n"),
                    ("usr/lib/systemd/system/cairn@.service", "RemoveIPC=yes"),
                ],
                true,
            ),
            ("/run/cairn/data", 998, vec![], true),
            ("/run/cairn/data", 998, vec![SERVICE, unit("RuntimeDirectoryPreserve=yes")], false),
            // Still deleted when the service is stopped.
            ("/run/cairn/data", 998, vec![SERVICE, unit("RuntimeDirectoryPreserve=restart")], true),
        ] {
            let found = deleted_by(dir, uid, &files);
            assert_eq!(found.as_deref(), wanted.then_some("systemd"), "{dir} {uid} {files:?}");
        }
    }

    #[test]
    fn a_private_tmp_is_deleted_with_its_service() {
        let mounts = "\
25 1 8:1 / / rw - ext4 /dev/sda1 rw
90 25 8:1 /tmp/systemd-private-77-cairn.service-a/tmp /tmp rw shared:1 - ext4 /dev/sda1 rw
91 90 0:50 / /tmp/kept rw - tmpfs tmpfs rw\n";
        let files = [("proc/self/mountinfo", mounts)];
        assert_eq!(deleted_by("/tmp/cairn", 998, &files).as_deref(), Some("systemd"));
        assert_eq!(deleted_by("/tmp/kept/cairn", 998, &files), None);
        assert_eq!(deleted_by("/srv/cairn", 998, &files), None);
    }

    #[test]
    fn logind_deletes_what_users_leave_in_memory_unless_they_linger() {
        let (shm, conf) = ("/dev/shm/cairn", "etc/systemd/logind.conf");
        let lingers = ("var/lib/systemd/linger/ann", "");
        for (dir, uid, files, wanted) in [
            (shm, 1000, vec![LOGIND, PASSWD], true),
            (shm, 999, vec![LOGIND, PASSWD], false),
            (shm, 0, vec![LOGIND, PASSWD], false),
            // A container has no logind.
            (shm, 1000, vec![PASSWD], false),
            (shm, 1000, vec![LOGIND, PASSWD, lingers], false),
            (shm, 1001, vec![LOGIND, PASSWD, lingers], true),
            (shm, 1001, vec![LOGIND, lingers, ("run/systemd/users/1001", "NAME=ann\n")], false),
            (shm, 1000, vec![LOGIND, (conf, "[Login]\n#RemoveIPC=no\n")], true),
            (shm, 1000, vec![LOGIND, (conf, "[Login]\nRemoveIPC=no\n")], false),
            (
                shm,
                1000,
                vec![
                    LOGIND,
                    (conf, "RemoveIPC=no\n"),
                    ("usr/lib/systemd/logind.conf.d/10.conf", "RemoveIPC=no\n"),
                    ("etc/systemd/logind.conf.d/20.conf", "RemoveIPC=yes\n"),
                ],
                true,
            ),
            (
                shm,
                1000,
                vec![
                    LOGIND,
                    ("usr/lib/systemd/logind.conf.d/10.conf", "RemoveIPC=yes\n"),
                    ("etc/systemd/logind.conf.d/10.conf", "RemoveIPC=no\n"),
                ],
                false,
            ),
            ("/run/user/1000/cairn", 1000, vec![LOGIND, (conf, "RemoveIPC=no\n")], true),
            ("/run/user/1000/cairn", 1000, vec![LOGIND, PASSWD, lingers], false),
            ("/home/ann/cairn", 1000, vec![LOGIND, PASSWD], false),
        ] {
            let found = deleted_by(dir, uid, &files);
            assert_eq!(found.as_deref(), wanted.then_some("logind"), "{dir} {uid} {files:?}");
        }
    }
}
