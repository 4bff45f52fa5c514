# Alert rules for Prometheus; each says what it means and what to do. Load with `rule_files`, and scrape every node's /metrics
# under a job whose name begins with "kvstore". Several clusters may share a job or have one each: every node tells which
# cluster it belongs to. Made for scrape intervals up to a minute. `promtool test rules alerts_test.yml` tries them.
#
# A counter that is not 0 when a node is scraped for the first time has not increased as far as Prometheus knows. Where that
# matters a rule looks at young processes too.
groups:
  - name: kvstore
    rules:
      - alert: KvstoreNodeDown
        expr: up{job=~"kvstore.*"} == 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          action: "Start it again. The cluster goes on as long as a majority of the nodes lives."
      - alert: KvstoreClusterDown
        expr: sum by (job, cluster) (last_over_time(kvstore_cluster{job=~"kvstore.*"}[1d]) * on (job, instance) group_left () up) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of cluster {{ $labels.cluster }} answers"
          action: "Start them again: what was acknowledged is on their disks."
      - alert: KvstoreAllNodesDown
        expr: sum by (job) (up{job=~"kvstore.*"}) == 0 or absent(up{job=~"kvstore.*"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node {{ if $labels.job }}of job {{ $labels.job }} {{ end }}answers Prometheus"
          action: "Look whether the nodes run, and whether Prometheus reaches their HTTP addresses. If it knows none, its job for them has another name or finds no targets."
      - alert: KvstoreGroupWithoutLeader
        expr: max by (job, cluster, group) (paxos_has_leader{job=~"kvstore.*"} * on (job, instance) group_left (cluster) kvstore_cluster) == 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} of cluster {{ $labels.cluster }} has no leader: its keys cannot be written or read"
          action: "Look whether a majority of the nodes lives and its members reach each other (paxos_peer_alive)."
      - alert: KvstoreNodeSeesNoLeader
        expr: paxos_has_leader{job=~"kvstore.*"} == 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} knows no leader of group {{ $labels.group }}"
          action: "If others do, this node is cut off from them."
      - alert: KvstoreLeaderChangesOften
        expr: increase(paxos_leader_changes_total{job=~"kvstore.*"}[15m]) > 5
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} changes its leader often"
          action: "Look for slow disks, an overloaded machine or a flapping link; else raise the election timeout."
      - alert: KvstoreNodeHalted
        expr: paxos_node_halted{job=~"kvstore.*"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has halted"
          action: "Its log and `kvstore status` say why: a failed disk, as a rule. Mend it, then restart the node."
      - alert: KvstoreGroupHalted
        expr: paxos_group_halted{job=~"kvstore.*"} == 1
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has halted on {{ $labels.instance }}"
          action: "`kvstore status` and /livez say why. The group's other replicas go on. Mend the cause, then restart the node."
      - alert: KvstoreQuarantined
        expr: paxos_group_quarantined{job=~"kvstore.*"} == 1
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} on {{ $labels.instance }} holds something else than the other nodes"
          action: "Check its disk and memory. If the manual's list of when a disk may be wiped allows it (the other voters in sync and more than half, a disk known for each member, no change under way), stop the node, move its data directory away and start it again: it catches up and is admitted anew."
      - alert: KvstoreReplicasDiffer
        expr: paxos_digest_mismatches{job=~"kvstore.*"} > 0
        labels: { severity: critical }
        annotations:
          summary: "The data of group {{ $labels.group }} on {{ $labels.instance }} differs from that on other nodes"
          action: "Search the log for 'state digest'. Rebuild the node that is quarantined. If none is, no majority agrees: stop writes and compare the nodes' data before wiping any."
      - alert: KvstoreAlarm
        expr: >
          increase(paxos_alarms_total{job=~"kvstore.*"}[15m]) > 0
          or (paxos_alarms_total{job=~"kvstore.*"} > 0 and on (job, instance) process_uptime_seconds < 900)
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} on {{ $labels.instance }} saw something that must never happen"
          action: "Search the log for 'alarm'."
      - alert: KvstoreDamagedReads
        expr: >
          paxos_damaged_slots{job=~"kvstore.*"} > 0
          or increase(paxos_damaged_reads_total{job=~"kvstore.*"}[1h]) > 0
          or increase(paxos_repaired_slots_total{job=~"kvstore.*"}[1h]) > 0
          or (paxos_damaged_reads_total{job=~"kvstore.*"} + paxos_repaired_slots_total > 0 and on (job, instance) process_uptime_seconds < 3600)
        labels: { severity: critical }
        annotations:
          summary: "The log of group {{ $labels.group }} on {{ $labels.instance }} is damaged, or was until the other nodes repaired it"
          action: "Check the disk. Replace it if it goes bad, and let the node join anew."
      - alert: KvstoreSnapshotsFail
        expr: >
          increase(paxos_snapshot_failures_total{job=~"kvstore.*"}[1h]) > 0
          or (paxos_snapshot_failures_total{job=~"kvstore.*"} > 0 and on (job, instance) process_uptime_seconds < 3600)
        labels: { severity: warning }
        annotations:
          summary: "A snapshot of group {{ $labels.group }} on {{ $labels.instance }} was damaged, or could not be stored"
          action: "Look for a full or failing disk. Without snapshots the log grows."
      - alert: KvstoreLogWaitsForRoom
        expr: paxos_log_waits_for_room{job=~"kvstore.*"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no room for its log and waits"
          action: "Free space on the disk of its data directory: it goes on by itself. The cluster goes on as long as a majority has room."
      - alert: KvstoreNoRoom
        expr: kvstore_short_of_room{job=~"kvstore.*"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses to store more: short of {{ $labels.what }}"
          action: "Reads and deletes go on. Free space on the disk of the data directory, or raise --max-memory. 'cluster': another node is short; its own alert says of what."
      - alert: KvstoreRoomRunsOut
        expr: >
          kvstore_disk_free_bytes{job=~"kvstore.*"} < 2 * kvstore_disk_floor_bytes
          or (kvstore_memory_charged_bytes{job=~"kvstore.*"} > 0.9 * kvstore_memory_budget_bytes and kvstore_memory_budget_bytes > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} will soon have no room for more data"
          action: "Compare kvstore_disk_free_bytes with kvstore_disk_floor_bytes, and kvstore_memory_charged_bytes with --max-memory: below the one, above the other, commands that store are refused."
      - alert: KvstoreApplyLags
        expr: paxos_apply_lag{job=~"kvstore.*"} > 10000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} applies group {{ $labels.group }} late: {{ $value }} slots"
          action: "Reads on this node wait for it. Look at its CPU."
      - alert: KvstorePeerSilent
        expr: paxos_peer_alive{job=~"kvstore.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not hear node {{ $labels.peer }}"
          action: "If nobody hears it, it is down; if only some do, the network between them is cut."
      - alert: KvstorePeerSlow
        expr: paxos_peer_rtt_seconds{job=~"kvstore.*"} > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} and node {{ $labels.peer }} take {{ $value }} s for a round trip"
          action: "Every write waits for a majority: look at the network and at the CPU of both."
      - alert: KvstoreSlowDisk
        expr: histogram_quantile(0.99, rate(paxos_log_sync_duration_seconds_bucket{job=~"kvstore.*"}[5m])) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "One in a hundred syncs on {{ $labels.instance }} takes more than {{ $value }} s"
          action: "Every write waits for a sync on a majority of the nodes."
      - alert: KvstoreSlowWrites
        expr: histogram_quantile(0.99, sum by (job, instance, group, le) (rate(paxos_commit_duration_seconds_bucket{job=~"kvstore.*"}[5m]))) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Writes of group {{ $labels.group }} take more than {{ $value }} s"
          action: "Compare sync durations, round trips and CPU."
      - alert: KvstoreOverloaded
        expr: sum by (job, instance, group) (rate(paxos_proposals_rejected_total{job=~"kvstore.*", reason=~"queue_full|bytes|delay|deadline"}[5m])) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses commands because it has too many"
          action: "More is asked than the cluster can do."
      - alert: KvstoreRequestsParked
        expr: kvstore_parked_requests{job=~"kvstore.*"} > 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} commands wait for a leader on {{ $labels.instance }}"
          action: "See KvstoreGroupWithoutLeader."
      - alert: KvstoreClientsRefused
        expr: >
          increase(kvstore_refused_clients_total{job=~"kvstore.*"}[5m]) > 0
          or kvstore_connected_clients{job=~"kvstore.*"} > 0.9 * kvstore_max_clients
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no places for clients left, or hardly any"
          action: "Look who holds so many connections (CLIENT LIST). Raise --max-clients, and the limit of open files if the node's log says so."
      - alert: KvstoreHttpCrowded
        expr: increase(kvstore_http_evicted_total{job=~"kvstore.*"}[5m]) > 0
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} closes HTTP connections to make room for newer ones"
          action: "Look who opens so many: a monitoring system that does not use its connections again, as a rule."
      - alert: KvstoreFewFilesLeft
        expr: process_open_fds{job=~"kvstore.*"} > 0.95 * process_max_fds
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} files and connections open, nearly as many as it may"
          action: "Raise its limit of open files (ulimit -n, or LimitNOFILE= of systemd) and restart it."
      - alert: KvstoreLogLinesLost
        expr: increase(kvstore_log_dropped_lines_total{job=~"kvstore.*"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Lines of the log of {{ $labels.instance }} are lost"
          action: "Nobody reads its standard error, or the disk that it goes to is full. The node goes on."
      - alert: KvstoreCertificateExpires
        expr: kvstore_tls_certificate_expiry_seconds{job=~"kvstore.*"} - time() < 14 * 86400
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires within two weeks"
          action: "Put a new one in place of the files that --tls-cert and --tls-key name: the node takes it without a restart."
      - alert: KvstoreCertificateExpired
        expr: kvstore_tls_certificate_expiry_seconds{job=~"kvstore.*"} - time() < 86400
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires within a day, or has expired"
          action: "Renew it now: clients and other nodes that connect with TLS refuse one that has expired."
      - alert: KvstoreCertificateRefused
        expr: kvstore_tls_certificate_refused{job=~"kvstore.*"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not take its new TLS certificate, and goes on with the old one"
          action: "Its log and `kvstore status` say why: a key that belongs to another certificate, as a rule."
      - alert: KvstoreStrangers
        expr: >
          increase(paxos_refused_strangers_total{job=~"kvstore.*"}[15m]) > 0
          or (paxos_refused_strangers_total{job=~"kvstore.*"} > 0 and on (job, instance) process_uptime_seconds < 900)
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} was called by nodes of another cluster, or was sent garbage"
          action: "Compare --cluster-id and --cluster of all nodes."
