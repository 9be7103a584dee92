"""One load for each rule of the turn queue, which goes wrong without that rule. The time is virtual."""

from __future__ import annotations

import asyncio
import random
import time
from dataclasses import dataclass, field

import pytest

from benchmarks.overload.goodput import Desk, compute
from ringcast import CallTimeout, MailboxFull, Node, tell, using
from ringcast.testing import cluster, run


@dataclass
class Outcomes:
    """The seconds from each call's arrival to its end."""

    answered: list[float] = field(default_factory=list[float])
    refused: list[float] = field(default_factory=list[float])
    late: list[float] = field(default_factory=list[float])

    @property
    def refused_after_waiting(self) -> int:
        return sum(seconds > 0.3 for seconds in self.refused)


@dataclass
class Load:
    """Calls that arrive at random for some `seconds`, at so many `times` the capacity.

    Attributes:
        wait, cost: The seconds for which a turn awaits, and then computes.
        route: The seconds for which its caller computes first.
        other_work: The seconds for which another task computes in each iteration, while calls arrive.
        bunch: How many calls arrive together.
        follows_a_lull: Whether a short burst and two idle seconds come first. The node then times its turns, but its
            unused time hides the excess of work for a while.
    """

    times: float
    seconds: float = 4
    timeout: float = 1
    keys: int = 100_000
    wait: float = 0
    cost: float = 0.02
    route: float = 0
    other_work: float = 0
    bunch: int = 1
    follows_a_lull: bool = False

    def play(self) -> Outcomes:
        outcomes = Outcomes()

        async def main() -> None:
            async with cluster(1) as c:
                await c.node(0).run(lambda node: self.offer(node, outcomes))

        run(main, modules=[__name__])
        return outcomes

    async def offer(self, node: Node, outcomes: Outcomes) -> None:
        if self.follows_a_lull:
            await Load(1, seconds=0.4, wait=0.02, bunch=20).offer(node, Outcomes())
            await asyncio.sleep(2)
        rng = random.Random(1)
        began = time.monotonic()
        async with asyncio.TaskGroup() as calls:
            for _ in range(round(self.times * self.seconds / self.cost / self.bunch)):
                due = began + rng.uniform(0, self.seconds)
                for _ in range(self.bunch):
                    calls.create_task(self._call(node.ref(Desk, rng.randrange(self.keys)), due, outcomes))
            while self.other_work and time.monotonic() < began + self.seconds:
                compute(self.other_work)
                await asyncio.sleep(0)

    async def _call(self, desk: Desk, due: float, outcomes: Outcomes) -> None:
        await asyncio.sleep(due - time.monotonic())
        compute(self.route)
        try:
            await using(desk, timeout=self.timeout).serve(self.wait, self.cost)
            kind = outcomes.answered if time.monotonic() <= due + self.timeout else outcomes.late
        except MailboxFull:
            kind = outcomes.refused
        except CallTimeout:
            kind = outcomes.late
        kind.append(time.monotonic() - due)


def test_bunches_are_refused_on_arrival_before_any_call_is_late() -> None:
    """An estimate counts as a missed deadline, and the earlier calls of a bunch count as ahead."""
    outcomes = Load(4, bunch=40).play()
    assert not outcomes.late
    assert outcomes.refused_after_waiting < 25


def test_a_flood_is_noticed_while_it_arrives() -> None:
    outcomes = Load(100, seconds=0.1, cost=0.01, route=0.0002, bunch=1000).play()
    assert len(outcomes.refused) > 500


def test_calls_are_accepted_in_case_a_burst_of_other_work_ends() -> None:
    outcomes = Load(4, seconds=3, timeout=4, route=0.004).play()
    assert len(outcomes.answered) > 170


def test_a_few_actors_with_long_mailboxes_are_a_long_queue() -> None:
    assert len(Load(3, keys=20).play().late) < 100


def test_calls_that_expire_in_mailboxes_start_the_pacing() -> None:
    assert len(Load(5, wait=0.02, keys=20).play().answered) > 180


def test_a_call_that_expires_in_the_queue_starts_the_pacing_even_if_it_was_alone_in_its_mailbox() -> None:
    outcomes = Load(1.5, seconds=3, timeout=0.5, keys=60, wait=0.001, bunch=10, follows_a_lull=True).play()
    assert len(outcomes.answered) > 70


def test_calls_that_expire_while_turns_hold_up_the_probe_start_the_pacing() -> None:
    outcomes = Load(4, seconds=3, keys=60, wait=0.001, bunch=30, follows_a_lull=True).play()
    assert len(outcomes.answered) > 70


def test_a_call_does_not_start_without_the_time_for_its_awaits() -> None:
    outcomes = Load(2, seconds=8, timeout=2, wait=0.6, cost=0.04).play()
    assert len(outcomes.answered) > 80


def test_the_time_for_its_awaits_counts_when_a_call_arrives() -> None:
    outcomes = Load(1.5, seconds=14, wait=0.4, cost=0.03).play()
    assert outcomes.refused_after_waiting < 140


def test_paced_turns_catch_up_while_no_call_has_been_refused() -> None:
    outcomes = Load(1, seconds=20, timeout=5, wait=0.2, cost=0.04, bunch=20).play()
    assert len(outcomes.answered) == 500


def test_a_hot_actor_gets_longer_slices_beside_other_work() -> None:
    outcomes = Load(1, seconds=1.5, keys=1, cost=0.005, other_work=0.015).play()
    assert len(outcomes.answered) > 270


def test_a_call_that_has_spent_its_time_in_a_mailbox_does_not_join_a_long_queue() -> None:
    async def calls(node: Node) -> None:
        desk = node.ref(Desk, "busy")
        await tell(desk.serve, 2.5, 0)
        load = asyncio.create_task(Load(2, seconds=3).offer(node, Outcomes()))
        with pytest.raises(MailboxFull):
            await using(desk, timeout=2.7).serve(0, 0)
        await load

    async def main() -> None:
        async with cluster(1) as c:
            await c.node(0).run(calls)

    run(main, modules=[__name__])
