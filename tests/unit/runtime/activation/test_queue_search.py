"""A search through the index finds what a scan finds, whatever happens to the queue between searches."""

from __future__ import annotations

import random
from collections import deque
from typing import cast

import pytest

from ringcast.runtime.activation.envelope import Envelope, key_of
from ringcast.runtime.activation.keyed_queue import KeyedQueue
from ringcast.runtime.activation.queue_search import QueueSearch


@pytest.mark.parametrize("seed", range(5))
async def test_searches_agree_with_a_scan(seed: int) -> None:
    rng, search, queue, sent = random.Random(seed), QueueSearch(), deque[Envelope](), list[Envelope]()
    for _ in range(600):
        for _ in range(rng.choice([0, 1, 6]) if queue else 40):
            sent.append(cast("Envelope", (None, (), None, rng.choice(["a", "b", None]), len(sent), 0.0, (), None)))
            queue.append(sent[-1])
        if rng.random() < 0.05:
            del queue[rng.randrange(len(queue))]
        for _ in range(min(len(queue), 100 if rng.random() < 0.01 else rng.randrange(3))):
            queue.popleft()
        wanted = rng.choice(sent[-80:])
        expected, rest = wanted if wanted in queue else None, [one for one in queue if one is not wanted]
        assert search.take(queue, key_of(wanted)) is expected
        assert list(queue) == rest


def test_a_keyed_queue_agrees_with_a_list_also_when_keys_repeat() -> None:
    rng, queue, model = random.Random(0), KeyedQueue(()), list[Envelope]()
    for serial in range(600):
        model.append(cast("Envelope", (serial, (), None, "peer", rng.randrange(12), 0.0, (), None)))
        queue.append(model[-1])
        assert (queue[0], queue[-1], len(queue)) == (model[0], model[-1], len(model))
        if rng.random() < 0.4:
            assert queue.popleft() is model.pop(0)
        key = "peer", rng.randrange(12)
        expected = next((one for one in model if key_of(one) == key), None)
        assert queue.has(key) == (expected is not None)
        assert queue.take(key) is expected
        model = [one for one in model if one is not expected]
        assert list(queue) == model
