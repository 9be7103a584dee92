"""A search of a mailbox finds what a scan finds, whatever happens to the queue between searches."""

from __future__ import annotations

import random
from collections import deque
from typing import Any, cast

import pytest

from ringcast.runtime.activation.messages.envelope import Envelope, key_of
from ringcast.runtime.activation.messages.keyed_queue import KeyedQueue
from ringcast.runtime.activation.messages.mailbox import Mailbox


@pytest.mark.parametrize("seed", range(5))
def test_searches_agree_with_a_scan(seed: int) -> None:
    nothing: Any = None
    rng, mailbox, model, sent = random.Random(seed), Mailbox(nothing, nothing, 1), list[Envelope](), list[Envelope]()
    for _ in range(600):
        queue = mailbox.queue = mailbox.queue or deque[Envelope]()
        for _ in range(rng.choice([0, 1, 6]) if queue else 40):
            sent.append(Envelope(nothing, reply_to=cast("Any", rng.choice(["a", "b", None])), number=len(sent)))
            queue.append(sent[-1])
            model.append(sent[-1])
        if rng.random() < 0.05:
            queue.remove(model.pop(rng.randrange(len(model))))
        for _ in range(min(len(queue), 100 if rng.random() < 0.01 else rng.randrange(3))):
            assert queue.popleft() is model.pop(0)
        wanted = rng.choice(sent[-80:])
        expected, model = wanted if wanted in model else None, [one for one in model if one is not wanted]
        if rng.random() < 0.5:
            assert mailbox.is_queued(key_of(wanted)) == (expected is not None)
        assert mailbox.withdraw(key_of(wanted)) is expected
        assert list(mailbox.queue) == model


def test_a_keyed_queue_agrees_with_a_list_also_when_keys_repeat() -> None:
    rng, queue, model = random.Random(0), KeyedQueue(()), list[Envelope]()
    for serial in range(600):
        model.append(Envelope(cast("Any", serial), reply_to=cast("Any", "peer"), number=rng.randrange(12)))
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
