"""Real nodes in virtual time, one seed after the other: ``make simulate SEEDS=1000``.

A failing seed prints the command that replays it. Seeds that exposed a bug are kept in `FOUND`.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from ringcast import ConfigError
from ringcast.discovery.profile import LOCAL
from ringcast.runtime.simulation import Simulation
from ringcast.runtime.simulation.checks.checkers import OneViewPerNumber

from .harness import Harness
from .node_schedules import SCHEDULES
from .planted_nodes import PLANTED, planted
from .run import run_story
from .stories import STORIES, story_of

FIRST = int(os.environ.get("SEED", "0"))
COUNT = int(os.environ.get("SEEDS", "10"))
STORY = os.environ.get("STORY", "usual")

FOUND = [
    # SWIM messages to an earlier node at this node's own address ended the membership.
    ("brief", 6),
    # A call was sent on an unclosed connection to an ended incarnation.
    ("brief", 45),
    # A link waited for TCP to try again, long after the network was whole.
    ("minute", 13),
    ("minute", 44),
    # An activation had the epoch of a view that its loop did not follow yet.
    ("minute", 40),
    # A node that had just joined had no view yet, and refused messages routed by that view.
    ("planned", 1028),
    # The reply to a forwarded ask was dropped, because there was no connection to the caller yet.
    ("planned", 1038),
    ("planned", 1078),
    # A dial that was abandoned while connecting left a future whose error was never retrieved.
    ("crashes", 1275),
    # The registry of a node that left while joining kept sending requests without a timeout.
    ("minute", 70170),
    ("minute", 80470),
    # Children whose supervisor was lost before it had started them were never started.
    ("trees", 2),
    ("trees", 75),
    # A child that came up before its supervisor knew of it was taken for an orphan.
    ("trees", 1),
    # A child that was stopped before it was started came back with its supervisor.
    ("trees", 27),
    # A node that had just begun to leave made a spawn fail.
    ("trees", 74),
    # A leaving node reported its leave to a new leader, for an actor that it still ran.
    ("trees", 1023),
    # Nodes that had met just before a partition founded two clusters, and did not dial each other for 30 s.
    ("crowded", 35248248),
    # The harness took the cluster for settled while a member that had rejoined still waited for its keys.
    ("crowded", 903324845),
    # It did the same while a voter was about to remove a member, for a broken path that had just healed.
    ("crowded", 952448552),
    # A node leaves while its membership thread is connecting to a member that cannot be reached.
    ("minute", 555961672),
]

BY_STORIES = {
    "8 forgotten fsync": "cold",
    "9 incarnation reset": "brief",
    "copies not compared": "trees",
}
"""Mistakes that stories find; the others have schedules."""

TRIES = 20
"""Seeds of which one must find a planted mistake. Which one it is changes with whatever the nodes draw."""

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST, FIRST + COUNT))
def test_real_nodes_keep_the_invariants_for_each_seed(seed: int) -> None:
    run_story(story_of(seed) if STORY == "usual" else STORY, seed)


@pytest.mark.parametrize(
    "story", [name if name == "brief" else pytest.param(name, marks=pytest.mark.slow) for name in STORIES]
)
def test_each_story_passes(story: str) -> None:
    run_story(story, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("story", "seed"), FOUND)
def test_regression_seeds_pass(story: str, seed: int) -> None:
    run_story(story, seed)


def is_found(told: Callable[[int], object]) -> bool:
    """Return whether one of the first seeds fails a check."""
    for seed in range(TRIES):
        try:
            told(seed)
        except AssertionError, ConfigError:  # a torn record is refused
            return True
    return False


def test_every_planted_bug_is_looked_for() -> None:
    assert BY_STORIES.keys() | SCHEDULES.keys() == PLANTED.keys()


@pytest.mark.slow
@pytest.mark.parametrize("name", BY_STORIES)
def test_a_planted_bug_is_found_by_a_story(name: str) -> None:
    with planted(name):
        assert is_found(lambda seed: run_story(BY_STORIES[name], seed))


@pytest.mark.slow
@pytest.mark.parametrize("name", SCHEDULES)
def test_a_planted_bug_is_found_by_its_schedule(name: str) -> None:
    with planted(name):
        assert is_found(lambda seed: Simulation(seed).run(SCHEDULES[name]))


@pytest.mark.slow
@pytest.mark.parametrize("name", SCHEDULES)
def test_a_schedule_ends_well_without_the_bug(name: str) -> None:
    Simulation(0).run(SCHEDULES[name])


@pytest.mark.slow
def test_equal_seeds_are_equal_in_every_process() -> None:
    """The processes import the same modules, because messages are numbered in the order of definition."""
    program = (
        "from tests.simulation.run import run_story; print(*(run_story('brief', seed).digest() for seed in range(3)))"
    )
    told: list[list[str]] = []
    for hash_seed in ("1", "2", "3"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        done = subprocess.run(
            [sys.executable, "-c", program], cwd=ROOT, env=environment, capture_output=True, text=True, timeout=3000
        )
        assert done.returncode == 0, done.stderr
        told.append(done.stdout.split())
    assert told[0] == told[1] == told[2]
    assert len(set(told[0])) == 3


def test_a_cluster_with_tls_and_the_local_profile() -> None:
    async def story(sim: Simulation) -> None:
        with Harness(sim) as harness:
            for name in ("a", "b", "c"):
                harness.start_soon(name)
            await asyncio.gather(*harness.coming)
            await harness.settled()
            assert len({member.key for member in sim.node("a").members}) == 3
            sim.kill("b")
            await harness.settled()
            harness.leave_soon("c")
            await asyncio.gather(*harness.going)
            await harness.settled()
            await harness.finish()

    Simulation(1, tls=True, profile=LOCAL).run(story)


def test_the_checker_detects_two_views_with_one_number() -> None:
    checker = OneViewPerNumber()

    async def story(sim: Simulation) -> None:
        await sim.start("a")
        await sim.start("b")
        await sim.until(lambda: sim.agree(2), 10, "one view of two")
        node = sim.node("a")
        view = node.view
        checker.viewed(sim.now, "c", 1, type(view)(view.lineage, view.number, view.members[:1]), node.id)
        await sim.stop("b")
        await sim.stop("a")

    with pytest.raises(AssertionError, match="OneViewPerNumber"):
        Simulation(1, observers=[checker]).run(story)
