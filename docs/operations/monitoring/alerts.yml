# Recommended alerts. Validate with `promtool check rules alerts.yml`. See docs/reference/metrics.md.
groups:
  - name: cairn
    rules:
      - alert: CairnNodeDown
        expr: up{job="cairn"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: "Restart it on its data directory and it will catch up. Three nodes tolerate one failure, and five tolerate two."
      - alert: CairnNoLeader
        expr: cairn_raft_leader_known == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader and is rejecting commands"
          description: "A majority of members must be up and connected. CAIRN.RAFT STATUS shows the last contact with each."
      - alert: CairnHalted
        expr: cairn_halted == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects writes because of storage failure or corruption"
          description: "See its log for the cause. In a cluster, replace the disk and start the node with an empty --dir."
      - alert: CairnWritesWait
        expr: cairn_write_wait_seconds > 12
        labels: { severity: critical }
        annotations:
          summary: "Writes on {{ $labels.instance }} have been pending for {{ $value | humanizeDuration }}"
          description: "Check its disk and the leader's, and look for a slow command."
      - alert: CairnNotReady
        expr: cairn_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "Run cairn health --ready for the reason. Do not stop other nodes meanwhile."
      - alert: CairnShardsDown
        expr: cairn_shards_down > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports {{ $value }} unavailable shards"
          description: "Start the nodes that hold their replicas, listed by cairn cluster status."
      - alert: CairnShardsShortOfReplicas
        expr: cairn_shards_short_of_replicas > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports {{ $value }} under-replicated shards"
          description: "Restart or replace failed nodes, or add capacity. Do not stop other nodes meanwhile."
      - alert: CairnShardLags
        expr: cairn_shard_lag_entries > 100000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A replica of shard {{ $labels.shard }} is {{ $value }} entries behind"
          description: "It is slow or still syncing. Do not stop other nodes until it catches up."
      - alert: CairnDamagedBlocks
        expr: cairn_damaged_blocks > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} corrupt blocks"
          description: "In a cluster, replace the disk and start the node with an empty --dir. Stop a standalone node and run cairn check --deep."
      - alert: CairnMemoryFull
        expr: cairn_memory_live_bytes / cairn_memory_limit_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its memory limit"
          description: "Delete keys, drop snapshots, raise maxmemory or enable eviction. Silence this alert for caches."
      - alert: CairnContinuousBackupStale
        expr: cairn_backup_age_seconds > 300 and cairn_backup_continuous == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The continuous backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: "Check that cairn backup --follow runs, and see its log. If you stopped it on purpose, run CAIRN.BACKUP FORGET."
      - alert: CairnScheduledBackupStale
        expr: cairn_backup_age_seconds > 26 * 3600 and cairn_backup_continuous == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not been backed up for {{ $value | humanizeDuration }}"
          description: "Check the job that runs cairn backup. If you stopped it on purpose, run CAIRN.BACKUP FORGET."
      - alert: CairnBackupFailing
        expr: cairn_backup_failing == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The backup of {{ $labels.instance }} is failing"
          description: "See backup_last_error in INFO persistence, or the log of cairn backup."
      - alert: CairnRdbSaveFailing
        expr: cairn_rdb_save_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot save its RDB file"
          description: "Jobs that copy the file get old or partial data. The node's log gives the cause."
      - alert: CairnMemberSilent
        expr: cairn_raft_member_silence_seconds > 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Member {{ $labels.address }} has not responded to the leader for {{ $value | humanizeDuration }}"
          description: "Restart it or repair the network."
      - alert: CairnMemberLags
        expr: cairn_raft_member_lag_entries > 100000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Member {{ $labels.address }} is {{ $value }} entries behind"
          description: "It is slow or still syncing. Do not stop other nodes until it catches up."
      - alert: CairnSlowWrites
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(cairn_wait_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "p99 write latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "Check cairn_pool_commit_last_duration_seconds (disk) and cairn_peer_round_trip_seconds (network)."
      - alert: CairnElections
        expr: changes(cairn_raft_term[15m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} elections in 15 minutes"
          description: "Check the network, machine pauses and --peer-rtt-ms."
      - alert: CairnClientsRefused
        expr: increase(cairn_rejected_connections_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting connections"
          description: "It has reached maxclients, or protected mode is blocking clients. Look for leaked connections with CLIENT LIST."
      - alert: CairnCertificateEnds
        expr: cairn_peer_certificate_expiry_seconds < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The peer certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the file in --peer-cert."
      - alert: CairnClientCertificateEnds
        expr: cairn_tls_certificate_expiry_seconds < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the file in --tls-cert-file."
