"""A spec with large arguments has the layout that every release reads, and is read without copies of the whole."""

from __future__ import annotations

import random
import tracemalloc
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import pytest

from ringcast import Labels, LeastLoaded
from ringcast.runtime.codec.buffers import OUT_OF_BAND
from ringcast.runtime.registry import specs
from tests.integration.array_node import describe, overwrite
from tests.large_values import a_value
from tests.unit.runtime.codec.samples import make_codec

PLACEMENT = Labels(role="worker")


@dataclass
class Layer:
    weights: Any


@pytest.mark.parametrize("seed", range(8))
def test_a_spec_begins_like_one_without_an_outline(seed: int) -> None:
    codec = make_codec(allow_pickle=True)
    chance = random.Random(seed)
    keys = {(chance.randbytes(OUT_OF_BAND), number): number for number in range(2)}
    value = a_value(chance)
    arguments = [
        [value, Layer(a_value(chance)), range(53)],
        {"keys": keys, "pickled": partial(len, bytes(OUT_OF_BAND))},
    ]
    spec = specs.pack_spec(codec, codec.pack_parts(arguments), PLACEMENT)
    without_outline = codec.pack([codec.pack(arguments), specs.placement_to_wire(PLACEMENT)])
    assert codec.unpack(spec)[:2] == codec.unpack(without_outline)
    for one in (spec, without_outline, spec):
        [received, *_], keywords = specs.unpack_arguments(codec, one)
        assert (describe(received), keywords["keys"]) == (describe(value), keys)
        overwrite(received)
        assert specs.placement_in(codec, one) == PLACEMENT
        assert specs.has_arguments(codec, one)


def test_the_placement_is_read_without_the_arguments() -> None:
    codec = make_codec()
    arguments = codec.pack_parts([[np.zeros(4 << 20, "u1")], {}])
    spec = specs.with_arguments(codec, specs.pack_spec(codec, specs.NO_ARGUMENTS, LeastLoaded()), arguments)
    tracemalloc.start()
    try:
        assert specs.placement_in(codec, spec) == LeastLoaded()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 1 << 20
