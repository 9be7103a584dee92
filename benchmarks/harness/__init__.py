"""Shared parts of the benchmarks: child processes, network namespaces and pages of results."""
