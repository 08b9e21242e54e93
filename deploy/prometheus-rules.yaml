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
