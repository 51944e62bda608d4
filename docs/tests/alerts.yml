# Run with `promtool test rules`. Each case lists all alerts that fire after 15 minutes.
rule_files: [../src/operations/monitoring/alerts.yml]
tests:
  - name: a healthy cluster without a spare node
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'up{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_info{job="a",instance="1"}', values: 1x20 }
      - { series: 'up{job="other-service",instance="1"}', values: 0x20 }
      - { series: 'raft_cluster_healthy{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_cluster_writable{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_cluster_shards_unavailable{job="a",instance="1"}', values: 0x20 }
      - { series: 'raft_cluster_node_up{job="a",instance="1",peer="2"}', values: 1x20 }
      - { series: 'raft_failures_tolerated{job="a",instance="1"}', values: 0x20 }
      - { series: 'raft_voters{job="a",instance="1"}', values: 3x20 }
      - { series: 'raft_disk_free_bytes{job="a",instance="1"}', values: 21x20 }
      - { series: 'raft_disk_size_bytes{job="a",instance="1"}', values: 100x20 }
      - { series: 'raft_certificate_expiry_timestamp_seconds{job="a",instance="1"}', values: 9000000x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
  - name: no metrics
    interval: 1m
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftNoMetrics"}', value: 1 }
  - name: one of two clusters dies
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'up{job="b",instance="1"}', values: 1 0x20 }
      - { series: 'raft_info{job="b",instance="1"}', values: 1 stale }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftClusterDown"}', value: 1 }
          - { labels: '{alertname="RaftNodeDown"}', value: 1 }
  - name: a short restart
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'up{job="a",instance="1"}', values: 1x14 0 }
      - { series: 'raft_info{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_cluster_healthy{job="a",instance="1"}', values: 1x14 0 }
      - { series: 'raft_cluster_node_up{job="a",instance="1",peer="2"}', values: 1x14 0 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
  - name: no leader
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_has_leader{job="b",instance="1"}', values: 0x20 }
      - { series: 'raft_groups{job="b",instance="1",state="no_leader"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftNoLeader"}', value: 1 }
          - { labels: '{alertname="RaftGroupDown"}', value: 1 }
  - name: a data group on other nodes dies
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_cluster_writable{job="a",instance="1"}', values: 0x20 }
      - { series: 'raft_cluster_shards_unavailable{job="a",instance="1"}', values: 10x20 }
      - { series: 'raft_cluster_node_up{job="a",instance="1",peer="4"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftNotWritable"}', value: 1 }
          - { labels: '{alertname="RaftShardsUnavailable"}', value: 1 }
          - { labels: '{alertname="RaftNodeMissing"}', value: 1 }
  - name: a spare has replaced a dead voter
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_cluster_node_up{job="a",instance="1",peer="3"}', values: 0x20 }
      - { series: 'raft_cluster_node_votes{job="a",instance="1",peer="3"}', values: 1x3 0x17 }
      - { series: 'raft_peer_lag_entries{job="a",instance="1",peer="3"}', values: 5000x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftLearnerMissing"}', value: 1 }
  - name: one node is cut off
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_cluster_writable{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_cluster_writable{job="a",instance="2"}', values: 0x20 }
      - { series: 'raft_cluster_shards_unavailable{job="a",instance="1"}', values: 0x20 }
      - { series: 'raft_cluster_shards_unavailable{job="a",instance="2"}', values: 32x20 }
      - { series: 'raft_cluster_healthy{job="a",instance="1"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftUnhealthy"}', value: 1 }
  - name: a wiped node
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_problem{job="a",instance="3",problem="lost_data"}', values: 1x20 }
      - { series: 'raft_failures_tolerated{job="a",instance="1"}', values: 0x20 }
      - { series: 'raft_voters{job="a",instance="1"}', values: 3x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftNodeProblem"}', value: 1 }
          - { labels: '{alertname="RaftNoSpareNode"}', value: 1 }
  - name: resources run out
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_alarm{job="a",instance="1",alarm="store_full"}', values: 1x20 }
      - { series: 'raft_disk_free_bytes{job="a",instance="1"}', values: 19x20 }
      - { series: 'raft_disk_size_bytes{job="a",instance="1"}', values: 100x20 }
      - { series: 'raft_certificate_expiry_timestamp_seconds{job="a",instance="1"}', values: 86400x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftAlarm"}', value: 1 }
          - { labels: '{alertname="RaftDiskFilling"}', value: 1 }
          - { labels: '{alertname="RaftCertificateExpires"}', value: 1 }
  - name: one election in each of five groups
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_leader_changes_total{job="a",instance="1"}', values: 0x5 5x15 }
      - { series: 'raft_role{job="a",instance="1",role="leader"}', values: 1x20 }
      - { series: 'raft_role{job="a",instance="1",role="follower"}', values: 4x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
  - name: five elections in one group
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_leader_changes_total{job="a",instance="1"}', values: 0x5 5x15 }
      - { series: 'raft_role{job="a",instance="1",role="leader"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftManyElections"}', value: 1 }
  - name: six transfers for housekeeping
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_leader_changes_total{job="a",instance="1"}', values: 0x5 6x15 }
      - { series: 'raft_planned_transfers_total{job="a",instance="1"}', values: 0x5 6x15 }
      - { series: 'raft_role{job="a",instance="1",role="leader"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
  - name: an old backup
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_backup_timestamp_seconds{job="a",instance="1"}', values: -200000x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftBackupOld"}', value: 1 }
  - name: no first backup, a backup with a future date, and regular backups
    interval: 5m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x600 }
      - { series: 'raft_has_leader{job="b",instance="1"}', values: 1x600 }
      - { series: 'raft_backup_timestamp_seconds{job="b",instance="1"}', values: 9000000x600 }
      - { series: 'raft_has_leader{job="c",instance="1"}', values: 1x600 }
      - { series: 'raft_backup_timestamp_seconds{job="c",instance="1"}', values: 0+300x600 }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftBackupOld"})
        eval_time: 47h
        exp_samples: []
      - expr: count by (job) (ALERTS{alertname="RaftBackupOld"})
        eval_time: 49h
        exp_samples:
          - { labels: '{job="a"}', value: 1 }
          - { labels: '{job="b"}', value: 1 }
  - name: a scheduled backup is overdue
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_alarm{job="a",instance="1",alarm="backup_overdue"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, alarm) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftAlarm",alarm="backup_overdue"}', value: 1 }
  - name: one node does not archive its log
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_archive_unsaved_seconds{job="a",instance="1"}', values: 0+60x20 }
      - { series: 'raft_archive_unsaved_seconds{job="a",instance="2"}', values: 0x20 }
      - { series: 'raft_has_leader{job="b",instance="1"}', values: 1x20 }
      - { series: 'raft_archive_unsaved_seconds{job="b",instance="1"}', values: 20x20 }
      - { series: 'raft_archive_unsaved_seconds{job="b",instance="2"}', values: 40x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftArchiveBehind",job="a"}', value: 1 }
  - name: a replica has diverged
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_problem{job="a",instance="1",problem="diverged"}', values: 0x20 }
      - { series: 'raft_problem{job="a",instance="2",problem="diverged"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftDiverged",instance="2"}', value: 1 }
  - name: too much load
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_peer_lag_entries{job="a",instance="1",peer="2"}', values: 2000x20 }
      - { series: 'raft_problem{job="a",instance="2",problem="catching_up"}', values: 1x20 }
      - { series: 'raft_commit_index{job="a",instance="1"}', values: 20000x20 }
      - { series: 'raft_applied_index{job="a",instance="1"}', values: 1x20 }
      - { series: 'raft_refused_total{job="a",instance="1"}', values: 0+5x20 }
      - { series: 'raft_keys_full_ratio{job="a",instance="1",limit="all"}', values: 0.8x20 }
      - { series: 'raft_keys_full_ratio{job="a",instance="2",limit="all"}', values: 0.79x20 }
      - { series: 'raft_keys_refused_total{job="a",instance="1",limit="user"}', values: 0+5x20 }
      - { series: 'raft_disk_flush_seconds_bucket{job="a",instance="1",le="0.2"}', values: 0x20 }
      - { series: 'raft_disk_flush_seconds_bucket{job="a",instance="1",le="+Inf"}', values: 0+5x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftNodeBehind"}', value: 1 }
          - { labels: '{alertname="RaftSlowStateMachine"}', value: 1 }
          - { labels: '{alertname="RaftOverloaded"}', value: 1 }
          - { labels: '{alertname="RaftKeysFilling"}', value: 2 }
          - { labels: '{alertname="RaftSlowDisk"}', value: 1 }
