# Prometheus alerting rules for ringcast. Add this file to `rule_files`; docs/operations/observe.md describes the metrics.
# `keep_firing_for` needs Prometheus 2.42.
groups:
  - name: ringcast
    rules:
      - alert: RingcastNodeNotReady
        expr: ringcast_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node }} serves no calls. /readyz?verbose says why.

      - alert: RingcastMembersDisagree
        # The numbers differ for a moment whenever a node joins or leaves.
        expr: stddev by (job, cluster) (ringcast_view_number * on (job, instance, node) group_left (cluster) ringcast_node_info) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The nodes of cluster {{ $labels.cluster }} disagree about who is a member. Run `ringcast doctor`.

      - alert: RingcastMailboxLong
        expr: ringcast_mailbox_messages_max > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Over 1,000 messages wait for one {{ $labels.actor_class }}. Run `ringcast actors --sort waiting`.

      - alert: RingcastActorsFailing
        expr: sum by (job, actor_class) (increase(ringcast_actor_failures_total[5m])) > 10
        labels: {severity: warning}
        annotations:
          summary: Actors of {{ $labels.actor_class }} failed more than 10 times in 5 minutes. The logs have the tracebacks.

      - alert: RingcastNoLease
        expr: ringcast_lease_remaining_seconds == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node }} is cut off from the majority, or from the store that decides. Run `ringcast status`.

      - alert: RingcastNodeDown
        # Only targets that have served ringcast's metrics, whatever their job is called.
        expr: up == 0 and on (job, instance) last_over_time(ringcast_ready[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node at {{ $labels.instance }} does not answer. Check its process and its log.

      - alert: RingcastStoreFailing
        expr: ringcast_findings{rule="store"} > 0
        for: 30s
        keep_firing_for: 2m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node }} cannot load or save state. `ringcast status` shows the store's error.

      - alert: RingcastActorKeepsFailing
        expr: ringcast_findings{rule="failing"} > 0
        for: 30s
        keep_firing_for: 2m
        labels: {severity: critical}
        annotations:
          summary: An actor on node {{ $labels.node }} keeps failing. `ringcast status` names it and its error.

      - alert: RingcastActorOverloaded
        # 50 messages, or 2 s of work, wait for one actor.
        expr: ringcast_findings{rule="queue"} > 0
        for: 1m
        keep_firing_for: 2m
        labels: {severity: warning}
        annotations:
          summary: Messages pile up for an actor on node {{ $labels.node }}. `ringcast status` names it.

      - alert: RingcastActorWithoutNode
        expr: ringcast_actors_without_node > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: No member can run a spawned actor. `ringcast status` says what it needs.

      - alert: RingcastTaskWithoutNode
        expr: ringcast_tasks_without_node_oldest_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: No member can run a task of node {{ $labels.node }}, which has waited {{ $value | humanizeDuration }}. `ringcast tasks` says what it needs.

      - alert: RingcastNodeThrottled
        expr: ringcast_findings{rule="throttled"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} keeps reaching its CPU limit. Raise the limit, or add nodes.

      - alert: RingcastLoopBlocked
        expr: ringcast_event_loop_stall_seconds_max > 5
        labels: {severity: critical}
        annotations:
          summary: No actor ran on node {{ $labels.node }} for over 5 s. Its log names the line that blocked.

      - alert: RingcastLoopStalls
        # The metric covers a minute, so one short stall is not enough.
        expr: ringcast_event_loop_stall_seconds_max > 1
        for: 90s
        labels: {severity: warning}
        annotations:
          summary: The event loop of node {{ $labels.node }} is blocked again and again. Its log names the line.

      - alert: RingcastFailedItems
        expr: sum by (job, queue) (ringcast_queue_items{state="failed"}) > 0
        keep_firing_for: 2m
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} has items with no tries left. `ringcast queue failed` lists them.

      - alert: RingcastJobsWaiting
        # Adjust the 15 minutes to what your jobs can afford. A paused queue has its own alert.
        expr: >-
          max by (job, queue) (ringcast_run_queue_oldest_wait_seconds) > 900
          unless max by (job, queue) (ringcast_run_queue_paused) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A job of {{ $labels.queue }} has waited for over 15 minutes. `ringcast status` shows the queue.

      - alert: RingcastJobsFailed
        expr: >-
          sum by (job, queue) (ringcast_run_queue_failed) > 0
        keep_firing_for: 2m
        labels: {severity: warning}
        annotations:
          summary: Jobs of {{ $labels.queue }} have failed. `ringcast status` names the errors.

      - alert: RingcastJobsRetrying
        # Jobs must have waited for most of the last four minutes, in 10 of 16 samples. A job leaves this count during
        # each attempt, which must not end the alert, and an occasional short retry must not raise it.
        expr: >-
          count_over_time((sum by (job, queue) (ringcast_run_queue_retrying) > 0)[4m:15s]) >= 10
        for: 8m
        labels: {severity: warning}
        annotations:
          summary: Jobs of {{ $labels.queue }} have been retrying for ten minutes. `ringcast status` names the errors.

      - alert: RingcastJobQueuePaused
        expr: >-
          max by (job, queue) (ringcast_run_queue_paused) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The queue {{ $labels.queue }} has been paused for an hour. `ringcast runs resume` ends that.

      - alert: RingcastMessagesPutAside
        expr: ringcast_sent_messages{state="put_aside"} > 0
        keep_firing_for: 2m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} has given up delivering sent messages. `ringcast state unsent` lists them.

      - alert: RingcastMessagesUndelivered
        expr: ringcast_findings{rule="undelivered"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Sent messages on node {{ $labels.node }} do not reach their target. `ringcast state unsent` says why.

      - alert: RingcastMessagesOverdue
        expr: ringcast_enqueued_oldest_seconds > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A message from the application's transaction has waited for five minutes. `ringcast status` says why.

      - alert: RingcastGatewayErrors
        expr: >-
          sum by (job) (rate(ringcast_gateway_responses_total{status=~"5.."}[5m]))
          / sum by (job) (rate(ringcast_gateway_responses_total[5m])) > 0.05
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Over 5 % of the HTTP gateway's responses are server errors. Its log has the tracebacks.

      - alert: RingcastDeadLetters
        expr: increase(ringcast_dead_letters_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} has dropped told messages. The dashboard lists them.
