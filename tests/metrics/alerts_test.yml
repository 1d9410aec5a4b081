# Run by test_monitoring_files.py: promtool test rules. An alert fires, or does not, at a moment.
rule_files:
  - ../../monitoring/alerts.yml
evaluation_interval: 1m

tests:
  - name: a node that does not answer
    interval: 1m
    input_series:
      - series: up{job="kvstore", instance="n1"}
        values: 1 1 0x10
      - series: up{job="other", instance="n1"}
        values: 0x12
    alert_rule_test:
      - {alertname: KvstoreNodeDown, eval_time: 1m}
      - alertname: KvstoreNodeDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: kvstore, instance: n1}
            exp_annotations: {summary: "Node n1 does not answer."}

  - name: a lossy link between running nodes, and a cut link from a node that is down
    interval: 1m
    input_series:
      - series: kvstore_link_faulty{instance="a", sender="n2", receiver="n1", fault="lossy"}
        values: 1x10
      - series: kvstore_link_faulty{instance="a", sender="n3", receiver="n1", fault="cut"}
        values: 1x10
      - series: kvstore_info{instance="b", node="n2"}
        values: 1x10
    alert_rule_test:
      - {alertname: KvstoreLinkFaulty, eval_time: 1m}
      - alertname: KvstoreLinkFaulty
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, sender: n2, receiver: n1, fault: lossy}
            exp_annotations:
              summary: "The cluster is degraded: the link from n2 to n1 is lossy."

  - name: a node that is short of CPU whenever it leads, and one that was so for a minute
    interval: 1m
    input_series:
      - series: kvstore_short_of_cpu{instance="n1"}
        values: 0x10 1 0 1 1 0 1 1 1 1 0 1 1 1 1
      - series: kvstore_short_of_cpu{instance="n2"}
        values: 0x14 1 0x9
    alert_rule_test:
      - {alertname: KvstoreNodeShortOfCpu, eval_time: 15m}
      - alertname: KvstoreNodeShortOfCpu
        eval_time: 23m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations: {summary: "Node n1 is short of CPU, and should not lead."}

  - name: a node that stays overloaded, and one that has met a short burst
    interval: 15s
    input_series:
      - series: kvstore_overloaded{instance="n1"}
        values: 0x20 1x20
      - series: kvstore_overloaded{instance="n2"}
        values: 0x30 1 1 0x8
    alert_rule_test:
      - {alertname: KvstoreNodeOverloaded, eval_time: 6m}
      - alertname: KvstoreNodeOverloaded
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1}
            exp_annotations: {summary: "Node n1 is overloaded, and holds new work back."}

  - name: a disk that loses 10 GB an hour, and has 100 GB left after 6 hours
    interval: 5m
    input_series:
      - series: kvstore_disk_free_bytes{instance="n1"}
        values: 160000000000-833333333x96
      - series: kvstore_disk_reserve_bytes{instance="n1"}
        values: 134217728x96
    alert_rule_test:
      - {alertname: KvstoreDiskFillsUp, eval_time: 5h} # too early to tell
      - alertname: KvstoreDiskFillsUp
        eval_time: 7h
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: The disk of node n1 is almost full, or will be within a day.

  - name: leaders change when a node restarts, and some clients ask the old ones
    interval: 1m
    input_series:
      - series: kvstore_raft_elections_total{instance="n1"}
        values: 0 0 7 9x30
      - series: kvstore_refusals_total{instance="n1", reason="not_leader"}
        values: 0+600x30
    alert_rule_test:
      - {alertname: KvstoreElections, eval_time: 25m}
      - {alertname: KvstoreRefusals, eval_time: 25m}

  - name: a queue that is full
    interval: 1m
    input_series:
      - series: kvstore_refusals_total{instance="n1", reason="queue_full"}
        values: 0+600x30
    alert_rule_test:
      - alertname: KvstoreRefusals
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1, reason: queue_full}
            exp_annotations:
              summary: "Node n1 refuses 10 requests a second: queue_full."

  - name: a mirror that has exited, and a backup whose pod was replaced and later vanished
    interval: 1m
    input_series:
      - series: up{job="kvstore-mirror", instance="m"}
        values: 1 1 0x40
      - series: up{job="kvstore-backup", instance="old", namespace="shop"}
        values: 1 1 stale
      - series: up{job="kvstore-backup", instance="new", namespace="shop"}
        values: _ _ 1x18 stale
    alert_rule_test:
      - {alertname: KvstoreMirrorDown, eval_time: 4m}
      - alertname: KvstoreMirrorDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, job: kvstore-mirror, instance: m}
            exp_annotations: {summary: "The mirror is down, so the standby gets no writes."}
      - {alertname: KvstoreNodeDown, eval_time: 8m}
      - {alertname: KvstoreBackupDown, eval_time: 19m}
      - alertname: KvstoreBackupDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: kvstore-backup, namespace: shop}
            exp_annotations: {summary: "The continuous backup is down."}

  - name: a mirror that has stalled, and one whose full copy does not end
    interval: 1m
    input_series:
      - series: kvstore_mirror_lag_seconds{instance="stalled"}
        values: 0+60x40
      - series: kvstore_mirror_consistent{instance="stalled"}
        values: 1x40
      - series: kvstore_mirror_failures_total{instance="stalled"}
        values: 0+10x40
      - series: kvstore_mirror_lag_seconds{instance="copying"}
        values: 0+60x40
      - series: kvstore_mirror_consistent{instance="copying"}
        values: 0x40
      - series: kvstore_mirror_failures_total{instance="copying"}
        values: 0 0 1x38
      - series: kvstore_mirror_follows_users{instance="stalled"}
        values: 1x40
      - series: kvstore_mirror_follows_users{instance="copying"}
        values: 0x40
    alert_rule_test:
      - alertname: KvstoreMirrorLags
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: stalled}
            exp_annotations: {summary: "The standby of mirror stalled is 10m 0s behind."}
      - {alertname: KvstoreStandbyIncomplete, eval_time: 20m}
      - alertname: KvstoreStandbyIncomplete
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: critical, instance: copying}
            exp_annotations: {summary: "Mirror copying has not finished its full copy."}
      - {alertname: KvstoreStandbyLacksUsers, eval_time: 5m}
      - alertname: KvstoreStandbyLacksUsers
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: copying}
            exp_annotations:
              summary: "Mirror copying does not copy users, so the standby's are outdated."
      - alertname: KvstoreMirrorFails
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: stalled}
            exp_annotations: {summary: "Mirror stalled fails again and again."}

  - name: a continuous backup that cannot write
    interval: 1m
    input_series:
      - series: kvstore_backup_age_seconds{instance="b"}
        values: 0+60x30
      - series: kvstore_backup_failures_total{instance="b"}
        values: 0+10x30
    alert_rule_test:
      - {alertname: KvstoreBackupOld, eval_time: 8m}
      - alertname: KvstoreBackupOld
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, instance: b}
            exp_annotations: {summary: "The continuous backup of b is 12m 0s old."}
      - alertname: KvstoreBackupFails
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations: {summary: "The continuous backup of b fails again and again."}

  - name: a zone on which partitions depend needlessly, and one that cannot be helped
    interval: 1m
    input_series:
      - series: kvstore_groups_at_risk{job="three",instance="a",loss="zone",avoidable="true"}
        values: 5x40
      - series: kvstore_groups_at_risk{job="three",instance="b",loss="zone",avoidable="true"}
        values: 3x40
      - series: kvstore_groups_at_risk{job="two",instance="c",loss="zone",avoidable="false"}
        values: 9x40
    alert_rule_test:
      - {alertname: KvstoreSinglePointOfFailure, eval_time: 25m}
      - alertname: KvstoreSinglePointOfFailure
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: three, loss: zone}
            exp_annotations: {summary: "8 Raft groups would stop after the loss of one zone."}

  - name: a cluster that vanishes beside another, in a Prometheus without the operator
    interval: 1m
    input_series:
      - series: up{job="kvstore", instance="a1", cluster="a"}
        values: 1x20
      - series: up{job="kvstore", instance="b1", cluster="b"}
        values: 1x5 stale
    alert_rule_test:
      - alertname: KvstoreNodeDown
        eval_time: 18m
        exp_alerts:
          - exp_labels: {severity: critical, job: kvstore, cluster: b}
            exp_annotations: {summary: "Nodes have vanished from the targets of Prometheus."}

  - name: the certificate of a gateway expires, that of a mirror does not, and users do not count
    interval: 1m
    input_series:
      - series: kvstore_certificate_expiry_timestamp_seconds{instance="n1", certificate="user ada"}
        values: 2500000x2
      - series: kvstore_certificate_expiry_timestamp_seconds{instance="web", certificate="listen"}
        values: 2500000x2
      - series: kvstore_certificate_expiry_timestamp_seconds{instance="mirror", certificate="client"}
        values: 2700000x2
      - series: kvstore_certificate_lifetime_seconds{instance="mirror", certificate="client"}
        values: 31536000x2
    alert_rule_test:
      - alertname: KvstoreCertificateExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, instance: web, certificate: listen}
            exp_annotations: {summary: "A certificate at web expires soon: listen."}

  - name: a certificate of a day is renewed after 16 hours on n1, and not on n2
    interval: 1m
    input_series:
      - series: kvstore_certificate_expiry_timestamp_seconds{instance="n1", certificate="node"}
        values: 28800x9 115200x180
      - series: kvstore_certificate_expiry_timestamp_seconds{instance="n2", certificate="node"}
        values: 28800x190
      - series: kvstore_certificate_lifetime_seconds{instance="n1", certificate="node"}
        values: 86400x190
      - series: kvstore_certificate_lifetime_seconds{instance="n2", certificate="node"}
        values: 86400x190
    alert_rule_test:
      - alertname: KvstoreCertificateExpires
        eval_time: 9m
        exp_alerts: []
      - alertname: KvstoreCertificateExpires
        eval_time: 125m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n2, certificate: node}
            exp_annotations: {summary: "A certificate at n2 expires soon: node."}
