"""What a node must find again after a crash."""
