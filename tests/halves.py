"""Divides the repetitive slow tests between the two Python versions on which `.ci/full` runs the slow tests.

Each of these tests runs on exactly one version. All other slow tests run on both, and the quick tests on every version.
"""

import zlib

_SWEEPS = (
    "tests/integration/agents/test_generated.py",
    "tests/integration/enqueue/test_faults.py",
    "tests/integration/tables/test_faults.py",
    "tests/integration/test_durable_processes.py",
    "tests/integration/test_ends.py",
    "tests/integration/test_replicas.py",
    "tests/lan/",
    "tests/simulation/",
    "tests/swarm/",
    "tests/unit/properties/test_swim_cluster.py",
    "tests/unit/runtime/activation/eviction/test_lingering_under_faults.py",
    "tests/unit/runtime/activation/overload/test_goodput.py",
    "tests/unit/runtime/durable/backpressure/test_backlogs.py",
    "tests/unit/runtime/durable/indexes/test_index_model.py",
    "tests/unit/runtime/durable/turn/test_shared_commits.py",
    "tests/unit/runtime/durable/workflows/test_faults_at_every_await.py",
    "tests/unit/runtime/flow/test_overload.py",
    "tests/unit/runtime/links/test_slow_handshakes.py",
    "tests/unit/runtime/supervision/trees/test_kills_during_restarts.py",
    "tests/unit/runtime/supervision/watches/",
)
"""Tests that run the same code with many seeds, faults or stores."""

_LARGE_CASES = (
    "tests/integration/test_runs_for_real.py::test_two_thousand_runs_survive_kills",
    "tests/unit/runtime/durable/workflows/steps/test_children.py::test_parents_that_wait_for_days_are_not_activated",
)
"""Tests of a large workload, whose code other tests run with a small one."""

_TOOLS = (
    "tests/integration/test_benchmarks.py",
    "tests/integration/test_diagrams.py",
    "tests/project/test_installing.py",
    "tests/project/typing/",
    "tests/released/test_behaviour.py",
)
"""Tests of the project's tools and packaging."""

DIVIDED = (*_SWEEPS, *_LARGE_CASES, *_TOOLS)


def is_in_half(test: str, half: int) -> bool:
    """Return whether ``pytest --half 1`` or ``--half 2`` runs the test with this node id."""
    if not test.startswith(DIVIDED):
        return True
    # Only the name decides, so two machines agree even if they collect different tests.
    return zlib.crc32(test.encode()) % 2 + 1 == half
