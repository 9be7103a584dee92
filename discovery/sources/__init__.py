"""Where addresses of other nodes come from."""
