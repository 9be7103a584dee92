"""`is_few_large_parts` agrees with msgpack wherever it says True."""

import random

import msgpack
import pytest

from ringcast.runtime.codec.large_parts import HEADERS_MAX, is_few_large_parts

LARGE = bytes(2 << 20)
SIZES = (0, 1, 2, 4, 8, 16, 31, 32, 255, 256, 65535, 65536)
LEAVES = [
    *(None, True, False, 1.5),
    *(sign * (1 << bits) for sign in (1, -1) for bits in (0, 6, 7, 8, 16, 32, 62)),
    *(
        make(size)
        for size in SIZES
        for make in (bytes, lambda n: "\x7f" * n, lambda n: msgpack.ExtType(5, b"\x91" * n))
    ),
]


def value_of(chance, depth=2):
    if not depth:
        return chance.choice(LEAVES)
    items = [value_of(chance, chance.randrange(depth)) for _ in range(chance.randrange(7))]
    return chance.choice([items, dict(enumerate(items))])


def test_each_kind_of_value_is_read():
    for leaf in LEAVES:
        assert is_few_large_parts(msgpack.packb([leaf, LARGE, leaf], use_single_float=leaf == 1.5))


@pytest.mark.parametrize("seed", range(5))
def test_only_exactly_one_value_passes(seed):
    chance = random.Random(seed)
    data = msgpack.packb([value_of(chance), LARGE, value_of(chance)])
    assert is_few_large_parts(data)
    assert not is_few_large_parts(data[:-1])
    assert not is_few_large_parts(data + b"\x00")
    for announced in (b"\x92", b"\x94"):  # a thread has resized the list
        assert not is_few_large_parts(announced + data[1:])


def test_short_deep_and_wide_data_is_left_to_msgpack():
    assert not is_few_large_parts(msgpack.packb([1]))
    assert not is_few_large_parts(b"\x91" * HEADERS_MAX + msgpack.packb(LARGE))
    assert not is_few_large_parts(msgpack.packb([LARGE, *range(16)]))
