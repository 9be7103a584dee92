"""What a node reports about itself, and the cluster-wide views that commands, metrics and the dashboard show."""
