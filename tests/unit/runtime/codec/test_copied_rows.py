"""Rows that are copied a column at a time equal those that have crossed the network, and share nothing."""

import random
from typing import Any

import pytest

from ringcast import CodecError
from tests.unit.runtime.codec.test_bounds import make_codec


def shape(rng: random.Random, levels: int) -> Any:
    """Return a function that makes plain values which are mostly alike."""
    shared = [1]
    if not levels or rng.random() < 0.2:
        return rng.choice([rng.random, lambda: "text", lambda: None, lambda: shared, lambda: {1}, list, dict])
    if rng.random() < 0.4:
        item = shape(rng, levels - 1)
        return lambda: [item() for _ in range(rng.randrange(3))]
    fields = {name: shape(rng, levels - 1) for name in rng.sample(["a", "b", 1, (2,)], rng.randrange(1, 4))}
    left_out = rng.choice([0, 0, 0.05])
    return lambda: {name: fields[name]() for name in rng.sample([*fields], len(fields)) if rng.random() >= left_out}


def containers(value: Any) -> list[int]:
    if not isinstance(value, list | dict | set):
        return []
    items: Any = value.values() if isinstance(value, dict) else value
    return [id(value), *(inner for item in items for inner in containers(item))]


@pytest.mark.parametrize("seed", range(10))
def test_generated_rows_are_copied_as_they_would_be_sent(seed: int) -> None:
    rng = random.Random(seed)
    codec = make_codec()
    for _ in range(10):
        make = shape(rng, rng.randrange(1, 5))
        rows = [make() for _ in range(20)]
        copied = codec.copy(rows)
        assert repr(copied) == repr(codec.unpack(codec.pack(rows)))
        assert len(set(containers(copied)) - set(containers(rows))) == len(containers(rows))


def test_rows_that_contain_their_list_are_refused() -> None:
    rows: list[Any] = []
    rows += [{"all": rows} for _ in range(100)]
    with pytest.raises(CodecError):
        make_codec().copy(rows)
