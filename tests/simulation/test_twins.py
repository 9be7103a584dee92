"""Data folders that were copied: ``make simulate STORY=twins SEEDS=1000``."""

from __future__ import annotations

import pytest

from tests.simulation.twin_stories import Twins, run_story
from tests.unit.properties.test_swim_cluster import address_of, cluster


@pytest.mark.parametrize("seed", [*range(16), 23, 30, 39, 95, 163, 254, 578113022])
def test_one_of_two_duplicates_stops_and_the_rest_form_one_cluster(seed: int) -> None:
    try:
        run_story(seed)
    except AssertionError as error:
        error.add_note(f"replay it with: make simulate SEED={seed} SEEDS=1 STORY=twins")
        raise


@pytest.mark.parametrize("has_key", [False, True])
def test_a_later_copy_does_not_disturb_the_original_member(has_key: bool) -> None:
    network = Twins(1)
    names = ["0", "1", "2"]
    for name in names:
        network.start(name, names, has_disk=True)
    assert network.run(10.0, network.is_whole) < 10.0
    network.run(1.0)
    view = network.hosts["0"].participant.view
    # The copy gets only the other two addresses, and has to discover the third.
    network.copy("2", "2c", ["0", "1"], has_key=has_key)
    assert network.run(15.0, lambda: bool(network.ended)) < 15.0
    assert network.ended.keys() == {"2c"}
    network.run(5.0)
    assert {host.participant.view for host in network.up()} == {view}
    assert all(host.fences == [] for host in network.up())


def test_a_node_restarted_elsewhere_stays_and_its_old_process_stops() -> None:
    network = Twins(1)
    names = ["0", "1", "2"]
    for name in names:
        network.start(name, names, has_disk=True)
    assert network.run(10.0, network.is_whole) < 10.0
    network.run(1.0)
    network.pause("2", 8.0)
    network.run(4.0)
    network.copy("2", "2c", names, has_key=False)
    network.run(5.0)
    assert network.run(15.0, lambda: not network.twins() and network.is_whole()) < 15.0
    assert network.ended.keys() == {"2"}


def test_a_newcomer_that_met_a_dead_copy_still_joins_the_original() -> None:
    network = Twins(1)
    network.start("0", has_disk=True)
    assert network.run(10.0, network.is_whole) < 10.0
    network.run(1.0)
    network.copy("0", "0c", [], has_key=False)
    newcomer = network.start("1", ["0c"])
    network.run(0.01)
    network.kill("0c")
    network.run(1.0)
    # The newcomer sees the copy as the later incarnation, and so the original's messages as outdated.
    newcomer.participant.found(address_of("0"), network.now)
    assert network.run(10.0, network.is_whole) < 10.0
    network.run(10.0)
    assert network.is_whole()


def test_a_node_that_is_restarted_is_no_copy_of_itself() -> None:
    network = cluster(1, 3, has_disk=True)
    network.kill("2")
    network.start("2", ["0", "1", "2"])
    assert network.run(3.0, network.is_whole) < 3.0
    assert all(warning.member != "2" for host in network.up() for warning in host.warnings)
