# Tests that the alerts fire, and when they stay silent: `promtool test rules services/monitoring/tests/alerts.yml`.
rule_files: [../alerts.yml]
evaluation_interval: 15s

tests:
  - name: two leaders of one cluster, but not while a deposed leader steps down
    interval: 15s
    input_series:
      - { series: 'ringraft_is_leader{job="j", instance="1", node="1", group="0"}', values: 1x40 }
      - { series: 'ringraft_is_leader{job="j", instance="2", node="2", group="0"}', values: 0x3 1 1 0x9 1x24 }
      - { series: 'ringraft_cluster_info{job="j", instance="1", node="1", group="0", cluster_id="a"}', values: 1x40 }
      - { series: 'ringraft_cluster_info{job="j", instance="2", node="2", group="0", cluster_id="a"}', values: 1x40 }
    alert_rule_test:
      - { eval_time: 75s, alertname: RingraftTwoLeaders, exp_alerts: [] }
      - eval_time: 6m
        alertname: RingraftTwoLeaders
        exp_alerts:
          - exp_labels: { severity: critical, job: j, cluster_id: a, group: 0 }
            exp_annotations:
              summary: Group 0 of j a has 2 leaders
              description: &two_leaders A deposed leader steps down within seconds, so these nodes form separate clusters with one name, and clients may write to both. Compare their members with `ringraft admin status`. If they are meant to be separate, give them different names or jobs.

  - name: two clusters in one job have a leader each, and then the second has none
    interval: 15s
    input_series:
      - { series: 'ringraft_is_leader{job="j", instance="1", node="1", group="0"}', values: 1x40 }
      - { series: 'ringraft_is_leader{job="j", instance="2", node="1", group="0"}', values: 1x19 0x20 }
      - { series: 'ringraft_cluster_info{job="j", instance="1", node="1", group="0", cluster_id="a"}', values: 1x40 }
      - { series: 'ringraft_cluster_info{job="j", instance="2", node="1", group="0", cluster_id="b"}', values: 1x40 }
    alert_rule_test:
      - { eval_time: 4m, alertname: RingraftTwoLeaders, exp_alerts: [] }
      - { eval_time: 4m, alertname: RingraftNoLeader, exp_alerts: [] }
      - eval_time: 6m
        alertname: RingraftNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: j, cluster_id: b, group: 0 }
            exp_annotations:
              summary: Group 0 of j b has no leader
              description: No command is accepted. A majority of the members has to run and be connected. The log line "peer not connected" names the reason for each connection.

  - name: without ringraft_cluster_info the job tells clusters apart
    interval: 15s
    input_series:
      - { series: 'ringraft_is_leader{job="j", instance="1", node="1", group="0"}', values: 1x20 }
      - { series: 'ringraft_is_leader{job="j", instance="2", node="2", group="0"}', values: 1x20 }
      - { series: 'ringraft_is_leader{job="k", instance="3", node="1", group="0"}', values: 1x20 }
    alert_rule_test:
      - eval_time: 2m
        alertname: RingraftTwoLeaders
        exp_alerts:
          - exp_labels: { severity: critical, job: j, group: 0 }
            exp_annotations:
              summary: Group 0 of j  has 2 leaders
              description: *two_leaders

  - name: a refusal that lasts, but not one that passes
    interval: 15s
    input_series:
      - { series: 'ringraft_refusals{job="j", instance="1", node="1", group="0"}', values: 0x3 1x3 0x7 2x24 }
      - { series: 'ringraft_refusals{job="j", instance="2", node="2", group="0"}', values: 0x40 }
    alert_rule_test:
      - { eval_time: 105s, alertname: RingraftPeersRefused, exp_alerts: [] }
      - eval_time: 7m
        alertname: RingraftPeersRefused
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: 1, node: 1, group: 0 }
            exp_annotations:
              summary: Node 1 refuses 2 peers of group 0, or is refused by them
              description: The log line "peer refused" or "peer refuses this node" names the reason, for example another cluster or another directory.

  - name: a hung disk and stalled commits, but not a stall that passes
    interval: 15s
    input_series:
      - { series: 'ringraft_stalled{node="1", group="0", reason="commits"}', values: 0x15 1x24 }
      - { series: 'ringraft_stalled{node="2", group="0", reason="disk"}', values: 0x3 1 1 0x9 1x24 }
    alert_rule_test:
      - { eval_time: 75s, alertname: RingraftNodeStalled, exp_alerts: [] }
      - { eval_time: 75s, alertname: RingraftCommitsStalled, exp_alerts: [] }
      - eval_time: 6m
        alertname: RingraftNodeStalled
        exp_alerts:
          - exp_labels: { severity: warning, node: 2, group: 0, reason: disk }
            exp_annotations:
              summary: "Node 2 cannot serve group 0: disk"
              description: Keep the other members running. `ringraft admin status` says what to check (docs/health.md, "A node is reachable but stalled").
      - eval_time: 6m
        alertname: RingraftCommitsStalled
        exp_alerts:
          - exp_labels: { severity: critical, node: 1, group: 0, reason: commits }
            exp_annotations:
              summary: Node 1 sees no commits in group 0
              description: The group has a leader, but no majority stores its entries. `ringraft admin status` names the voters that are stalled.
