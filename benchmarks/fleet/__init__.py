"""Measures whether a further worker adds capacity, with jobs that only sleep: ``python -m benchmarks page fleet``.

`loads` has the workloads and the ideal queue. Each ``with_`` module runs one of them on one system through `driver`.
"""
