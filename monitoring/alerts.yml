# Alerts for Prometheus. docs/operate/monitoring.md says for each what to do.
#
# severity critical: clients notice, or will soon, or a disaster would lose data.
# warning: look at it within a day.
#
# The labels `namespace` and `service`, which the Prometheus Operator adds, and the label `cluster`,
# which you may give your targets, tell clusters apart.
groups:
  - name: kvstore
    rules:
      - alert: KvstoreNodeDown
        # A node is down, keeps crashing, or has vanished, like a pod that cannot be scheduled.
        # A quick restart shows only in the CPU time, which begins at 0 again.
        # The other nodes tell a vanished node from a removed one. The last part covers all nodes.
        expr: >-
          up{job="kvstore"} == 0
          or changes(up{job="kvstore"}[5m]) > 4
          or resets(process_cpu_seconds_total{job="kvstore"}[21m]) > 3
          or (
            count by (job, namespace, service, cluster) (last_over_time(up{job="kvstore"}[2m]))
            < max by (job, namespace, service, cluster) (kvstore_nodes)
            and max by (job, namespace, service, cluster) (kvstore_silent_nodes) > 0
          )
          or (
            max by (job, namespace, service, cluster) (max_over_time(up{job="kvstore"}[6h]))
            unless max by (job, namespace, service, cluster) (up{job="kvstore"})
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ if $labels.instance }}Node {{ $labels.instance }} does not answer.
            {{- else }}Nodes have vanished from the targets of Prometheus.{{ end }}

      - alert: KvstorePartitionsLeaderless
        expr: kvstore_partitions_leaderless > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader for {{ $value }} partitions. They take no writes."

      - alert: KvstoreNodeNotReady
        expr: kvstore_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} runs and does not serve."

      - alert: KvstoreReplicasMissing
        expr: kvstore_partitions_short_of_replicas > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions led by {{ $labels.instance }} have a replica that is down, full or far behind."

      - alert: KvstoreSinglePointOfFailure
        # The last part keeps a long rolling restart from counting.
        expr: >-
          sum by (job, namespace, service, cluster, loss) (kvstore_groups_at_risk{avoidable="true"}) > 0
          unless on (job, namespace, service, cluster)
          abs(time() - process_start_time_seconds{job="kvstore"}) < 300
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} Raft groups would stop after the loss of one {{ $labels.loss }}."

      - alert: KvstoreLinkFaulty
        # The links from a node that is down are cut too, but KvstoreNodeDown covers that node.
        expr: >-
          kvstore_link_faulty == 1
          and on (job, namespace, service, sender)
          label_replace(kvstore_info, "sender", "$1", "node", "(.*)")
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The cluster is degraded: the link from {{ $labels.sender }} to {{ $labels.receiver }} is {{ $labels.fault }}."

      - alert: KvstoreDiskFull
        expr: kvstore_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} refuses writes: its disk is full."

      - alert: KvstoreDiskFillsUp
        expr: >-
          kvstore_disk_free_bytes < 4 * kvstore_disk_reserve_bytes
          or (
            predict_linear(kvstore_disk_free_bytes[6h], 24 * 3600) < kvstore_disk_reserve_bytes
            and kvstore_disk_free_bytes offset 6h
          )
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.instance }} is almost full, or will be within a day."

      - alert: KvstoreDiskSlow
        expr: kvstore_log_slowest_write_seconds > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A write to the commit log of {{ $labels.instance }} took {{ $value | humanizeDuration }}."

      - alert: KvstoreReplicasDiffer
        expr: increase(kvstore_scrub_mismatches_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has heard of replicas that differ."

      - alert: KvstoreDataReplaced
        expr: kvstore_rebuilds > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has replaced damaged data {{ $value }} times in a row."

      - alert: KvstoreRefusals
        expr: >-
          sum by (instance, reason)
          (rate(kvstore_refusals_total{reason=~"overloaded|queue_full|unavailable"}[2m])) > 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} refuses {{ $value | humanize }} requests a second: {{ $labels.reason }}."

      - alert: KvstoreElections
        # Moves of partitions, which change the map, and long rolling restarts do not count.
        expr: >-
          rate(kvstore_raft_elections_total[5m]) > 0
          unless changes(kvstore_map_epoch[5m]) > 0
          unless on (job, namespace, service, cluster)
          abs(time() - process_start_time_seconds{job="kvstore"}) < 300
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "The partitions of node {{ $labels.instance }} elect leaders again and again."

      - alert: KvstoreFollowerBehind
        expr: kvstore_raft_lag_entries > 10000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.follower }} lacks {{ $value | humanize }} log entries."

      - alert: KvstoreNodeShortOfCpu
        # A node that has handed over seems to recover, until it leads again.
        expr: avg_over_time(kvstore_short_of_cpu[10m]) > 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is short of CPU, and should not lead."

      - alert: KvstoreNodeOverloaded
        expr: avg_over_time(kvstore_overloaded[2m]) > 0.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} is overloaded, and holds new work back."

      - alert: KvstoreNodeBusy
        # The rounds leave out the time for reading and answering calls.
        expr: >-
          rate(kvstore_round_duration_seconds_sum[5m]) > 0.8
          or rate(kvstore_event_loop_cpu_seconds_total[5m]) > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is busy {{ $value | humanizePercentage }} of the time."

      # Automatic issuers renew when a third of the lifetime is left. A node cannot see whether a
      # user who stays connected has renewed its certificate.
      - alert: KvstoreCertificateExpires
        expr: >
          kvstore_certificate_expiry_timestamp_seconds{certificate!~"user .*"} - time() < 30 * 86400
          unless kvstore_certificate_expiry_timestamp_seconds - time()
          > kvstore_certificate_lifetime_seconds / 4
        labels: {severity: warning}
        annotations:
          summary: "A certificate at {{ $labels.instance }} expires soon: {{ $labels.certificate }}."

      - alert: KvstoreConnectionsRunOut
        expr: process_open_fds{job="kvstore"} > 0.7 * process_max_fds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} will soon refuse new clients."

  - name: kvstore-copies
    rules:
      - alert: KvstoreMirrorDown
        # It is down, keeps crashing, or has vanished, like a pod that cannot be scheduled.
        expr: >-
          up{job="kvstore-mirror"} == 0
          or changes(up{job="kvstore-mirror"}[20m]) > 4
          or (
            max by (job, namespace, service, cluster) (max_over_time(up{job="kvstore-mirror"}[6h]))
            unless max by (job, namespace, service, cluster) (up{job="kvstore-mirror"})
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The mirror is down, so the standby gets no writes."

      - alert: KvstoreMirrorLags
        expr: kvstore_mirror_lag_seconds > 60 unless kvstore_mirror_consistent == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The standby of mirror {{ $labels.instance }} is {{ $value | humanizeDuration }} behind."

      - alert: KvstoreStandbyIncomplete
        expr: kvstore_mirror_consistent == 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "Mirror {{ $labels.instance }} has not finished its full copy."

      - alert: KvstoreMirrorFails
        expr: rate(kvstore_mirror_failures_total[5m]) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.instance }} fails again and again."

      - alert: KvstoreStandbyLacksUsers
        expr: kvstore_mirror_follows_users == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.instance }} does not copy users, so the standby's are outdated."

      - alert: KvstoreBackupDown
        # It is down, keeps crashing, or has vanished, like a pod that cannot be scheduled.
        expr: >-
          up{job="kvstore-backup"} == 0
          or changes(up{job="kvstore-backup"}[20m]) > 4
          or (
            max by (job, namespace, service, cluster) (max_over_time(up{job="kvstore-backup"}[6h]))
            unless max by (job, namespace, service, cluster) (up{job="kvstore-backup"})
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The continuous backup is down."

      - alert: KvstoreBackupOld
        expr: >-
          kvstore_backup_age_seconds > 300
          unless kvstore_backup_age_seconds < kvstore_backup_interval_seconds + 300
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The continuous backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old."

      - alert: KvstoreBackupBlocked
        expr: kvstore_backup_failing == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup of {{ $labels.instance }} is blocked in the task {{ $labels.task }}: {{ $labels.cause }}."

      - alert: KvstoreBackupFails
        # The backup pauses for up to five minutes between two attempts.
        expr: rate(kvstore_backup_failures_total[10m]) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup of {{ $labels.instance }} fails again and again."
