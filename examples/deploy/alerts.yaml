# Alert rules for Prometheus, whose job for the replicas is called "paxos". One job, one cluster.
groups:
  - name: paxos
    rules:
      - alert: PaxosReplicaDown
        expr: up{job="paxos"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer. Start it, or replace it if its data is lost."
      - alert: PaxosNoLeader
        expr: max by (job) (paxos_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No replica knows of a leader, so writes wait. Start enough replicas for a quorum."
      - alert: PaxosElectionsOften
        expr: changes(paxos_promised_round[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw many elections. Look at sync times, CPU and network."
      - alert: PaxosVoterMissing
        expr: paxos_voters_connected < paxos_voters
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks a voter. Start it, or replace it before the next one fails."
      - alert: PaxosReplicaBehind
        expr: max by (job) (paxos_decided_slot) - on (job) group_right () paxos_applied_slot > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} slots behind, and does not catch up."
      - alert: PaxosSyncsSlow
        expr: rate(paxos_sync_seconds_total[5m]) / rate(paxos_syncs_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A durable write takes {{ $labels.instance }} {{ $value }} s on average. Its disk is too slow."
      - alert: PaxosDiskFull
        expr: paxos_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no room for votes. Make room, and it continues by itself."
      - alert: PaxosDiskFillsUp
        expr: predict_linear(paxos_disk_free_bytes[6h], 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day."
      - alert: PaxosQuotaNearlyFull
        expr: max by (job, machine) (paxos_state_bytes / paxos_state_quota_bytes) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.machine }} uses over 80 % of its quota. Delete data, or raise it with `paxos quota`."
      - alert: PaxosQuotaExceeded
        expr: max by (job, machine) (paxos_state_bytes / paxos_state_quota_bytes) >= 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.machine }} refuses new data. Delete data, or raise its quota with `paxos quota`."
      - alert: PaxosStatesDiffer
        expr: paxos_differing_nodes > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} and others gave other results to the same commands."
      - alert: PaxosDataDamaged
        expr: paxos_damaged_places > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has damaged data, and its peers have not mended it yet."
      - alert: PaxosSnapshotsFail
        expr: paxos_snapshot_failed == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes no snapshots, so its log grows. `paxos status` says why."
      - alert: PaxosCertificateEnds
        expr: paxos_certificate_end_timestamp_seconds - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends within 30 days. Run `paxos cert renew`."
      - alert: PaxosOverload
        expr: paxos_pending_bytes > 32 * 1024 * 1024
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} queues {{ $value }} bytes, half of what makes it refuse commands."
