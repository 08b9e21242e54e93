# For `promtool test rules`: the alerts for ready members are quiet below their thresholds, and fire above them.
rule_files: [../../deploy/prometheus-rules.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'oarlock_structures_bytes{job="oarlock",instance="a"}', values: 790x10 1000x10}
      - {series: 'oarlock_structures_limit_bytes{job="oarlock",instance="a"}', values: 1000x21}
      - {series: 'oarlock_structures{job="oarlock",instance="a"}', values: 15000x10 16000x10}
      - {series: 'oarlock_structures_limit{job="oarlock",instance="a"}', values: 20000x21}
      - {series: 'oarlock_structure_bytes{job="oarlock",instance="a",structure="cache"}', values: 79x10 90x10}
      - {series: 'oarlock_structure_budget_bytes{job="oarlock",instance="a",structure="cache"}', values: 100x21}
      - {series: 'oarlock_queue_oldest_seconds{job="oarlock",instance="a",queue="mail"}', values: 899x10 900x10}
      - {series: 'oarlock_queue_dead_letters{job="oarlock",instance="a",queue="mail"}', values: 0x10 1x10}
      - {series: 'oarlock_queue_dead_letters{job="oarlock",instance="b",queue="mail"}', values: 0x10 1x10}
      - {series: 'oarlock_certificate_remaining_seconds{job="oarlock",instance="a"}', values: 5200000x10 600000x10}
      - {series: 'oarlock_file_problem{job="oarlock",instance="a",problem="rejected"}', values: 0x10 1x10}
      - {series: 'oarlock_backup_overdue_seconds{job="oarlock",instance="a"}', values: 0x10 1+60x10}
      - {series: 'oarlock_long_command_seconds{job="oarlock",instance="a",command="order"}', values: _x11 30+60x9}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="OarlockStructuresFull"}', value: 1}
          - {labels: '{alertname="OarlockStructuresAlmostFull"}', value: 1}
          - {labels: '{alertname="OarlockTooManyStructures"}', value: 1}
          - {labels: '{alertname="OarlockBudgetAlmostUsed"}', value: 1}
          - {labels: '{alertname="OarlockQueueBacklog"}', value: 1}
          - {labels: '{alertname="OarlockDeadLetters"}', value: 1}
          - {labels: '{alertname="OarlockCertificateExpiresSoon"}', value: 1}
          - {labels: '{alertname="OarlockCertificateAboutToFail"}', value: 1}
          - {labels: '{alertname="OarlockFileProblem"}', value: 1}
          - {labels: '{alertname="OarlockCommandBlocksWrites"}', value: 1}
          - {labels: '{alertname="OarlockBackupOverdue"}', value: 1}
    alert_rule_test:
      - alertname: OarlockBudgetAlmostUsed
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: oarlock, severity: warning, structure: cache}
            exp_annotations:
              summary: cache has used 90% of its budget
              description: "Remove items, or raise the budget: writes that would exceed it are refused."
  - interval: 30s
    input_series:
      - {series: 'oarlock_conflicts{job="oarlock",instance="a"}', values: 0 1 0x10 3x10}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 3m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="OarlockTwoClusters"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'oarlock_replicas_differ{job="oarlock",instance="a"}', values: 0x4 1x80}
      - {series: 'oarlock_difference_index{job="oarlock",instance="a"}', values: 0x4 7x80}
      - {series: 'oarlock_replicas_differ{job="oarlock",instance="b"}', values: 0x85}
      - {series: 'oarlock_difference_index{job="oarlock",instance="b"}', values: 0x4 7x80}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 3m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="OarlockReplicasDiffer"}', value: 2}
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{instance="a"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'oarlock_snapshot_failing{job="oarlock",instance="a"}', values: 0 1 1 0 1x10}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 8m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="OarlockSnapshotsFail"}', value: 1}
  - interval: 1m
    input_series:
      # The first deadline of `report` is long past, but is met. `invoice` fails, also after a failover.
      - {series: 'oarlock_timer_late_seconds{job="oarlock",instance="a",timer="report"}', values: 9000000 0x20}
      - {series: 'oarlock_timer_late_seconds{job="oarlock",instance="a",timer="invoice"}', values: 0+60x4 0x15}
      - {series: 'oarlock_timer_late_seconds{job="oarlock",instance="b",timer="invoice"}', values: 0x4 300+60x15}
    alert_rule_test:
      - {alertname: OarlockTimerLate, eval_time: 6m, exp_alerts: []}
      - alertname: OarlockTimerLate
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: oarlock, severity: warning, timer: invoice}
            exp_annotations:
              summary: The timer invoice is late by 8m 0s
              description: "It fails, is slow, or leaves its deadline due. `oarlock doctor` and the leader's log have its error."
