"""The first seeds of generated trees. ``python -m tests.simulation.trees`` runs a thousand."""

from __future__ import annotations

import pytest

from . import mass_loss, spreading, unnamed
from .story import check

pytestmark = [pytest.mark.slow, pytest.mark.thorough]


@pytest.mark.parametrize("seed", [*range(10), 23, 38, 47, 146, 401, 324847115, 857428299])
def test_a_tree_is_what_the_model_says_after_each_healing(seed: int) -> None:
    check(seed)


@pytest.mark.parametrize("seed", range(2))
def test_a_supervisor_of_another_class_gets_its_children_under_their_former_names(seed: int) -> None:
    check(seed, replaces_supervisors=True)


@pytest.mark.parametrize("seed", range(2))
def test_leaves_spread_evenly_and_the_tree_stays_what_the_model_says(seed: int) -> None:
    spreading.check(2 * seed + 1)  # the command that replays it takes odd seeds


@pytest.mark.parametrize("seed", [4, 635166752])
def test_actors_run_once_after_three_or_more_hosts_are_lost_at_once(seed: int) -> None:
    mass_loss.check(seed)


@pytest.mark.parametrize("seed", range(6))
def test_unnamed_children_are_what_the_model_says_and_leave_no_orphan(seed: int) -> None:
    unnamed.check(seed)
