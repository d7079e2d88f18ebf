# Run with: promtool test rules palisade.rules_test.yml
#
# Each alert is checked just below its threshold (no exp_alerts) and just above.
# Empty histogram buckets are omitted.

rule_files:
  - palisade.rules.yml

evaluation_interval: 1m

group_eval_order:
  - palisade-settings
  - palisade-records
  - palisade-nodes
  - palisade-groups
  - palisade-membership
  - palisade-leases
  - palisade-acquires

tests:
  - name: settings
    interval: 1m
    promql_expr_test:
      - expr: palisade:attempt_timeout_seconds # TTL 15 s, election timeout 1 s
        eval_time: 1m
        exp_samples:
          - labels: palisade:attempt_timeout_seconds
            value: 1

  - name: traffic
    interval: 1m
    input_series:
      # Restarts, and replays its log.
      - series: palisade_group_traffic_total{job="app", instance="a", cluster_id="x", group="1", event="grant"}
        values: 1000 1000 1010 1020 stale 900 1030 1040 1050 1060 1060x10
      # Lags, is the only one scraped at 4m, and installs a snapshot.
      - series: palisade_group_traffic_total{job="app", instance="b", cluster_id="x", group="1", event="grant"}
        values: 1000 1000 1000 1000 1000 1000 1000 1040 1050 1060 1060x10
      # Is lost.
      - series: palisade_group_traffic_total{job="app", instance="c", cluster_id="x", group="1", event="grant"}
        values: 1000 1000 1010 1020 stale
      # Replaces c.
      - series: palisade_group_traffic_total{job="app", instance="d", cluster_id="x", group="1", event="grant"}
        values: _x7 0 1050 1060 1060x10
      # Another group.
      - series: palisade_group_traffic_total{job="app", instance="a", cluster_id="x", group="2", event="grant"}
        values: 5 5 5 12x16
    promql_expr_test:
      - expr: sum by (job) (job_group:palisade_group_traffic:max1h{event="grant"} - min_over_time(job_group:palisade_group_traffic:max1h{event="grant"}[1h]))
        eval_time: 4m
        exp_samples:
          - labels: '{job="app"}'
            value: 27
      - expr: sum by (job) (job_group:palisade_group_traffic:max1h{event="grant"} - min_over_time(job_group:palisade_group_traffic:max1h{event="grant"}[1h]))
        eval_time: 10m
        exp_samples:
          - labels: '{job="app"}'
            value: 67

  - name: traffic across a recovery
    interval: 1m
    input_series:
      # Before.
      - series: palisade_group_traffic_total{job="app", instance="a", cluster_id="x", group="1", event="grant"}
        values: 1000+10x4 stale
      # After.
      - series: palisade_group_traffic_total{job="app", instance="a", cluster_id="y", group="1", event="grant"}
        values: _x5 0+3x10
    promql_expr_test:
      - expr: sum by (job) (job_group:palisade_group_traffic:max1h{event="grant"} - min_over_time(job_group:palisade_group_traffic:max1h{event="grant"}[1h]))
        eval_time: 15m
        exp_samples:
          - labels: '{job="app"}'
            value: 70

  - name: PalisadeNodeStopped
    interval: 1m
    input_series: # b closes normally
      - series: palisade_stopped{job="w", instance="a"}
        values: 0x9 1x9
      - series: palisade_up{job="w", instance="a"}
        values: 1x9 0x9
      - series: palisade_stopped{job="w", instance="b"}
        values: 0x18
      - series: palisade_up{job="w", instance="b"}
        values: 1x9 0x9
    alert_rule_test:
      - alertname: PalisadeNodeStopped
        eval_time: 9m
      - alertname: PalisadeNodeStopped
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: critical}
            exp_annotations:
              summary: Node a of w stopped after a fatal error.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenodestopped

  - name: PalisadeStorageFailed
    interval: 1m
    input_series:
      - series: palisade_storage_failed{job="w", instance="a"}
        values: 0x9 1x9
    alert_rule_test:
      - alertname: PalisadeStorageFailed
        eval_time: 9m
      - alertname: PalisadeStorageFailed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: critical}
            exp_annotations:
              summary: The storage of node a of w has failed.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadestoragefailed

  - name: PalisadeNodeMissing
    interval: 1m
    input_series: # c stops at 10m; the other job is a single-node cluster
      - series: palisade_up{job="w", instance="spare"}
        values: 1x30
      - series: palisade_is_spare{job="w", instance="spare"}
        values: 1x30
      - series: palisade_up{job="w", instance="client"}
        values: 1x30
      - series: palisade_is_client{job="w", instance="client"}
        values: 1x30
      - series: palisade_up{job="w", instance="a"}
        values: 1x30
      - series: palisade_up{job="w", instance="b"}
        values: 1x30
      - series: palisade_up{job="w", instance="c"}
        values: 1x9 stale
      - series: palisade_up{job="single", instance="d"}
        values: 1x30
      - series: palisade_peer_reachable{job="w", instance="a", peer="2"}
        values: 1x30
      - series: palisade_peer_reachable{job="w", instance="a", peer="3"}
        values: 1x30
      - series: palisade_peer_reachable{job="w", instance="b", peer="1"}
        values: 1x30
      - series: palisade_peer_reachable{job="w", instance="b", peer="3"}
        values: 1x30
    alert_rule_test:
      - alertname: PalisadeNodeMissing
        eval_time: 14m
      - alertname: PalisadeNodeMissing
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: w, severity: warning}
            exp_annotations:
              summary: Only 2 members of w are being scraped.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenodemissing

  - name: PalisadeClusterMissing
    interval: 1m
    input_series: # all members of w stop, but only one of v; cron has only a client
      - series: palisade_up{job="w", instance="client"}
        values: 1x1500
      - series: palisade_is_client{job="w", instance="client"}
        values: 1x1500
      - series: palisade_up{job="cron", instance="e"}
        values: 1x9 stale
      - series: palisade_is_client{job="cron", instance="e"}
        values: 1x9 stale
      - series: palisade_up{job="w", instance="a"}
        values: 1x9 stale
      - series: palisade_up{job="w", instance="b"}
        values: 1x9 stale
      - series: palisade_up{job="v", instance="c"}
        values: 1x9 stale
      - series: palisade_up{job="v", instance="d"}
        values: 1x1500
    alert_rule_test:
      - alertname: PalisadeClusterMissing
        eval_time: 14m
      - alertname: PalisadeClusterMissing
        eval_time: 15m
        exp_alerts: &missing
          - exp_labels: {job: w, severity: critical}
            exp_annotations:
              summary: All 2 nodes of w have stopped reporting metrics.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeclustermissing
      - alertname: PalisadeClusterMissing
        eval_time: 24h
        exp_alerts: *missing
      - alertname: PalisadeClusterMissing
        eval_time: 24h10m

  - name: PalisadeProcessUnavailable
    interval: 1m
    input_series: # b closes normally; c has just started
      - series: palisade_available{job="w", instance="a"}
        values: 1x9 0x9
      - series: palisade_up{job="w", instance="a"}
        values: 1x19
      - series: palisade_available{job="w", instance="b"}
        values: 1x9 0x9
      - series: palisade_up{job="w", instance="b"}
        values: 1x9 0x9
      - series: palisade_available{job="w", instance="c"}
        values: _x15 0
      - series: palisade_up{job="w", instance="c"}
        values: _x15 1
    alert_rule_test:
      - alertname: PalisadeProcessUnavailable
        eval_time: 14m
      - alertname: PalisadeProcessUnavailable
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: w, severity: critical}
            exp_annotations:
              summary: In w, 1 processes cannot take locks.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeprocessunavailable

  - name: PalisadeMemberCatchingUp
    interval: 1m
    input_series: # b catches up in time
      - series: palisade_catching_up{job="w", instance="a"}
        values: 1x9
      - series: palisade_available{job="w", instance="a"}
        values: 1x9
      - series: palisade_catching_up{job="w", instance="b"}
        values: 1x3 0x5
      - series: palisade_available{job="w", instance="b"}
        values: 1x9
    alert_rule_test:
      - alertname: PalisadeMemberCatchingUp
        eval_time: 4m
      - alertname: PalisadeMemberCatchingUp
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: critical}
            exp_annotations:
              summary: Process a has not been admitted, or has not caught up.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisademembercatchingup

  - name: PalisadeMemberRelayed
    interval: 1m
    input_series: # both groups switch at 10m
      - series: palisade_up{job="w", instance="a"}
        values: 1x19
      - series: palisade_group_relayed{job="w", instance="a", group="1"}
        values: 0x9 1x9
      - series: palisade_group_relayed{job="w", instance="a", group="2"}
        values: 0x9 1x9
    alert_rule_test:
      - alertname: PalisadeMemberRelayed
        eval_time: 14m
      - alertname: PalisadeMemberRelayed
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: warning}
            exp_annotations:
              summary: Node a of w serves 2 groups through another member.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadememberrelayed

  - name: PalisadeNoMetrics
    interval: 1m
    input_series: # any scraped node suppresses the alert
      - series: palisade_up{job="w", instance="a"}
        values: 0x9 stale
    alert_rule_test:
      - alertname: PalisadeNoMetrics
        eval_time: 9m
      - alertname: PalisadeNoMetrics
        eval_time: 14m
      - alertname: PalisadeNoMetrics
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No Palisade metrics are being scraped.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenometrics

  - name: PalisadePeerUnreachable
    interval: 1m
    input_series: # peer 2 recovers within two minutes
      - series: palisade_peer_reachable{job="w", instance="a", peer="2"}
        values: 1x9 0x1 1x9
      - series: palisade_peer_reachable{job="w", instance="a", peer="3"}
        values: 1x9 0x9
    alert_rule_test:
      - alertname: PalisadePeerUnreachable
        eval_time: 11m
      - alertname: PalisadePeerUnreachable
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: w, instance: a, peer: "3", severity: warning}
            exp_annotations:
              summary: Node a of w cannot reach node 3.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadepeerunreachable

  - name: PalisadeDiskLow
    interval: 1m
    input_series: # a drops one byte below 320 MiB; b reports unknown
      - series: palisade_disk_free_bytes{job="w", instance="a"}
        values: 335544320 335544319
      - series: palisade_disk_free_bytes{job="w", instance="b"}
        values: 0 0
    alert_rule_test:
      - alertname: PalisadeDiskLow
        eval_time: 0m
      - alertname: PalisadeDiskLow
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: critical}
            exp_annotations:
              summary: Node a of w has 320MiB of free disk space; its replicas stop serving new requests below 256 MiB.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadedisklow

  - name: PalisadeCertificateExpiring and PalisadeCertificateNearlyExpired
    interval: 1m
    input_series: # one-hour certificates; b is renewed after 30 minutes
      - series: palisade_certificate_expiry_timestamp_seconds{job="w", instance="a"}
        values: 3600x60
      - series: palisade_certificate_rotate_by_timestamp_seconds{job="w", instance="a"}
        values: 2700x60
      - series: palisade_certificate_expiry_timestamp_seconds{job="w", instance="b"}
        values: 3600x29 5400x30
      - series: palisade_certificate_rotate_by_timestamp_seconds{job="w", instance="b"}
        values: 2700x29 4500x30
    alert_rule_test:
      - alertname: PalisadeCertificateExpiring
        eval_time: 45m
      - alertname: PalisadeCertificateExpiring
        eval_time: 46m
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: warning}
            exp_annotations:
              summary: A certificate or CA of a of w is overdue for rotation.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadecertificateexpiring
      - alertname: PalisadeCertificateNearlyExpired
        eval_time: 56m
      - alertname: PalisadeCertificateNearlyExpired
        eval_time: 57m
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: critical}
            exp_annotations:
              summary: The certificate chain of a of w has 3m 0s left.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadecertificatenearlyexpired

  - name: PalisadeDiskFilling
    interval: 1m
    input_series: # 32 GiB free; a uses 22.5 GiB per day, b uses 45 GiB
      - series: palisade_disk_free_bytes{job="w", instance="a"}
        values: 34359738368-16777216x120
      - series: palisade_disk_free_bytes{job="w", instance="b"}
        values: 34359738368-33554432x120
      - series: palisade_disk_free_bytes{job="w", instance="c"}
        values: 0x120
    alert_rule_test:
      - alertname: PalisadeDiskFilling
        eval_time: 60m # the prediction needs two samples
      - alertname: PalisadeDiskFilling
        eval_time: 62m
        exp_alerts:
          - exp_labels: {job: w, instance: b, severity: warning}
            exp_annotations:
              summary: Node b of w is predicted to run out of disk space within a day.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadediskfilling

  - name: PalisadeProcessPaused
    interval: 1m
    input_series: # delays stay within 3.28 s on a and exceed it once on b
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="a", le="1.0935000000000001"}
        values: 0+59x30
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="a", le="3.2805000000000004"}
        values: 0+60x30
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="a", le="9.841500000000002"}
        values: 0+60x30
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="a", le="+Inf"}
        values: 0+60x30
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="b", le="1.0935000000000001"}
        values: 0+60x19 1199+60x10
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="b", le="3.2805000000000004"}
        values: 0+60x19 1199+60x10
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="b", le="9.841500000000002"}
        values: 0+60x30
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="b", le="+Inf"}
        values: 0+60x30
    alert_rule_test:
      - alertname: PalisadeProcessPaused
        eval_time: 19m
      - alertname: PalisadeProcessPaused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: w, instance: b, severity: warning}
            exp_annotations:
              summary: Node b of w paused for up to 9.84 s, more than a quarter of the TTL.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeprocesspaused

  - name: PalisadeJobOverdue
    interval: 1m
    input_series: # two processes report a job that never finishes, and one that takes 10m
      - series: palisade_job_overdue_seconds{job="w", instance="a", key="billing"}
        values: 0+60x70
      - series: palisade_job_overdue_seconds{job="w", instance="b", key="billing"}
        values: 0+60x70
      - series: palisade_job_overdue_seconds{job="w", instance="a", key="report"}
        values: 0+60x10 0x60
    alert_rule_test:
      - alertname: PalisadeJobOverdue
        eval_time: 60m
      - alertname: PalisadeJobOverdue
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: w, key: billing, severity: warning}
            exp_annotations:
              summary: A periodic job of w has an unfinished period that was due 1h 1m 0s ago.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadejoboverdue

  - name: PalisadeProcessStarved
    interval: 1m
    input_series: # after 10m, a pauses once, and b is starved
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="a", le="0.2"}
        values: 0+60x10 659+60x9
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="a", le="0.4"}
        values: 0+60x20
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="a", le="+Inf"}
        values: 0+60x20
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="b", le="0.2"}
        values: 0+60x10 600x9
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="b", le="0.4"}
        values: 0+60x10 630+30x9
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="b", le="+Inf"}
        values: 0+60x10 630+30x9
    alert_rule_test:
      - alertname: PalisadeProcessStarved
        eval_time: 10m
      - alertname: PalisadeProcessStarved
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: w, instance: b, severity: warning}
            exp_annotations:
              summary: Node b of w is starved of CPU time; its goroutines wait about 0.4 s to run.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeprocessstarved

  - name: PalisadeReplicaStalled
    interval: 1m
    input_series: # after 10m, group 1 advances only on b; group 2 is idle
      - series: palisade_group_applied_index{job="w", instance="a", group="1"}
        values: 0+5x9 45x20
      - series: palisade_group_applied_index{job="w", instance="b", group="1"}
        values: 0+5x30
      - series: palisade_group_applied_index{job="w", instance="a", group="2"}
        values: 7x30
      - series: palisade_group_applied_index{job="w", instance="b", group="2"}
        values: 7x30
    alert_rule_test:
      - alertname: PalisadeReplicaStalled
        eval_time: 17m # still pending
      - alertname: PalisadeReplicaStalled
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: w, instance: a, group: "1", severity: warning}
            exp_annotations:
              summary: Node a of w has stopped applying entries in group 1.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadereplicastalled

  - name: PalisadeEventsDropped
    interval: 1m
    input_series: # old drops do not count
      - series: palisade_dropped_events_total{job="w", instance="a"}
        values: 5x9 6x30
    alert_rule_test:
      - alertname: PalisadeEventsDropped
        eval_time: 9m
      - alertname: PalisadeEventsDropped
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: warning}
            exp_annotations:
              summary: Node a of w dropped events, so its metrics undercount.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeeventsdropped
      - alertname: PalisadeEventsDropped
        eval_time: 25m

  - name: PalisadeNoLeader
    interval: 1m
    input_series: # no leader for a minute, then only a knows one, then no leader again
      - series: palisade_group_has_leader{job="w", instance="a", group="1"}
        values: 1x9 0 1x9 0x9
      - series: palisade_group_has_leader{job="w", instance="b", group="1"}
        values: 1x9 0x20
    alert_rule_test:
      - alertname: PalisadeNoLeader
        eval_time: 11m
      - alertname: PalisadeNoLeader
        eval_time: 21m
      - alertname: PalisadeNoLeader
        eval_time: 22m
        exp_alerts:
          - exp_labels: {job: w, group: "1", severity: critical}
            exp_annotations:
              summary: Group 1 of w has no leader.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenoleader

  - name: PalisadeNodeWithoutLeader
    interval: 1m
    input_series: # group 2 has no leader at all, which is PalisadeNoLeader
      - series: palisade_group_has_leader{job="w", instance="a", group="1"}
        values: 1x30
      - series: palisade_group_has_leader{job="w", instance="b", group="1"}
        values: 1x9 0x20
      - series: palisade_group_has_leader{job="w", instance="a", group="2"}
        values: 0x30
      - series: palisade_group_has_leader{job="w", instance="b", group="2"}
        values: 0x30
    alert_rule_test:
      - alertname: PalisadeNodeWithoutLeader
        eval_time: 11m
      - alertname: PalisadeNodeWithoutLeader
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: w, instance: b, group: "1", severity: warning}
            exp_annotations:
              summary: Node b of w has lost contact with the leader of group 1.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenodewithoutleader

  - name: PalisadeFrequentElections
    interval: 1m
    input_series: # two groups each; w has 20 elections in an hour, busy has 24
      - series: palisade_elections_total{job="w", instance="a"}
        values: 0x9 20x60
      - series: palisade_group_voters{job="w", instance="a", group="1"}
        values: 3x70
      - series: palisade_group_voters{job="w", instance="a", group="2"}
        values: 3x70
      - series: palisade_elections_total{job="busy", instance="a"}
        values: 0x9 20x20 24x40
      - series: palisade_group_voters{job="busy", instance="a", group="1"}
        values: 3x70
      - series: palisade_group_voters{job="busy", instance="a", group="2"}
        values: 3x70
    alert_rule_test:
      - alertname: PalisadeFrequentElections
        eval_time: 30m
      - alertname: PalisadeFrequentElections
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: busy, severity: warning}
            exp_annotations:
              summary: Cluster busy had 12 elections per group in the last hour.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadefrequentelections

  - name: PalisadeNoLeader with all replicas down
    interval: 1m
    input_series:
      - series: palisade_group_spare_voters{job="w", instance="a", group="1"}
        values: 0x9 -2x9
    alert_rule_test:
      - alertname: PalisadeNoLeader
        eval_time: 10m
      - alertname: PalisadeNoLeader
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: w, group: "1", severity: critical}
            exp_annotations:
              summary: Group 1 of w has no leader.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenoleader

  - name: PalisadeMemberNeedsReplacement
    interval: 1m
    input_series:
      - series: palisade_needs_replacement{job="w", instance="a"}
        values: 0x9 1x9
    alert_rule_test:
      - alertname: PalisadeMemberNeedsReplacement
        eval_time: 11m
      - alertname: PalisadeMemberNeedsReplacement
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: warning}
            exp_annotations:
              summary: Node a of w has lost its data and has not been replaced.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadememberneedsreplacement

  - name: PalisadeNoSpareVoters
    interval: 1m
    input_series:
      - series: palisade_group_spare_voters{job="w", instance="a", group="1"}
        values: 1x9 0x20
      - series: palisade_group_voters{job="w", instance="a", group="1"}
        values: 3x30
      - series: palisade_group_spare_voters{job="single", instance="a", group="1"}
        values: 0x30
      - series: palisade_group_voters{job="single", instance="a", group="1"}
        values: 1x30
    alert_rule_test:
      - alertname: PalisadeNoSpareVoters
        eval_time: 19m
      - alertname: PalisadeNoSpareVoters
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: w, severity: warning}
            exp_annotations:
              summary: In w, 1 groups will lose their quorum if another voter fails.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenosparevoters

  - name: PalisadeSecondCluster
    interval: 1m
    input_series:
      - series: palisade_cluster_warnings{job="w", kind="low_disk", instance="a"}
        values: 1x4 0x5
      - series: palisade_cluster_warnings{job="w", kind="second_cluster", instance="a"}
        values: 0x4 1x5
    alert_rule_test:
      - alertname: PalisadeSecondCluster
        eval_time: 5m
      - alertname: PalisadeAtRisk
        eval_time: 8m
      - alertname: PalisadeSecondCluster
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: w, severity: critical}
            exp_annotations:
              summary: Another cluster has the same name as w, so a key can have two holders.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadesecondcluster

  - name: PalisadeAtRisk
    interval: 1m
    input_series: # the first warning passes, and only a knows of the second
      - series: palisade_cluster_warnings{job="w", kind="low_disk", instance="a"}
        values: 1 0x8 2x10
      - series: palisade_cluster_warnings{job="w", kind="low_disk", instance="b"}
        values: 0x20
    alert_rule_test:
      - alertname: PalisadeAtRisk
        eval_time: 1m
      - alertname: PalisadeAtRisk
        eval_time: 10m
      - alertname: PalisadeAtRisk
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: w, kind: low_disk, severity: warning}
            exp_annotations:
              summary: Cluster w has the warning low_disk; palisadectl status says what its next failure would cost.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeatrisk

  - name: PalisadeMembershipChangeBlocked
    interval: 1m
    input_series: # b is partitioned
      - series: palisade_membership_blocked_steps{job="w", instance="a"}
        values: 0x9 2x20
      - series: palisade_membership_blocked_steps{job="w", instance="b"}
        values: 5x30
    alert_rule_test:
      - alertname: PalisadeMembershipChangeBlocked
        eval_time: 24m
      - alertname: PalisadeMembershipChangeBlocked
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: w, severity: warning}
            exp_annotations:
              summary: A membership change in w has 2 blocked steps.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisademembershipchangeblocked

  - name: PalisadeCommitsSlow
    interval: 1m
    input_series: # 1% of commits are slow on a, 2% on b
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="a", le="0.36450000000000005"}
        values: 0+99x30
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="a", le="1.0935000000000001"}
        values: 0+100x30
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="a", le="+Inf"}
        values: 0+100x30
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="b", le="0.36450000000000005"}
        values: 0+98x30
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="b", le="1.0935000000000001"}
        values: 0+100x30
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="b", le="+Inf"}
        values: 0+100x30
    alert_rule_test:
      - alertname: PalisadeCommitsSlow
        eval_time: 10m # still pending
      - alertname: PalisadeCommitsSlow
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: w, instance: b, severity: warning}
            exp_annotations:
              summary: Node b of w has a p99 commit latency of 0.729 s, more than half the proposal timeout.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadecommitsslow

  - name: PalisadeRenewalsFailing
    interval: 1m
    input_series: # a fails every ten minutes, b every three
      - series: palisade_renew_failures_total{job="w", instance="a"}
        values: 0x9 1x9 2x9 3x9
      - series: palisade_renew_failures_total{job="w", instance="b"}
        values: 0x2 1x2 2x2 3x2 4x2 5x2 6x2 7x2 8x2
    alert_rule_test:
      - alertname: PalisadeRenewalsFailing
        eval_time: 17m
      - alertname: PalisadeRenewalsFailing
        eval_time: 18m
        exp_alerts:
          - exp_labels: {job: w, instance: b, severity: warning}
            exp_annotations:
              summary: Renewals keep failing on node b of w.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisaderenewalsfailing

  - name: PalisadeLeaseLost
    interval: 1m
    input_series: # other loss reasons are ignored
      - series: palisade_leases_lost_total{job="w", instance="a", reason="renewal_timeout"}
        values: 3x9 4x9
      - series: palisade_leases_lost_total{job="w", instance="a", reason="expired"}
        values: 0x30
      - series: palisade_leases_lost_total{job="w", instance="a", reason="closed"}
        values: 0+1x30
      - series: palisade_leases_lost_total{job="w", instance="a", reason="max_hold"}
        values: 0+1x30
    alert_rule_test:
      - alertname: PalisadeLeaseLost
        eval_time: 9m
      - alertname: PalisadeLeaseLost
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: w, instance: a, reason: renewal_timeout, severity: warning}
            exp_annotations:
              summary: Node a of w lost leases that were not renewed in time (renewal_timeout).
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeleaselost

  - name: PalisadeUnexpectedLeaseLoss
    interval: 1m
    input_series:
      - series: palisade_leases_lost_total{job="w", instance="a", reason="renewal_timeout"}
        values: 0+1x30
      - series: palisade_leases_lost_total{job="w", instance="a", reason="expired"}
        values: 0+1x30
      - series: palisade_leases_lost_total{job="w", instance="a", reason="stopped"}
        values: 0x9 1x9
      - series: palisade_leases_lost_total{job="w", instance="a", reason="unknown"}
        values: 0x30
    alert_rule_test:
      - alertname: PalisadeUnexpectedLeaseLoss
        eval_time: 9m
      - alertname: PalisadeUnexpectedLeaseLoss
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: w, instance: a, reason: stopped, severity: critical}
            exp_annotations:
              summary: Node a of w lost leases unexpectedly (stopped).
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeunexpectedleaseloss

  - name: PalisadeLateRelease
    interval: 1m
    input_series: # a releases within 1.1 s and b later; the max_hold and revoked losses on c are ignored
      - series: palisade_late_release_seconds_bucket{job="w", instance="c", reason="max_hold", le="88.57350000000001"}
        values: 0x30
      - series: palisade_late_release_seconds_bucket{job="w", instance="c", reason="max_hold", le="+Inf"}
        values: 0x9 1x20
      - series: palisade_late_release_seconds_bucket{job="w", instance="c", reason="revoked", le="88.57350000000001"}
        values: 0x30
      - series: palisade_late_release_seconds_bucket{job="w", instance="c", reason="revoked", le="+Inf"}
        values: 0x9 1x20
      - series: palisade_late_release_seconds_bucket{job="w", instance="a", reason="renewal_timeout", le="0.36450000000000005"}
        values: 0x30
      - series: palisade_late_release_seconds_bucket{job="w", instance="a", reason="renewal_timeout", le="1.0935000000000001"}
        values: 0x9 1x20
      - series: palisade_late_release_seconds_bucket{job="w", instance="a", reason="renewal_timeout", le="3.2805000000000004"}
        values: 0x9 1x20
      - series: palisade_late_release_seconds_bucket{job="w", instance="a", reason="renewal_timeout", le="+Inf"}
        values: 0x9 1x20
      - series: palisade_late_release_seconds_bucket{job="w", instance="b", reason="renewal_timeout", le="0.36450000000000005"}
        values: 0x30
      - series: palisade_late_release_seconds_bucket{job="w", instance="b", reason="renewal_timeout", le="1.0935000000000001"}
        values: 0x9 1x20
      - series: palisade_late_release_seconds_bucket{job="w", instance="b", reason="renewal_timeout", le="3.2805000000000004"}
        values: 0x9 1x4 2x15
      - series: palisade_late_release_seconds_bucket{job="w", instance="b", reason="renewal_timeout", le="+Inf"}
        values: 0x9 1x4 2x15
    alert_rule_test:
      - alertname: PalisadeLateRelease
        eval_time: 14m
      - alertname: PalisadeLateRelease
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: w, instance: b, severity: warning}
            exp_annotations:
              summary: Node b of w released a lease up to 3.28 s after losing it.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadelaterelease

  - name: PalisadeStaleWrites
    interval: 1m
    input_series:
      - series: palisade_stale_writes_total{job="w", instance="a"}
        values: 8x9 9x9
      - series: palisade_election_stale_terms_total{job="w", instance="b"}
        values: 0x9 1x9
    alert_rule_test:
      - alertname: PalisadeStaleWrites
        eval_time: 9m
      - alertname: PalisadeStaleWrites
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: w, instance: a, severity: warning}
            exp_annotations:
              summary: Node a of w reported writes with stale fencing tokens.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadestalewrites
          - exp_labels: {job: w, instance: b, severity: warning}
            exp_annotations:
              summary: Node b of w reported writes with stale fencing tokens.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadestalewrites

  - name: PalisadePersistentStaleWrites
    interval: 1m
    input_series: # a stops after ten minutes
      - series: palisade_stale_writes_total{job="v", instance="a"}
        values: 0+1x10 10x30
      - series: palisade_stale_writes_total{job="w", instance="b"}
        values: 0+1x40
      - series: palisade_election_stale_terms_total{job="w", instance="b"} # causes no second alert
        values: 0+1x40
      - series: palisade_election_stale_terms_total{job="x", instance="c"} # c and d take turns
        values: 0 1x7 2x7 3x7
      - series: palisade_election_stale_terms_total{job="x", instance="d"}
        values: 0x4 1x7 2x7
    alert_rule_test:
      - alertname: PalisadePersistentStaleWrites
        eval_time: 15m
      - alertname: PalisadePersistentStaleWrites
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: w, severity: critical}
            exp_annotations:
              summary: Nodes of w have reported stale writes for 15 minutes.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadepersistentstalewrites
          - exp_labels: {job: x, severity: critical}
            exp_annotations:
              summary: Nodes of x have reported stale writes for 15 minutes.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadepersistentstalewrites

  - name: PalisadeLeaderFailing
    interval: 1m
    input_series:
      - series: palisade_election_failed_terms_total{job="v", instance="a"} # one outage of a minute
        values: 0x9 12 22x30
      - series: palisade_election_failed_terms_total{job="w", instance="b"} # always fails
        values: 0+16x40
      - series: palisade_election_failed_terms_total{job="x", instance="c"} # c and d take turns
        values: 0 1x7 2x7 3x7 4x7
      - series: palisade_election_failed_terms_total{job="x", instance="d"}
        values: 0x4 1x7 2x7 3x7
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname="PalisadeLeaderFailing", alertstate="firing", job="v"}[40m])
        eval_time: 40m
        exp_samples: []
    alert_rule_test:
      - alertname: PalisadeLeaderFailing
        eval_time: 15m
      - alertname: PalisadeLeaderFailing
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: w, severity: critical}
            exp_annotations:
              summary: The leaders of an election in w have returned errors for 15 minutes.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeleaderfailing
          - exp_labels: {job: x, severity: critical}
            exp_annotations:
              summary: The leaders of an election in x have returned errors for 15 minutes.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeleaderfailing

  - name: PalisadeUnavailable
    interval: 1m
    input_series: # a has one burst during an election
      - series: palisade_acquire_duration_seconds_count{job="w", instance="a", result="unavailable"}
        values: 0x9 30x30
      - series: palisade_acquire_duration_seconds_count{job="w", instance="b", result="unavailable"}
        values: 0x9 0+1x30
      - series: palisade_acquire_duration_seconds_count{job="w", instance="b", result="timeout"}
        values: 0+1x40
    alert_rule_test:
      - alertname: PalisadeUnavailable
        eval_time: 14m
      - alertname: PalisadeUnavailable
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: w, instance: b, result: unavailable, severity: critical}
            exp_annotations:
              summary: Acquires on node b of w are failing with ErrUnavailable.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeunavailable

  - name: PalisadeOverQuota
    interval: 1m
    input_series:
      - series: palisade_acquire_duration_seconds_count{job="w", instance="a", result="over_quota"}
        values: 4x9 5x9
      - series: palisade_acquire_duration_seconds_count{job="w", instance="a", result="queue_full"}
        values: 0+1x30
    alert_rule_test:
      - alertname: PalisadeOverQuota
        eval_time: 9m
      - alertname: PalisadeOverQuota
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: w, instance: a, result: over_quota, severity: warning}
            exp_annotations:
              summary: Acquires on node a of w were rejected because a quota or the limit of a policy was reached.
              runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeoverquota

  - name: a rolling restart fires no alerts
    interval: 1m
    input_series: # a is down from 30m to 32m, b from 40m to 42m, c from 50m to 52m
      - series: palisade_up{job="w", instance="a"}
        values: 1x29 stale _ 1x58
      - series: palisade_disk_free_bytes{job="w", instance="a"}
        values: 8589934592-4096x29 stale _ 8589000000-4096x58
      - series: palisade_group_has_leader{job="w", instance="a", group="1"}
        values: 1x29 stale _ 1x58
      - series: palisade_group_applied_index{job="w", instance="a", group="1"}
        values: 0+100x29 stale _ 3200+100x58
      - series: palisade_group_waiters{job="w", instance="a", group="1"}
        values: 3x29 stale _ 3x58
      - series: palisade_group_longest_queue{job="w", instance="a", group="1"}
        values: 1x29 stale _ 1x58
      - series: palisade_peer_reachable{job="w", instance="a", peer="2"}
        values: 1x29 stale _ 1x7 0x1 1x48
      - series: palisade_peer_reachable{job="w", instance="a", peer="3"}
        values: 1x29 stale _ 1x17 0x1 1x38
      - series: palisade_elections_total{job="w", instance="a"}
        values: 1x29 stale _ 1x7 2x9 3x40
      - series: palisade_renew_failures_total{job="w", instance="a"}
        values: 0x29 stale _ 0x7 1x9 2x40
      - series: palisade_leases_lost_total{job="w", instance="a", reason="renewal_timeout"}
        values: 0x29 stale _ 0x58
      - series: palisade_leases_lost_total{job="w", instance="a", reason="expired"}
        values: 0x29 stale _ 0x58
      - series: palisade_leases_lost_total{job="w", instance="a", reason="stopped"}
        values: 0x29 stale _ 0x58
      - series: palisade_leases_lost_total{job="w", instance="a", reason="unknown"}
        values: 0x29 stale _ 0x58
      - series: palisade_leases_lost_total{job="w", instance="a", reason="max_hold"}
        values: 0x29 stale _ 0x58
      - series: palisade_dropped_events_total{job="w", instance="a"}
        values: 0x29 stale _ 0x58
      - series: palisade_stale_writes_total{job="w", instance="a"}
        values: 0x29 stale _ 0x58
      - series: palisade_acquire_duration_seconds_count{job="w", instance="a", result="acquired"}
        values: 0+50x29 stale _ 0+50x58
      - series: palisade_acquire_duration_seconds_count{job="w", instance="a", result="timeout"}
        values: 0+1x29 stale _ 0+1x58
      - series: palisade_acquire_duration_seconds_count{job="w", instance="a", result="over_quota"}
        values: 0x29 stale _ 0x58
      - series: palisade_acquire_duration_seconds_count{job="w", instance="a", result="unavailable"}
        values: 0x29 stale _ 0x58
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="a", le="0.0015"}
        values: 0+59x29 stale _ 0+59x58
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="a", le="0.04050000000000001"}
        values: 0+60x29 stale _ 0+60x58
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="a", le="+Inf"}
        values: 0+60x29 stale _ 0+60x58
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="a", le="0.013500000000000002"}
        values: 0+95x29 stale _ 0+95x58
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="a", le="0.04050000000000001"}
        values: 0+100x29 stale _ 0+100x58
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="a", le="+Inf"}
        values: 0+100x29 stale _ 0+100x58
      - series: palisade_remaining_ratio_bucket{job="w", instance="a", le="0.6"}
        values: 0+0x29 stale _ 0+0x58
      - series: palisade_remaining_ratio_bucket{job="w", instance="a", le="0.7"}
        values: 0+5x29 stale _ 0+5x58
      - series: palisade_remaining_ratio_bucket{job="w", instance="a", le="0.8999999999999999"}
        values: 0+50x29 stale _ 0+50x58
      - series: palisade_remaining_ratio_bucket{job="w", instance="a", le="+Inf"}
        values: 0+50x29 stale _ 0+50x58
      - series: palisade_late_release_seconds_bucket{job="w", instance="a", reason="renewal_timeout", le="0.0015"}
        values: 0+0x29 stale _ 0+0x58
      - series: palisade_late_release_seconds_bucket{job="w", instance="a", reason="renewal_timeout", le="+Inf"}
        values: 0+0x29 stale _ 0+0x58
      - series: palisade_up{job="w", instance="b"}
        values: 1x39 stale _ 1x48
      - series: palisade_disk_free_bytes{job="w", instance="b"}
        values: 8589934592-4096x39 stale _ 8589000000-4096x48
      - series: palisade_group_has_leader{job="w", instance="b", group="1"}
        values: 1x39 stale _ 1x48
      - series: palisade_group_applied_index{job="w", instance="b", group="1"}
        values: 0+100x39 stale _ 4200+100x48
      - series: palisade_group_waiters{job="w", instance="b", group="1"}
        values: 3x39 stale _ 3x48
      - series: palisade_group_longest_queue{job="w", instance="b", group="1"}
        values: 1x39 stale _ 1x48
      - series: palisade_peer_reachable{job="w", instance="b", peer="1"}
        values: 1x29 0x1 1x7 stale _ 1x48
      - series: palisade_peer_reachable{job="w", instance="b", peer="3"}
        values: 1x39 stale _ 1x7 0x1 1x38
      - series: palisade_elections_total{job="w", instance="b"}
        values: 1x29 2x9 stale _ 1x7 2x40
      - series: palisade_renew_failures_total{job="w", instance="b"}
        values: 0x29 1x9 stale _ 0x7 1x40
      - series: palisade_leases_lost_total{job="w", instance="b", reason="renewal_timeout"}
        values: 0x39 stale _ 0x48
      - series: palisade_leases_lost_total{job="w", instance="b", reason="expired"}
        values: 0x39 stale _ 0x48
      - series: palisade_leases_lost_total{job="w", instance="b", reason="stopped"}
        values: 0x39 stale _ 0x48
      - series: palisade_leases_lost_total{job="w", instance="b", reason="unknown"}
        values: 0x39 stale _ 0x48
      - series: palisade_leases_lost_total{job="w", instance="b", reason="max_hold"}
        values: 0x39 stale _ 0x48
      - series: palisade_dropped_events_total{job="w", instance="b"}
        values: 0x39 stale _ 0x48
      - series: palisade_stale_writes_total{job="w", instance="b"}
        values: 0x39 stale _ 0x48
      - series: palisade_acquire_duration_seconds_count{job="w", instance="b", result="acquired"}
        values: 0+50x39 stale _ 0+50x48
      - series: palisade_acquire_duration_seconds_count{job="w", instance="b", result="timeout"}
        values: 0+1x39 stale _ 0+1x48
      - series: palisade_acquire_duration_seconds_count{job="w", instance="b", result="over_quota"}
        values: 0x39 stale _ 0x48
      - series: palisade_acquire_duration_seconds_count{job="w", instance="b", result="unavailable"}
        values: 0x39 stale _ 0x48
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="b", le="0.0015"}
        values: 0+59x39 stale _ 0+59x48
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="b", le="0.04050000000000001"}
        values: 0+60x39 stale _ 0+60x48
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="b", le="+Inf"}
        values: 0+60x39 stale _ 0+60x48
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="b", le="0.013500000000000002"}
        values: 0+95x39 stale _ 0+95x48
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="b", le="0.04050000000000001"}
        values: 0+100x39 stale _ 0+100x48
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="b", le="+Inf"}
        values: 0+100x39 stale _ 0+100x48
      - series: palisade_remaining_ratio_bucket{job="w", instance="b", le="0.6"}
        values: 0+0x39 stale _ 0+0x48
      - series: palisade_remaining_ratio_bucket{job="w", instance="b", le="0.7"}
        values: 0+5x39 stale _ 0+5x48
      - series: palisade_remaining_ratio_bucket{job="w", instance="b", le="0.8999999999999999"}
        values: 0+50x39 stale _ 0+50x48
      - series: palisade_remaining_ratio_bucket{job="w", instance="b", le="+Inf"}
        values: 0+50x39 stale _ 0+50x48
      - series: palisade_late_release_seconds_bucket{job="w", instance="b", reason="renewal_timeout", le="0.0015"}
        values: 0+0x39 stale _ 0+0x48
      - series: palisade_late_release_seconds_bucket{job="w", instance="b", reason="renewal_timeout", le="+Inf"}
        values: 0+0x39 stale _ 0+0x48
      - series: palisade_up{job="w", instance="c"}
        values: 1x49 stale _ 1x38
      - series: palisade_disk_free_bytes{job="w", instance="c"}
        values: 8589934592-4096x49 stale _ 8589000000-4096x38
      - series: palisade_group_has_leader{job="w", instance="c", group="1"}
        values: 1x49 stale _ 1x38
      - series: palisade_group_applied_index{job="w", instance="c", group="1"}
        values: 0+100x49 stale _ 5200+100x38
      - series: palisade_group_waiters{job="w", instance="c", group="1"}
        values: 3x49 stale _ 3x38
      - series: palisade_group_longest_queue{job="w", instance="c", group="1"}
        values: 1x49 stale _ 1x38
      - series: palisade_peer_reachable{job="w", instance="c", peer="1"}
        values: 1x29 0x1 1x17 stale _ 1x38
      - series: palisade_peer_reachable{job="w", instance="c", peer="2"}
        values: 1x39 0x1 1x7 stale _ 1x38
      - series: palisade_elections_total{job="w", instance="c"}
        values: 1x29 2x9 3x9 stale _ 1x38
      - series: palisade_renew_failures_total{job="w", instance="c"}
        values: 0x29 1x9 2x9 stale _ 0x38
      - series: palisade_leases_lost_total{job="w", instance="c", reason="renewal_timeout"}
        values: 0x49 stale _ 0x38
      - series: palisade_leases_lost_total{job="w", instance="c", reason="expired"}
        values: 0x49 stale _ 0x38
      - series: palisade_leases_lost_total{job="w", instance="c", reason="stopped"}
        values: 0x49 stale _ 0x38
      - series: palisade_leases_lost_total{job="w", instance="c", reason="unknown"}
        values: 0x49 stale _ 0x38
      - series: palisade_leases_lost_total{job="w", instance="c", reason="max_hold"}
        values: 0x49 stale _ 0x38
      - series: palisade_dropped_events_total{job="w", instance="c"}
        values: 0x49 stale _ 0x38
      - series: palisade_stale_writes_total{job="w", instance="c"}
        values: 0x49 stale _ 0x38
      - series: palisade_acquire_duration_seconds_count{job="w", instance="c", result="acquired"}
        values: 0+50x49 stale _ 0+50x38
      - series: palisade_acquire_duration_seconds_count{job="w", instance="c", result="timeout"}
        values: 0+1x49 stale _ 0+1x38
      - series: palisade_acquire_duration_seconds_count{job="w", instance="c", result="over_quota"}
        values: 0x49 stale _ 0x38
      - series: palisade_acquire_duration_seconds_count{job="w", instance="c", result="unavailable"}
        values: 0x49 stale _ 0x38
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="c", le="0.0015"}
        values: 0+59x49 stale _ 0+59x38
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="c", le="0.04050000000000001"}
        values: 0+60x49 stale _ 0+60x38
      - series: palisade_scheduling_delay_seconds_bucket{job="w", instance="c", le="+Inf"}
        values: 0+60x49 stale _ 0+60x38
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="c", le="0.013500000000000002"}
        values: 0+95x49 stale _ 0+95x38
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="c", le="0.04050000000000001"}
        values: 0+100x49 stale _ 0+100x38
      - series: palisade_commit_duration_seconds_bucket{job="w", instance="c", le="+Inf"}
        values: 0+100x49 stale _ 0+100x38
      - series: palisade_remaining_ratio_bucket{job="w", instance="c", le="0.6"}
        values: 0+0x49 stale _ 0+0x38
      - series: palisade_remaining_ratio_bucket{job="w", instance="c", le="0.7"}
        values: 0+5x49 stale _ 0+5x38
      - series: palisade_remaining_ratio_bucket{job="w", instance="c", le="0.8999999999999999"}
        values: 0+50x49 stale _ 0+50x38
      - series: palisade_remaining_ratio_bucket{job="w", instance="c", le="+Inf"}
        values: 0+50x49 stale _ 0+50x38
      - series: palisade_late_release_seconds_bucket{job="w", instance="c", reason="renewal_timeout", le="0.0015"}
        values: 0+0x49 stale _ 0+0x38
      - series: palisade_late_release_seconds_bucket{job="w", instance="c", reason="renewal_timeout", le="+Inf"}
        values: 0+0x49 stale _ 0+0x38
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[90m:1m])
        eval_time: 90m
      # Pending alerts confirm that the rules saw the restarts.
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="pending"}[90m:1m]))
        eval_time: 90m
        exp_samples:
          - labels: '{alertname="PalisadeNodeMissing"}'
            value: 1
          - labels: '{alertname="PalisadePeerUnreachable"}'
            value: 6
          - labels: '{alertname="PalisadeRenewalsFailing"}'
            value: 3

  - name: A spare and a handover fire no alert
    interval: 1m
    input_series: # d is a spare until it replaces c at 20m
      - series: palisade_up{job="w", instance="a"}
        values: 1x60
      - series: palisade_up{job="w", instance="b"}
        values: 1x60
      - series: palisade_up{job="w", instance="c"}
        values: 1x19 stale
      - series: palisade_up{job="w", instance="d"}
        values: 1x60
      - series: palisade_is_spare{job="w", instance="d"}
        values: 1x19 0x40
      - series: palisade_available{job="w", instance="d"}
        values: 0 1x59
      - series: palisade_peer_reachable{job="w", instance="a", peer="b"}
        values: 1x60
      - series: palisade_peer_reachable{job="w", instance="a", peer="c"}
        values: 1x19 0 stale
      - series: palisade_peer_reachable{job="w", instance="a", peer="d"}
        values: _x20 1x40
      - series: palisade_group_voters{job="w", instance="a", group="1"}
        values: 3x19 4 3x39
      - series: palisade_group_spare_voters{job="w", instance="a", group="1"}
        values: 1x19 0 1x39
      - series: palisade_group_relayed{job="w", instance="d", group="1"}
        values: _x20 1 0x39
      - series: palisade_elections_total{job="w", instance="a"}
        values: 1x19 2x40
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[60m:1m])
        eval_time: 60m
