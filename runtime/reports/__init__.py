"""Reports from each node, and the cluster-wide summaries that commands, metrics and the dashboard show."""
