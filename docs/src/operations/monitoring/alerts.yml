# Alerting rules for Prometheus. The page "Monitor" of the book explains them. Each cluster needs a job of its own.
groups:
  - name: raft
    rules:
      - alert: RaftNoMetrics
        expr: absent(raft_has_leader)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Prometheus receives no metrics from any node. Either all nodes are down, or it can't reach them.
      - alert: RaftNoLeader
        expr: max by (job) (raft_has_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no leader, so no writes are possible."
      - alert: RaftGroupDown
        # Only programs with several Raft groups have this metric.
        expr: raft_groups{state=~"no_leader|failed"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} can't serve some Raft groups ({{ $labels.state }}). `raftctl status` lists them."
      - alert: RaftNoSpareNode
        # A cluster of one or two voters can never lose one.
        expr: raft_failures_tolerated == 0 and raft_voters > 2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "If another voter of {{ $labels.job }} fails, writes stop. `raftctl status` shows which node has failed."
      - alert: RaftNodeProblem
        expr: raft_problem == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a problem ({{ $labels.problem }}). `raftctl status` explains it."
      - alert: RaftBackupOld
        # A node forgets its last backup when it restarts. Prometheus remembers it.
        expr: time() - max by (job) (max_over_time(raft_backup_timestamp_seconds[30d])) > 2 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The last backup of {{ $labels.job }} is more than two days old."
      - alert: RaftManyElections
        expr: max by (job) (increase(raft_leader_changes_total[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "The leader of {{ $labels.job }} has changed more than three times in 15 minutes."
      - alert: RaftSlowDisk
        # A third of the default election_timeout_min_ms. Change it together with that setting.
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(raft_disk_flush_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} needs more than 100 ms for some flushes. Slow disks cause elections."
      - alert: RaftNodeBehind
        expr: raft_peer_lag_entries > 1000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} of {{ $labels.job }} has been more than 1,000 entries behind for 10 minutes."
      - alert: RaftSlowStateMachine
        expr: raft_commit_index - raft_applied_index > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The state machine of {{ $labels.instance }} can't keep up with the writes."
      - alert: RaftOverloaded
        expr: rate(raft_refused_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects requests, because too many are in progress."
