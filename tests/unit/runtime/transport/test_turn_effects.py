from __future__ import annotations

import uuid
from typing import Any, cast

import msgpack
import pytest

from ringcast import Node
from ringcast.runtime.transport import frames as wire
from ringcast.runtime.transport.turn_effects import Effect, HeldAsk, HeldReply, HeldTell, effect_in
from tests.unit.runtime.places import new_cluster

TOLD: list[Any] = [wire.TELL_X, 9, "key", 1, [[1], {}, None, "t", 0]]
CHAIN = [["Cart", ("a", uuid.UUID(int=1)), 5, 7]]


FRAMES: list[tuple[list[Any], Effect | None]] = [
    ([wire.REPLY, 3, {("a", 1): {1, 2}}], HeldReply(3)),
    ([wire.ITEM, 3, 1 << 100], HeldReply(3)),
    ([wire.END, 3], HeldReply(3)),
    ([wire.ERROR, 3, ["ValueError", "no", ""]], None),
    ([wire.REQUEST, 3, 9, "key", 100, 1, "arg"], None),
    ([wire.TELL, 9, ("key", 2), 1, "arg"], None),
    ([wire.REQUEST_X, 3, 9, ("key", 2), 100, 1, [[{(1, 2): "\ud800"}], {}, CHAIN, "t", None, 0, None]], HeldAsk(3)),
    ([wire.REQUEST_X, 3, 9, "key", 100, 1, [[], {}, [], "a detached call", None, 0, None]], HeldAsk(3)),
    ([wire.REQUEST_X, 3, 9, "key", 100, 1, [[], {"b": 1}, [], None, None, 0, "once"]], None),
    ([wire.REQUEST_X, 3, 9, "key", 100, 1, [[], {}, CHAIN, "t", "sent on", 1, None]], None),
    (TOLD, HeldTell(cast("Any", msgpack).packb(TOLD))),
    ([wire.TELL_X, 9, "key", 1, [[1], {}, 100, None, 0]], None),
    ([wire.TELL_X, 9, "key", 1, [[1], {}, None, "sent on", 2]], None),
    ([wire.GRANT, 9, "key", 32], None),
    ([wire.CANCEL, 3, 9, "key", False], None),
    ([wire.SYSTEM, 3, "spawn", "Cart"], None),
    ([wire.HOLD, True], None),
]


@pytest.mark.parametrize(("frame", "effect"), FRAMES, ids=lambda value: str(value)[:20])
def test_which_frames_are_effects_of_turns(frame: list[Any], effect: Effect | None) -> None:
    codec = Node(cluster=new_cluster(), discovery=[])._parts.codec
    assert effect_in(codec.pack(frame)) == effect
