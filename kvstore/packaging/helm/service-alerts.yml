# Prometheus alert rules for a program that is built with paxos-server. Replace SERVICE with the name of the job that
# scrapes the nodes of one cluster.
groups:
  - name: service
    rules:
      - alert: ServiceNodeDown
        expr: up{job="SERVICE"} == 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down"
          action: "Restart the node. Each group keeps working while a majority of its voters is up."
      - alert: ServiceAllNodesDown
        expr: sum by (job) (up{job="SERVICE"}) == 0 or absent(up{job="SERVICE"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus cannot scrape any node"
          action: "Check that the nodes are running, and that Prometheus can reach their --http addresses."
      - alert: ServiceGroupWithoutLeader
        expr: max by (job, group) (paxos_has_leader{job="SERVICE"}) == 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has no leader, so it cannot be read or written"
          action: "Run the subcommand status, which names the nodes to start."
      - alert: ServiceGroupHalted
        expr: >
          paxos_group_halted{job="SERVICE"} == 1
          or on (job, instance, group) paxos_alarm{job="SERVICE", kind=~"halted|paused|poison_command"} > 0
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has halted on {{ $labels.instance }}"
          action: "The subcommand status gives the reason. If it has halted on all its nodes, see the subcommand skip."
      - alert: ServiceQuarantined
        expr: >
          paxos_group_quarantined{job="SERVICE"} == 1
          or on (job, instance, group) paxos_alarm{job="SERVICE", kind="quarantined"} > 0
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} is quarantined on {{ $labels.instance }}"
          action: "Do not delete the node's data. Follow 'Quarantine' in the recovery manual."
      - alert: ServiceReplicasDiffer
        expr: >
          paxos_digest_mismatches{job="SERVICE"} > 0
          or on (job, instance, group) paxos_alarm{job="SERVICE", kind=~"state_differs|state_disputed"} > 0
        labels: { severity: critical }
        annotations:
          summary: "The data of group {{ $labels.group }} on {{ $labels.instance }} differs from that on other nodes"
          action: "The subcommand 'member diff' shows where. Follow 'When replicas differ' in the manual."
      - alert: ServiceStateWithheld
        expr: >
          paxos_state_withheld{job="SERVICE"} == 1
          or on (job, instance, group) paxos_alarm{job="SERVICE", kind="withheld"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The data of group {{ $labels.group }} on {{ $labels.instance }} is wrong, and has not been repaired yet"
          action: "The subcommand status gives the reason. Follow 'When replicas differ' in the manual."
      - alert: ServiceDatabaseDamaged
        expr: >
          paxos_sqlite_damaged{job="SERVICE"} > 0
          or on (job, instance) paxos_alarm{job="SERVICE", kind="state_damaged"} > 0
        labels: { severity: critical }
        annotations:
          summary: "A database on {{ $labels.instance }} has failed its integrity check"
          action: "Check the disk, and rebuild the node."
      - alert: ServiceDiskStalled
        expr: >
          max by (job, instance) (paxos_disk_stalled{job="SERVICE"} or paxos_alarm{job="SERVICE", kind="disk_stalled"}) == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} completes no log writes"
          action: "Check the disk and its free space. Stop no other node meanwhile."
      - alert: ServiceDiskFillsUp
        expr: predict_linear(paxos_server_disk_free_bytes{job="SERVICE"}[1h], 4 * 3600) < 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four hours"
          action: "Enlarge the disk or, if the service is sharded, add a node."
      - alert: ServiceApplyLags
        expr: paxos_apply_lag{job="SERVICE"} > 10000
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} on {{ $labels.instance }} is far behind its log"
          action: "Look for slow commands, and check the CPU and the disk."
      - alert: ServicePeerSilent
        expr: paxos_peer_alive{job="SERVICE"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not hear from another node"
          action: "Check that node, and the network between them."
      - alert: ServicePlacementWaiting
        expr: max by (job) (paxos_placement_waiting{job="SERVICE"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Placement is paused or cannot proceed, so some shards may have too few copies"
          action: "Run the subcommand placement show, which says why it waits."
      - alert: ServiceArchiveFailing
        expr: >
          paxos_archive_alarm{job="SERVICE"} == 1
          or on (job, instance) paxos_alarm{job="SERVICE", kind="archive_fails"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot archive"
          action: "The subcommand status gives the reason."
      - alert: ServiceCertificateExpires
        expr: paxos_alarm{job="SERVICE", kind="certificate_expires"} > 0
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires soon"
          action: "Replace the files. The node reloads them by itself."
      - alert: ServiceCertificateRefused
        expr: >
          paxos_server_tls_certificate_refused{job="SERVICE"} == 1
          or on (job, instance) paxos_alarm{job="SERVICE", kind="renewal_refused"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use its new TLS certificate, or its peers reject the current one"
          action: "The log and `status` give the reason. Correct the files before any node restarts."
      - alert: ServiceClockWrong
        expr: >
          abs(paxos_clock_offset_seconds{job="SERVICE"}) >= 0.5
          or on (job, instance) paxos_alarm{job="SERVICE", kind="clock_wrong"} > 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} from the majority's"
          action: "Synchronize it with NTP."
      - alert: ServiceClusterTimeOff
        expr: >
          abs(paxos_cluster_time_offset_seconds{job="SERVICE"}) >= 0.5
          or on (job, instance) paxos_alarm{job="SERVICE", kind="cluster_time_off"} > 0
        for: 15s
        labels: { severity: warning }
        annotations:
          summary: "Cluster time on {{ $labels.instance }} is {{ $value | humanizeDuration }} from the clocks of most nodes"
          action: "Check the clocks of all nodes. If they are right, `status` says what follows."
      # Every kind of alarm that has no rule above, by its severity.
      - alert: ServiceAlarm
        expr: paxos_alarm{job="SERVICE", severity="critical", kind!~"halted|paused|poison_command|quarantined|state_differs|state_disputed|disk_stalled|state_damaged"} > 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has the alarm {{ $labels.kind }}{{ with $labels.group }} in group {{ . }}{{ end }}"
          action: "The subcommand status has its text. Look up its kind under 'Alarms' in the manual."
      - alert: ServiceAlarmWarning
        expr: paxos_alarm{job="SERVICE", severity="warning", kind!~"withheld|archive_fails|renewal_refused|clock_wrong|cluster_time_off|certificate_expires"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the alarm {{ $labels.kind }}{{ with $labels.group }} in group {{ . }}{{ end }}"
          action: "The subcommand status has its text. Look up its kind under 'Alarms' in the manual."
      - alert: ServiceAlarmLasts
        expr: paxos_alarm{job="SERVICE", severity="notice"} > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the alarm {{ $labels.kind }}{{ with $labels.group }} in group {{ . }}{{ end }}"
          action: "The subcommand status has its text. Look up its kind under 'Alarms' in the manual."
