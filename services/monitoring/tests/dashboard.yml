# The panels on a host with `Metrics::new` (node 1), and on one with the same groups and `Metrics::aggregated` (node 2).
# `promtool.sh` writes the rules: `all_groups` and `group_7` are the panels with that choice of groups.
rule_files: [panels.yml]
evaluation_interval: 1m

tests:
  - name: a slow group counts once
    interval: 1m
    input_series:
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="1", le="0.001"}', values: 0+980x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="1", le="1.001"}', values: 0+980x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="1", le="+Inf"}', values: 0+980x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="7", le="0.001"}', values: 0+0x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="7", le="1.001"}', values: 0+20x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="7", le="+Inf"}', values: 0+20x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="2", node="2", group="all", le="0.001"}', values: 0+980x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="2", node="2", group="all", le="1.001"}', values: 0+1000x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="2", node="2", group="all", le="+Inf"}', values: 0+1000x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="2", node="2", group="7", le="0.001"}', values: 0+0x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="2", node="2", group="7", le="1.001"}', values: 0+20x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="2", node="2", group="7", le="+Inf"}', values: 0+20x20 }
    promql_expr_test:
      - eval_time: 10m
        expr: sum by (node) (round(1000 * all_groups{title="State machine, 99th percentile"}))
        exp_samples: [{ labels: '{node="1"}', value: 501 }, { labels: '{node="2"}', value: 501 }]
      - eval_time: 10m
        expr: sum by (node) (round(1000 * group_7{title="State machine, 99th percentile"}))
        exp_samples: [{ labels: '{node="1"}', value: 991 }, { labels: '{node="2"}', value: 991 }]

  - name: the age of snapshots is the highest among the groups that have taken one
    interval: 1m
    input_series:
      - { series: 'ringraft_snapshot_taken_timestamp_seconds{job="j", instance="1", node="1", group="1"}', values: 0x20 }
      - { series: 'ringraft_snapshot_taken_timestamp_seconds{job="j", instance="1", node="1", group="2"}', values: 60x20 }
      - { series: 'ringraft_snapshot_taken_timestamp_seconds{job="j", instance="1", node="1", group="7"}', values: 120x20 }
      - { series: 'ringraft_snapshot_taken_timestamp_seconds{job="j", instance="2", node="2", group="all"}', values: 60x20 }
    promql_expr_test:
      - eval_time: 10m
        expr: sum by (node) (all_groups{title="Age of the newest snapshot"})
        exp_samples: [{ labels: '{node="1"}', value: 540 }, { labels: '{node="2"}', value: 540 }]

  - name: each group in trouble counts once, also if it has no series of its own
    interval: 1m
    input_series:
      - { series: 'ringraft_failed{job="j", instance="1", node="1", group="7"}', values: 1x20 }
      - { series: 'ringraft_failed{job="j", instance="2", node="2", group="7"}', values: 1x20 }
      - { series: 'ringraft_troubled_groups{job="j", instance="2", node="2", group="all", metric="ringraft_failed"}', values: 20x20 }
      - { series: 'ringraft_excluded{job="j", instance="1", node="1", group="7"}', values: 1x20 }
      - { series: 'ringraft_excluded{job="j", instance="2", node="2", group="7"}', values: 1x20 }
      - { series: 'ringraft_troubled_groups{job="j", instance="2", node="2", group="all", metric="ringraft_excluded"}', values: 300x20 }
      - { series: 'ringraft_damaged{job="j", instance="1", node="1", group="7"}', values: 1x20 }
      - { series: 'ringraft_damaged{job="j", instance="2", node="2", group="7"}', values: 1x20 }
      - { series: 'ringraft_troubled_groups{job="j", instance="2", node="2", group="all", metric="ringraft_damaged"}', values: 40x20 }
      - { series: 'ringraft_healing{job="j", instance="1", node="1", group="7"}', values: 1x20 }
      - { series: 'ringraft_healing{job="j", instance="2", node="2", group="7"}', values: 1x20 }
      - { series: 'ringraft_troubled_groups{job="j", instance="2", node="2", group="all", metric="ringraft_healing"}', values: 500x20 }
    promql_expr_test:
      - eval_time: 10m
        expr: sum by (title) (all_groups{title=~"Members out of service|Damaged or healing"})
        exp_samples:
          - { labels: '{title="Members out of service"}', value: 322 }
          - { labels: '{title="Damaged or healing"}', value: 542 }
      - eval_time: 10m
        expr: sum by (title) (group_7{title=~"Members out of service|Damaged or healing"})
        exp_samples:
          - { labels: '{title="Members out of service"}', value: 4 }
          - { labels: '{title="Damaged or healing"}', value: 4 }
