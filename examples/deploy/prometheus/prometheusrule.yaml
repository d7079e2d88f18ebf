# Generated from docs/prometheus/palisade.rules.yml. To update it, run:
#
#     go test ./internal/deploytest -update
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: ledger
spec:
  groups:
    - name: palisade-settings
      rules:
        # Set these to the smallest TTL in use (Config.TTL or WithTTL) and to
        # Config.ElectionTimeout, which defaults to 1 s, or 0.1 s for a single
        # node. If clusters differ, use the smallest values.
        - record: palisade:ttl_seconds
          expr: vector(15)
        - record: palisade:election_timeout_seconds
          expr: vector(1)
        # Timeout of one batch proposal: min(TTL/8, election timeout).
        - record: palisade:attempt_timeout_seconds
          expr: clamp_max(palisade:ttl_seconds / 8, scalar(palisade:election_timeout_seconds))

    - name: palisade-records
      rules:
        # Clients and spares may exit at any time, and must not hide a missing member.
        - record: instance:palisade_up:member
          expr: palisade_up unless palisade_is_client == 1 unless palisade_is_spare == 1
        # Quantile 1 is the maximum, rounded up to a bucket boundary.
        - record: instance:palisade_scheduling_delay_seconds:max1h
          expr: histogram_quantile(1, rate(palisade_scheduling_delay_seconds_bucket[1h]))
        # Excludes the losses that a caller has asked for, whose safety margin is not TTL/10.
        - record: instance:palisade_late_release_seconds:max15m
          expr: histogram_quantile(1, sum without (reason) (rate(palisade_late_release_seconds_bucket{reason!~"max_hold|revoked|closed"}[15m])))
        - record: instance:palisade_commit_duration_seconds:p99_10m
          expr: histogram_quantile(0.99, rate(palisade_commit_duration_seconds_bucket[10m]))
        # The highest total that any replica has reported. Without max_over_time, it
        # would fall while only a replica that lags or replays its log is scraped.
        - record: job_group:palisade_group_traffic:max1h
          expr: max by (job, cluster_id, group, event) (max_over_time(palisade_group_traffic_total[1h]))

    - name: palisade-nodes
      rules:
        - alert: PalisadeNodeStopped
          expr: palisade_stopped == 1
          labels:
            severity: critical
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} stopped after a fatal error.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenodestopped

        - alert: PalisadeStorageFailed
          expr: palisade_storage_failed == 1
          labels:
            severity: critical
          annotations:
            summary: The storage of node {{ $labels.instance }} of {{ $labels.job }} has failed.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadestoragefailed

        # The cluster size is a node's number of peers plus one.
        - alert: PalisadeNodeMissing
          expr: count by (job) (instance:palisade_up:member) < max by (job) (count by (job, instance) (palisade_peer_reachable)) + 1
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Only {{ $value }} members of {{ $labels.job }} are being scraped.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenodemissing

        # Resolves after a day, so a decommissioned cluster does not alert forever.
        - alert: PalisadeClusterMissing
          expr: count by (job) (last_over_time(instance:palisade_up:member[1d])) unless count by (job) (instance:palisade_up:member)
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: All {{ $value }} nodes of {{ $labels.job }} have stopped reporting metrics.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeclustermissing

        - alert: PalisadeNoMetrics
          expr: absent(palisade_up)
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: No Palisade metrics are being scraped.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenometrics

        # Blocked acquires keep waiting, so they do not trigger PalisadeUnavailable.
        # The offset ignores processes that have just started.
        - alert: PalisadeProcessUnavailable
          expr: count by (job) (palisade_available == 0 and palisade_up == 1 and palisade_available offset 2m == 0)
          for: 3m
          labels:
            severity: critical
          annotations:
            summary: In {{ $labels.job }}, {{ $value }} processes cannot take locks.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeprocessunavailable

        # PalisadeProcessUnavailable covers a member that cannot take locks either.
        - alert: PalisadeMemberCatchingUp
          expr: palisade_catching_up == 1 and palisade_available == 1
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: Process {{ $labels.instance }} has not been admitted, or has not caught up.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisademembercatchingup

        # The delay allows a restarted replica to catch up.
        - alert: PalisadeMemberRelayed
          expr: sum without (group) (palisade_group_relayed) > 0 and palisade_up == 1
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} serves {{ $value }} groups through another member.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadememberrelayed

        # Peers are checked every 10 s.
        - alert: PalisadePeerUnreachable
          expr: palisade_peer_reachable == 0
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} cannot reach node {{ $labels.peer }}.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadepeerunreachable

        # A replica stops serving new requests below 256 MiB and resumes at 320 MiB.
        # A value of 0 means unknown.
        - alert: PalisadeDiskLow
          expr: palisade_disk_free_bytes < 320 * 2 ^ 20 > 0
          labels:
            severity: critical
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} has {{ $value | humanize1024 }}B of free disk space; its replicas stop serving new requests below 256 MiB.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadedisklow

        - alert: PalisadeDiskFilling
          expr: predict_linear(palisade_disk_free_bytes[6h], 24 * 3600) < 256 * 2 ^ 20 and palisade_disk_free_bytes > 0
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} is predicted to run out of disk space within a day.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadediskfilling

        # The library scales the rotation deadline to the certificate's lifetime.
        - alert: PalisadeCertificateExpiring
          expr: time() > palisade_certificate_rotate_by_timestamp_seconds
          labels:
            severity: warning
          annotations:
            summary: A certificate or CA of {{ $labels.instance }} of {{ $labels.job }} is overdue for rotation.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadecertificateexpiring

        - alert: PalisadeCertificateNearlyExpired
          expr: |
            palisade_certificate_expiry_timestamp_seconds - time()
              < (palisade_certificate_expiry_timestamp_seconds - palisade_certificate_rotate_by_timestamp_seconds) / 4
          labels:
            severity: critical
          annotations:
            summary: The certificate chain of {{ $labels.instance }} of {{ $labels.job }} has {{ $value | humanizeDuration }} left.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadecertificatenearlyexpired

        - alert: PalisadeProcessPaused
          expr: instance:palisade_scheduling_delay_seconds:max1h > scalar(palisade:ttl_seconds) / 4
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} paused for up to {{ $value | printf "%.3g" }} s, more than a quarter of the TTL.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeprocesspaused

        - alert: PalisadeProcessStarved
          expr: histogram_quantile(0.8, rate(palisade_scheduling_delay_seconds_bucket[2m])) > 0.2
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} is starved of CPU time; its goroutines wait about {{ $value | printf "%.1f" }} s to run.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeprocessstarved

        - alert: PalisadeReplicaStalled
          expr: changes(palisade_group_applied_index[5m]) == 0 and on (job, group) max by (job, group) (changes(palisade_group_applied_index[5m])) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} has stopped applying entries in group {{ $labels.group }}.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadereplicastalled

        - alert: PalisadeEventsDropped
          expr: increase(palisade_dropped_events_total[10m]) > 0
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} dropped events, so its metrics undercount.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeeventsdropped

    - name: palisade-groups
      rules:
        # The second term covers a group whose replicas are all down.
        - alert: PalisadeNoLeader
          expr: max by (job, group) (palisade_group_has_leader) == 0 or max by (job, group) (palisade_group_spare_voters) < 0
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: Group {{ $labels.group }} of {{ $labels.job }} has no leader.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenoleader

        - alert: PalisadeNodeWithoutLeader
          expr: palisade_group_has_leader == 0 and on (job, group) max by (job, group) (palisade_group_has_leader) == 1
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} has lost contact with the leader of group {{ $labels.group }}.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenodewithoutleader

        # The threshold allows for a rolling restart of three nodes.
        - alert: PalisadeFrequentElections
          expr: max by (job) (increase(palisade_elections_total[1h]) / on (job, instance) count by (job, instance) (palisade_group_voters)) > 10
          labels:
            severity: warning
          annotations:
            summary: Cluster {{ $labels.job }} had {{ $value | printf "%.0f" }} elections per group in the last hour.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadefrequentelections

        - alert: PalisadeCommitsSlow
          expr: instance:palisade_commit_duration_seconds:p99_10m > scalar(palisade:attempt_timeout_seconds) / 2
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} has a p99 commit latency of {{ $value | printf "%.3g" }} s, more than half the proposal timeout.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadecommitsslow

        # One election causes a single failure, which does not trigger this alert.
        - alert: PalisadeRenewalsFailing
          expr: increase(palisade_renew_failures_total[5m]) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: Renewals keep failing on node {{ $labels.instance }} of {{ $labels.job }}.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisaderenewalsfailing

    - name: palisade-membership
      rules:
        - alert: PalisadeMemberNeedsReplacement
          expr: palisade_needs_replacement == 1
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} has lost its data and has not been replaced.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadememberneedsreplacement

        # Uses the view of the best-connected member, and ignores single-member clusters.
        - alert: PalisadeNoSpareVoters
          expr: count by (job) (max by (job, group) (palisade_group_spare_voters and palisade_group_voters > 1) == 0)
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: In {{ $labels.job }}, {{ $value }} groups will lose their quorum if another voter fails.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadenosparevoters

        # The warning lasts at least a minute, except in a process that joins the other cluster.
        - alert: PalisadeSecondCluster
          expr: max by (job) (palisade_cluster_warnings{kind="second_cluster"}) > 0
          for: 30s
          labels:
            severity: critical
          annotations:
            summary: Another cluster has the same name as {{ $labels.job }}, so a key can have two holders.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadesecondcluster

        # The members take up to three minutes to warn, so this fires within five of the cause.
        - alert: PalisadeAtRisk
          expr: max by (job, kind) (palisade_cluster_warnings{kind!="second_cluster"}) > 0
          for: 1m
          labels:
            severity: warning
          annotations:
            summary: Cluster {{ $labels.job }} has the warning {{ $labels.kind }}; palisadectl status says what its next failure would cost.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeatrisk

        - alert: PalisadeMembershipChangeBlocked
          expr: min by (job) (palisade_membership_blocked_steps) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: A membership change in {{ $labels.job }} has {{ $value }} blocked steps.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisademembershipchangeblocked

    - name: palisade-leases
      rules:
        - alert: PalisadeLeaseLost
          expr: increase(palisade_leases_lost_total{reason=~"renewal_timeout|expired"}[10m]) > 0
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} lost leases that were not renewed in time ({{ $labels.reason }}).
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeleaselost

        - alert: PalisadeUnexpectedLeaseLoss
          expr: increase(palisade_leases_lost_total{reason=~"stopped|unknown"}[10m]) > 0
          labels:
            severity: critical
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} lost leases unexpectedly ({{ $labels.reason }}).
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeunexpectedleaseloss

        # Validity ends at 0.9 TTL, and the key can be granted again 0.1 TTL later.
        - alert: PalisadeLateRelease
          expr: instance:palisade_late_release_seconds:max15m > scalar(palisade:ttl_seconds) / 10
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} released a lease up to {{ $value | printf "%.3g" }} s after losing it.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadelaterelease

        - alert: PalisadeStaleWrites
          expr: |
            increase(palisade_stale_writes_total[10m]) > 0
            or increase(palisade_election_stale_terms_total[10m]) > 0
          labels:
            severity: warning
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} reported writes with stale fencing tokens.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadestalewrites

        # The candidates of an election fail in turn, so each process may report only rarely.
        - alert: PalisadePersistentStaleWrites
          expr: |
            sum by (job) (increase(palisade_stale_writes_total[5m])) > 0
            or sum by (job) (increase(palisade_election_stale_terms_total[5m])) > 0
          for: 15m
          labels:
            severity: critical
          annotations:
            summary: Nodes of {{ $labels.job }} have reported stale writes for 15 minutes.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadepersistentstalewrites

        # The candidates fail in turn, so the sum covers all processes. An outage of a minute makes
        # the expression true for about six.
        - alert: PalisadeLeaderFailing
          expr: sum by (job) (increase(palisade_election_failed_terms_total[5m])) > 0
          for: 15m
          labels:
            severity: critical
          annotations:
            summary: The leaders of an election in {{ $labels.job }} have returned errors for 15 minutes.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeleaderfailing

        # A move or a crash leaves a partition idle for seconds.
        - alert: PalisadePartitionsIdle
          expr: palisade_partitions_idle > 0
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: Node {{ $labels.instance }} of {{ $labels.job }} is not working on {{ $value }} of its partitions.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadepartitionsidle

        # A period counts as overdue while it runs, so the limit must exceed your longest run.
        - alert: PalisadeJobOverdue
          expr: max by (job, key) (palisade_job_overdue_seconds) > 3600
          labels:
            severity: warning
          annotations:
            summary: A periodic job of {{ $labels.job }} has an unfinished period that was due {{ $value | humanizeDuration }} ago.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadejoboverdue

    - name: palisade-acquires
      rules:
        # The delay ignores brief failures during an election.
        - alert: PalisadeUnavailable
          expr: increase(palisade_acquire_duration_seconds_count{result="unavailable"}[5m]) > 0
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: Acquires on node {{ $labels.instance }} of {{ $labels.job }} are failing with ErrUnavailable.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeunavailable

        - alert: PalisadeOverQuota
          expr: increase(palisade_acquire_duration_seconds_count{result="over_quota"}[10m]) > 0
          labels:
            severity: warning
          annotations:
            summary: Acquires on node {{ $labels.instance }} of {{ $labels.job }} were rejected because a quota or the limit of a policy was reached.
            runbook_url: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/alerts.md#palisadeoverquota
