# The alerts on the series of `Metrics::aggregated`, whose form `aggregated.rs` tests. A condition has a series only while it holds.
rule_files: [../alerts.yml]
evaluation_interval: 1m

tests:
  - name: a host with many healthy groups raises nothing, although it wins many elections
    interval: 1m
    input_series:
      - { series: 'ringraft_cluster_info{job="j", instance="1", node="1", group="0", cluster_id="a"}', values: 1x30 }
      - { series: 'ringraft_is_leader{job="j", instance="1", node="1", group="0"}', values: 1x30 }
      - { series: 'ringraft_is_leader{job="j", instance="1", node="1", group="1"}', values: 1x30 }
      - { series: 'ringraft_events_total{job="j", instance="1", node="1", group="all", event="leads"}', values: 0 0 500x28 }
      # The members of one group after the other change.
      - { series: 'ringraft_changing_members{job="j", instance="1", node="1", group="0"}', values: 1x9 stale }
      - { series: 'ringraft_changing_members{job="j", instance="1", node="1", group="1"}', values: _x10 1x9 stale }
    promql_expr_test:
      - { eval_time: 18m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }
      - { eval_time: 10m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }

  - name: each alert names its group, or all, and ends with its cause
    interval: 1m
    input_series:
      - { series: 'ringraft_cluster_info{job="j", instance="1", node="1", group="0", cluster_id="a"}', values: 1x100 }
      - { series: 'ringraft_cluster_info{job="j", instance="2", node="2", group="0", cluster_id="a"}', values: 1x100 }
      - { series: 'ringraft_is_leader{job="j", instance="1", node="1", group="1"}', values: 0x20 1x80 }
      - { series: 'ringraft_is_leader{job="j", instance="1", node="1", group="2"}', values: 1x100 }
      - { series: 'ringraft_is_leader{job="j", instance="2", node="2", group="2"}', values: 1x20 0x80 }
      - { series: 'ringraft_is_leader{job="j", instance="1", node="1", group="3"}', values: 1x10 0 1 0 1 0 1 0 1x83 }
      - { series: 'ringraft_is_leader{job="j", instance="2", node="2", group="3"}', values: 0x10 1 0 1 0 1 0 1 0x83 }
      - { series: 'ringraft_failed{job="j", instance="1", node="1", group="4"}', values: 1x20 stale }
      - { series: 'ringraft_is_member{job="j", instance="1", node="1", group="5"}', values: 0x20 stale }
      - { series: 'ringraft_stalled{job="j", instance="1", node="1", group="6", reason="disk"}', values: 1x20 stale }
      - { series: 'ringraft_peer_up{job="j", instance="1", node="1", group="all", peer="3"}', values: 0x20 1x80 }
      - { series: 'ringraft_state_mismatches_total{job="j", instance="1", node="1", group="all"}', values: 0 0 1x98 }
      - { series: 'ringraft_requests_failed_total{job="j", instance="1", node="1", group="all", outcome="busy"}', values: 0+1000x20 20000x80 }
    promql_expr_test:
      - eval_time: 19m
        expr: count by (alertname, group, cluster_id) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="RingraftNoLeader", group="1", cluster_id="a"}', value: 1 }
          - { labels: '{alertname="RingraftTwoLeaders", group="2", cluster_id="a"}', value: 1 }
          - { labels: '{alertname="RingraftManyElections", group="3", cluster_id="a"}', value: 1 }
          - { labels: '{alertname="RingraftStoppedByFault", group="4"}', value: 1 }
          - { labels: '{alertname="RingraftNotMember", group="5"}', value: 1 }
          - { labels: '{alertname="RingraftNodeStalled", group="6"}', value: 1 }
          - { labels: '{alertname="RingraftPeerDown", group="all"}', value: 1 }
          - { labels: '{alertname="RingraftStatesDiffer", group="all"}', value: 1 }
          - { labels: '{alertname="RingraftOverloaded", group="all", cluster_id="a"}', value: 1 }
      - { eval_time: 90m, expr: ALERTS, exp_samples: [] }

  - name: a slow group counts once in the total of its host, which stays below the limit
    interval: 1m
    input_series:
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="all", le="0.001"}', values: 0+992x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="all", le="1.001"}', values: 0+1000x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="all", le="+Inf"}', values: 0+1000x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="7", le="0.001"}', values: 0+0x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="7", le="1.001"}', values: 0+8x20 }
      - { series: 'ringraft_apply_seconds_bucket{job="j", instance="1", node="1", group="7", le="+Inf"}', values: 0+8x20 }
    promql_expr_test:
      - eval_time: 19m
        expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="RingraftSlowStateMachine", group="7"}', value: 1 }]
