//! Host information: memory, free space, boot id, open files. Any of it may be unavailable in a
//! container, so each result is optional or has a fallback.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_store::media::uninterrupted;

use super::cgroup;

/// Returns the memory available to this process: the lower of the machine's RAM and the cgroup
/// limit. Returns `None` if neither can be read.
pub fn memory_bytes() -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let machine = read(Path::new("/proc/meminfo"));
    let machine = machine.and_then(|text| meminfo_bytes(&text, "MemTotal:"));
    machine.into_iter().chain(cgroup::memory_limit(read)).min()
}

/// Returns the memory that this process can still get from the machine and its cgroups.
pub fn free_memory_bytes() -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let machine = read(Path::new("/proc/meminfo"));
    let machine = machine.and_then(|text| meminfo_bytes(&text, "MemAvailable:"));
    machine.into_iter().chain(cgroup::free_memory(read)).min()
}

/// The capacity and free space of a file system.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// Bytes available to an unprivileged user.
    pub free_bytes: u64,
    /// Total capacity.
    pub total_bytes: u64,
}

/// Returns the capacity and free space of the file system that holds `path`.
pub fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    let stat = uninterrupted(|| Ok(rustix::fs::statvfs(path)?))?;
    let bytes = |blocks: u64| match stat.f_blocks {
        // Some in-memory file systems report zeros when they are unbounded.
        0 => u64::MAX,
        _ => blocks.saturating_mul(stat.f_frsize),
    };
    Ok(DiskSpace { free_bytes: bytes(stat.f_bavail), total_bytes: bytes(stat.f_blocks) })
}

/// Returns the space available to an unprivileged user on the file system that holds `path`.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    disk_space(path).map(|space| space.free_bytes)
}

/// Returns this process's resident memory and the anonymous part of it, or zeros if unknown.
pub fn resident_bytes() -> (u64, u64) {
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = |at| statm.split(' ').nth(at).and_then(|it| it.parse().ok()).unwrap_or(0);
    let [all, mapped] = [1, 2].map(|at| pages(at) * rustix::param::page_size() as u64);
    (all, all.saturating_sub(mapped))
}

/// Returns this process's user and system CPU time.
pub fn cpu_seconds() -> (f64, f64) {
    cpu_seconds_of(Path::new("/proc/self"))
}

/// Returns the calling thread's directory under `/proc`.
pub fn thread_proc_dir() -> PathBuf {
    let link = fs::read_link("/proc/thread-self").unwrap_or_default();
    Path::new("/proc").join(link)
}

/// Returns the user and system CPU time of the process or thread with this `/proc` directory.
pub fn cpu_seconds_of(directory: &Path) -> (f64, f64) {
    let stat = fs::read_to_string(directory.join("stat")).unwrap_or_default();
    // The second field is the program's name in parentheses and may hold spaces: count after it.
    let after = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let mut fields = after.split_ascii_whitespace().skip(11).map(|f| f.parse::<f64>());
    let mut ticks = || fields.next().and_then(Result::ok).unwrap_or(0.0) / 100.0;
    (ticks(), ticks())
}

/// Returns the idle time of all CPUs since boot, summed.
pub fn idle_time() -> Duration {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let first = stat.lines().next().unwrap_or_default();
    // "cpu", then user, nice, system, idle and iowait.
    let fields = first.split_ascii_whitespace().skip(4).take(2);
    let ticks: u64 = fields.filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 10)
}

/// Returns the kernel's boot id, which changes on every reboot.
pub fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// Whether a host name or address, possibly in brackets, always means this machine.
pub fn is_loopback(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

/// Returns the hostname; empty if unknown.
pub fn name() -> String {
    fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// Returns the kernel's name, release and architecture, for INFO's `os`.
pub fn os() -> String {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!("Linux {} {}", release.trim(), std::env::consts::ARCH)
}

/// Raises the open file limit towards `wanted` and returns the resulting limit.
pub fn raise_open_files(wanted: u64) -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let current = limit.current.unwrap_or(u64::MAX);
    if current >= wanted {
        return current;
    }
    let raised = limit.maximum.map_or(wanted, |most| most.min(wanted));
    let requested = Rlimit { current: Some(raised), maximum: limit.maximum };
    if setrlimit(Resource::Nofile, requested).is_ok() { raised } else { current }
}

/// Returns the number of cores available to this process, at least 1.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the send queue length in bytes of each TCP connection, by peer [address](tcp_address).
pub fn tcp_queues() -> BTreeMap<String, u64> {
    let read = |name| fs::read_to_string(name).unwrap_or_default();
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].map(read);
    tables.iter().flat_map(|table| table.lines()).filter_map(tcp_queue).collect()
}

/// Parses a line of the kernel's table: number, local address, peer address, state, send and
/// receive queues.
fn tcp_queue(line: &str) -> Option<(String, u64)> {
    let mut fields = line.split_ascii_whitespace().skip(2);
    let (peer, queues) = (fields.next()?, fields.nth(1)?);
    let sent = u64::from_str_radix(queues.split_once(':')?.0, 16).ok()?;
    Some((peer.to_owned(), sent))
}

/// Formats an address as in `/proc/net/tcp`: native-endian words in hexadecimal.
pub fn tcp_address(address: SocketAddr) -> String {
    let octets = match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let words = octets.as_chunks::<4>().0.iter().map(|word| u32::from_ne_bytes(*word));
    let ip: String = words.map(|word| format!("{word:08X}")).collect();
    format!("{ip}:{:04X}", address.port())
}

fn meminfo_bytes(text: &str, field: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with(field))?;
    let kib: u64 = line[field.len()..].split_ascii_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn reads_a_field_in_kibibytes() {
        let text = "MemTotal:       16384 kB\nMemFree:  12 kB\n";
        assert_eq!(meminfo_bytes(text, "MemTotal:"), Some(16 << 20));
        assert_eq!(meminfo_bytes(text, "MemAvailable:"), None);
        assert_eq!(meminfo_bytes("MemTotal: many kB\n", "MemTotal:"), None);
    }

    #[test]
    fn reports_the_send_queue_of_a_connection() {
        for ip in ["127.0.0.1", "::1"] {
            let Ok(listener) = TcpListener::bind((ip, 0)) else { continue };
            let peer =
                TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
            let (mut stream, address) = listener.accept().expect("it has connected");
            assert_eq!(tcp_queues().get(&tcp_address(address)), Some(&0));
            stream.set_nonblocking(true).expect("a socket");
            while stream.write(&[0; 1 << 20]).is_ok() {}
            assert!(tcp_queues()[&tcp_address(address)] > 0);
            drop(peer);
        }
    }

    #[test]
    fn host_information_is_available() {
        assert!(matches!(resident_bytes(), (all, anonymous @ 1..) if anonymous < all));
        assert!(free_bytes(Path::new("/")).is_ok());
        assert!(free_bytes(Path::new("/no/such/folder")).is_err());
        assert!(cores() >= 1);
    }
}
