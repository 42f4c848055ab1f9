//! Cluster options.

use cairn_protocol::slot_map::SHARDS_MAX;

use super::{Change, Group, OptionRow};
use crate::ops::config::settings::{AnnounceRole, Reads};
use crate::ops::config::values::{
    integer, memory_value, one_of, path_or_none, path_text, peer_addresses, text_value,
};

pub(super) const ROWS: &[OptionRow] = &[
    OptionRow {
        name: "join",
        config_name: "join",
        group: Group::Cluster,
        value_name: "HOST:PORT",
        default: "",
        help: "Peer addresses of a cluster, with commas between them or given several times; this \
               node's own may be among them. A member tells them at each start where it is now. \
               Without it a node is alone",
        change: Change::AtStart,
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
        help: "A new cluster is born when so many nodes have found each other by --join; all of them \
               say the same number. 1, without --join: one that begins with what this lone node's \
               --dir holds, for others to --join. 0: only join one that exists",
        change: Change::AtStart,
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
        value_name: "N",
        default: "1",
        help: "Over how many shards the data are spread from the beginning, in a cluster or a lone node that \
               holds none yet. Later it is CAIRN.CLUSTER SHARDS that spreads them",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.shards = integer(text, 1, SHARDS_MAX as u64)?;
            Ok(())
        },
        get: |s| s.shards.to_string(),
    },
    OptionRow {
        name: "replicas",
        config_name: "replicas",
        group: Group::Cluster,
        value_name: "N",
        default: "3",
        help: "How many nodes have each shard, as far as there are so many, once the data are spread; \
               later CAIRN.CLUSTER REPLICAS says it. With 1 a node that is lost takes its data along",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.replicas = integer(text, 1, 9)?;
            Ok(())
        },
        get: |s| s.replicas.to_string(),
    },
    OptionRow {
        name: "zone",
        config_name: "zone",
        group: Group::Cluster,
        value_name: "NAME",
        default: "",
        help: "What fails together with this node, a rack or a data centre: replicas of a shard are in \
               different zones where they can be. Clients see it as Valkey's availability zone",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.zone = text_value(text).to_owned();
            Ok(())
        },
        get: |s| s.zone.clone(),
    },
    OptionRow {
        name: "advertise",
        config_name: "advertise",
        group: Group::Cluster,
        value_name: "HOST[:PORT]",
        default: "",
        help: "Where peers reach this node: a name or address that all of them can resolve. Empty: \
               the address of --bind that they reach; without a port: --peer-port",
        change: Change::AtStart,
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
        help: "Where clients reach this node, as ROLE, INFO and CAIRN.RAFT STATUS tell them, when that is \
               not the host of --advertise at --port: behind NAT, or a container's published port",
        change: Change::AtStart,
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
        help: "Where clients of Redis Cluster reach this node's --direct-port. Empty: the host at which other \
               clients reach the node, at a port 1000 above theirs",
        change: Change::AtStart,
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
        help: "UDP port for peers; 0 is --port + 10000. Keep that distance: ROLE and INFO tell clients \
               the peer port less 10000",
        change: Change::AtStart,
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
        help: "What INFO and ROLE call a node that does not lead. auto: a slave, so that clients with \
               all addresses find one master among them. master: a master, for nodes behind a load \
               balancer, whose clients write to no slave; every node takes writes. Give all nodes the same",
        change: Change::Live,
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
        help: "Where a node that stops sends clients that asked for CLIENT MAINT_NOTIFICATIONS. auto: to the \
               leader. none: to no other node, for clients that reach the nodes only through a load \
               balancer",
        change: Change::Live,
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
        default: "lease",
        help: "lease: a leader answers reads by itself for as long as no other can have been elected, \
               by its clock. index: it asks a majority first, each time, and trusts no clock",
        change: Change::AtStart,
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
        help: "The longest round trip between two nodes, in milliseconds; the same on all of them. Above \
               100 they wait longer for each other before they elect another leader, so that nodes far \
               apart stay with the one they have",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.peer_rtt_ms = integer(text, 1, 5000)?;
            Ok(())
        },
        get: |s| s.peer_rtt_ms.to_string(),
    },
    OptionRow {
        name: "log-keep",
        config_name: "repl-backlog-size",
        group: Group::Cluster,
        value_name: "BYTES",
        default: "128mb",
        help: "Entries that the log keeps for nodes that were away; one that was away for longer gets the \
               whole pool. For a node that is slow or is being sent the pool it keeps up to eight times this, \
               or the pool's size; on a medium without room it keeps fewer",
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.log_keep_bytes = memory_value(text)?;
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
        help: "What all nodes of a cluster share, and nobody else: 128 random bits at least, such as \
               `openssl rand -hex 32` prints. Two with a comma between them are both valid, the \
               first is used. Prefer the environment or the file: flags show in the process list",
        change: Change::AtStart,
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
        help: "File that holds the cluster secret, in place of --cluster-secret. Where it is missing, a \
               node with --expect makes it, with a new secret",
        change: Change::AtStart,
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
        help: "PEM file with the authorities whose certificates peers may have, instead of a cluster \
               secret; with --peer-cert and --peer-key",
        change: Change::AtStart,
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
        help: "PEM file with this node's certificate for peers, for both sides of TLS, and what leads \
               to an authority. Its one DNS name node-N.cairn is the node's id: a number that no \
               other node has or had",
        change: Change::AtStart,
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
        change: Change::AtStart,
        several: false,
        set: |s, text| {
            s.peer_key = path_or_none(text)?;
            Ok(())
        },
        get: |s| path_text(s.peer_key.as_deref()),
    },
];
