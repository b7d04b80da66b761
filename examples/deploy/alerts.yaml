# Prometheus alert rules. They expect one scrape job per cluster, here named "paxos".
groups:
  - name: paxos
    rules:
      - alert: PaxosReplicaDown
        expr: up{job="paxos"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable. Start it, or replace it if its data is lost."
      # Without a reachable replica there are no metrics, so no other critical alert can fire.
      - alert: PaxosClusterDown
        expr: max by (job) (up{job="paxos"}) == 0 or absent(up{job="paxos"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No replica is reachable. Start the replicas, or check the network between them and Prometheus."
      - alert: PaxosNoLeader
        expr: max by (job) (paxos_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader, so writes are blocked. Start enough replicas to form a quorum."
      - alert: PaxosElectionsOften
        expr: changes(paxos_promised_round[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is seeing frequent elections. Check fsync latency, CPU and network."
      - alert: PaxosVoterMissing
        expr: paxos_voters_connected < paxos_voters
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not connected to all voters. Start or replace the missing voter before another one fails."
      - alert: PaxosTooFewVoters
        expr: max by (job) (paxos_failures_tolerated) < max by (job) (paxos_failures_promised)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster tolerates fewer failures than its peer list should. Start the missing peers, or shorten the list."
      - alert: PaxosReplicaBehind
        expr: max by (job) (paxos_decided_slot) - on (job) group_right () paxos_applied_slot > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a replication lag of {{ $value }} slots. Check its CPU, disk and network."
      - alert: PaxosSyncsSlow
        expr: rate(paxos_sync_seconds_total[5m]) / rate(paxos_syncs_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Average fsync latency on {{ $labels.instance }} is {{ $value }} s. Its disk is too slow."
      - alert: PaxosCommitsSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(paxos_commit_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1% of writes take over half a second. Check fsync latency, CPU and the time that commands take to apply."
      - alert: PaxosDiskFull
        expr: paxos_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, so the replica cannot vote. Free some space; it resumes automatically."
      - alert: PaxosDiskFillsUp
        expr: predict_linear(paxos_disk_free_bytes[6h], 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is predicted to be full within a day."
      - alert: PaxosQuotaNearlyFull
        expr: max by (job, machine) (paxos_state_bytes / paxos_state_quota_bytes) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.machine }} uses over 80% of its quota. Delete data, or raise the quota with `paxos quota`."
      - alert: PaxosQuotaExceeded
        expr: max by (job, machine) (paxos_state_bytes / paxos_state_quota_bytes) >= 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.machine }} has reached its quota and rejects new data. Delete data, or raise the quota with `paxos quota`."
      - alert: PaxosKeyQuotaNearlyFull
        expr: max by (job, machine) (paxos_idempotency_keys_bytes / paxos_idempotency_keys_quota_bytes) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The idempotency keys of {{ $labels.machine }} use over 80% of their quota. Raise it with `paxos quota --keys`, or shorten key_ttl."
      - alert: PaxosStatesDiffer
        expr: paxos_differing_nodes > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has diverged from its peers: the same commands produced different results."
      - alert: PaxosDataDamaged
        expr: paxos_damaged_places > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has corrupt data that has not yet been repaired from its peers."
      - alert: PaxosSnapshotsFail
        expr: paxos_snapshot_failed == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Snapshots are failing on {{ $labels.instance }}, so its log keeps growing. Run `paxos status` to see the cause."
      - alert: PaxosArchiveBehind
        expr: paxos_archive_lag_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The archive lacks recent writes of {{ $labels.instance }}. Run `paxos status` to see the cause."
      - alert: PaxosArchiveFailing
        expr: paxos_archive_failing == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write or verify the archive. Run `paxos status` to see the cause, and `paxos backup` meanwhile."
      - alert: PaxosArchiveHasGaps
        expr: max by (job) (paxos_archive_gaps) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The archive cannot restore some times. Run `paxos status` to see them, and then `paxos archive accept-gaps`."
      - alert: PaxosArchiveGrows
        expr: paxos_archive_cleanup_failing == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot expire or merge archived files. Run `paxos status` to see the cause."
      - alert: PaxosProtectionLost
        expr: paxos_policy_problems > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost a setting, or cannot obey the cluster's policy. Run `paxos status` to see which."
      - alert: PaxosEdgeCommandsHeld
        expr: paxos_edge_send_held == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The cluster does not take the commands that {{ $labels.instance }} has sent to {{ $labels.machine }}. Run `paxos edge queue` there."
      - alert: PaxosEdgeQueueFillsUp
        expr: paxos_edge_send_fill_ratio >= 0.8
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} will soon refuse sent commands. Run `paxos status` there to see the fix."
      - alert: PaxosEdgeCommandsRejected
        expr: paxos_edge_send_rejected > 0
        labels: {severity: warning}
        annotations:
          summary: "The cluster has rejected commands of {{ $labels.instance }}. Run `paxos edge queue` there to see and dismiss them."
      - alert: PaxosCertificateEnds
        expr: paxos_certificate_end_timestamp_seconds - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 30 days. Run `paxos cert renew`."
      - alert: PaxosOverload
        expr: paxos_pending_bytes > 32 * 1024 * 1024
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} bytes of commands queued, over half of the default limit at which it rejects commands."
