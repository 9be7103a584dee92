# For `promtool test rules`: each alert is silent at first, fires, and stops.
rule_files: [../../../deploy/alerts.yaml]
evaluation_interval: 30s
tests:
  - interval: 1m
    input_series:
      - {series: 'ringcast_ready{node="a"}', values: 1x2 0x7 1x10}
    alert_rule_test:
      - {alertname: RingcastNodeNotReady, eval_time: 3m30s, exp_alerts: []}
      - alertname: RingcastNodeNotReady
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, node: a}
            exp_annotations:
              summary: Node a serves no calls. /readyz?verbose says why.
      - {alertname: RingcastNodeNotReady, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_view_number{node="a"}', values: 3x2 4x18}
      - {series: 'ringcast_view_number{node="b"}', values: 3x10 4x10}
      - {series: 'ringcast_view_number{node="c"}', values: 9x21}
      - {series: 'ringcast_node_info{node="a", cluster="shop"}', values: 1x21}
      - {series: 'ringcast_node_info{node="b", cluster="shop"}', values: 1x21}
      - {series: 'ringcast_node_info{node="c", cluster="bank"}', values: 1x21}
    alert_rule_test:
      - {alertname: RingcastMembersDisagree, eval_time: 3m30s, exp_alerts: []}
      - alertname: RingcastMembersDisagree
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: shop}
            exp_annotations:
              summary: The nodes of cluster shop disagree about who is a member. Run `ringcast doctor`.
      - {alertname: RingcastMembersDisagree, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_mailbox_messages_max{node="a", actor_class="Cart"}', values: 1000x2 1001x7 0x10}
    alert_rule_test:
      - {alertname: RingcastMailboxLong, eval_time: 7m, exp_alerts: []}
      - alertname: RingcastMailboxLong
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, node: a, actor_class: Cart}
            exp_annotations:
              summary: Over 1,000 messages wait for one Cart. Run `ringcast actors --sort waiting`.
      - {alertname: RingcastMailboxLong, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_actor_failures_total{node="a", actor_class="Cart"}', values: 0+1x5 10+5x4 30x10}
    alert_rule_test:
      - {alertname: RingcastActorsFailing, eval_time: 5m, exp_alerts: []}
      - alertname: RingcastActorsFailing
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, actor_class: Cart}
            exp_annotations:
              summary: Actors of Cart failed more than 10 times in 5 minutes. The logs have the tracebacks.
      - {alertname: RingcastActorsFailing, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_lease_remaining_seconds{node="a"}', values: 2x2 0x7 2x10}
    alert_rule_test:
      - {alertname: RingcastNoLease, eval_time: 3m, exp_alerts: []}
      - alertname: RingcastNoLease
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, node: a}
            exp_annotations:
              summary: Node a does not reach a majority of the members. Check the network.
      - {alertname: RingcastNoLease, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_dead_letters_total{node="a"}', values: 4x6 5x14}
    alert_rule_test:
      - {alertname: RingcastDeadLetters, eval_time: 6m, exp_alerts: []}
      - alertname: RingcastDeadLetters
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, node: a}
            exp_annotations:
              summary: Node a has dropped told messages. The dashboard lists them.
      - {alertname: RingcastDeadLetters, eval_time: 20m, exp_alerts: []}
