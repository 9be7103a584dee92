"""The swarm's command: it passes a sound run, and replays and shrinks a broken one."""

from __future__ import annotations

import ast
import asyncio
import re
from pathlib import Path

import pytest

from ringcast.testing import Cluster

from . import story
from .__main__ import main
from .planted import BUGS
from .record import Fault, record
from .story import play
from .switches import SWITCHES, drawn


def test_a_sound_run_passes(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--count", "1", "--only", "asks,tells,durable,kill", "--log"]) == 0
    printed = capsys.readouterr().out
    assert "FAULT kill node-" in printed
    assert printed.endswith(", 0 with violations\n")
    assert sum(call.is_ok for call in record.calls.values()) > 100


@pytest.mark.slow
def test_a_run_with_a_borrowed_store_outlasts_its_lender() -> None:
    on = frozenset({"borrowed", "asks", "durable", "runs", "functions", "queues", "kill", "power", "leave", "reset"})
    absences = 0
    for seed in range(3):
        assert play(seed, on) == {}
        absences += sum(fault.other == "its lender is away" for fault in record.faults)
    assert absences


@pytest.mark.slow
def test_a_broken_run_is_shrunk_and_replayed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    next(bug for bug in BUGS if bug.kind == "tell-vanished").plant(monkeypatch)
    assert main(["--first", "1", "--only", "tells,idle,slow", "--shrink", "tell-vanished"]) == 1
    printed = capsys.readouterr().out
    (replay,) = re.findall(r"python -m tests.swarm (.*)", printed)
    assert replay == "--first 1 --count 1 --only=tells"
    assert main(replay.split()) == 1
    assert capsys.readouterr().out.splitlines()[:-1] == printed.splitlines()[:-1]


@pytest.mark.slow
def test_a_seed_gives_the_same_run_each_time() -> None:
    on = frozenset(SWITCHES) - {"clients", "bursts", "large"}
    digests: set[str] = set()
    for _ in range(2):
        play(5, on, 3.0)
        digests.add(record.cluster.sim.digest())
    assert len(digests) == 1


@pytest.mark.slow
def test_a_burst_waits_for_the_connections_that_a_healed_cut_still_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    async def cut(c: Cluster) -> None:
        caller = record.random("overload").choice(c.running)
        other = next(node for node in c.running if node is not caller)
        record.faults.append(Fault(c.now, "cut", caller.name, other.name, 4.5))
        await c.cut(other, caller)
        await asyncio.sleep(4.5)
        await c.heal()

    monkeypatch.setattr(story, "lasting_faults", cut)
    assert play(0, frozenset({"asks", "overload"}), 1.0) == {}


@pytest.mark.slow
def test_a_story_that_fails_is_not_blamed_for_its_teardown(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(c: Cluster) -> None:
        raise LookupError("planned")

    monkeypatch.setattr(story, "lasting_faults", fail)
    assert play(0, frozenset({"queues"}), 1.0) == {"story:LookupError": ["planned"]}


def test_every_switch_is_drawn_on_and_off() -> None:
    runs = [drawn(seed) for seed in range(36)]
    assert [name for name in SWITCHES if len({name in on for on in runs}) != 2] == []


def test_a_misspelt_switch_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--on", "tree"])
    assert "no switch is called tree" in capsys.readouterr().err


def test_the_swarm_imports_only_the_public_api() -> None:
    files = [file for file in Path(__file__).parent.rglob("*.py") if file.name not in ("planted.py", "probes.py")]
    nodes = (node for file in files for node in ast.walk(ast.parse(file.read_text("utf-8"))))
    modules = {node.module or "" for node in nodes if isinstance(node, ast.ImportFrom)}
    assert {module for module in modules if module.startswith("ringcast")} == {"ringcast", "ringcast.testing"}
