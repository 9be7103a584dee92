"""The lease gate: a lease opens it, and a fence shuts it until the actors' loop calls `passed`."""

from __future__ import annotations

import time

import pytest

from ringcast.discovery.lease_gate import NEVER, Gate, boot_time


def test_the_gate_is_open_while_the_lease_runs() -> None:
    gate = Gate()
    assert not gate.is_open
    assert gate.grant(boot_time() + 60)
    assert gate.is_open
    assert abs((gate.until_monotonic - time.monotonic()) - (gate.until - boot_time())) < 0.1
    assert not gate.grant(boot_time() + 70), "it was open already"
    assert not gate.grant(NEVER)
    assert not gate.is_open
    assert not gate.grant(boot_time() - 1), "a lease that is over opens nothing"
    assert gate.grant(boot_time() + 60)


def test_a_new_runs_lease_waits_until_the_loop_acknowledges_the_fence() -> None:
    gate = Gate()
    gate.grant(boot_time() + 60)
    gate.shut()
    assert (gate.until, gate.until_monotonic) == (NEVER, NEVER)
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


def test_the_monotonic_clock_is_the_fallback_without_boot_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(time, "CLOCK_BOOTTIME", raising=False)
    assert abs(boot_time() - time.monotonic()) < 0.1
