"""An agenda acts like a sorted list, with and without its heap."""

from __future__ import annotations

import math
import random

import pytest

from ringcast.runtime.durable.rows.agenda import SCANNED_MAX, Agenda


@pytest.mark.parametrize("keys", [SCANNED_MAX, 10 * SCANNED_MAX])
@pytest.mark.parametrize("seed", range(3))
def test_an_agenda_gives_its_keys_by_time_and_then_in_their_order(keys: int, seed: int) -> None:
    rng = random.Random(seed)
    agenda = Agenda[int]()
    times: dict[int, float] = {}
    for _ in range(1000):
        key = rng.randrange(keys)
        time = rng.randrange(20)
        action = rng.choice(["put", "put", "put", "discard", "take"])
        if action == "put":
            agenda.put(key, time)
            if times.get(key) != time:
                times.pop(key, None)
                times[key] = time
        elif action == "discard":
            agenda.discard(key)
            times.pop(key, None)
        else:
            first = min((key for key in times if times[key] <= time), key=times.__getitem__, default=None)
            assert agenda.take(time) == first
            times = {key: times[key] for key in times if key != first}
        assert {key: agenda.time_of(key) for key in agenda} == times
        assert agenda.earliest() == min(times.values(), default=math.inf)
        assert agenda.earliest_except(range(key)) == min((times[k] for k in times if k >= key), default=math.inf)
