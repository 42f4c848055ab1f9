//! Storage options: location, capacity and durability.

use cairn_engine::EvictionPolicy;

use super::{Change, Group, OptionRow};
use crate::ops::config::settings::Durability;
use crate::ops::config::values::{
    integer, memory_value, one_of, or_auto, path, path_or_none, path_text, show_yes_no, yes_no,
};

pub(super) const ROWS: &[OptionRow] = &[
    OptionRow {
        name: "dir",
        config_name: "dir",
        group: Group::Storage,
        value_name: "PATH",
        default: "./cairn-data",
        help: "Directory of pool, log and lock file; created if missing. Its file system is the \
               medium: under /dev/shm data survives the process, on ext4 or xfs power loss too; on \
               persistent memory mounted with -o dax likewise, and without a system call a write",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.dir = path(text)?;
            Ok(())
        },
        get: |s| s.dir.display().to_string(),
    },
    OptionRow {
        name: "pool",
        config_name: "pool",
        group: Group::Storage,
        value_name: "DEVICE",
        default: "",
        help: "A devdax device, such as /dev/dax0.0, to hold the pool in place of a file in --dir, \
               which keeps log, lock and a link to the device; once the link is there the option \
               need not be given",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.pool = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.pool.as_deref()),
    },
    OptionRow {
        name: "memory",
        config_name: "maxmemory",
        group: Group::Storage,
        value_name: "BYTES",
        default: "auto",
        help: "Memory for all data and indexes, such as 512mb or 8gb; the pool takes up to an eighth and \
               8 MiB more. `auto` is half of RAM, or of what the container or service may have, or of \
               what the medium has if that is less, and no more than has room beside the log; as much \
               as fits on a devdax device. \
               CONFIG SET maxmemory changes it: on a lone node until the next start, in a cluster \
               for all nodes and for good, and what a new cluster's first leader was started with \
               holds until then",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.memory = or_auto(text, memory_value)?;
            Ok(())
        },
        get: |s| s.memory.unwrap_or(0).to_string(),
    },
    OptionRow {
        name: "page-cache",
        config_name: "page-cache",
        group: Group::Storage,
        value_name: "BYTES",
        default: "auto",
        help: "Memory that the node can count on for a pool on a disk; it sets no limit. Once the pool \
               takes more than three quarters of it, the pages that commands need are fetched \
               together. `auto` is all RAM, or what the container or service may have",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.page_cache_bytes = or_auto(text, memory_value)?;
            Ok(())
        },
        get: |s| s.page_cache_bytes.map_or_else(|| "auto".into(), |bytes| bytes.to_string()),
    },
    OptionRow {
        name: "maxmemory-policy",
        config_name: "maxmemory-policy",
        group: Group::Storage,
        value_name: "POLICY",
        default: "noeviction",
        help: "What goes when the pool is full: nothing (noeviction: writes answer OOM, deletes \
               work), or keys by last use, frequency, both, last write or at random, of all (allkeys-lru, \
               allkeys-lfu, allkeys-lrfu, allkeys-lrm, allkeys-random) or of those with a TTL (volatile-lru, \
               volatile-lfu, volatile-lrfu, volatile-lrm, volatile-random, volatile-ttl). In a cluster the leader's \
               counts and CONFIG SET changes one node's: give all of them the same",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.maxmemory_policy = one_of(text, &EvictionPolicy::NAMES)?;
            Ok(())
        },
        get: |s| s.maxmemory_policy.name().into(),
    },
    OptionRow {
        name: "maxmemory-samples",
        config_name: "maxmemory-samples",
        group: Group::Storage,
        value_name: "N",
        default: "5",
        help: "Keys to look at for each that is evicted, 1 to 64: more choose better and slower",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.maxmemory_samples = integer(text, 1, 64)?;
            Ok(())
        },
        get: |s| s.maxmemory_samples.to_string(),
    },
    OptionRow {
        name: "artifacts-size",
        config_name: "artifacts-size",
        group: Group::Storage,
        value_name: "BYTES",
        default: "auto",
        help: "Room for artifacts in --dir, beside --memory. `auto` is what the pool leaves of the medium; under \
               /dev/shm at most seven eighths of RAM less the pool",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.artifacts_bytes = or_auto(text, memory_value)?;
            Ok(())
        },
        get: |s| s.artifacts_bytes.map_or("auto".to_owned(), |bytes| bytes.to_string()),
    },
    OptionRow {
        name: "artifacts-cold",
        config_name: "artifacts-cold",
        group: Group::Storage,
        value_name: "PATH",
        default: "",
        help: "Directories for the artifacts that were read longest ago when --dir has no room, the fastest \
               first; with commas between them or given several times",
        change: Change::AtStart,
        several: true,
        set: |s, text| {
            let paths = text.split(',').filter(|word| !word.is_empty());
            s.artifacts_cold = paths.map(path).collect::<Result<_, _>>()?;
            Ok(())
        },
        get: |s| {
            let paths = s.artifacts_cold.iter().map(|path| path.display().to_string());
            paths.collect::<Vec<_>>().join(",")
        },
    },
    OptionRow {
        name: "durability",
        config_name: "durability",
        group: Group::Storage,
        value_name: "WHEN",
        default: "always",
        help: "always: a write is answered when the medium has it. everysec: on files, answered \
               from the page cache and synced each second, so power loss may take the last second",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.durability = one_of(
                text,
                &[("always", Durability::Always), ("everysec", Durability::EverySec)],
            )?;
            Ok(())
        },
        get: |s| s.durability.name().into(),
    },
    OptionRow {
        name: "load-redis-files",
        config_name: "load-redis-files",
        group: Group::Storage,
        value_name: "yes|no",
        default: "yes",
        help: "Load Redis's RDB file or AOF from --dir before serving, if this node has no pool yet and joins no \
               cluster. The node does not start if that fails",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.redis_files.loads = yes_no(text)?;
            Ok(())
        },
        get: |s| show_yes_no(s.redis_files.loads),
    },
    OptionRow {
        name: "skip-unsupported",
        config_name: "skip-unsupported",
        group: Group::Storage,
        value_name: "yes|no",
        default: "no",
        help: "When loading Redis's files, leave out what Cairn cannot hold, such as the data of modules, and \
               log it",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.redis_files.skips_unsupported = yes_no(text)?;
            Ok(())
        },
        get: |s| show_yes_no(s.redis_files.skips_unsupported),
    },
    OptionRow {
        name: "save-rdb",
        config_name: "save-rdb",
        group: Group::Storage,
        value_name: "yes|no",
        default: "auto",
        help: "Also write an RDB file in --dir at SAVE, BGSAVE, the `save` points and an orderly stop, for backup \
               jobs and for Redis. `auto` does so once Redis's files were found there, or such a file was written",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.redis_files.save_rdb = or_auto(text, yes_no)?;
            Ok(())
        },
        get: |s| s.redis_files.save_rdb.map_or("auto", |on| if on { "yes" } else { "no" }).into(),
    },
    OptionRow {
        name: "epoch-ms",
        config_name: "epoch-ms",
        group: Group::Storage,
        value_name: "MS",
        default: "auto",
        help: "Milliseconds between commits of the pool in the background, which bound what a \
               restart of the machine replays. `auto` is 500 on memory, and on files eight times what \
               the commit before took, 100 at least and 1000 at most; up to 5000 while clients keep writing",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.epoch_ms = or_auto(text, |text| integer(text, 1, 60_000))?;
            Ok(())
        },
        get: |s| s.epoch_ms.map_or_else(|| "auto".into(), |ms| ms.to_string()),
    },
    OptionRow {
        name: "epoch-ops",
        config_name: "epoch-ops",
        group: Group::Storage,
        value_name: "N",
        default: "auto",
        help: "Commit sooner after so many write operations: more make writes cheaper, and leave more \
               of the pool to be freed. `auto` is 200000 on files; on memory it goes by how much of \
               the pool they leave to be freed",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.epoch_ops = or_auto(text, |text| integer(text, 100, 100_000_000))?;
            Ok(())
        },
        get: |s| s.epoch_ops.map_or_else(|| "auto".into(), |ops| ops.to_string()),
    },
    OptionRow {
        name: "scrub-rate",
        config_name: "scrub-rate",
        group: Group::Storage,
        value_name: "MIB",
        default: "200",
        help: "MiB a second at which the pool is read and checked after a start, in the background; \
               later passes take twenty times as long. Until the first is through, whatever a read \
               or write meets is checked. 0 never scrubs, and always checks",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.scrub_mib = integer(text, 0, 100_000)?;
            Ok(())
        },
        get: |s| s.scrub_mib.to_string(),
    },
    OptionRow {
        name: "databases",
        config_name: "databases",
        group: Group::Storage,
        value_name: "N",
        default: "16",
        help: "Number of databases that SELECT reaches, 1 to 15; or 16 and more, for any number below 2^31",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.databases = integer::<u64>(text, 1, i32::MAX as u64)?.min(16);
            Ok(())
        },
        get: |s| s.databases.to_string(),
    },
    OptionRow {
        name: "approximate-vectors",
        config_name: "approximate-vectors",
        group: Group::Storage,
        value_name: "yes|no",
        default: "no",
        help: "Give APPROXIMATE YES to the HNSW and SVS-VAMANA fields that are defined through this node: searches \
               are much faster, and may miss a few neighbours",
        change: Change::Live,
        several: false,
        set: |s, text| {
            s.approximate_vectors = yes_no(text)?;
            Ok(())
        },
        get: |s| show_yes_no(s.approximate_vectors),
    },
];
