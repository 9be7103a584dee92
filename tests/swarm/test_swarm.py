"""The swarm's command: it passes a sound run, and replays and shrinks a broken one."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from .__main__ import main
from .planted import BUGS
from .record import record
from .story import play
from .switches import LASTING, SURGES, SWITCHES, drawn


def test_a_sound_run_passes(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--count", "1", "--only", "asks,tells,durable,kill", "--log"]) == 0
    printed = capsys.readouterr().out
    assert "FAULT kill node-" in printed
    assert printed.endswith(", 0 with violations\n")
    assert sum(call.is_ok for call in record.calls.values()) > 100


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


ADDED_LATER = (*LASTING, *SURGES, "checkpoints", "jobs", "functions", "isolate", "pools", "pauses")
"""The switches without which the seeds below have failed."""

FOUND = {
    "a read is repeated after its sender slept": 84909853,
    "a leave waits for a step that is not tried again": 27647910,
    "both ends close a connection with unsent data": 27648024,
    "an ask is repeated after the store's refusal was lost": 934863041,
    "a gateway is removed before it connects to the node that has its client's tells": 586377247,
    "a refusal is lost in a short cut that heals with a longer one": 147428005,
    "a gateway is blocked while the answers to forwarded tells wait for it": 527142342,
    "a stream without a limit begins after its reader has gone": 681000006,
    "such a stream is forwarded to its reader's own node": 681000147,
    "a tree's supervisor outlives all its records": 681000223,
    "a stream's reader leaves during a save": 681000235,
    "an actor is hurried to move while it waits for a reader": 681000580,
    "a pause uses up the time that a child has to stop": 681001029,
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", FOUND.values(), ids=list(FOUND))
def test_a_seed_that_has_failed_once_passes(seed: int) -> None:
    assert play(seed, drawn(seed) - set(ADDED_LATER)) == {}


@pytest.mark.slow
def test_a_stream_goes_on_whose_items_outrun_the_news_of_its_move() -> None:
    assert main(["--first", "13", "--count", "1", "--on", "arbiter,takeover", "--off", ",".join(ADDED_LATER)]) == 0


@pytest.mark.slow
def test_the_retry_of_a_reminder_follows_the_clock_after_a_restart_in_an_outage() -> None:
    assert main(["--first", "681001611", "--count", "1", "--off", ",".join(SURGES)]) == 0


@pytest.mark.slow
def test_a_burst_at_long_mailboxes_leaves_time_for_the_replies() -> None:
    assert main(["--first", "951194", "--count", "1"]) == 0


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


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(991029, id="calls expire in a short queue"),
        pytest.param(991032, id="a call with a long timeout begins the probe"),
        pytest.param(991168, id="calls grow old at their caller"),
        pytest.param(815145335, id="calls expire before the delayed probe runs"),
    ],
)
def test_a_burst_that_is_hard_to_notice_causes_no_collapse(seed: int) -> None:
    assert main(["--first", str(seed), "--count", "1"]) == 0


@pytest.mark.slow
def test_the_receipts_of_a_long_walk_share_one_search() -> None:
    assert main(["--first", "991060", "--count", "1"]) == 0


@pytest.mark.slow
def test_a_retry_that_was_scheduled_while_the_date_was_ahead_is_not_overdue() -> None:
    assert main(["--first", "991015", "--count", "1"]) == 0


@pytest.mark.slow
def test_a_move_that_becomes_overdue_before_the_last_save_still_ends() -> None:
    assert main(["--first", "815145286", "--count", "1"]) == 0
