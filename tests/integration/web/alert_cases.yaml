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
              summary: Node a is cut off from the majority, or from the store that decides. Run `ringcast status`.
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
  - interval: 1m
    input_series:
      - {series: 'up{job="j", instance="i"}', values: 1x2 0x7 1x10}
      - {series: 'ringcast_ready{job="j", instance="i"}', values: 1x2}
      - {series: 'up{job="other", instance="i"}', values: 0x21}
    alert_rule_test:
      - {alertname: RingcastNodeDown, eval_time: 3m30s, exp_alerts: []}
      - alertname: RingcastNodeDown
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, job: j, instance: i}
            exp_annotations:
              summary: The node at i does not answer. Check its process and its log.
      - {alertname: RingcastNodeDown, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_findings{node="a", rule="store"}', values: 0x2 1x5 0 1 0x10}
    alert_rule_test:
      - {alertname: RingcastStoreFailing, eval_time: 3m, exp_alerts: []}
      - alertname: RingcastStoreFailing
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, node: a, rule: store}
            exp_annotations:
              summary: Node a cannot load or save state. `ringcast status` shows the store's error.
      - {alertname: RingcastStoreFailing, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_findings{node="a", rule="failing"}', values: 0x2 1x5 0 1 0x10}
    alert_rule_test:
      - {alertname: RingcastActorKeepsFailing, eval_time: 3m, exp_alerts: []}
      - alertname: RingcastActorKeepsFailing
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, node: a, rule: failing}
            exp_annotations:
              summary: An actor on node a keeps failing. `ringcast status` names it and its error.
      - {alertname: RingcastActorKeepsFailing, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_findings{node="a", rule="queue"}', values: 0x2 1x5 0 1 0x10}
    alert_rule_test:
      - {alertname: RingcastActorOverloaded, eval_time: 3m30s, exp_alerts: []}
      - alertname: RingcastActorOverloaded
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, node: a, rule: queue}
            exp_annotations:
              summary: Messages pile up for an actor on node a. `ringcast status` names it.
      - {alertname: RingcastActorOverloaded, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_actors_without_node{node="a"}', values: 0x2 1x7 0x10}
    alert_rule_test:
      - {alertname: RingcastActorWithoutNode, eval_time: 4m, exp_alerts: []}
      - alertname: RingcastActorWithoutNode
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, node: a}
            exp_annotations:
              summary: No member can run a spawned actor. `ringcast status` says what it needs.
      - {alertname: RingcastActorWithoutNode, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_event_loop_stall_seconds_max{node="a"}', values: 2x8 9 0x11}
    alert_rule_test:
      - {alertname: RingcastLoopBlocked, eval_time: 8m, exp_alerts: []}
      - alertname: RingcastLoopBlocked
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, node: a}
            exp_annotations:
              summary: No actor ran on node a for over 5 s. Its log names the line that blocked.
      - {alertname: RingcastLoopBlocked, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_event_loop_stall_seconds_max{node="a"}', values: 0 2 0x2 2x5 0x10}
    alert_rule_test:
      - {alertname: RingcastLoopStalls, eval_time: 1m30s, exp_alerts: []}
      - alertname: RingcastLoopStalls
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, node: a}
            exp_annotations:
              summary: The event loop of node a is blocked again and again. Its log names the line.
      - {alertname: RingcastLoopStalls, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_queue_items{queue="mails", state="failed"}', values: 0x2 1x7 0x10}
      - {series: 'ringcast_queue_items{queue="mails", state="waiting"}', values: 9x21}
    alert_rule_test:
      - {alertname: RingcastFailedItems, eval_time: 2m, exp_alerts: []}
      - alertname: RingcastFailedItems
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, queue: mails}
            exp_annotations:
              summary: Queue mails has items with no tries left. `ringcast queue failed` lists them.
      - {alertname: RingcastFailedItems, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_gateway_responses_total{status="200"}', values: 0+100x21}
      - {series: 'ringcast_gateway_responses_total{status="503"}', values: 0+1x3 50+50x6 350x10}
    alert_rule_test:
      - {alertname: RingcastGatewayErrors, eval_time: 3m, exp_alerts: []}
      - alertname: RingcastGatewayErrors
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Over 5 % of the HTTP gateway's responses are server errors. Its log has the tracebacks.
      - {alertname: RingcastGatewayErrors, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_sent_messages{node="a", state="put_aside"}', values: 0x2 1x7 0x10}
    alert_rule_test:
      - {alertname: RingcastMessagesPutAside, eval_time: 2m, exp_alerts: []}
      - alertname: RingcastMessagesPutAside
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, node: a, state: put_aside}
            exp_annotations:
              summary: Node a has given up delivering sent messages. `ringcast state unsent` lists them.
      - {alertname: RingcastMessagesPutAside, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_findings{node="a", rule="undelivered"}', values: 0x2 1x7 0x10}
    alert_rule_test:
      - {alertname: RingcastMessagesUndelivered, eval_time: 7m, exp_alerts: []}
      - alertname: RingcastMessagesUndelivered
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, node: a, rule: undelivered}
            exp_annotations:
              summary: Sent messages on node a do not reach their target. `ringcast state unsent` says why.
      - {alertname: RingcastMessagesUndelivered, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_enqueued_oldest_seconds{node="a"}', values: 0+60x9 0x10}
    alert_rule_test:
      - {alertname: RingcastMessagesOverdue, eval_time: 5m, exp_alerts: []}
      - alertname: RingcastMessagesOverdue
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, node: a}
            exp_annotations:
              summary: A message from the application's transaction has waited for five minutes. `ringcast status` says why.
      - {alertname: RingcastMessagesOverdue, eval_time: 12m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_tasks_without_node_oldest_seconds{node="a"}', values: 0+60x9 0x10}
    alert_rule_test:
      - {alertname: RingcastTaskWithoutNode, eval_time: 2m, exp_alerts: []}
      - alertname: RingcastTaskWithoutNode
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, node: a}
            exp_annotations:
              summary: No member can run a task of node a, which has waited 8m 0s. `ringcast tasks` says what it needs.
      - {alertname: RingcastTaskWithoutNode, eval_time: 12m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_findings{node="a", rule="throttled"}', values: 0x2 1x7 0x10}
    alert_rule_test:
      - {alertname: RingcastNodeThrottled, eval_time: 7m, exp_alerts: []}
      - alertname: RingcastNodeThrottled
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, node: a, rule: throttled}
            exp_annotations:
              summary: Node a keeps reaching its CPU limit. Raise the limit, or add nodes.
      - {alertname: RingcastNodeThrottled, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_run_queue_oldest_wait_seconds{node="a", queue="mail.run"}', values: 0+60x20 0x5}
      - {series: 'ringcast_run_queue_oldest_wait_seconds{node="a", queue="paused.run"}', values: 0+60x25}
      - {series: 'ringcast_run_queue_paused{node="a", queue="paused.run"}', values: 1x25}
    alert_rule_test:
      - {alertname: RingcastJobsWaiting, eval_time: 15m, exp_alerts: []}
      - alertname: RingcastJobsWaiting
        eval_time: 19m
        exp_alerts:
          - exp_labels: {severity: warning, queue: mail.run}
            exp_annotations:
              summary: A job of mail.run has waited for over 15 minutes. `ringcast status` shows the queue.
      - {alertname: RingcastJobsWaiting, eval_time: 23m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_run_queue_failed{node="a", queue="mail.run"}', values: 0x2 9x7 0x10}
    alert_rule_test:
      - {alertname: RingcastJobsFailed, eval_time: 1m, exp_alerts: []}
      - alertname: RingcastJobsFailed
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, queue: mail.run}
            exp_annotations:
              summary: Jobs of mail.run have failed. `ringcast status` names the errors.
      - {alertname: RingcastJobsFailed, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      # One job is running its next attempt at the sixth scrape. The other queue has only a passing failure.
      - {series: 'ringcast_run_queue_retrying{node="a", queue="mail.run"}', values: 1x4 0 1x9 0x10}
      - {series: 'ringcast_run_queue_retrying{node="a", queue="export.run"}', values: 0x5 3x2 0x17}
      # In this healthy queue, another job retries briefly every two minutes.
      - series: 'ringcast_run_queue_retrying{node="a", queue="hook.run"}'
        values: 1 0 1 0 2 0 1 0 1 0 3 0 1 0 1 0 1 0 1 0 1 0 1 0 1
    alert_rule_test:
      - {alertname: RingcastJobsRetrying, eval_time: 9m, exp_alerts: []}
      - alertname: RingcastJobsRetrying
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, queue: mail.run}
            exp_annotations:
              summary: Jobs of mail.run have been retrying for ten minutes. `ringcast status` names the errors.
      - {alertname: RingcastJobsRetrying, eval_time: 20m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'ringcast_run_queue_paused{node="a", queue="mail.run"}', values: 1x70 0x10}
    alert_rule_test:
      - {alertname: RingcastJobQueuePaused, eval_time: 50m, exp_alerts: []}
      - alertname: RingcastJobQueuePaused
        eval_time: 65m
        exp_alerts:
          - exp_labels: {severity: warning, queue: mail.run}
            exp_annotations:
              summary: The queue mail.run has been paused for an hour. `ringcast runs resume` ends that.
      - {alertname: RingcastJobQueuePaused, eval_time: 75m, exp_alerts: []}
