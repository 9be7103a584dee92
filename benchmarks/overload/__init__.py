"""What a node finishes when it is given more work than it can do."""
