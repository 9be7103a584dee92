"""Divides tests between two Python versions for `.ci/full`. Those whose subject differs between versions run on both.

Most slow tests repeat code that the quick tests cover, with more seeds, faults, stores or processes, so the oldest and
the newest version share them. `.ci/full thorough` runs all quick tests on the newest, so here the others get only
`ON_EVERY_PYTHON`.
"""

import zlib
from pathlib import Path

IN_BOTH_HALVES = (
    "tests/faults/fuzz/",  # the fuzzer has no wheel for the newest Python
    "tests/integration/agents/test_own_code.py",
    "tests/integration/test_client_forks.py",
    "tests/integration/test_cpython_executors.py",
    "tests/integration/test_forks.py",
    "tests/integration/test_hidden_script.py",
    "tests/integration/test_hostile_tls.py",
    "tests/integration/test_idle_tracers.py",
    "tests/integration/test_message_costs.py",
    "tests/integration/test_program_end.py",
    "tests/integration/test_stop_signals.py",
    "tests/integration/test_tutorial.py",  # the README's programs
    "tests/simulation/fast_paths/",  # asyncio's rules for cancellation differ
    "tests/unit/actors/",
    "tests/unit/benchmarks/",
    "tests/unit/interpreter/",
    "tests/unit/runtime/codec/",
    "tests/unit/runtime/node/",
    "tests/unit/runtime/stores/test_sqlite_copies.py",
    "tests/unit/runtime/tasks/",
    "tests/unit/runtime/transport/",
    "tests/unit/security/",
    "tests/unit/system/",
)
"""Tests of bytecode, frames, pickles, forks, signals, TLS and other things that depend on the interpreter."""

ON_EVERY_PYTHON = (
    *IN_BOTH_HALVES,
    # These two drive coroutines and tasks by hand, and asyncio changes with each version.
    "tests/unit/runtime/activation/",
    "tests/unit/runtime/durable/workflows/replay/",
    "tests/unit/runtime/jobs/test_own_cancellations.py",  # task groups' use of cancellation changes, too
)

SHARED_BY_THREADS = (
    "tests/integration/test_full_executor.py",
    "tests/integration/test_joblib.py",
    "tests/unit/discovery/storage/test_recorder.py",
    "tests/unit/discovery/test_lease_gate.py",
    "tests/unit/ringcast/test_logger.py",
    "tests/unit/ringcast/test_repeated_lines.py",
    "tests/unit/runtime/cli/test_systemd.py",
    "tests/unit/runtime/clients/test_blocking.py",
    "tests/unit/runtime/clients/test_handshakes.py",
    "tests/unit/runtime/durable/access/test_file_locks.py",
    "tests/unit/runtime/durable/collections/test_loops_and_slips.py",
    "tests/unit/runtime/durable/turn/",
    "tests/unit/runtime/durable/workflows/steps/test_thread_timeouts.py",
    "tests/unit/runtime/http/test_operations.py",
    "tests/unit/runtime/isolation/",
    "tests/unit/runtime/jobs/test_attempts.py",
    "tests/unit/runtime/links/test_slow_handshakes.py",
    "tests/unit/runtime/logs/",
    "tests/unit/runtime/reports/test_stalls.py",
    "tests/unit/runtime/stores/test_group_commit.py",
    "tests/unit/runtime/stores/test_redis_pool.py",
    "tests/unit/runtime/stores/test_registers.py",
    "tests/unit/runtime/stores/test_sqlite.py",
    "tests/unit/runtime/workers/",
)
"""Further tests for free-threaded Python: of code that threads share, or that reads reference counts."""


def runs_on_every_python(file: Path, *, without_gil: bool) -> bool:
    """Return whether ``pytest --every-python`` runs the tests of this file. ``--without-gil`` adds some."""
    root = Path(__file__).parents[1]
    paths = ON_EVERY_PYTHON + SHARED_BY_THREADS if without_gil else ON_EVERY_PYTHON
    return any(file.is_relative_to(root / path) for path in paths)


def is_in_half(test: str, half: int) -> bool:
    """Return whether ``pytest --half 1`` or ``--half 2`` runs the test with this node id."""
    if test.startswith(IN_BOTH_HALVES):
        return True
    # Only the name decides, so two machines agree even if they collect different tests.
    return zlib.crc32(test.encode()) % 2 + 1 == half
