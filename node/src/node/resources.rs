//! Resource limits derived from the machine: memory for data, and file descriptors for clients.

use std::path::Path;

use cairn_cluster::artifacts::file_store::HotTierLimits;
use cairn_config::{MIN_MEMORY_BYTES, Settings};
use cairn_host::host as machine;
use cairn_protocol::ids::ShardId;
use cairn_replica::disk_budget::DiskBudget;
use cairn_replica::{memory_budget, recovery};
use cairn_store::layout::pool::capacity_within;
use cairn_store::media::{Medium, device_bytes, is_device, medium_in};
use cairn_store::{Store, limit_within, pool_bytes};

/// Returns `--memory`, or by default half of the available memory or storage, capped so that the
/// pool fits beside the log.
pub(super) fn capacity_bytes(settings: &mut Settings, dir: &Path) -> Result<u64, String> {
    let pool = recovery::pool_path(dir, ShardId::FIRST);
    if is_device(&pool) {
        return capacity_on_device(settings.memory, &pool);
    }
    let shares = DiskBudget::of(dir).map_err(|error| {
        format!("cannot determine the free space of {}: {error}", dir.display())
    })?;
    let available = shares.usable_bytes;
    let is_tmpfs = medium_in(dir).is_ok_and(|medium| medium == Medium::Tmpfs);
    let shared_ram = machine::memory_bytes().filter(|_| is_tmpfs);
    let fits_ram = shared_ram.map_or(u64::MAX, memory_budget::limit_in_ram);
    let chosen = match settings.memory {
        Some(given) if given < MIN_MEMORY_BYTES => {
            return Err(format!("--memory {given} bytes is too small: the minimum is 16mb"));
        }
        Some(given) => given,
        // A node with data must start even if the device has filled up since.
        None if available < 2 * MIN_MEMORY_BYTES && !pool.exists() => {
            return Err(format!(
                "{} has {available} bytes free, and a node needs 32 MiB: free some, or choose another --dir",
                dir.display()
            ));
        }
        None => match machine::memory_bytes() {
            Some(ram) if ram < 2 * MIN_MEMORY_BYTES => {
                return Err(format!("{ram} bytes of memory is not enough: a node needs 32 MiB"));
            }
            ram => {
                let half = available.min(ram.unwrap_or(u64::MAX)) / 2;
                shares.limit_bytes().min(half).min(fits_ram).max(MIN_MEMORY_BYTES)
            }
        },
    };
    if chosen > shares.limit_bytes().max(MIN_MEMORY_BYTES) {
        tracing::warn!(
            "with --memory {chosen} the pool may take {} bytes, and {} has only {available} for it \
             and the log",
            pool_bytes(chosen),
            dir.display()
        );
    }
    if let Some(ram) = shared_ram.filter(|_| chosen > fits_ram) {
        tracing::warn!(
            "{} is in memory, and with --memory {chosen} a full node needs more than the {ram} \
             bytes of RAM that it has: lower --memory, or add RAM",
            dir.display()
        );
    }
    settings.log_keep_bytes = settings.log_keep_bytes.min(shares.log_keep_bytes(chosen));
    Ok(chosen)
}

/// Raises an automatically chosen memory limit to that of the previous run, as far as RAM allows. A
/// disk that is temporarily full at startup should not lower the limit.
pub(super) fn no_less_than_before(chosen: u64, store: &Store) -> u64 {
    let half_of_ram = machine::memory_bytes().map_or(chosen, |ram| ram / 2);
    let mapped = limit_within(store.capacity_bytes_max());
    chosen.max(store.limit_bytes().min(half_of_ram).min(mapped))
}

/// Returns `--memory`, or by default the largest limit whose pool fits on the devdax device.
pub(super) fn capacity_on_device(wanted: Option<u64>, device: &Path) -> Result<u64, String> {
    let bytes = device_bytes(device).map_err(|error| error.to_string())?;
    let available = capacity_within(bytes);
    let chosen = wanted.unwrap_or_else(|| limit_within(available).max(MIN_MEMORY_BYTES));
    match chosen {
        _ if available < MIN_MEMORY_BYTES => Err(format!(
            "{} has {bytes} bytes, too few for a pool of 16mb: use another device",
            device.display()
        )),
        _ if chosen < MIN_MEMORY_BYTES => {
            Err(format!("--memory {chosen} bytes is too small: the minimum is 16mb"))
        }
        _ if chosen > available => Err(format!(
            "--memory {chosen} is more than {} can hold: give {available} at most, or leave it out",
            device.display()
        )),
        _ => Ok(chosen),
    }
}

/// Returns the hot tier's limits. An in-memory file system may report more space than the machine
/// or container has, so there `--artifacts-size` defaults to the memory not needed by the pool and
/// the process.
pub(super) fn artifacts_bounds(
    settings: &Settings,
    medium: Medium,
    capacity_bytes: u64,
) -> HotTierLimits {
    let shares_file_system = !is_device(&recovery::pool_path(&settings.dir, ShardId::FIRST));
    let pools_bytes = if shares_file_system { pool_bytes(capacity_bytes) } else { 0 };
    let ram_bytes = machine::memory_bytes().filter(|_| medium == Medium::Tmpfs);
    let left_bytes = ram_bytes.map(|ram| (ram - ram / 8).saturating_sub(pools_bytes));
    HotTierLimits { hot_limit_bytes: settings.artifacts_bytes.or(left_bytes), pools_bytes }
}

/// Returns `wanted`, capped by the open-file limit.
pub(super) fn affordable_clients(wanted: u64, files_each: u64, own_files: u64) -> u64 {
    let files = machine::raise_open_files((wanted * files_each).saturating_add(own_files));
    let max_clients = (files.saturating_sub(own_files) / files_each).max(1);
    if max_clients < wanted {
        tracing::warn!(
            "the limit of open files allows {max_clients} clients instead of {wanted}: raise \
             ulimit -n"
        );
    }
    wanted.min(max_clients)
}
