# Prometheus alert rules for kvstore. Load them with `rule_files`, and scrape every node's /metrics at least once
# a minute, in a job whose name starts with "kvstore". Several clusters can share a job, because each node reports
# its cluster. Test the rules with `promtool test rules alerts_test.yml`.
#
# increase() misses events that happen before a node's first scrape. Where that matters, a rule also fires for a
# nonzero counter in a recently started process.
groups:
  - name: kvstore
    rules:
      - alert: KvstoreNodeDown
        expr: up{job=~"kvstore.*"} == 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down"
          action: "Restart the node. The cluster keeps working while a majority of its nodes is up."
      - alert: KvstoreClusterDown
        expr: sum by (job, cluster) (last_over_time(kvstore_cluster{job=~"kvstore.*"}[1d]) * on (job, instance) group_left () up) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "All nodes of cluster {{ $labels.cluster }} are down"
          action: "Restart the nodes. All acknowledged writes are on their disks."
      - alert: KvstoreAllNodesDown
        expr: sum by (job) (up{job=~"kvstore.*"}) == 0 or absent(up{job=~"kvstore.*"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus cannot scrape any node{{ if $labels.job }} of job {{ $labels.job }}{{ end }}"
          action: "Check that the nodes are running and that Prometheus can reach their HTTP addresses. If it lists no nodes, check that the job has targets and that its name starts with 'kvstore'."
      - alert: KvstoreGroupWithoutLeader
        expr: max by (job, cluster, group) (paxos_has_leader{job=~"kvstore.*"} * on (job, instance) group_left (cluster) kvstore_cluster) == 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} of cluster {{ $labels.cluster }} has no leader, so its keys cannot be read or written"
          action: "Check that a majority of the nodes is up and that they can reach each other (paxos_peer_alive)."
      - alert: KvstoreNodeSeesNoLeader
        expr: paxos_has_leader{job=~"kvstore.*"} == 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sees no leader for group {{ $labels.group }}"
          action: "If the other nodes have a leader, check this node's network connection to them."
      - alert: KvstoreLeaderChangesOften
        expr: increase(paxos_leader_changes_total{job=~"kvstore.*"}[15m]) > 5
        labels: { severity: warning }
        annotations:
          summary: "The leader of group {{ $labels.group }} changes frequently"
          action: "Check for slow disks, an overloaded machine or a flapping link. If there are none, raise --election-timeout."
      - alert: KvstoreNodeHalted
        expr: paxos_node_halted{job=~"kvstore.*"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has halted"
          action: "The log and `kvstore status` give the reason, usually a failed disk. Fix it, then restart the node."
      - alert: KvstoreGroupHalted
        expr: >
          paxos_group_halted{job=~"kvstore.*"} == 1
          or on (job, instance, group) paxos_alarm{job=~"kvstore.*", kind=~"halted|paused|poison_command"} > 0
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has halted on {{ $labels.instance }}"
          action: "`kvstore status` and /livez give the reason. Fix it, then restart the node. The group's other replicas keep working."
      - alert: KvstoreQuarantined
        expr: >
          paxos_group_quarantined{job=~"kvstore.*"} == 1
          or on (job, instance, group) paxos_alarm{job=~"kvstore.*", kind="quarantined"} > 0
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} is quarantined on {{ $labels.instance }} because it differs from the other replicas or its disk was rolled back"
          action: "Do not delete the node's data: it may be the only copy of acknowledged writes. `kvstore status` gives the reason. Follow 'Quarantine' in the recovery manual to export the data and rebuild the node, and check the conditions for rebuilding first: the other voters are in sync and form a majority, every member has a disk ID, and no membership change is in progress or was forced."
      - alert: KvstoreReplicasDiffer
        expr: >
          paxos_digest_mismatches{job=~"kvstore.*"} > 0
          or on (job, instance, group) paxos_alarm{job=~"kvstore.*", kind=~"state_differs|state_disputed"} > 0
        labels: { severity: critical }
        annotations:
          summary: "The data of group {{ $labels.group }} on {{ $labels.instance }} differs from that on other nodes"
          action: "The subcommand 'member diff' shows where. Follow 'When replicas differ' in the manual."
      - alert: KvstoreStateWithheld
        expr: >
          paxos_state_withheld{job=~"kvstore.*"} == 1
          or on (job, instance, group) paxos_alarm{job=~"kvstore.*", kind="withheld"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The data of group {{ $labels.group }} on {{ $labels.instance }} is wrong, and has not been repaired yet"
          action: "The subcommand status gives the reason. Follow 'When replicas differ' in the manual."
      - alert: KvstoreDamagedReads
        expr: >
          paxos_damaged_slots{job=~"kvstore.*"} > 0
          or increase(paxos_damaged_reads_total{job=~"kvstore.*"}[1h]) > 0
          or increase(paxos_repaired_slots_total{job=~"kvstore.*"}[1h]) > 0
          or (paxos_damaged_reads_total{job=~"kvstore.*"} + paxos_repaired_slots_total > 0 and on (job, instance) process_uptime_seconds < 3600)
          or on (job, instance, group) paxos_alarm{job=~"kvstore.*", kind="log_damaged"} > 0
        labels: { severity: critical }
        annotations:
          summary: "Corruption was found in the log of group {{ $labels.group }} on {{ $labels.instance }}"
          action: "The node repairs its log from its peers. Check the disk; if it is failing, replace it and rebuild the node."
      - alert: KvstoreSnapshotsFail
        expr: >
          increase(paxos_snapshot_failures_total{job=~"kvstore.*"}[1h]) > 0
          or (paxos_snapshot_failures_total{job=~"kvstore.*"} > 0 and on (job, instance) process_uptime_seconds < 3600)
          or on (job, instance, group) paxos_alarm{job=~"kvstore.*", kind="snapshots_fail"} > 0
        labels: { severity: warning }
        annotations:
          summary: "A snapshot of group {{ $labels.group }} on {{ $labels.instance }} was corrupt or could not be saved"
          action: "Check for a full or failing disk. The log cannot be trimmed until a snapshot succeeds."
      - alert: KvstoreWitnessOutrun
        expr: >
          max by (job, instance) (paxos_uncovered_voters{job=~"kvstore.*"} or paxos_alarm{job=~"kvstore.*", kind="uncovered_voter"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The witness {{ $labels.instance }} may no longer have all entries that a node with data has missed"
          action: "Start or replace that node. Until it has caught up, some writes may exist on one disk only, so stop no other node."
      - alert: KvstorePlacementWaiting
        expr: max by (job) (kvstore_placement_waiting{job=~"kvstore.*"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Placement is paused or cannot proceed, so some groups may have too few copies"
          action: "Run kvstore placement show, which says why it waits."
      - alert: KvstoreDiskStalled
        expr: >
          max by (job, instance) (paxos_disk_stalled{job=~"kvstore.*"} or paxos_alarm{job=~"kvstore.*", kind="disk_stalled"}) == 1
          unless on (job, instance) paxos_log_waits_for_room == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} completes no log writes"
          action: "Check the disk and the kernel log. The node has handed over its leaderships if it could, and resumes by itself. It does not count towards a majority meanwhile, so stop no other node."
      - alert: KvstoreLogWaitsForRoom
        expr: paxos_log_waits_for_room{job=~"kvstore.*"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write its log because the disk is full"
          action: "Free space on the data directory's disk; the node then resumes by itself. The cluster keeps working while a majority of its nodes has space."
      - alert: KvstoreNoRoom
        expr: >
          kvstore_short_of_room{job=~"kvstore.*"} > 0
          or on (job, instance) paxos_alarm{job=~"kvstore.*", kind="no_space"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects commands that add data (limit reached: {{ $labels.what }})"
          action: "Reads and deletes still work. For 'disk', free space on the data directory's disk. For 'memory', delete keys, raise --max-memory, or select an eviction policy. For 'cluster', see the alerts of the other nodes."
      - alert: KvstoreRoomRunsOut
        expr: >
          kvstore_disk_free_bytes{job=~"kvstore.*"} < 2 * kvstore_disk_floor_bytes
          or (kvstore_memory_charged_bytes{job=~"kvstore.*"} > 0.9 * kvstore_memory_budget_bytes and kvstore_memory_budget_bytes > 0
            unless kvstore_evictable_keys > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is low on disk space or memory"
          action: "Free disk space or raise --max-memory. Commands that add data are rejected once kvstore_disk_free_bytes falls below kvstore_disk_floor_bytes, or kvstore_memory_charged_bytes exceeds --max-memory."
      - alert: KvstoreResidentMemoryHigh
        expr: >
          process_resident_memory_bytes{job=~"kvstore.*"} > 0.9 * (kvstore_cgroup_memory_limit_bytes > 0)
          or process_resident_memory_bytes{job=~"kvstore.*"} > 1.5 * (kvstore_memory_budget_bytes > 0) + 256 * 2^20
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is close to its container's memory limit, or far above --max-memory"
          action: "Lower --max-memory or give the node more memory before the kernel kills it. INFO memory shows whether client buffers are the cause."
      - alert: KvstoreApplyLags
        expr: paxos_apply_lag{job=~"kvstore.*"} > 10000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} unapplied log slots in group {{ $labels.group }}"
          action: "Check the node's CPU usage. Reads on this node are delayed until it catches up."
      - alert: KvstorePeerSilent
        expr: paxos_peer_alive{job=~"kvstore.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} receives no messages from node {{ $labels.peer }}"
          action: "If all nodes report this, that node is down. If only some do, check the network between them."
      - alert: KvstorePeerSlow
        expr: paxos_peer_rtt_seconds{job=~"kvstore.*"} > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The round-trip time from {{ $labels.instance }} to node {{ $labels.peer }} is {{ $value }} s"
          action: "Check the network and the CPU usage of both nodes. Every write waits for a round trip to a majority."
      - alert: KvstoreSlowDisk
        expr: histogram_quantile(0.99, rate(paxos_log_sync_duration_seconds_bucket{job=~"kvstore.*"}[5m])) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The p99 log sync latency on {{ $labels.instance }} is {{ $value }} s"
          action: "Check the disk and what else uses it. Every write waits for a sync on a majority of the nodes."
      - alert: KvstoreSlowWrites
        expr: histogram_quantile(0.99, sum by (job, instance, group, le) (rate(paxos_commit_duration_seconds_bucket{job=~"kvstore.*"}[5m]))) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The p99 write latency of group {{ $labels.group }} is {{ $value }} s"
          action: "Check log sync latency, round-trip times between the nodes, and CPU usage."
      - alert: KvstoreOverloaded
        expr: sum by (job, instance, group) (rate(paxos_proposals_rejected_total{job=~"kvstore.*", reason=~"queue_full|bytes|delay|deadline"}[5m])) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is overloaded and rejects commands"
          action: "Reduce the load, or check whether CPU, disk or network is the bottleneck."
      - alert: KvstoreRequestsParked
        expr: kvstore_parked_requests{job=~"kvstore.*"} > 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} commands on {{ $labels.instance }} are waiting for a leader"
          action: "See KvstoreGroupWithoutLeader."
      - alert: KvstoreClientsRefused
        expr: >
          increase(kvstore_refused_clients_total{job=~"kvstore.*"}[5m]) > 0
          or kvstore_connected_clients{job=~"kvstore.*"} > 0.9 * kvstore_max_clients
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at or near its limit of client connections"
          action: "Use CLIENT LIST to find the source of the connections. Raise --max-clients, and also the open-file limit if the log says so."
      - alert: KvstoreHttpCrowded
        expr: increase(kvstore_http_evicted_total{job=~"kvstore.*"}[5m]) > 0
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} closes old HTTP connections because it has reached its connection limit"
          action: "Find the source of the connections. It is usually a monitoring system that does not reuse them."
      - alert: KvstoreFewFilesLeft
        expr: process_open_fds{job=~"kvstore.*"} > 0.95 * process_max_fds
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} open file descriptors, close to its limit"
          action: "Raise the open-file limit (ulimit -n, or LimitNOFILE= in systemd) and restart the node."
      - alert: KvstoreLogLinesLost
        expr: increase(kvstore_log_dropped_lines_total{job=~"kvstore.*"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is dropping log lines"
          action: "Check that its standard error is being read and that the destination disk is not full. The node keeps working."
      - alert: KvstoreCertificateExpires
        expr: paxos_alarm{job=~"kvstore.*", kind="certificate_expires"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires soon"
          action: "Replace the files named by --tls-cert and --tls-key. The node reloads them without a restart."
      - alert: KvstoreCertificateExpired
        expr: >
          kvstore_tls_certificate_expiry_seconds{job=~"kvstore.*"} - time() < 86400
          and on (job, instance) paxos_alarm{job=~"kvstore.*", kind="certificate_expires"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} has expired or expires within a day"
          action: "Renew it now. Clients and other nodes reject an expired certificate."
      - alert: KvstoreCertificateAuthorityExpires
        expr: paxos_alarm{job=~"kvstore.*", kind="authority_expires"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The CA certificate of {{ $labels.instance }} expires soon"
          action: "Add the new CA to --tls-ca on every node and client, then replace the certificates that the old one issued."
      - alert: KvstoreCertificateAuthorityExpired
        expr: >
          kvstore_tls_ca_expiry_seconds{job=~"kvstore.*"} - time() < 86400
          and on (job, instance) paxos_alarm{job=~"kvstore.*", kind="authority_expires"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The CA certificate of {{ $labels.instance }} has expired or expires within a day"
          action: "Renew it now. Most clients reject every certificate of an expired CA."
      - alert: KvstoreCertificateRefused
        expr: >
          kvstore_tls_certificate_refused{job=~"kvstore.*"} == 1
          or on (job, instance) paxos_alarm{job=~"kvstore.*", kind="renewal_refused"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use its new TLS certificate, or its peers reject the current one"
          action: "The log and `kvstore status` give the reason. Correct the files before any node restarts."
      - alert: KvstoreStrangers
        expr: >
          increase(paxos_refused_strangers_total{job=~"kvstore.*"}[15m]) > 0
          or (paxos_refused_strangers_total{job=~"kvstore.*"} > 0 and on (job, instance) process_uptime_seconds < 900)
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} received peer traffic that was malformed or came from another cluster"
          action: "Check that --cluster-id and --cluster are the same on all nodes."
      - alert: KvstoreArchiveBehind
        expr: paxos_archive_lag_seconds{job=~"kvstore.*"} > 60 and paxos_archive_alarm == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The last {{ $value | humanizeDuration }} of group {{ $labels.group }} cannot be restored from the archive"
          action: "`kvstore status` shows the newest restorable time and the cause. Fix it before the log is trimmed."
      - alert: KvstoreArchiveFailing
        expr: >
          paxos_archive_alarm{job=~"kvstore.*"} == 1
          or on (job, instance) paxos_alarm{job=~"kvstore.*", kind="archive_fails"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot maintain the archive of group {{ $labels.group }}"
          action: "`kvstore status` gives the reason."
      - alert: KvstoreChangeConsumerGap
        expr: max by (job, group, consumer_group) (kvstore_change_consumer_gap{job=~"kvstore.*"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The consumer group {{ $labels.consumer_group }} has missed changes of group {{ $labels.group }}"
          action: "Copy the keys again, and recreate it. Raise change-stream-max-memory to bridge longer outages."
      - alert: KvstoreArchiveGap
        expr: >
          increase(paxos_archive_gaps_total{job=~"kvstore.*"}[1h]) > 0
          or (paxos_archive_gaps_total{job=~"kvstore.*"} > 0 and on (job, instance) process_uptime_seconds < 3600)
          or on (job, instance) paxos_alarm{job=~"kvstore.*", kind="archive_gap"} > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} trimmed log entries before it could archive them"
          action: "`kvstore archive list` shows the gap. Raise --archive-log-bytes to bridge longer outages."
      - alert: KvstoreClockWrong
        expr: >
          abs(paxos_clock_offset_seconds{job=~"kvstore.*"}) >= 0.5
          or on (job, instance) paxos_alarm{job=~"kvstore.*", kind="clock_wrong"} > 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} from the majority's"
          action: "Synchronize it with NTP."
      - alert: KvstoreClusterTimeOff
        expr: >
          abs(paxos_cluster_time_offset_seconds{job=~"kvstore.*"}) >= 0.5
          or on (job, instance) paxos_alarm{job=~"kvstore.*", kind="cluster_time_off"} > 0
        for: 15s
        labels: { severity: warning }
        annotations:
          summary: "Cluster time on {{ $labels.instance }} is {{ $value | humanizeDuration }} from the clocks of most nodes"
          action: "Check the clocks of all nodes. If they are right, `kvstore status` says what follows."
      # Every kind of alarm that has no rule above, by its severity.
      - alert: KvstoreAlarm
        expr: paxos_alarm{job=~"kvstore.*", severity="critical", kind!~"no_space|halted|paused|poison_command|quarantined|state_differs|state_disputed|disk_stalled"} > 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has the alarm {{ $labels.kind }}{{ with $labels.group }} in group {{ . }}{{ end }}"
          action: "`kvstore status` has its text. Look up its kind under 'Alarms' in the manual."
      - alert: KvstoreAlarmWarning
        expr: paxos_alarm{job=~"kvstore.*", severity="warning", kind!~"withheld|renewal_refused|clock_wrong|cluster_time_off|certificate_expires|uncovered_voter|archive_fails|authority_expires|log_damaged|snapshots_fail|archive_gap"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the alarm {{ $labels.kind }}{{ with $labels.group }} in group {{ . }}{{ end }}"
          action: "`kvstore status` has its text. Look up its kind under 'Alarms' in the manual."
      - alert: KvstoreAlarmLasts
        expr: paxos_alarm{job=~"kvstore.*", severity="notice"} > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the alarm {{ $labels.kind }}{{ with $labels.group }} in group {{ . }}{{ end }}"
          action: "`kvstore status` has its text. Look up its kind under 'Alarms' in the manual."
