"""Only a frame that may hold large bytes is searched for them."""

import random

import pytest

from ringcast.runtime.codec.buffers import OUT_OF_BAND, may_have_large_bytes
from tests.unit.runtime.codec.test_bounds import make_codec


def test_rows_of_floats_are_not_searched() -> None:
    rng = random.Random(0)
    data = make_codec().pack([{"value": rng.random()} for _ in range(10_000)])
    assert 0xC6 in data
    assert not may_have_large_bytes(data)


@pytest.mark.parametrize(("size", "count"), [(OUT_OF_BAND - 1, 0), (OUT_OF_BAND, 1), (3 * OUT_OF_BAND, 1)])
def test_large_bytes_at_the_very_end_are_set_aside(size: int, count: int) -> None:
    _, buffers = make_codec().pack_nested([198, {"deep": [[bytes(size)]]}], False)
    assert len(buffers) == count
