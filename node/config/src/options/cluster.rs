//! Cluster options.

use cairn_host::workers::WORKERS_MAX;
use cairn_protocol::slot_map::SHARDS_MAX;

use super::{Group, Mutability, OptionRow};
use crate::settings::{AnnounceRole, Reads, ShardCount};
use crate::values::{
    integer, memory_value, one_of, or_auto, path_or_none, path_text, peer_addresses, show_yes_no,
    text_value, yes_no,
};

pub(super) const ROWS: &[OptionRow] = &[
    OptionRow {
        name: "join",
        config_name: "join",
        group: Group::Cluster,
        value_name: "HOST:PORT",
        default: "",
        help: "Peer addresses of a cluster, comma-separated or repeated; may include this node's \
               own. A member announces its current address to them at each start. Without this \
               option the node is standalone",
        change: Mutability::AtStart,
        several: true,
        set: |s, text| {
            s.join = peer_addresses(text)?;
            Ok(())
        },
        get: |s| s.join.join(","),
    },
    OptionRow {
        name: "expect",
        config_name: "expect",
        group: Group::Cluster,
        value_name: "N",
        default: "0",
        help: "Bootstrap a new cluster once this many nodes have found each other through --join; \
               use the same number on all. 1, without --join: convert this standalone node's \
               --dir into a cluster that others can --join. 0: only join an existing cluster",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.expect = integer(text, 0, 64)?;
            Ok(())
        },
        get: |s| s.expect.to_string(),
    },
    OptionRow {
        name: "shards",
        config_name: "shards",
        group: Group::Cluster,
        value_name: "N|auto",
        default: "",
        help: "Initial number of shards of a cluster or standalone node that has no data yet. Use \
               CAIRN.CLUSTER SHARDS to reshard later. auto: shard the data, also existing data, once \
               that adds memory which it needs. A new cluster uses auto unless this is set",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.shards = match text_value(text).is_empty() {
                true => ShardCount::Unset,
                false => or_auto(text, |text| integer(text, 1, SHARDS_MAX as u64))?
                    .map_or(ShardCount::Auto, ShardCount::Fixed),
            };
            Ok(())
        },
        get: |s| match s.shards {
            ShardCount::Unset => String::new(),
            ShardCount::Auto => "auto".to_owned(),
            ShardCount::Fixed(count) => count.to_string(),
        },
    },
    OptionRow {
        name: "shard-databases",
        config_name: "shard-databases",
        group: Group::Cluster,
        value_name: "DB,...",
        default: "",
        help: "The databases from 1 to 15 to divide by hash slot when the data is \
               first sharded. Set it on all nodes. Later, use CAIRN.CLUSTER SHARD-DB",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            let numbers = text.split([',', ' ']).filter(|db| !db.is_empty());
            s.sharded_databases =
                numbers.map(|db| integer::<u64>(db, 0, 15)).collect::<Result<_, _>>()?;
            Ok(())
        },
        get: |s| {
            s.sharded_databases.others().map(|db| db.to_string()).collect::<Vec<_>>().join(",")
        },
    },
    OptionRow {
        name: "learn-key-groups",
        config_name: "learn-key-groups",
        group: Group::Cluster,
        value_name: "yes|no",
        default: "yes",
        help: "Keep keys on one shard once commands, scripts or transactions keep combining them. \
               Set it on all nodes",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.learns_key_groups = yes_no(text)?;
            Ok(())
        },
        get: |s| show_yes_no(s.learns_key_groups),
    },
    OptionRow {
        name: "discard-lost-shards",
        config_name: "discard-lost-shards",
        group: Group::Cluster,
        value_name: "yes|no",
        default: "no",
        help: "For caches: replace a shard with an empty one once the members that it needs for a \
               majority have been replaced or removed. Set it on all nodes",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.discards_lost_shards = yes_no(text)?;
            Ok(())
        },
        get: |s| show_yes_no(s.discards_lost_shards),
    },
    OptionRow {
        name: "replicas",
        config_name: "replicas",
        group: Group::Cluster,
        value_name: "N|auto",
        default: "auto",
        help: "Replicas per shard once the data is sharded, capped at the number of nodes; change \
               it later with CAIRN.CLUSTER REPLICAS. With 1, losing a node loses its data. auto: 3, \
               or with automatic sharding enough to tolerate as many failures as --expect nodes do",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.replicas = or_auto(text, |text| integer(text, 1, 9))?;
            Ok(())
        },
        get: |s| s.replicas.map_or_else(|| "auto".into(), |count| count.to_string()),
    },
    OptionRow {
        name: "zone",
        config_name: "zone",
        group: Group::Cluster,
        value_name: "NAME",
        default: "",
        help: "This node's failure domain, such as a rack or data centre. A shard's replicas are \
               placed in different zones where possible. Reported to clients as Valkey's \
               availability zone",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.zone = text_value(text).to_owned();
            Ok(())
        },
        get: |s| s.zone.clone(),
    },
    OptionRow {
        name: "prefer-follower",
        config_name: "prefer-follower",
        group: Group::Cluster,
        value_name: "yes|no",
        default: "no",
        help: "Whether this node leads a shard only while no member without this option can. It \
               still votes and stores all data. For nodes with an SSD and little RAM",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.prefers_follower = yes_no(text)?;
            Ok(())
        },
        get: |s| show_yes_no(s.prefers_follower),
    },
    OptionRow {
        name: "advertise",
        config_name: "advertise",
        group: Group::Cluster,
        value_name: "HOST[:PORT]",
        default: "",
        help: "Address advertised to peers, which all of them must be able to resolve. Empty: the \
               --bind address that they can reach. The port defaults to --peer-port",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.advertise = text_value(text).to_owned();
            Ok(())
        },
        get: |s| s.advertise.clone(),
    },
    OptionRow {
        name: "client-advertise",
        config_name: "client-advertise",
        group: Group::Cluster,
        value_name: "HOST[:PORT]",
        default: "",
        help: "Address advertised to clients in ROLE, INFO and CAIRN.RAFT STATUS, if it differs \
               from the --advertise host and --port, as behind NAT or a container's published port",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.client_advertise = text_value(text).to_owned();
            Ok(())
        },
        get: |s| s.client_advertise.clone(),
    },
    OptionRow {
        name: "direct-advertise",
        config_name: "direct-advertise",
        group: Group::Cluster,
        value_name: "HOST[:PORT]",
        default: "",
        help: "Address of --direct-port advertised to Redis Cluster clients. Empty: the \
               advertised client address, with a port 1000 higher",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.direct_advertise = text_value(text).to_owned();
            Ok(())
        },
        get: |s| s.direct_advertise.clone(),
    },
    OptionRow {
        name: "peer-port",
        config_name: "peer-port",
        group: Group::Cluster,
        value_name: "PORT",
        default: "0",
        help: "UDP port for peers; 0 means --port + 10000. Keep that offset: ROLE and INFO report \
               the peer port minus 10000 to clients",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.peer_port = integer(text, 0, 65535)?;
            Ok(())
        },
        get: |s| s.peer_port.to_string(),
    },
    OptionRow {
        name: "announce-role",
        config_name: "announce-role",
        group: Group::Cluster,
        value_name: "auto|master",
        default: "auto",
        help: "Role that a follower reports in INFO and ROLE. auto: slave, so that clients with \
               all addresses find one master. master: for nodes behind a load balancer, whose \
               clients refuse to write to a slave; every node accepts writes. Use the same value \
               on all nodes",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.announce_role = one_of(text, &AnnounceRole::NAMES)?;
            Ok(())
        },
        get: |s| {
            let named = AnnounceRole::NAMES.iter().find(|(_, role)| *role == s.announce_role);
            named.map_or("auto", |(name, _)| name).into()
        },
    },
    OptionRow {
        name: "moving-endpoint",
        config_name: "moving-endpoint",
        group: Group::Cluster,
        value_name: "auto|none",
        default: "auto",
        help: "Where a stopping node redirects clients that enabled CLIENT MAINT_NOTIFICATIONS. \
               auto: to the leader. none: to no other node, for clients that connect only through \
               a load balancer",
        change: Mutability::Live,
        several: false,
        set: |s, text| {
            s.names_moving_endpoint = one_of(text, &[("auto", true), ("none", false)])?;
            Ok(())
        },
        get: |s| if s.names_moving_endpoint { "auto" } else { "none" }.into(),
    },
    OptionRow {
        name: "reads",
        config_name: "reads",
        group: Group::Cluster,
        value_name: "HOW",
        default: "index",
        help: "index: a majority confirms the leader before it answers a read (ReadIndex). lease: \
               the leader saves that round trip and trusts its own clock, so it can serve stale \
               data after a pause that a hypervisor hides",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.reads = one_of(text, &[("lease", Reads::Lease), ("index", Reads::Index)])?;
            Ok(())
        },
        get: |s| s.reads.name().into(),
    },
    OptionRow {
        name: "peer-rtt-ms",
        config_name: "peer-rtt-ms",
        group: Group::Cluster,
        value_name: "MS",
        default: "100",
        help: "Maximum round-trip time between nodes, in milliseconds; use the same value on all. \
               Values above 100 lengthen the election timeout, to avoid spurious elections \
               between distant nodes",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.peer_rtt_ms = integer(text, 1, 5000)?;
            Ok(())
        },
        get: |s| s.peer_rtt_ms.to_string(),
    },
    OptionRow {
        name: "raft-workers",
        config_name: "raft-workers",
        group: Group::Cluster,
        value_name: "N",
        default: "auto",
        help: "Workers that divide the shards' Raft and peer traffic, with two threads each. \
               `auto` is one for every two cores, up to 32. Nodes may differ",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.raft_workers = or_auto(text, |text| integer(text, 1, WORKERS_MAX as _))?;
            Ok(())
        },
        get: |s| s.raft_workers.map_or_else(|| "auto".into(), |count| count.to_string()),
    },
    OptionRow {
        name: "log-keep",
        config_name: "repl-backlog-size",
        group: Group::Cluster,
        value_name: "BYTES",
        default: "auto",
        help: "Amount of log that each shard retains for lagging nodes; a node that is further \
               behind needs a full sync. `auto` divides a quarter of --memory (1/32 on tmpfs) \
               among the node's shards, up to 128mb each. \
               For a node that is slow or in a full sync, up to eight times this, or \
               the pool's size, is retained; less when storage is full",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            let given = or_auto(text, memory_value)?;
            (s.log_keep_bytes, s.is_log_keep_auto) = (given.unwrap_or(128 << 20), given.is_none());
            Ok(())
        },
        get: |s| s.log_keep_bytes.to_string(),
    },
    OptionRow {
        name: "cluster-secret",
        config_name: "cluster-secret",
        group: Group::Cluster,
        value_name: "SECRET",
        default: "",
        help: "Shared secret that authenticates a cluster's nodes: at least 128 random bits, for \
               example from `openssl rand -hex 32`. To rotate it, give two separated by a comma: \
               both are accepted and the first is used. Prefer the environment or the file: flags \
               show in the process list",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.cluster_secret = text.to_owned();
            Ok(())
        },
        get: |s| if s.cluster_secret.is_empty() { "" } else { "(hidden)" }.into(),
    },
    OptionRow {
        name: "cluster-secret-file",
        config_name: "cluster-secret-file",
        group: Group::Cluster,
        value_name: "FILE",
        default: "",
        help: "File that holds the cluster secret, instead of --cluster-secret. If it is missing, \
               a node with --expect creates it with a new secret",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.cluster_secret_file = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.cluster_secret_file.as_deref()),
    },
    OptionRow {
        name: "peer-ca",
        config_name: "peer-ca",
        group: Group::Cluster,
        value_name: "FILE",
        default: "",
        help: "PEM file with the CA certificates that verify peers, instead of a cluster secret; \
               requires --peer-cert and --peer-key",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.peer_ca = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.peer_ca.as_deref()),
    },
    OptionRow {
        name: "peer-cert",
        config_name: "peer-cert",
        group: Group::Cluster,
        value_name: "FILE",
        default: "",
        help: "PEM file with this node's peer certificate chain, used as both TLS client and \
               server. Its single DNS name node-N.cairn sets the node ID, which no other node may \
               ever have used",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.peer_cert = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.peer_cert.as_deref()),
    },
    OptionRow {
        name: "peer-key",
        config_name: "peer-key",
        group: Group::Cluster,
        value_name: "FILE",
        default: "",
        help: "PEM file with the key of --peer-cert",
        change: Mutability::AtStart,
        several: false,
        set: |s, text| {
            s.peer_key = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.peer_key.as_deref()),
    },
];
