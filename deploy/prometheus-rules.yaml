# Prometheus alerting rules: add this file to `rule_files`. The rules assume that the scrape job is named "oarlock".
groups:
  - name: oarlock
    rules:
      - alert: OarlockNoLeader
        expr: etcd_server_has_leader{job="oarlock"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader, so it accepts no writes"
          description: "`oarlock doctor` lists the missing members."
      - alert: OarlockTwoClusters
        expr: max_over_time(oarlock_conflicts{job="oarlock"}[1m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found another cluster among its peers, and both may accept writes"
          description: "`oarlock doctor` describes both. Stop the one that you do not keep."
      - alert: OarlockReplicasDiffer
        # A repair can end between two scrapes, so the second term keeps the alert up for an hour.
        expr: oarlock_replicas_differ{job="oarlock"} == 1 or delta(oarlock_difference_index{job="oarlock"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found that the replicas differ in a result or in their state"
          description: "`oarlock doctor` names the command, and the members that agree."
      - alert: OarlockMemberDown
        expr: up{job="oarlock"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be reached"
      - alert: OarlockManyElections
        expr: increase(etcd_server_leader_changes_seen_total{job="oarlock"}[15m]) >= 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen many leader changes in 15 minutes"
          description: "The network or the disks are too slow for the election timeout."
      - alert: OarlockDiskTooSlow
        expr: oarlock_disk_stalled{job="oarlock"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is too slow or full, so this member cannot be the leader"
      - alert: OarlockSnapshotsFail
        expr: oarlock_snapshot_failing{job="oarlock"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write a snapshot, so its log grows until the disk is full"
          description: "`oarlock doctor` gives the reason. Backups and deployments may fail, too."
      - alert: OarlockFollowerLags
        expr: oarlock_follower_lag_entries{job="oarlock"} > 100000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.member }} lags far behind the leader and is not catching up"
      - alert: OarlockStoreAlmostFull
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job="oarlock"} / etcd_server_quota_backend_bytes{job="oarlock"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The store of {{ $labels.instance }} has reached 80 % of its quota"
          description: "Compact the history, or raise --quota-backend-bytes."
  # Ready members. All of them report the same structures, so `max` makes one alert of their series. If one job
  # scrapes several clusters, add the label that distinguishes them to each `by`.
  - name: oarlock-ready-members
    rules:
      - alert: OarlockStructuresFull
        expr: max by (job) (oarlock_structures_bytes{job="oarlock"} - oarlock_structures_limit_bytes{job="oarlock"}) >= 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The structures have reached their limit, so writes that add data are refused"
          description: "`oarlock replica status` says whether to raise the limit or to free disk space."
      - alert: OarlockStructuresAlmostFull
        expr: max by (job) (oarlock_structures_bytes{job="oarlock"} / oarlock_structures_limit_bytes{job="oarlock"}) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The structures have reached {{ $value | humanizePercentage }} of their limit"
          description: "`oarlock replica list` shows their sizes."
      - alert: OarlockTooManyStructures
        expr: max by (job) (oarlock_structures{job="oarlock"} / oarlock_structures_limit{job="oarlock"}) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The number of structures has reached {{ $value | humanizePercentage }} of its limit"
          description: "Delete some, or use keys in one structure."
      - alert: OarlockBudgetAlmostUsed
        expr: >-
          max by (job, structure)
          (oarlock_structure_bytes{job="oarlock"} / oarlock_structure_budget_bytes{job="oarlock"}) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.structure }} has used {{ $value | humanizePercentage }} of its budget"
          description: "Remove items, or raise the budget: writes that would exceed it are refused."
      - alert: OarlockQueueBacklog
        expr: max by (job, queue) (oarlock_queue_oldest_seconds{job="oarlock"}) >= 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An item of the queue {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}"
          description: "Check that its workers run, or start more."
      - alert: OarlockDeadLetters
        expr: max by (job, queue) (oarlock_queue_dead_letters{job="oarlock"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The queue {{ $labels.queue }} has dead letters: {{ $value }}"
          description: "`oarlock replica jobs NAME --dead` shows their errors."
      - alert: OarlockCertificateExpiresSoon
        expr: oarlock_certificate_remaining_seconds{job="oarlock"} < 60 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 60 days"
          description: "Run `oarlock replica renew DIRECTORY`, and copy the member's file to its host."
      - alert: OarlockCertificateAboutToFail
        expr: oarlock_certificate_remaining_seconds{job="oarlock"} < 7 * 86400
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 7 days, or has expired"
          description: "Run `oarlock replica renew DIRECTORY`, and copy the member's file to its host."
      - alert: OarlockFileProblem
        expr: oarlock_file_problem{job="oarlock"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The file of {{ $labels.instance }} has a problem: {{ $labels.problem }}"
          description: "The member's log and `oarlock replica status` give the reason."
  # Replicas with a class on SQLite.
  - name: oarlock-sqlite
    rules:
      - alert: OarlockCommandBlocksWrites
        expr: oarlock_long_command_seconds{job="oarlock"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The command {{ $labels.command }} has run for {{ $value | humanizeDuration }}, and other commands have to wait"
          description: "The log of {{ $labels.instance }} has its stack."
  # Replicas whose class has timers. Only the member that fires them reports a delay.
  - name: oarlock-timers
    rules:
      - alert: OarlockTimerLate
        expr: max by (job, timer) (oarlock_timer_late_seconds{job="oarlock"}) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The timer {{ $labels.timer }} is late by {{ $value | humanizeDuration }}"
          description: "It fails, is slow, or leaves its deadline due. `oarlock doctor` and the leader's log have its error."
  # Replicas and ready members with scheduled backups.
  - name: oarlock-backups
    rules:
      - alert: OarlockBackupOverdue
        expr: max by (job) (oarlock_backup_overdue_seconds{job="oarlock"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backups have been unfit for a restore for {{ $value | humanizeDuration }}"
          description: "A backup or the shipped log is late, or their location fails, is not shared, or has another cluster's. `oarlock doctor` says which."
