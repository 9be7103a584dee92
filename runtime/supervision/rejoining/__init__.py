"""What comes back when a node rejoins the cluster."""
