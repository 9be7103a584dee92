"""Which views are in force, and until when a node may act under them: voting and leases."""
