"""What several benchmarks need: child processes, database servers, network namespaces and pages of results."""
