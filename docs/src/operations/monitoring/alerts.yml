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
      - alert: RaftClusterDown
        # RaftNoMetrics stays silent while another cluster has metrics.
        expr: max by (job) (up) == 0 and on (job) max_over_time(raft_info[7d])
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus reaches no node of {{ $labels.job }}. Run `raftctl health`."
      - alert: RaftNotWritable
        # A node that is cut off reports 0 although the others work, so all nodes must agree.
        expr: max by (job) (raft_cluster_writable) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Some or all writes to {{ $labels.job }} fail. Run `raftctl health`."
      - alert: RaftShardsUnavailable
        expr: min by (job) (raft_cluster_shards_unavailable) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has unavailable shards: {{ $value }}. Run `raftctl health`."
      - alert: RaftDiverged
        expr: raft_problem{problem="diverged"} == 1
        labels: { severity: critical }
        annotations:
          summary: "The state of {{ $labels.instance }} differs from that of other replicas. Run `raftctl health`."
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
      - alert: RaftNodeDown
        expr: up == 0 and on (job) max_over_time(raft_info[7d])
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus can't reach {{ $labels.instance }}. Run `raftctl health`."
      - alert: RaftNodeMissing
        # This also covers members that Prometheus does not know, and cuts between two followers.
        expr: min by (job, peer) (raft_cluster_node_up) == 0 unless max by (job, peer) (raft_cluster_node_votes) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} of {{ $labels.job }} does not respond to another node. Run `raftctl health`."
      - alert: RaftLearnerMissing
        expr: min by (job, peer) (raft_cluster_node_up) == 0 and max by (job, peer) (raft_cluster_node_votes) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} of {{ $labels.job }} has no vote, and does not respond. If it is gone for good, remove it as `raftctl health` says."
      - alert: RaftUnhealthy
        expr: min by (job) (raft_cluster_healthy) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} is not healthy. Run `raftctl health`."
      - alert: RaftAlarm
        expr: raft_alarm == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has an alarm ({{ $labels.alarm }}). Run `raftctl health`."
      - alert: RaftCertificateExpires
        # RaftAlarm warns 30 days ahead.
        expr: raft_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        labels: { severity: critical }
        annotations:
          summary: "The certificate or the CA of {{ $labels.instance }} expires within three days. Run `raftctl health`."
      - alert: RaftDiskFilling
        expr: raft_disk_free_bytes / raft_disk_size_bytes < 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is more than 80 % full. Free space, or run `raftctl snapshot`."
      - alert: RaftNoSpareNode
        # Some healthy clusters can never lose a node, for example those with one or two voters.
        expr: raft_failures_tolerated == 0 and raft_voters > 2 unless raft_cluster_healthy == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "If another voter of {{ $labels.job }} fails, writes stop. `raftctl status` shows which node has failed."
      - alert: RaftNodeProblem
        # RaftNodeBehind gives a node more time to catch up, and RaftDiverged is more urgent.
        expr: raft_problem{problem!~"catching_up|diverged"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a problem ({{ $labels.problem }}). `raftctl status` explains it."
      - alert: RaftBackupOld
        # RaftAlarm reports a failing scheduled backup earlier.
        # A node forgets its last backup when it restarts. Prometheus remembers it.
        # A date from a fast clock does not count. Without any backup, the cluster gets two days.
        expr: time() - (max by (job) (max_over_time((raft_backup_timestamp_seconds < time() + 3600)[30d:15m])) or (0 * max by (job) (raft_has_leader offset 2d) and on (job) raft_has_leader)) > 2 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has no backup from the last two days."
      - alert: RaftArchiveBehind
        # Raise the limit if archive_interval is longer.
        expr: raft_archive_unsaved_seconds > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not archived its log for five minutes. Check `backup_to`."
      - alert: RaftManyElections
        # The counter is a sum over the groups of a node, and each group has one role.
        # Transfers for housekeeping don't count. Older releases lack that counter.
        expr: max by (job) (increase(raft_leader_changes_total[15m]) / sum without (role) (raft_role)) - sum by (job) ((increase(raft_planned_transfers_total[15m]) or raft_leader_changes_total * 0) / sum without (role) (raft_role)) > 3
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
        # RaftNodeMissing or RaftLearnerMissing reports a node that is down.
        expr: raft_peer_lag_entries > 1000 unless on (job, peer) raft_cluster_node_up == 0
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
      - alert: RaftKeysFilling
        expr: raft_keys_full_ratio >= 0.8 or increase(raft_keys_refused_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The idempotency keys on {{ $labels.instance }} are near or at the limit `{{ $labels.limit }}`. Raise it, or shorten their lifetime."
      - alert: RaftOverloaded
        expr: rate(raft_refused_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects requests, because it is overloaded. Run `raftctl health`."
