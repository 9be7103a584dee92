"""Times calls, tasks, large values and five small programs on ringcast and on Ray: ``python -m benchmarks page ray``.

`workloads` has what both share. Each ``with_`` module runs all workloads on one system, and prints their times.
`quiet_ray` keeps Ray from contacting anything outside the machine.
"""
