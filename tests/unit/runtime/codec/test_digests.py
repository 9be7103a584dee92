"""Equal arguments have one digest, and the digests of earlier releases still match."""

import collections
import dataclasses
import datetime as dt
import functools
import hashlib
import os
import subprocess
import sys
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from zoneinfo import ZoneInfo

import msgpack
import numpy as np
import pydantic
import pytest

from ringcast import CallError, DurableActor, using
from ringcast.runtime.codec.buffers import _memoryview
from ringcast.runtime.codec.digests import digest_of
from tests.unit.runtime.codec.samples import ROOT, make_codec
from tests.unit.runtime.outside import outside

_msgpack: Any = msgpack


class Payment(pydantic.BaseModel):
    order: str = "1"
    cents: int = 5
    at: dt.datetime | None = None
    tags: set[str] = set()


@dataclasses.dataclass
class Line:
    cents: int

    @functools.cached_property
    def euros(self) -> float:
        return self.cents / 100


def computed(line: Line) -> Line:
    assert line.euros
    return line


NOON = dt.datetime(2030, 1, 2, 12, tzinfo=dt.UTC)
EQUAL: list[tuple[Any, Any]] = [
    ({"a": 1, "b": {"c": 2, (1, 2): 3}}, {"b": {(1, 2): 3, "c": 2}, "a": 1}),
    ({0, 8, 16}, frozenset([16, 8, 0])),
    (Payment(), Payment(cents=5, order="1")),
    (Payment(at=NOON), Payment.model_validate_json('{"at": "2030-01-02T14:00:00+02:00"}')),
    (NOON, NOON.astimezone(ZoneInfo("Asia/Tokyo"))),
    ([Decimal("1.50"), Decimal("-0.0"), 2.0], [Decimal("1.5"), Decimal(0), 2]),
    (Line(1), computed(Line(1))),
    (collections.Counter("aab"), collections.Counter("baa")),
]
PICKLED: list[tuple[Any, Any]] = [
    (SimpleNamespace(a={0, 8}, b=Fraction(1, 2)), SimpleNamespace(b=Fraction(1, 2), a={8, 0})),
]
DIFFERENT: list[Any] = [
    *(None, 0, 1, 1.5, "1", b"1", [1], (1,), {1}, {1: 1}, [1, 2], [2, 1], {"a": 1, "b": 2}, {"a": 2, "b": 1}),
    *(Decimal(15), Decimal("1.5"), Decimal("-1.5"), Decimal("Infinity"), NOON, NOON.replace(tzinfo=None)),
    *(
        NOON.replace(tzinfo=ZoneInfo("Asia/Tokyo")),
        Payment(),
        Payment(cents=6),
        Line(1),
        Line(2),
        np.ones(2),
        np.ones(3),
    ),
    *(collections.OrderedDict(a=1, b=2), collections.OrderedDict(b=2, a=1), pydantic.SecretStr("a")),
    *(pydantic.SecretStr("b"), SimpleNamespace(a=1), SimpleNamespace(a=2), len, abs, lambda: 1, lambda: 2),
]


@pytest.mark.parametrize(
    ("one", "other", "has_pickle"),
    [(*pair, has_pickle) for has_pickle in (False, True) for pair in EQUAL + PICKLED * has_pickle],
)
def test_equal_values_have_equal_digests(one: Any, other: Any, has_pickle: bool) -> None:
    assert one == other
    assert make_codec(has_pickle).digest([one]) == make_codec(has_pickle).digest([other])


def test_different_values_have_different_digests() -> None:
    digests = [make_codec(True).digest([value]) for value in DIFFERENT]
    assert [sum(one == other for other in digests) for one in digests] == [1] * len(digests)
    assert [sum(one != other for other in digests) for one in digests] == [len(digests) - 1] * len(digests)


def test_a_value_without_a_canonical_form_still_has_a_digest() -> None:
    circle = SimpleNamespace()
    circle.next = circle
    assert make_codec(True).digest(circle) == make_codec(True).digest(circle)


def test_earlier_releases_and_this_one_match_what_the_other_has_stored() -> None:
    codec = make_codec()
    packed = codec.pack([{"b": 1, "a": 2}])
    earlier, digest = hashlib.sha256(packed).digest(), digest_of(packed)
    assert codec.unpack(codec.pack(earlier)) == digest
    assert codec.unpack(codec.pack(digest)) == codec.digest([{"a": 2, "b": 1}])
    assert _memoryview(*_msgpack.unpackb(_msgpack.unpackb(codec.pack(digest)).data)) == earlier  # as they decode it


@pytest.mark.slow
def test_the_digest_is_the_same_in_every_process() -> None:
    source = (
        f"from {__name__} import *; print(make_codec(True).digest(Payment(order='2', cents=1, tags=set('abcd'))).other)"
    )
    digests = {
        subprocess.check_output([sys.executable, "-c", source], cwd=ROOT, env=os.environ | {"PYTHONHASHSEED": seed})
        for seed in "12"
    }
    assert len(digests) == 1


class Account(DurableActor[int], expose=True):
    async def charge(self, *, cents: int, notes: dict[str, int]) -> int:
        self.state += cents
        return self.state


async def test_a_retry_in_another_order_gets_the_first_reply(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=True) as out, out.client() as client:
        callers: list[Any] = [out.owner, out.gateway, client]
        for key, caller in enumerate(callers):
            account = using(caller.ref(Account, key), idempotency_key="k")
            assert await account.charge(cents=5, notes={"b": 1, "a": 2}) == 5
            for _ in ("from memory", "from the store"):
                assert await account.charge(notes={"a": 2, "b": 1}, cents=5) == 5
                with pytest.raises(CallError, match="other arguments"):
                    await account.charge(notes={"a": 1, "b": 2}, cents=5)
                await out.owner.stop(out.owner.ref(Account, key))
