# For `promtool test rules`. Each alert fires for the job "bad", and not for the similar job "good".
rule_files: [../../deploy/alerts.yml]
evaluation_interval: 5m
tests:
  - name: no server answers
    interval: 1m
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="RaftNoLeader"}', value: 1}]

  - name: RaftNoLeader
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="bad"}', values: '0x90'}
      - {series: 'raft_is_leader{job="good"}', values: '1x59 0 1x30'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftNoLeader",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftSeveralLeaders
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="bad",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="bad",instance="b"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="a"}', values: '1x60 0x30'}
      - {series: 'raft_is_leader{job="good",instance="b"}', values: '0x59 1x30'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftSeveralLeaders",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftNoFailureTolerance
    interval: 1m
    input_series:
      - {series: 'raft_autopilot_failure_tolerance{job="bad"}', values: '0x90'}
      - {series: 'raft_autopilot_failure_tolerance{job="good"}', values: '1x57 0x3'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftNoFailureTolerance",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftDiskFillsUp
    interval: 1m
    input_series:
      - {series: 'raft_disk_free_bytes{job="bad"}', values: '2000-10x90'}
      - {series: 'raft_disk_free_bytes{job="good"}', values: '4000-10x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftDiskFillsUp",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftCertificateExpires
    interval: 1m
    input_series:
      - {series: 'raft_tls_warning_timestamp_seconds{job="bad",kind="authority"}', values: '3500x90'}
      - {series: 'raft_tls_warning_timestamp_seconds{job="good",kind="authority"}', values: '3700x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftCertificateExpires",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftCertificateRefused
    interval: 1m
    input_series:
      - {series: 'raft_tls_failing_peers{job="bad"}', values: '0x50 1x40'}
      - {series: 'raft_tls_failing_peers{job="good"}', values: '0x58 1x30'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftCertificateRefused",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftLeaderChangesOften
    interval: 1m
    input_series:
      - {series: 'raft_state_total{job="bad",state="leader",reason="no_leader"}', values: '0x50 1 2 3x20'}
      - {series: 'raft_state_total{job="good",state="leader",reason="told_to_campaign"}', values: '0x50 1 2 3x20'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftLeaderChangesOften",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftSlowCommits
    interval: 1m
    input_series:
      - {series: 'raft_commit_time_seconds_bucket{job="bad",le="0.01"}', values: '0+900x90'}
      - {series: 'raft_commit_time_seconds_bucket{job="bad",le="0.5"}', values: '0+1000x90'}
      - {series: 'raft_commit_time_seconds_bucket{job="bad",le="+Inf"}', values: '0+1000x90'}
      - {series: 'raft_commit_time_seconds_bucket{job="good",le="0.01"}', values: '0+995x90'}
      - {series: 'raft_commit_time_seconds_bucket{job="good",le="0.5"}', values: '0+1000x90'}
      - {series: 'raft_commit_time_seconds_bucket{job="good",le="+Inf"}', values: '0+1000x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftSlowCommits",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftSlowDisk
    interval: 1m
    input_series:
      - {series: 'raft_store_logs_seconds_bucket{job="bad",le="0.01"}', values: '0+900x90'}
      - {series: 'raft_store_logs_seconds_bucket{job="bad",le="0.5"}', values: '0+1000x90'}
      - {series: 'raft_store_logs_seconds_bucket{job="bad",le="+Inf"}', values: '0+1000x90'}
      - {series: 'raft_store_logs_seconds_bucket{job="good",le="0.01"}', values: '0+995x90'}
      - {series: 'raft_store_logs_seconds_bucket{job="good",le="0.5"}', values: '0+1000x90'}
      - {series: 'raft_store_logs_seconds_bucket{job="good",le="+Inf"}', values: '0+1000x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftSlowDisk",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftSlowStateMachine
    interval: 1m
    input_series:
      - {series: 'raft_fsm_apply_batch_seconds_bucket{job="bad",le="0.01"}', values: '0+900x90'}
      - {series: 'raft_fsm_apply_batch_seconds_bucket{job="bad",le="0.5"}', values: '0+1000x90'}
      - {series: 'raft_fsm_apply_batch_seconds_bucket{job="bad",le="+Inf"}', values: '0+1000x90'}
      - {series: 'raft_fsm_apply_batch_seconds_bucket{job="good",le="0.01"}', values: '0+995x90'}
      - {series: 'raft_fsm_apply_batch_seconds_bucket{job="good",le="0.5"}', values: '0+1000x90'}
      - {series: 'raft_fsm_apply_batch_seconds_bucket{job="good",le="+Inf"}', values: '0+1000x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftSlowStateMachine",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftEventLoopBlocked
    interval: 1m
    input_series:
      - {series: 'raft_event_loop_delay_seconds{job="bad"}', values: '0.3x90'}
      - {series: 'raft_event_loop_delay_seconds{job="good"}', values: '0.1x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftEventLoopBlocked",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftPeerSilent
    interval: 1m
    input_series:
      - {series: 'raft_leader_last_contact_seconds{job="bad",peer="n3"}', values: '0+60x90'}
      - {series: 'raft_leader_last_contact_seconds{job="good",peer="n3"}', values: '0.1x59 20'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftPeerSilent",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftPeerBehind
    interval: 1m
    input_series:
      - {series: 'raft_peer_lag_entries{job="bad",peer="n3"}', values: '20000x90'}
      - {series: 'raft_peer_lag_entries{job="good",peer="n3"}', values: '0x55 20000x8'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftPeerBehind",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftApplyBehind
    interval: 1m
    input_series:
      - {series: 'raft_commit_index{job="bad"}', values: '0+100x90'}
      - {series: 'raft_applied_index{job="bad"}', values: '0x90'}
      - {series: 'raft_commit_index{job="good"}', values: '50+100x90'}
      - {series: 'raft_applied_index{job="good"}', values: '0+100x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftApplyBehind",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftLogGrows
    interval: 1m
    input_series:
      - {series: 'raft_last_index{job="bad"}', values: '2000+100x90'}
      - {series: 'raft_snapshot_index{job="bad"}', values: '0x90'}
      - {series: 'raft_snapshot_threshold_entries{job="bad"}', values: '100x90'}
      - {series: 'raft_last_index{job="good"}', values: '2000+100x90'}
      - {series: 'raft_snapshot_index{job="good"}', values: '0+100x90'}
      - {series: 'raft_snapshot_threshold_entries{job="good"}', values: '100x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftLogGrows",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftMemberCannotServe
    interval: 1m
    input_series:
      - {series: 'raft_can_serve{job="bad"}', values: '1x45 0x45'}
      - {series: 'raft_can_serve{job="good"}', values: '1x58 0x2 1x30'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftMemberCannotServe",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftApplyHangs
    interval: 1m
    input_series:
      - {series: 'raft_fsm_applying_seconds{job="bad"}', values: '0x57 10+60x9'}
      - {series: 'raft_fsm_applying_seconds{job="good"}', values: '30x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftApplyHangs",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftSnapshotFailed
    interval: 1m
    input_series:
      - {series: 'raft_snapshot_failures_total{job="bad"}', values: '0x55 1x9'}
      - {series: 'raft_snapshot_failures_total{job="good"}', values: '0x5 1x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftSnapshotFailed",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftSnapshotsSentOften
    interval: 1m
    input_series:
      - {series: 'raft_install_snapshot_total{job="bad"}', values: '0x30 1 2 3x40'}
      - {series: 'raft_install_snapshot_total{job="good"}', values: '0x30 1x40'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftSnapshotsSentOften",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftCommandsStopped
    interval: 1m
    input_series:
      - {series: 'raft_apply_total{job="bad"}', values: '0+600x44 27000x30'}
      - {series: 'raft_apply_total{job="good"}', values: '5x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftCommandsStopped",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftCommandsFail
    interval: 1m
    input_series:
      - {series: 'raft_apply_total{job="bad"}', values: '0+1000x90'}
      - {series: 'raft_apply_errors_total{job="bad",outcome="unknown"}', values: '0+20x90'}
      - {series: 'raft_apply_total{job="good"}', values: '0+1000x90'}
      - {series: 'raft_apply_errors_total{job="good",outcome="unknown"}', values: '0+5x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftCommandsFail",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftCopyWithheld
    interval: 1m
    input_series:
      - {series: 'raft_copy_withheld{job="bad"}', values: '1x90'}
      - {series: 'raft_copy_withheld{job="good"}', values: '0x59 1 0x30'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftCopyWithheld",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftLogDamaged
    interval: 1m
    input_series:
      - {series: 'raft_log_damaged{job="bad"}', values: '1x90'}
      - {series: 'raft_log_damaged{job="good"}', values: '0x59 1 0x30'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftLogDamaged",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftReleaseHeld
    interval: 1m
    input_series:
      - {series: 'raft_release_held{job="bad"}', values: '1x1500'}
      - {series: 'raft_release_held{job="good"}', values: '0x1400 1x100'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftReleaseHeld",alertstate="firing"})
        eval_time: 25h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftReleasePaused
    interval: 1m
    input_series:
      - {series: 'raft_release_paused{job="bad",instance="a"}', values: '1x20'}
      - {series: 'raft_release_paused{job="bad",instance="b"}', values: '1x20'}
      - {series: 'raft_release_paused{job="bad",instance="cut off"}', values: '0x20'}
      - {series: 'raft_release_paused{job="good",instance="a"}', values: '1x5 0x15'}
      - {series: 'raft_release_paused{job="good",instance="b"}', values: '1x5 0x15'}
      - {series: 'raft_release_paused{job="good",instance="cut off"}', values: '1x20'}
      - {series: 'raft_release_paused{job="deploying"}', values: '0x15 1x5'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftReleasePaused",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftReleasePaused
    interval: 1m
    input_series:
      - {series: 'raft_release_paused{job="bad"}', values: '0x20'}
      - {series: 'raft_release_draining{job="bad"}', values: '1x20'}
      - {series: 'raft_release_paused{job="good"}', values: '0x17 1x3'}
      - {series: 'raft_release_draining{job="good"}', values: '0x15 1x5'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftReleasePaused",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftTrialFailed
    interval: 1m
    input_series:
      - {series: 'raft_release_trial_failed{job="bad"}', values: '1x18 0 0'}
      - {series: 'raft_release_trial_failed{job="good"}', values: '1x10 0x10'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftTrialFailed",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftMembersDiffer
    interval: 1m
    input_series:
      - {series: 'raft_peers{job="bad"}', values: '2x90'}
      - {series: 'up{job="bad"}', values: '1x90'}
      - {series: 'raft_peers{job="good"}', values: '1x90'}
      - {series: 'up{job="good"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftMembersDiffer",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftVersionsDiffer
    interval: 1m
    input_series:
      - {series: 'raft_build_info{job="bad",version="1"}', values: '1x1500'}
      - {series: 'raft_build_info{job="bad",version="2"}', values: '1x1500'}
      - {series: 'raft_build_info{job="good",version="1"}', values: '1x1400'}
      - {series: 'raft_build_info{job="good",version="2"}', values: '1x1500'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftVersionsDiffer",alertstate="firing"})
        eval_time: 25h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftJobFails
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="bad",instance="a"}', values: '1x90'}
      - {series: 'raft_job_failures{job="bad",instance="a",name="x"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="a"}', values: '1x90'}
      - {series: 'raft_job_failures{job="good",instance="a",name="x"}', values: '0x57 2x3'}
      - {series: 'raft_is_leader{job="good",instance="stale"}', values: '0x90'}
      - {series: 'raft_job_failures{job="good",instance="stale",name="x"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftJobFails",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftJobOverdue
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="bad",instance="a"}', values: '1x90'}
      - {series: 'raft_job_overdue{job="bad",instance="a",name="x"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="a"}', values: '1x90'}
      - {series: 'raft_job_overdue{job="good",instance="a",name="x"}', values: '0x57 1x3'}
      - {series: 'raft_is_leader{job="good",instance="stale"}', values: '0x90'}
      - {series: 'raft_job_overdue{job="good",instance="stale",name="x"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftJobOverdue",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftJobLate
    interval: 1m
    input_series:
      - {series: 'raft_job_next_run_timestamp_seconds{job="bad",name="x"}', values: '3000x49 9000x40'}
      - {series: 'raft_job_last_run_timestamp_seconds{job="bad",name="x"}', values: '100x90'}
      - {series: 'raft_job_next_run_timestamp_seconds{job="good",name="begun"}', values: '3000x49 9000x40'}
      - {series: 'raft_job_last_run_timestamp_seconds{job="good",name="begun"}', values: '100x49 3000x40'}
      - {series: 'raft_job_next_run_timestamp_seconds{job="good",name="just due"}', values: '3500x57 9000x32'}
      - {series: 'raft_job_last_run_timestamp_seconds{job="good",name="just due"}', values: '100x90'}
      - {series: 'raft_job_next_run_timestamp_seconds{job="good",name="running"}', values: '3000x49 9000x40'}
      - {series: 'raft_job_last_run_timestamp_seconds{job="good",name="running"}', values: '100x90'}
      - {series: 'raft_job_info{job="good",name="running",runs_on="n1"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftJobLate",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftLockWaitsLong
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="bad",instance="a"}', values: '1x90'}
      - {series: 'raft_lock_wait_seconds{job="bad",instance="a",name="x"}', values: '0+60x90'}
      - {series: 'raft_is_leader{job="good",instance="a"}', values: '1x90'}
      - {series: 'raft_lock_wait_seconds{job="good",instance="a",name="x"}', values: '200x90'}
      - {series: 'raft_is_leader{job="good",instance="stale"}', values: '0x90'}
      - {series: 'raft_lock_wait_seconds{job="good",instance="stale",name="x"}', values: '0+60x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftLockWaitsLong",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftCacheEvicts
    interval: 1m
    input_series:
      - {series: 'raft_cache_evictions_total{job="bad",instance="a",name="x"}', values: '0x55 7x34'}
      - {series: 'raft_cache_evictions_total{job="good",instance="a",name="x"}', values: '900x90'}
      - {series: 'raft_cache_evictions_total{job="good",instance="restarted",name="x"}', values: '900x55 300 900x33'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftCacheEvicts",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftQueueMessageOld
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="bad",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="stale"}', values: '0x90'}
      - {series: 'raft_queue_oldest_age_seconds{job="bad",instance="a",name="x"}', values: '0+60x90'}
      - {series: 'raft_queue_consumers{job="bad",instance="a",name="x"}', values: '1x90'}
      - {series: 'raft_queue_oldest_age_seconds{job="good",instance="a",name="x"}', values: '800x90'}
      - {series: 'raft_queue_consumers{job="good",instance="a",name="x"}', values: '1x90'}
      - {series: 'raft_queue_oldest_age_seconds{job="good",instance="a",name="unserved"}', values: '0+60x90'}
      - {series: 'raft_queue_consumers{job="good",instance="a",name="unserved"}', values: '0x90'}
      - {series: 'raft_queue_oldest_age_seconds{job="good",instance="stale",name="x"}', values: '0+60x90'}
      - {series: 'raft_queue_consumers{job="good",instance="stale",name="x"}', values: '1x90'}
      - {series: 'raft_is_leader{job="draining",instance="a"}', values: '1x90'}
      - {series: 'raft_release_draining{job="draining",instance="a"}', values: '1x90'}
      - {series: 'raft_queue_oldest_age_seconds{job="draining",instance="a",name="x"}', values: '0+60x90'}
      - {series: 'raft_queue_consumers{job="draining",instance="a",name="x"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftQueueMessageOld",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftQueueHasNoConsumer
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="bad",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="stale"}', values: '0x90'}
      - {series: 'raft_queue_waiting_messages{job="bad",instance="a",name="x"}', values: '3x90'}
      - {series: 'raft_queue_consumers{job="bad",instance="a",name="x"}', values: '0x90'}
      - {series: 'raft_queue_waiting_messages{job="good",instance="a",name="restarts"}', values: '3x90'}
      - {series: 'raft_queue_consumers{job="good",instance="a",name="restarts"}', values: '1x57 0x3'}
      - {series: 'raft_queue_waiting_messages{job="good",instance="a",name="empty"}', values: '0x90'}
      - {series: 'raft_queue_consumers{job="good",instance="a",name="empty"}', values: '0x90'}
      - {series: 'raft_queue_waiting_messages{job="good",instance="stale",name="x"}', values: '3x90'}
      - {series: 'raft_queue_consumers{job="good",instance="stale",name="x"}', values: '0x90'}
      - {series: 'raft_release_paused{job="bad",instance="a"}', values: '0x90'}
      - {series: 'raft_is_leader{job="paused",instance="a"}', values: '1x90'}
      - {series: 'raft_release_paused{job="paused",instance="a"}', values: '1x90'}
      - {series: 'raft_queue_waiting_messages{job="paused",instance="a",name="x"}', values: '3x90'}
      - {series: 'raft_queue_consumers{job="paused",instance="a",name="x"}', values: '0x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftQueueHasNoConsumer",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftQueueHasDeadLetters
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="bad",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="stale"}', values: '0x90'}
      - {series: 'raft_queue_dead_letters{job="bad",instance="a",name="x"}', values: '0x58 1x30'}
      - {series: 'raft_queue_dead_letters{job="good",instance="a",name="revived"}', values: '1x50 0x40'}
      - {series: 'raft_queue_dead_letters{job="good",instance="stale",name="x"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftQueueHasDeadLetters",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}]

  - name: RaftQueueNearlyFull
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="bad",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="stale"}', values: '0x90'}
      - {series: 'raft_queue_size_bytes{job="bad",instance="a",name="x"}', values: '80x90'}
      - {series: 'raft_queue_limit_bytes{job="bad",instance="a",name="x"}', values: '100x90'}
      - {series: 'raft_queue_size_bytes{job="good",instance="a",name="x"}', values: '79x90'}
      - {series: 'raft_queue_limit_bytes{job="good",instance="a",name="x"}', values: '100x90'}
      - {series: 'raft_queue_size_bytes{job="good",instance="stale",name="x"}', values: '99x90'}
      - {series: 'raft_queue_limit_bytes{job="good",instance="stale",name="x"}', values: '100x90'}
      - {series: 'raft_is_leader{job="due",instance="a"}', values: '1x90'}
      - {series: 'raft_queue_size_bytes{job="due",instance="a",name="x"}', values: '90x90'}
      - {series: 'raft_queue_delayed_bytes{job="due",instance="a",name="x"}', values: '10x90'}
      - {series: 'raft_queue_limit_bytes{job="due",instance="a",name="x"}', values: '100x90'}
      - {series: 'raft_is_leader{job="delayed",instance="a"}', values: '1x90'}
      - {series: 'raft_queue_size_bytes{job="delayed",instance="a",name="x"}', values: '90x90'}
      - {series: 'raft_queue_delayed_bytes{job="delayed",instance="a",name="x"}', values: '80x90'}
      - {series: 'raft_queue_limit_bytes{job="delayed",instance="a",name="x"}', values: '100x90'}
      - {series: 'raft_is_leader{job="both",instance="a"}', values: '1x90'}
      - {series: 'raft_queue_size_bytes{job="both",instance="a",name="x"}', values: '158x90'}
      - {series: 'raft_queue_delayed_bytes{job="both",instance="a",name="x"}', values: '79x90'}
      - {series: 'raft_queue_limit_bytes{job="both",instance="a",name="x"}', values: '100x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftQueueNearlyFull",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}, {labels: '{job="due"}', value: 1}, {labels: '{job="delayed"}', value: 1}]

  - name: RaftDeadLettersNearlyFull
    interval: 1m
    input_series:
      - {series: 'raft_queue_kept_bytes{job="bad",instance="a",name="task/mail"}', values: '80x90'}
      - {series: 'raft_queue_limit_bytes{job="bad",instance="a",name="task/mail"}', values: '100x90'}
      - {series: 'raft_queues_kept_bytes{job="bad",instance="a"}', values: '80x90'}
      - {series: 'raft_queues_limit_bytes{job="bad",instance="a"}', values: '400x90'}
      - {series: 'raft_is_leader{job="bad",instance="a"}', values: '1x90'}
      - {series: 'raft_queue_kept_bytes{job="together",instance="a",name="task/mail"}', values: '1x90'}
      - {series: 'raft_queue_limit_bytes{job="together",instance="a",name="task/mail"}', values: '100x90'}
      - {series: 'raft_queues_kept_bytes{job="together",instance="a"}', values: '320x90'}
      - {series: 'raft_queues_limit_bytes{job="together",instance="a"}', values: '400x90'}
      - {series: 'raft_is_leader{job="together",instance="a"}', values: '1x90'}
      - {series: 'raft_queue_kept_bytes{job="good",instance="a",name="task/mail"}', values: '79x90'}
      - {series: 'raft_queue_limit_bytes{job="good",instance="a",name="task/mail"}', values: '100x90'}
      - {series: 'raft_queues_kept_bytes{job="good",instance="a"}', values: '319x90'}
      - {series: 'raft_queues_limit_bytes{job="good",instance="a"}', values: '400x90'}
      - {series: 'raft_is_leader{job="good",instance="a"}', values: '1x90'}
      - {series: 'raft_queue_kept_bytes{job="good",instance="stale",name="task/mail"}', values: '99x90'}
      - {series: 'raft_queue_limit_bytes{job="good",instance="stale",name="task/mail"}', values: '100x90'}
      - {series: 'raft_queues_kept_bytes{job="good",instance="stale"}', values: '399x90'}
      - {series: 'raft_queues_limit_bytes{job="good",instance="stale"}', values: '400x90'}
      - {series: 'raft_is_leader{job="good",instance="stale"}', values: '0x90'}
      - {series: 'raft_queue_kept_bytes{job="healthy",instance="a",name="task/mail"}', values: '0x90'}
      - {series: 'raft_queue_limit_bytes{job="healthy",instance="a",name="task/mail"}', values: '100x90'}
      - {series: 'raft_queues_kept_bytes{job="healthy",instance="a"}', values: '400x90'}
      - {series: 'raft_queues_limit_bytes{job="healthy",instance="a"}', values: '400x90'}
      - {series: 'raft_is_leader{job="healthy",instance="a"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftDeadLettersNearlyFull",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}, {labels: '{job="together"}', value: 1}]

  - name: RaftQueuesNearlyFull
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="bad",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="a"}', values: '1x90'}
      - {series: 'raft_is_leader{job="good",instance="stale"}', values: '0x90'}
      - {series: 'raft_queues_size_bytes{job="bad",instance="a"}', values: '80x90'}
      - {series: 'raft_queues_limit_bytes{job="bad",instance="a"}', values: '100x90'}
      - {series: 'raft_queues_size_bytes{job="good",instance="a"}', values: '79x90'}
      - {series: 'raft_queues_limit_bytes{job="good",instance="a"}', values: '100x90'}
      - {series: 'raft_queues_size_bytes{job="good",instance="stale"}', values: '99x90'}
      - {series: 'raft_queues_limit_bytes{job="good",instance="stale"}', values: '100x90'}
      - {series: 'raft_is_leader{job="due",instance="a"}', values: '1x90'}
      - {series: 'raft_queues_size_bytes{job="due",instance="a"}', values: '90x90'}
      - {series: 'raft_queues_delayed_bytes{job="due",instance="a"}', values: '10x90'}
      - {series: 'raft_queues_limit_bytes{job="due",instance="a"}', values: '100x90'}
      - {series: 'raft_is_leader{job="delayed",instance="a"}', values: '1x90'}
      - {series: 'raft_queues_size_bytes{job="delayed",instance="a"}', values: '90x90'}
      - {series: 'raft_queues_delayed_bytes{job="delayed",instance="a"}', values: '80x90'}
      - {series: 'raft_queues_limit_bytes{job="delayed",instance="a"}', values: '100x90'}
      - {series: 'raft_is_leader{job="both",instance="a"}', values: '1x90'}
      - {series: 'raft_queues_size_bytes{job="both",instance="a"}', values: '158x90'}
      - {series: 'raft_queues_delayed_bytes{job="both",instance="a"}', values: '79x90'}
      - {series: 'raft_queues_limit_bytes{job="both",instance="a"}', values: '100x90'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftQueuesNearlyFull",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{job="bad"}', value: 1}, {labels: '{job="due"}', value: 1}, {labels: '{job="delayed"}', value: 1}]
