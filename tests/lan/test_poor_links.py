"""Three real nodes with the default settings, in network namespaces. The link of the last one drops out or flaps."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from .test_namespaces import START, Lab, machines

pytestmark = pytest.mark.slow

FLAP_SECONDS = float(os.environ.get("FLAP_SECONDS", "60"))
DROPOUTS = int(os.environ.get("DROPOUTS", "5"))


def printed(lab: Lab, number: int, kind: str) -> list[str]:
    return re.findall(rf"^{kind} (.*)\n", lab.output(number), re.MULTILINE)


def wait_for_members(lab: Lab, count: int) -> None:
    def have_joined() -> bool:
        return all(printed(lab, number, "MEMBERS")[-1:] == [str(count)] for number in range(count))

    lab.within(START, f"{count} members", have_joined)


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with machines(3, tmp_path) as lab:
        addresses = [f"{address}:7400" for address in lab.addresses]
        for number, address in enumerate(addresses):
            lab.run(number, str(Path(__file__).with_name("lamps.py")), address, *addresses)
            wait_for_members(lab, number + 1)
        yield lab


@pytest.mark.alone
def test_dropouts_of_two_seconds_lose_no_lease(lab: Lab) -> None:
    rng = Random(0)
    for _ in range(DROPOUTS):
        lab.hosts[2].unplug()
        time.sleep(2)
        lab.hosts[2].plug_in()
        time.sleep(rng.uniform(4, 5))
    assert [printed(lab, number, "LOSS") for number in range(3)] == [[], [], []]


def removals(lab: Lab) -> int:
    return lab.output(2).count("this incarnation of the node has ended")


@pytest.mark.alone
def test_the_command_in_a_waiting_survivors_log_makes_it_serve(lab: Lab) -> None:
    advice = re.compile(r"may be serving without it.*ringcast (dissolve --node \S+ \w+)")
    lab.hosts[2].unplug()
    wait_for_members(lab, 2)
    lab.hosts[2].plug_in()
    lab.within(START, "it hears of its removal", lambda: removals(lab) > 0)
    lab.power_off(0)
    lab.power_off(1)
    lab.within(START, "its log has advice", lambda: bool(advice.search(lab.output(2))))
    assert printed(lab, 2, "MEMBERS")[-1] == "0"

    words = [*advice.findall(lab.output(2))[0].split(), "--yes", "--secret", "lab.secret", "--cluster", "lab"]
    subprocess.run(lab.hosts[2].command(sys.executable, "-m", "ringcast", *words), cwd=lab.folder, check=True)
    lab.within(START, "it serves", lambda: printed(lab, 2, "MEMBERS")[-1] == "1")


def test_a_flapping_link_serves_no_key_twice(lab: Lab) -> None:
    rng = Random(0)
    end = time.monotonic() + FLAP_SECONDS
    while time.monotonic() < end:
        lab.hosts[2].unplug()
        time.sleep(rng.uniform(11, 15))
        before = removals(lab)
        lab.hosts[2].plug_in()
        # The worst moment to lose contact again is just after the node has heard of its removal.
        contact_ends = time.monotonic() + rng.choice([1, 4, 4])
        while time.monotonic() < contact_ends and removals(lab) == before:
            time.sleep(0.005)
    wait_for_members(lab, 3)

    turns = [tuple(map(float, line.split())) for number in range(3) for line in printed(lab, number, "TURN")]
    print(f"{removals(lab)} removals, {len(turns)} turns")
    assert removals(lab)
    latest_start: dict[float, float] = {}
    for _, key, started_at in sorted(turns):
        assert started_at >= latest_start.get(key, 0), f"key {key:g} has run in an earlier activation again"
        latest_start[key] = started_at
