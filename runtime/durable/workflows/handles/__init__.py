"""Serves the callers of workflows: start, status, result, follow, cancel and listing."""
