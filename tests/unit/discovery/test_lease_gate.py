"""The lease gate: a lease opens it, and a fence shuts it until the actors' loop calls `passed`."""

from __future__ import annotations

import runpy
import time

import pytest

from ringcast._timing.clock import boot_time
from ringcast.discovery.lease_gate import NEVER, Gate
from ringcast.system import clocks


def test_the_gate_is_open_while_the_lease_runs() -> None:
    gate = Gate()
    assert not gate.is_open
    assert gate.grant(boot_time() + 60)
    assert gate.is_open
    assert not gate.grant(boot_time() + 70), "it was open already"
    assert not gate.grant(NEVER)
    assert not gate.is_open
    assert not gate.grant(boot_time() - 1), "a lease that is over opens nothing"
    assert gate.grant(boot_time() + 60)


def test_a_new_incarnations_lease_waits_until_the_loop_acknowledges_the_fence() -> None:
    gate = Gate()
    gate.grant(boot_time() + 60)
    gate.shut()
    assert gate.until == NEVER
    assert not gate.grant(boot_time() + 60)
    assert not gate.is_open
    gate.passed()
    assert gate.is_open


def test_each_fence_must_be_acknowledged() -> None:
    gate = Gate()
    gate.shut()
    gate.shut()
    gate.grant(boot_time() + 60)
    gate.passed()
    assert not gate.is_open
    gate.passed()
    assert gate.is_open
    # A lease granted to the previous incarnation does not carry over.
    gate.shut()
    gate.passed()
    assert not gate.is_open


def test_each_system_reads_its_clock_that_counts_sleep(monkeypatch: pytest.MonkeyPatch) -> None:
    def chosen() -> object:
        return runpy.run_path(clocks.__file__)["boot_time"].__self__

    monkeypatch.setattr(time, "CLOCK_BOOTTIME", 7, raising=False)  # Linux
    assert chosen() == 7
    monkeypatch.delattr(time, "CLOCK_BOOTTIME")  # macOS
    assert chosen() == time.CLOCK_MONOTONIC
