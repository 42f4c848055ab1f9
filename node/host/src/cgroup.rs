//! The memory limit imposed by this process's cgroups and their ancestors. Sources: the kernel's
//! `admin-guide/cgroup-v1/memory.rst` and `admin-guide/cgroup-v2.rst`, and proc(5) for `mountinfo`.

use std::path::{Path, PathBuf};

/// Returns the lowest limit in bytes, if any. `read` returns a file's contents, if it exists.
pub fn memory_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    lowest(&read, &|mount, group| mount.limit_of(group, &read))
}

/// Returns the bytes left under the tightest limit, if any. The page cache counts as free.
pub fn free_memory(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    lowest(&read, &|mount, group| {
        Some(mount.limit_of(group, &read)?.saturating_sub(mount.usage_of(group, &read)?))
    })
}

/// Reads a figure of one cgroup.
type Figure<'a> = &'a dyn Fn(&Mount, &Path) -> Option<u64>;

fn lowest(read: &impl Fn(&Path) -> Option<String>, figure: Figure<'_>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let mounts = mounts.lines().filter_map(Mount::parse);
    mounts.filter_map(|mount| mount.lowest(&groups, figure)).min()
}

/// A mounted cgroup hierarchy that accounts for memory.
struct Mount {
    /// The cgroup mounted at `at`.
    root: String,
    at: PathBuf,
    version: Version,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

impl Mount {
    /// Parses a `mountinfo` line: id, parent, device, root, mount point, options, optional fields,
    /// a dash, type, source, file system options.
    fn parse(line: &str) -> Option<Mount> {
        let (mount, system) = line.split_once(" - ")?;
        let mut system = system.split(' ');
        let version = match (system.next()?, system.nth(1)?) {
            ("cgroup2", _) => Version::V2,
            ("cgroup", options) if options.split(',').any(|word| word == "memory") => Version::V1,
            _ => return None,
        };
        let mut mount = mount.split(' ').skip(3);
        let (root, at) = (unescaped(mount.next()?), unescaped(mount.next()?));
        Some(Mount { root, at: at.into(), version })
    }

    /// Returns the lowest figure on the path from this process's cgroup up to the mount's root.
    fn lowest(&self, groups: &str, figure: Figure<'_>) -> Option<u64> {
        let own = self.own_group(groups)?;
        // If our cgroup's path is not under the mount's root, the two come from different
        // namespaces. The mount point is then our own cgroup.
        let below = Path::new(&own).strip_prefix(&self.root).unwrap_or(Path::new(""));
        let below = if own.contains("/..") { Path::new("") } else { below };
        let group = self.at.join(below);
        let groups = group.ancestors().take_while(|group| group.starts_with(&self.at));
        groups.filter_map(|group| figure(self, group)).min()
    }

    /// Returns the path of this process's cgroup. Each line is `number:controllers:path`, or
    /// `0::path` for version 2.
    fn own_group(&self, groups: &str) -> Option<String> {
        let mut lines = groups.lines().map(|line| line.splitn(3, ':').collect::<Vec<_>>());
        lines.find_map(|fields| match (fields.as_slice(), self.version) {
            (["0", "", path], Version::V2) => Some((*path).to_owned()),
            ([_, controllers, path], Version::V1)
                if controllers.split(',').any(|word| word == "memory") =>
            {
                Some((*path).to_owned())
            }
            _ => None,
        })
    }

    /// Returns the memory that a cgroup cannot reclaim, which includes files on tmpfs.
    fn usage_of(&self, group: &Path, read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
        let (usage, cache) = match self.version {
            Version::V1 => ("memory.usage_in_bytes", ["total_active_file", "total_inactive_file"]),
            Version::V2 => ("memory.current", ["active_file", "inactive_file"]),
        };
        let usage_bytes: u64 = read(&group.join(usage))?.trim().parse().ok()?;
        let stat = read(&group.join("memory.stat"))?;
        let fields = stat.lines().filter_map(|line| line.split_once(' '));
        let cached = fields.filter(|(name, _)| cache.contains(name));
        Some(
            cached
                .filter_map(|(_, bytes)| bytes.parse().ok())
                .fold(usage_bytes, u64::saturating_sub),
        )
    }

    fn limit_of(&self, group: &Path, read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
        // "max" means unlimited, as does a number larger than any machine's memory.
        let number = |name| read(&group.join(name))?.trim().parse::<u64>().ok();
        match self.version {
            // Above `high` a cgroup is throttled until it is unusable.
            Version::V2 => number("memory.max").into_iter().chain(number("memory.high")).min(),
            Version::V1 => {
                // The effective limit of the ancestors, including those not visible from here.
                let above = read(&group.join("memory.stat")).and_then(|stat| {
                    let field =
                        |line: &str| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok();
                    stat.lines().find_map(field)
                });
                number("memory.limit_in_bytes").into_iter().chain(above).min()
            }
        }
    }
}

/// Decodes the octal escapes that `mountinfo` uses for whitespace and backslashes.
fn unescaped(path: &str) -> String {
    let codes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    codes.iter().fold(path.to_owned(), |path, (code, decoded)| path.replace(code, decoded))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        let files: BTreeMap<&str, &str> = files.iter().copied().collect();
        memory_limit(|path| files.get(path.to_str()?).map(|text| (*text).to_owned()))
    }

    const CGROUP: &str = "/proc/self/cgroup";
    const MOUNTS: &str = "/proc/self/mountinfo";
    const UNLIMITED: &str = "9223372036854771712\n";
    /// Docker with cgroup v1, in the host's cgroup namespace.
    const V1_CONTAINER: &str = "\
2041 2029 0:131 / /proc rw,nosuid,nodev,noexec,relatime - proc proc rw
2044 2043 0:30 /docker/abc /sys/fs/cgroup/cpu,cpuacct ro,nosuid master:11 - cgroup cgroup rw,cpu,cpuacct
2050 2043 0:36 /docker/abc /sys/fs/cgroup/memory ro,nosuid,nodev,noexec,relatime master:17 - cgroup cgroup rw,memory
";
    const V2_HOST: &str = "35 24 0:29 / /sys/fs/cgroup rw,nosuid,nodev,noexec,relatime shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";

    #[test]
    fn the_page_cache_is_free_memory_but_tmpfs_is_not() {
        let files = BTreeMap::from([
            ("/proc/self/cgroup", "0::/\n"),
            ("/proc/self/mountinfo", "1 0 0:1 / /cg rw - cgroup2 cgroup2 rw\n"),
            ("/cg/memory.max", "1000\n"),
            ("/cg/memory.current", "900\n"),
            ("/cg/memory.stat", "file 750\nshmem 700\nactive_file 20\ninactive_file 30\n"),
        ]);
        assert_eq!(
            free_memory(|path| files.get(path.to_str()?).map(ToString::to_string)),
            Some(150)
        );
    }

    #[test]
    fn a_container_under_version_1_has_its_limit() {
        let own = "12:memory:/docker/abc\n3:cpu,cpuacct:/docker/abc\n0::/docker/abc\n";
        let file = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        let rows = [(CGROUP, own), (MOUNTS, V1_CONTAINER), (file, "268435456\n")];
        assert_eq!(limit(&rows), Some(256 << 20));
        // In a private namespace, the process's cgroup is the root of the mount.
        assert_eq!(limit(&[(CGROUP, "12:memory:/\n"), rows[1], rows[2]]), Some(256 << 20));
        // The limit is set on the pod, an invisible ancestor.
        let stat = "cache 0\nhierarchical_memory_limit 134217728\nhierarchical_memsw_limit 1\n";
        let pod =
            [rows[0], rows[1], (file, UNLIMITED), ("/sys/fs/cgroup/memory/memory.stat", stat)];
        assert_eq!(limit(&pod), Some(128 << 20));
    }

    #[test]
    fn a_service_has_the_lowest_limit_of_its_ancestors() {
        let own = (CGROUP, "0::/app.slice/cairn.service\n");
        let mounts = (MOUNTS, V2_HOST);
        let service = "/sys/fs/cgroup/app.slice/cairn.service/memory.max";
        let high = "/sys/fs/cgroup/app.slice/cairn.service/memory.high";
        let slice = "/sys/fs/cgroup/app.slice/memory.max";
        for (files, wanted) in [
            (vec![(service, "1073741824\n"), (slice, "max\n")], Some(1 << 30)),
            (vec![(service, "max\n"), (slice, "536870912\n")], Some(512 << 20)),
            (vec![(service, "1073741824\n"), (high, "268435456\n")], Some(256 << 20)),
            (vec![(service, "max\n"), (slice, "max\n")], None),
            // An unrelated cgroup.
            (vec![("/sys/fs/cgroup/other.slice/memory.max", "1\n")], None),
        ] {
            assert_eq!(limit(&[vec![own, mounts], files.clone()].concat()), wanted, "{files:?}");
        }
    }

    #[test]
    fn a_container_sees_its_group_at_the_mount_or_below_it() {
        let max = |path| (path, "268435456\n");
        let own_namespace = "1 2 0:29 / /sys/fs/cgroup ro,nosuid - cgroup2 cgroup rw,nsdelegate\n";
        let at_mount =
            [(CGROUP, "0::/\n"), (MOUNTS, own_namespace), max("/sys/fs/cgroup/memory.max")];
        assert_eq!(limit(&at_mount), Some(256 << 20));
        // `--cgroupns=host`: the whole tree is visible.
        let scope = "/sys/fs/cgroup/system.slice/docker-abc.scope/memory.max";
        let of_host =
            [(CGROUP, "0::/system.slice/docker-abc.scope\n"), (MOUNTS, V2_HOST), max(scope)];
        assert_eq!(limit(&of_host), Some(256 << 20));
        // The process was moved outside its cgroup namespace.
        let moved =
            [(CGROUP, "0::/../other\n"), (MOUNTS, own_namespace), max("/sys/fs/cgroup/memory.max")];
        assert_eq!(limit(&moved), Some(256 << 20));
    }

    #[test]
    fn hybrid_hierarchy_uses_the_memory_controllers_limit() {
        let mounts = "\
33 24 0:29 / /sys/fs/cgroup/unified rw,nosuid shared:10 - cgroup2 cgroup2 rw,nsdelegate
42 24 0:38 / /my\\040groups/memory rw,nosuid shared:19 - cgroup cgroup rw,memory\n";
        let own = "9:memory:/system.slice/cairn.service\n0::/system.slice/cairn.service\n";
        let file = "/my groups/memory/system.slice/cairn.service/memory.limit_in_bytes";
        let root = "/my groups/memory/memory.limit_in_bytes";
        let files = [(CGROUP, own), (MOUNTS, mounts), (file, "67108864\n"), (root, UNLIMITED)];
        assert_eq!(limit(&files), Some(64 << 20));
        assert_eq!(limit(&[(CGROUP, own)]), None);
        assert_eq!(limit(&[]), None);
    }
}
