# Prometheus alerting rules for ringcast. Add this file to `rule_files`; docs/operations/metrics.md describes the metrics.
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
          summary: Node {{ $labels.node }} does not reach a majority of the members. Check the network.

      - alert: RingcastDeadLetters
        expr: increase(ringcast_dead_letters_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} has dropped told messages. The dashboard lists them.
