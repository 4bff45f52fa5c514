# Unit tests for the alert rules. Run them with: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: one of two clusters is down
    interval: 1m
    input_series:
      - { series: 'up{job="kvstore", instance="a1"}', values: "1x5 0x20" }
      - { series: 'up{job="kvstore", instance="a2"}', values: "1x5 0x20" }
      - { series: 'up{job="kvstore", instance="b1"}', values: "1x25" }
      - { series: 'kvstore_cluster{job="kvstore", instance="a1", cluster="a"}', values: "1x5 stale" }
      - { series: 'kvstore_cluster{job="kvstore", instance="a2", cluster="a"}', values: "1x5 stale" }
      - { series: 'kvstore_cluster{job="kvstore", instance="b1", cluster="b"}', values: "1x25" }
    alert_rule_test:
      - { eval_time: 5m, alertname: KvstoreClusterDown }
      - eval_time: 20m
        alertname: KvstoreClusterDown
        exp_alerts:
          - exp_labels: { severity: critical, job: kvstore, cluster: a }
            exp_annotations:
              summary: "All nodes of cluster a are down"
              action: "Restart the nodes. All acknowledged writes are on their disks."
      - { eval_time: 20m, alertname: KvstoreAllNodesDown }

  - name: all nodes are down
    interval: 1m
    input_series:
      - { series: 'up{job="kvstore", instance="a1"}', values: "1x5 0x20" }
      - { series: 'up{job="kvstore", instance="a2"}', values: "1x5 0x20" }
      - { series: 'up{job="node", instance="a1"}', values: "1x25" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="KvstoreNodeDown"}', value: 2 }
          - { labels: '{alertname="KvstoreAllNodesDown"}', value: 1 }

  - name: Prometheus has no kvstore targets
    interval: 1m
    input_series:
      - { series: 'up{job="node", instance="a1"}', values: "1x25" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="KvstoreAllNodesDown"}', value: 1 }

  - name: one of two clusters has no leader
    interval: 1m
    input_series:
      - { series: 'kvstore_cluster{job="kvstore", instance="a1", cluster="a"}', values: "1x20" }
      - { series: 'kvstore_cluster{job="kvstore", instance="a2", cluster="a"}', values: "1x20" }
      - { series: 'kvstore_cluster{job="kvstore", instance="b1", cluster="b"}', values: "1x20" }
      - { series: 'up{job="kvstore", instance="a1"}', values: "1x20" }
      - { series: 'up{job="kvstore", instance="a2"}', values: "1x20" }
      - { series: 'up{job="kvstore", instance="b1"}', values: "1x20" }
      - { series: 'paxos_has_leader{job="kvstore", instance="a1", group="0"}', values: "1x5 0x15" }
      - { series: 'paxos_has_leader{job="kvstore", instance="a2", group="0"}', values: "1x5 0x15" }
      - { series: 'paxos_has_leader{job="kvstore", instance="b1", group="0"}', values: "1x20" }
    alert_rule_test:
      - { eval_time: 5m, alertname: KvstoreGroupWithoutLeader }
      - eval_time: 8m
        alertname: KvstoreGroupWithoutLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: kvstore, cluster: a, group: "0" }
            exp_annotations:
              summary: "Group 0 of cluster a has no leader, so its keys cannot be read or written"
              action: "Check that a majority of the nodes is up and that they can reach each other (paxos_peer_alive)."

  - name: an isolated node does not make its group leaderless
    interval: 1m
    input_series:
      - { series: 'kvstore_cluster{job="kvstore", instance="a1", cluster="a"}', values: "1x20" }
      - { series: 'kvstore_cluster{job="kvstore", instance="a2", cluster="a"}', values: "1x20" }
      - { series: 'up{job="kvstore", instance="a1"}', values: "1x20" }
      - { series: 'paxos_has_leader{job="kvstore", instance="a1", group="0"}', values: "0x20" }
      - { series: 'paxos_has_leader{job="kvstore", instance="a2", group="0"}', values: "1x20" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="KvstoreNodeSeesNoLeader", instance="a1"}', value: 1 }

  - name: corruption was found at startup and repaired before the first scrape
    interval: 1m
    input_series:
      - { series: 'up{job="kvstore", instance="a1"}', values: "1x100" }
      - { series: 'process_uptime_seconds{job="kvstore", instance="a1"}', values: "30+60x100" }
      - { series: 'paxos_damaged_reads_total{job="kvstore", instance="a1", group="0"}', values: "1x100" }
      - { series: 'paxos_repaired_slots_total{job="kvstore", instance="a1", group="0"}', values: "3x100" }
      - { series: 'paxos_damaged_slots{job="kvstore", instance="a1", group="0"}', values: "0x100" }
      - { series: 'paxos_damaged_reads_total{job="kvstore", instance="a1", group="1"}', values: "0x100" }
      - { series: 'paxos_repaired_slots_total{job="kvstore", instance="a1", group="1"}', values: "0x100" }
      - { series: 'paxos_damaged_slots{job="kvstore", instance="a1", group="1"}', values: "0x100" }
    alert_rule_test:
      - eval_time: 1m
        alertname: KvstoreDamagedReads
        exp_alerts: &damaged
          - exp_labels: { severity: critical, job: kvstore, instance: a1, group: "0" }
            exp_annotations:
              summary: "Corruption was found in the log of group 0 on a1"
              action: "The node repairs its log from its peers. Check the disk; if it is failing, replace it and rebuild the node."
      - { eval_time: 50m, alertname: KvstoreDamagedReads, exp_alerts: *damaged }
      - { eval_time: 90m, alertname: KvstoreDamagedReads }

  - name: exhausted resources raise alerts
    interval: 1m
    input_series:
      - { series: 'up{job="kvstore", instance="a1"}', values: "1x20" }
      - { series: 'process_open_fds{job="kvstore", instance="a1"}', values: "1000x20" }
      - { series: 'process_max_fds{job="kvstore", instance="a1"}', values: "1024x20" }
      - { series: 'kvstore_connected_clients{job="kvstore", instance="a1"}', values: "95x20" }
      - { series: 'kvstore_max_clients{job="kvstore", instance="a1"}', values: "100x20" }
      - { series: 'kvstore_log_dropped_lines_total{job="kvstore", instance="a1"}', values: "0x5 12x15" }
      - { series: 'kvstore_http_evicted_total{job="kvstore", instance="a1"}', values: "0+10x20" }
      - { series: 'paxos_log_waits_for_room{job="kvstore", instance="a1"}', values: "1x20" }
      - { series: 'paxos_group_halted{job="kvstore", instance="a1", group="7"}', values: "1x20" }
      - { series: 'kvstore_short_of_room{job="kvstore", instance="a1", what="disk"}', values: "1x20" }
      - { series: 'kvstore_disk_free_bytes{job="kvstore", instance="a1"}', values: "15x20" }
      - { series: 'kvstore_disk_floor_bytes{job="kvstore", instance="a1"}', values: "10x20" }
      - { series: 'kvstore_memory_charged_bytes{job="kvstore", instance="a1"}', values: "15x20" }
      - { series: 'kvstore_memory_budget_bytes{job="kvstore", instance="a1"}', values: "0x20" }
      - { series: 'kvstore_memory_charged_bytes{job="kvstore", instance="a2"}', values: "95x20" }
      - { series: 'kvstore_memory_budget_bytes{job="kvstore", instance="a2"}', values: "100x20" }
      - { series: 'paxos_proposals_rejected_total{job="kvstore", instance="a1", group="0", reason="delay"}', values: "0+10x20" }
      - { series: 'paxos_proposals_rejected_total{job="kvstore", instance="a1", group="0", reason="not_leader"}', values: "0+10x20" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="KvstoreFewFilesLeft"}', value: 1 }
          - { labels: '{alertname="KvstoreClientsRefused"}', value: 1 }
          - { labels: '{alertname="KvstoreLogLinesLost"}', value: 1 }
          - { labels: '{alertname="KvstoreHttpCrowded"}', value: 1 }
          - { labels: '{alertname="KvstoreLogWaitsForRoom"}', value: 1 }
          - { labels: '{alertname="KvstoreGroupHalted"}', value: 1 }
          - { labels: '{alertname="KvstoreNoRoom"}', value: 1 }
          - { labels: '{alertname="KvstoreRoomRunsOut"}', value: 2 }
          - { labels: '{alertname="KvstoreOverloaded"}', value: 1 }

  - name: resident memory raises an alert, and a full cache does not
    interval: 1m
    input_series:
      - { series: 'process_resident_memory_bytes{job="kvstore", instance="container"}', values: "950000000x20" }
      - { series: 'kvstore_cgroup_memory_limit_bytes{job="kvstore", instance="container"}', values: "1000000000x20" }
      - { series: 'process_resident_memory_bytes{job="kvstore", instance="bloated"}', values: "2000000000x20" }
      - { series: 'kvstore_memory_budget_bytes{job="kvstore", instance="bloated"}', values: "1000000000x20" }
      - { series: 'process_resident_memory_bytes{job="kvstore", instance="unlimited"}', values: "9000000000x20" }
      - { series: 'kvstore_cgroup_memory_limit_bytes{job="kvstore", instance="unlimited"}', values: "0x20" }
      - { series: 'kvstore_memory_budget_bytes{job="kvstore", instance="unlimited"}', values: "0x20" }
      - { series: 'process_resident_memory_bytes{job="kvstore", instance="cache"}', values: "1300000000x20" }
      - { series: 'kvstore_cgroup_memory_limit_bytes{job="kvstore", instance="cache"}', values: "1600000000x20" }
      - { series: 'kvstore_memory_budget_bytes{job="kvstore", instance="cache"}', values: "1000000000x20" }
      - { series: 'kvstore_memory_charged_bytes{job="kvstore", instance="cache"}', values: "990000000x20" }
      - { series: 'kvstore_evictable_keys{job="kvstore", instance="cache"}', values: "5000x20" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", instance!=""})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="KvstoreResidentMemoryHigh", instance="container"}', value: 1 }
          - { labels: '{alertname="KvstoreResidentMemoryHigh", instance="bloated"}', value: 1 }

  - name: replicas differ until one of them is rebuilt
    interval: 1m
    input_series:
      - { series: 'paxos_digest_mismatches{job="kvstore", instance="a1", group="0"}', values: "0x4 1x5 0x10" }
      - { series: 'paxos_digest_mismatches{job="kvstore", instance="a1", group="1"}', values: "0x20" }
      - { series: 'paxos_digest_mismatches{job="ledger", instance="c1", group="0"}', values: "1x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: KvstoreReplicasDiffer }
      - eval_time: 5m
        alertname: KvstoreReplicasDiffer
        exp_alerts:
          - exp_labels: { severity: critical, job: kvstore, instance: a1, group: "0" }
            exp_annotations:
              summary: "The data of group 0 on a1 differs from that on other nodes"
              action: "The subcommand 'member diff' shows where. Follow 'When replicas differ' in the manual."
      - { eval_time: 12m, alertname: KvstoreReplicasDiffer }

  - name: expiring and rejected certificates raise alerts
    interval: 1m
    input_series:
      - { series: 'kvstore_tls_certificate_expiry_seconds{job="kvstore", instance="a1"}', values: "2592000x20" }
      - { series: 'kvstore_tls_certificate_expiry_seconds{job="kvstore", instance="a2"}', values: "864000x20" }
      - { series: 'kvstore_tls_certificate_expiry_seconds{job="kvstore", instance="a3"}', values: "3600x20" }
      - { series: 'kvstore_tls_ca_expiry_seconds{job="kvstore", instance="a1"}', values: "5184000x20" }
      - { series: 'kvstore_tls_ca_expiry_seconds{job="kvstore", instance="a2"}', values: "1728000x20" }
      - { series: 'kvstore_tls_ca_expiry_seconds{job="kvstore", instance="a3"}', values: "3600x20" }
      # A fresh certificate of one day has no alarm.
      - { series: 'kvstore_tls_certificate_expiry_seconds{job="kvstore", instance="a4"}', values: "86000x20" }
      - { series: 'paxos_alarm{job="kvstore", instance="a2", kind="certificate_expires", severity="warning"}', values: "1x20" }
      - { series: 'paxos_alarm{job="kvstore", instance="a3", kind="certificate_expires", severity="warning"}', values: "1x20" }
      - { series: 'paxos_alarm{job="kvstore", instance="a2", kind="authority_expires", severity="warning"}', values: "1x20" }
      - { series: 'paxos_alarm{job="kvstore", instance="a3", kind="authority_expires", severity="warning"}', values: "1x20" }
      - { series: 'kvstore_tls_certificate_refused{job="kvstore", instance="a1"}', values: "0x20" }
      - { series: 'kvstore_tls_certificate_refused{job="kvstore", instance="a2"}', values: "1x20" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname=~"KvstoreCertificate.*"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="KvstoreCertificateExpires", instance="a2"}', value: 1 }
          - { labels: '{alertname="KvstoreCertificateRefused", instance="a2"}', value: 1 }
          - { labels: '{alertname="KvstoreCertificateExpires", instance="a3"}', value: 1 }
          - { labels: '{alertname="KvstoreCertificateExpired", instance="a3"}', value: 1 }
          - { labels: '{alertname="KvstoreCertificateAuthorityExpires", instance="a2"}', value: 1 }
          - { labels: '{alertname="KvstoreCertificateAuthorityExpires", instance="a3"}', value: 1 }
          - { labels: '{alertname="KvstoreCertificateAuthorityExpired", instance="a3"}', value: 1 }

  - name: a witness that no longer covers a node raises one alert for all groups
    interval: 1m
    input_series:
      - { series: 'paxos_uncovered_voters{job="kvstore", instance="a1", group="0"}', values: "0x20" }
      - { series: 'paxos_uncovered_voters{job="kvstore", instance="a3", group="0"}', values: "0x5 1x15" }
      - { series: 'paxos_uncovered_voters{job="kvstore", instance="a3", group="1"}', values: "0x5 1x15" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing", alertname="KvstoreWitnessOutrun"})
        eval_time: 10m
        exp_samples:
          - { labels: '{instance="a3"}', value: 1 }

  - name: placement that waits for long raises one alert for the cluster
    interval: 1m
    input_series:
      - { series: 'kvstore_placement_waiting{job="kvstore", instance="a1"}', values: "0x5 1x60" }
      - { series: 'kvstore_placement_waiting{job="kvstore", instance="a2"}', values: "0x5 1x60" }
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing", alertname="KvstorePlacementWaiting"})
        eval_time: 20m
        exp_samples: []
      - expr: count(ALERTS{alertstate="firing", alertname="KvstorePlacementWaiting"})
        eval_time: 40m
        exp_samples:
          - { labels: '{}', value: 1 }

  - name: a hung disk raises one alert for all groups, and a full disk its own
    interval: 1m
    input_series:
      - { series: 'paxos_disk_stalled{job="kvstore", instance="a1", group="0"}', values: "0x5 1x15" }
      - { series: 'paxos_disk_stalled{job="kvstore", instance="a1", group="1"}', values: "0x5 1x15" }
      - { series: 'paxos_disk_stalled{job="kvstore", instance="a2", group="0"}', values: "0x5 1x15" }
      - { series: 'paxos_disk_stalled{job="kvstore", instance="a3", group="0"}', values: "0x20" }
      - { series: 'paxos_log_waits_for_room{job="kvstore", instance="a1"}', values: "0x20" }
      - { series: 'paxos_log_waits_for_room{job="kvstore", instance="a2"}', values: "0x5 1x15" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname=~"Kvstore(Disk|Log).*"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="KvstoreDiskStalled", instance="a1"}', value: 1 }
          - { labels: '{alertname="KvstoreLogWaitsForRoom", instance="a2"}', value: 1 }

  - name: other services that use the paxos library are ignored
    interval: 1m
    input_series:
      - { series: 'up{job="kvstore", instance="a1"}', values: "1x20" }
      - { series: 'up{job="ledger", instance="c1"}', values: "0x20" }
      - { series: 'paxos_has_leader{job="ledger", instance="c1", group="0"}', values: "0x20" }
      - { series: 'paxos_group_halted{job="ledger", instance="c1", group="0"}', values: "1x20" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 10m

  - name: the archive of one group falls behind and gets a gap, while another group is idle
    interval: 1m
    input_series:
      - { series: 'paxos_archive_lag_seconds{job="kvstore", instance="a1", group="0"}', values: "0+60x10" }
      - { series: 'paxos_archive_lag_seconds{job="kvstore", instance="a1", group="1"}', values: "0x10" }
      - { series: 'paxos_archive_alarm{job="kvstore", instance="a1", group="0"}', values: "0 1x9" }
      - { series: 'paxos_archive_gaps_total{job="kvstore", instance="a1"}', values: "0x8 1x2" }
    alert_rule_test:
      - { eval_time: 3m, alertname: KvstoreArchiveBehind }
      - eval_time: 5m
        alertname: KvstoreArchiveBehind
        exp_alerts:
          - exp_labels: { severity: critical, job: kvstore, instance: a1, group: "0" }
            exp_annotations:
              summary: "The last 5m 0s of group 0 cannot be restored from the archive"
              action: "`kvstore status` shows the newest restorable time and the cause. Fix it before the log is trimmed."
      - { eval_time: 5m, alertname: KvstoreArchiveGap }
      - eval_time: 10m
        alertname: KvstoreArchiveGap
        exp_alerts:
          - exp_labels: { severity: warning, job: kvstore, instance: a1 }
            exp_annotations:
              summary: "a1 trimmed log entries before it could archive them"
              action: "`kvstore archive list` shows the gap. Raise --archive-log-bytes to bridge longer outages."

  - name: one clock is behind, and cluster time is ahead
    interval: 1m
    input_series:
      - { series: 'paxos_clock_offset_seconds{job="kvstore", instance="a1"}', values: "-5x5" }
      - { series: 'paxos_clock_offset_seconds{job="kvstore", instance="a2"}', values: "0.1x5" }
      - { series: 'paxos_cluster_time_offset_seconds{job="kvstore", instance="a2"}', values: "7200x5" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", instance!=""})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvstoreClockWrong", instance="a1"}', value: 1 }
          - { labels: '{alertname="KvstoreClusterTimeOff", instance="a2"}', value: 1 }
