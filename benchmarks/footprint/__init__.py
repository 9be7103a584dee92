"""What a worker costs on a small plan: ``python -m benchmarks page footprint``.

`workers` measures the CPU time and the memory of a Django project's worker, and `connections` what busy nodes leave of
a small database. Both also run the last release. All programs share one environment, which has Django and the peers.
"""
