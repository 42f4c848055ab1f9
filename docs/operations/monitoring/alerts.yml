# Alerts worth having. `promtool check rules alerts.yml` checks them; docs/monitoring.md explains the metrics.
groups:
  - name: cairn
    rules:
      - alert: CairnNodeDown
        expr: up{job="cairn"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Start it again with the data that it had: it catches up by itself. Three nodes go on without one, five without two."
      - alert: CairnNoLeader
        expr: cairn_raft_leader_known == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} hears no leader: its clients are refused"
          description: "More than half of the members must run and reach each other. CAIRN.RAFT STATUS tells who was heard when."
      - alert: CairnHalted
        expr: cairn_halted == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} takes no writes: its medium or its data failed"
          description: "Its log names what failed. In a cluster, give the node another disk and start it with an empty --dir."
      - alert: CairnWritesWait
        expr: cairn_write_wait_seconds > 12
        labels: { severity: critical }
        annotations:
          summary: "Writes of {{ $labels.instance }} have waited for {{ $value | humanizeDuration }}"
          description: "See whether its disk and the leader's answer, and whether a long command runs."
      - alert: CairnNotReady
        expr: cairn_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "cairn health --ready says why. Do not stop another node meanwhile."
      - alert: CairnShardsDown
        expr: cairn_shards_down > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows of {{ $value }} shards that nobody leads: their keys are refused"
          description: "Start the nodes that have their replicas. cairn cluster status names them."
      - alert: CairnShardsShortOfReplicas
        expr: cairn_shards_short_of_replicas > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} knows of {{ $value }} shards with too few replicas"
          description: "Start or replace the nodes that are down, or add one with room. Do not stop another meanwhile."
      - alert: CairnShardLags
        expr: cairn_shard_lag_entries > 100000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A replica of shard {{ $labels.shard }} lacks {{ $value }} entries"
          description: "It is slower than the others, or being filled. Until it has caught up, do not stop another node."
      - alert: CairnDamagedBlocks
        expr: cairn_damaged_blocks > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} blocks of the pool of {{ $labels.instance }} are damaged"
          description: "Replace the disk and start the node with an empty --dir. A lone node: stop it and run cairn check --deep."
      - alert: CairnMemoryFull
        expr: cairn_memory_live_bytes / cairn_memory_limit_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The memory of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          description: "Delete keys, drop snapshots, raise maxmemory, or let keys be evicted. (With an eviction policy this is as it should be: silence it.)"
      - alert: CairnMemberSilent
        expr: cairn_raft_member_silence_seconds > 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The member at {{ $labels.address }} has not answered its leader for {{ $value | humanizeDuration }}"
          description: "Start it, or mend the network between the two."
      - alert: CairnMemberLags
        expr: cairn_raft_member_lag_entries > 100000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The member at {{ $labels.address }} lacks {{ $value }} entries"
          description: "It is slower than the others, or being filled. Until it has caught up, do not stop another."
      - alert: CairnSlowWrites
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(cairn_wait_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One in a hundred writes of {{ $labels.instance }} takes longer than {{ $value | humanizeDuration }}"
          description: "Compare cairn_pool_commit_last_duration_seconds (the disk) and cairn_peer_round_trip_seconds (the network)."
      - alert: CairnElections
        expr: changes(cairn_raft_term[15m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} elections in 15 minutes"
          description: "Nodes lose sight of each other: look at the network, at pauses of the machines, and at --peer-rtt-ms."
      - alert: CairnClientsRefused
        expr: increase(cairn_rejected_connections_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses clients"
          description: "maxclients are connected, or protected mode keeps them out. CLIENT LIST tells who does not close."
      - alert: CairnCertificateEnds
        expr: cairn_peer_certificate_expiry_seconds < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "Other nodes will believe the certificate of {{ $labels.instance }} for {{ $value | humanizeDuration }} more"
          description: "Put a new one in the place of the file of --peer-cert."
      - alert: CairnClientCertificateEnds
        expr: cairn_tls_certificate_expiry_seconds < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "Clients under TLS will believe the certificate of {{ $labels.instance }} for {{ $value | humanizeDuration }} more"
          description: "Put a new one in the place of the file of --tls-cert-file."
