# Alert rules for Prometheus (docs/operate/monitor.md). Scrape each cluster as a job of its own.
groups:
  - name: raft-http
    rules:
      - alert: RaftNoLeader
        expr: sum by (job) (raft_is_leader) == 0 or absent(raft_is_leader)
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "No server of the cluster {{ $labels.job }} is known to lead"
          description: Nothing can be written. Start more than half of the voters, and let them reach each other.

      - alert: RaftSeveralLeaders
        expr: sum by (job) (raft_is_leader) > 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The servers of {{ $labels.job }} are more than one cluster"
          description: Clients write to different states. Back up each leader, and stop the servers of the wrong cluster.

      - alert: RaftNoFailureTolerance
        expr: max by (job) (raft_autopilot_failure_tolerance) == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "One more failure stops {{ $labels.job }}"
          description: Repair the server that the dashboard names. Restart no other one.

      - alert: RaftMemberCannotServe
        expr: raft_can_serve == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs, but is not ready"
          description: The dashboard and its readiness probe have the reason.

      - alert: RaftDiskFillsUp
        expr: predict_linear(raft_disk_free_bytes[1h], 4 * 3600) <= 0
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 4 hours"
          description: Free space, and check that snapshots succeed.

      - alert: RaftCertificateExpires
        expr: raft_tls_warning_timestamp_seconds <= time()
        labels: {severity: warning}
        annotations:
          summary: "The TLS {{ $labels.kind }} of {{ $labels.instance }} expires soon, or has expired"
          description: Renew it. The dashboard has the date.

      - alert: RaftCertificateRefused
        expr: raft_tls_failing_peers > 0
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot make new TLS connections to other members"
          description: Open connections go on. Repair the member that the dashboard names, and restart no other one.

      - alert: RaftLeaderChangesOften
        expr: sum by (job) (increase(raft_state_total{state="leader",reason!="told_to_campaign"}[15m])) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} lost three leaders in 15 minutes"
          description: The dashboard has the reason for each change.

      - alert: RaftSlowCommits
        expr: histogram_quantile(0.99, rate(raft_commit_time_seconds_bucket[5m])) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Commits on {{ $labels.instance }} are slow"
          description: Check the disks of all voters, and the network between them.

      - alert: RaftSlowDisk
        expr: histogram_quantile(0.99, rate(raft_store_logs_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow"
          description: Find what else uses the disk, or move the data to a faster one.

      - alert: RaftSlowStateMachine
        expr: histogram_quantile(0.99, rate(raft_fsm_apply_batch_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Commands take long to apply on {{ $labels.instance }}"
          description: Move slow work out of the commands.

      - alert: RaftEventLoopBlocked
        expr: raft_event_loop_delay_seconds > 0.2
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} was blocked"
          description: Run blocking calls in a thread, or give the process more processor time.

      - alert: RaftPeerSilent
        expr: max by (job, peer) (raft_leader_last_contact_seconds) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} does not reply to the leader of {{ $labels.job }}"
          description: The log of the leader has the error.

      - alert: RaftPeerBehind
        expr: max by (job, peer) (raft_peer_lag_entries) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} does not catch up with {{ $labels.job }}"
          description: Check its disk and its network.

      - alert: RaftApplyBehind
        expr: raft_commit_index - raft_applied_index > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The state on {{ $labels.instance }} is behind its log"
          description: Look for slow commands, or a snapshot that hangs.

      - alert: RaftApplyHangs
        expr: raft_fsm_applying_seconds > 60
        labels: {severity: page}
        annotations:
          summary: "A command on {{ $labels.instance }} has run for more than a minute"
          description: Later commands wait for it. If only this member hangs, restart its process.

      - alert: RaftLogGrows
        expr: |
          raft_last_index - raft_snapshot_index > 10 * raft_snapshot_threshold_entries
          and changes(raft_snapshot_index[15m]) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "No snapshot shortens the log of {{ $labels.instance }}"
          description: Look for failed snapshots in its log lines.

      - alert: RaftSnapshotFailed
        expr: increase(raft_snapshot_failures_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A snapshot of {{ $labels.instance }} failed"
          description: The dashboard has the error.

      - alert: RaftSnapshotsSentOften
        expr: increase(raft_install_snapshot_total[1h]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needed three snapshots from the leader in an hour"
          description: Unless it has joined so often, keep more of the log, with trailing_logs.

      - alert: RaftCommandsStopped
        expr: |
          sum by (job) (rate(raft_apply_total[10m])) == 0
          and sum by (job) (rate(raft_apply_total[30m] offset 10m)) > 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} was busy, and has had no command for 10 minutes"
          description: Check its clients. Delete this rule if such pauses are normal.

      - alert: RaftCommandsFail
        expr: sum by (job) (rate(raft_apply_errors_total[5m])) / sum by (job) (rate(raft_apply_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of the commands of {{ $labels.job }} fail"
          description: Look for leader changes and slow disks.

      - alert: RaftCopyWithheld
        expr: raft_copy_withheld == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} answers no reads, because it withholds its copy of the state"
          description: Read its readiness probe. Keep its data directory, which may have the only copy of a write.

      - alert: RaftLogDamaged
        expr: raft_log_damaged == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read an entry of its own log"
          description: Check its disk. Keep its data until the other members commit a write without it.

      - alert: RaftReleaseHeld
        expr: raft_release_held == 1
        for: 1d
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has held its release for a day"
          description: Run `rafthttp release activate`, or no new release takes effect.

      # Most members decide, because one that is cut off misses the beginning or the end of a pause.
      - alert: RaftReleasePaused
        expr: avg by (job) (raft_release_paused) >= 0.5 or avg by (job) (raft_release_draining) >= 0.5
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.job }} has been paused or draining for 10 minutes, so its commands fail, or its tasks and jobs wait"
          description: "`rafthttp release wait` says what is missing. Finish the deployment, or roll back and run `rafthttp release resume`."

      # The gauge is 0 while the leader repeats the trial.
      - alert: RaftTrialFailed
        expr: max by (job) (max_over_time(raft_release_trial_failed[5m])) == 1
        labels: {severity: warning}
        annotations:
          summary: "The new release of {{ $labels.job }} is not active, because its trial has failed"
          description: Read the cause in `rafthttp status`. Deploy a corrected release, or roll back.

      - alert: RaftMembersDiffer
        expr: max by (job) (raft_peers) != count by (job) (up)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The members of {{ $labels.job }} are not as many as the servers that are scraped"
          description: Remove a member that is gone for good, or correct the targets.

      - alert: RaftVersionsDiffer
        expr: count by (job) (count by (job, version) (raft_build_info)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has run two releases for a day"
          description: Finish the upgrade.

      # Only the leader's copy of the jobs and locks is sure to be current.
      - alert: RaftJobFails
        expr: max by (job, name) (raft_job_failures and on (job, instance) raft_is_leader == 1) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.name }} of {{ $labels.job }} fails"
          description: The dashboard has the error, and the log of the member that ran it has the traceback.

      - alert: RaftJobOverdue
        expr: max by (job, name) (raft_job_overdue and on (job, instance) raft_is_leader == 1) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.name }} of {{ $labels.job }} still runs, and its next run is due"
          description: Find what the run waits for. Give the job a timeout, or more time between its runs.

      # The next run moves on even if no member begins it, so this reads an earlier value. Clocks may differ by 60 s.
      - alert: RaftJobLate
        expr: |
          (max by (job, name) (raft_job_next_run_timestamp_seconds offset 15m) < time() - 300)
          > max by (job, name) (raft_job_last_run_timestamp_seconds) + 60
          unless on (job, name) (raft_job_info{runs_on!=""} and on (job, instance) raft_is_leader == 1)
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.name }} of {{ $labels.job }} has not begun a run that was due over 5 minutes ago"
          description: Look for the logger rafthttp.jobs in the logs of the members, and compare their clocks.

      - alert: RaftLockWaitsLong
        expr: max by (job, name) (raft_lock_wait_seconds and on (job, instance) raft_is_leader == 1) > 300
        labels: {severity: warning}
        annotations:
          summary: "A request has waited 5 minutes for the lock {{ $labels.name }} of {{ $labels.job }}"
          description: The dashboard names the holder. Exclude the names of locks for which long waits are normal.

      # A member that starts counts old evictions again from its log, which increase() would take for new ones.
      - alert: RaftCacheEvicts
        expr: |
          max by (job, name) (raft_cache_evictions_total)
          > max by (job, name) (max_over_time(raft_cache_evictions_total[10m] offset 10m))
        labels: {severity: warning}
        annotations:
          summary: "The cache's namespace {{ $labels.name }} of {{ $labels.job }} is full, and evicts keys before their time"
          description: Raise its size_max. Exclude the names of namespaces that may lose keys, such as those for pages.

      - alert: RaftQueueMessageOld
        expr: |
          max by (job, name) (raft_queue_oldest_age_seconds and on (job, instance) raft_is_leader == 1) > 900
          and max by (job, name) (raft_queue_consumers and on (job, instance) raft_is_leader == 1) > 0
          unless on (job) avg by (job) (raft_release_paused) >= 0.5
          unless on (job) avg by (job) (raft_release_draining) >= 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A message has waited over 15 minutes in the queue {{ $labels.name }} of {{ $labels.job }}"
          description: Its consumers are too few, or hang. Exclude the names of queues for which long waits are normal.

      - alert: RaftQueueHasNoConsumer
        expr: |
          max by (job, name) (raft_queue_waiting_messages and on (job, instance) raft_is_leader == 1) > 0
          and max by (job, name) (raft_queue_consumers and on (job, instance) raft_is_leader == 1) == 0
          unless on (job) avg by (job) (raft_release_paused) >= 0.5
          unless on (job) avg by (job) (raft_release_draining) >= 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Messages wait in the queue {{ $labels.name }} of {{ $labels.job }}, which has no consumer"
          description: Start a worker for this queue. If the queue is no longer used, run rafthttp queue purge.

      - alert: RaftQueueHasDeadLetters
        expr: max by (job, name) (raft_queue_dead_letters and on (job, instance) raft_is_leader == 1) > 0
        labels: {severity: warning}
        annotations:
          summary: "The queue {{ $labels.name }} of {{ $labels.job }} has dead letters"
          description: Read their errors with rafthttp queue show --dead. Then revive or purge them.

      - alert: RaftDeadLettersNearlyFull
        expr: |
          max by (job, name) (raft_queue_kept_bytes / raft_queue_limit_bytes and on (job, instance) raft_is_leader == 1) >= 0.8
          or max by (job, name) (raft_queue_kept_bytes and on (job, instance) raft_is_leader == 1) > 0
          and on (job) max by (job) (raft_queues_kept_bytes / raft_queues_limit_bytes and on (job, instance) raft_is_leader == 1) >= 0.8
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Dead letters have 80 % of their room, beyond which the queue {{ $labels.name }} of {{ $labels.job }} refuses new tasks"
          description: Read their errors with rafthttp queue show --dead. Then revive or purge them.

      - alert: RaftQueueNearlyFull
        expr: max by (job, name) ((raft_queue_delayed_bytes > raft_queue_size_bytes / 2 or raft_queue_size_bytes - raft_queue_delayed_bytes or raft_queue_size_bytes) / raft_queue_limit_bytes and on (job, instance) raft_is_leader == 1) >= 0.8
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The queue {{ $labels.name }} of {{ $labels.job }} has 80 % of its limit, beyond which it refuses messages"
          description: See with rafthttp queue list whether due or delayed messages fill it. Start more workers for due ones, or raise the limit with rafthttp queue limit.

      - alert: RaftQueuesNearlyFull
        expr: max by (job) ((raft_queues_delayed_bytes > raft_queues_size_bytes / 2 or raft_queues_size_bytes - raft_queues_delayed_bytes or raft_queues_size_bytes) / raft_queues_limit_bytes and on (job, instance) raft_is_leader == 1) >= 0.8
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The queues of {{ $labels.job }} together have 80 % of their limit, beyond which all refuse messages"
          description: Find the largest with rafthttp queue list. Start more workers for due messages, or raise the limit with rafthttp queue limit.
