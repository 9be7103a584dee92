"""What an actor receives is a copy of what was sent at the moment of the call."""

import asyncio
import contextvars
import datetime as dt
import sys
import threading
import uuid
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pydantic
import pytest

from ringcast import Actor, CodecError, props, tell
from ringcast.runtime.codec.buffers import OUT_OF_BAND
from ringcast.runtime.codec.codec import Codec
from tests.unit.runtime.codec.samples import FakeRef, make_codec
from tests.unit.runtime.outside import outside


class Table(Actor):
    def __init__(self, content: Any = None) -> None:
        self._content: Any = content

    async def load(self, content: Any) -> None:
        self._content = content

    async def read(self) -> Any:
        return self._content

    async def reset(self, size: int) -> None:
        self._content = np.zeros(size)

    async def fill(self) -> None:
        self._content[:] = 1

    async def use(self) -> bool:
        async with self._content.places:
            return bool(self._content.places.locked())


async def test_a_large_array_is_not_torn_by_a_later_change(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=True) as out:
        table, mine = out.gateway.ref(Table, "one"), np.zeros(1_000_000)
        await table.reset(len(mine))
        reply, _ = await asyncio.gather(table.read(), table.fill())
        await tell(table.load, SimpleNamespace(inner=mine))
        await tell(out.gateway.ref(Table, "two").load, mine)
        mine[:] = 1
        assert not reply.any()
        assert not (await table.read()).inner.any()
        assert not (await out.gateway.ref(Table, "two").read()).any()


@pytest.mark.slow
def test_a_polars_frame_needs_no_pyarrow_at_the_receiver(monkeypatch: pytest.MonkeyPatch) -> None:
    frame = pytest.importorskip("polars").DataFrame({"n": range(100_000)})
    head, parts = make_codec(True).pack_parts([frame])
    for name in [name for name in sys.modules if name.startswith("pyarrow.")] + ["pyarrow"]:
        monkeypatch.setitem(sys.modules, name, None)
    assert make_codec(True).unpack_parts(head, parts)[0].equals(frame)


async def test_props_copy_an_objects_unused_lock_and_messages_do_not(tmp_path: Path) -> None:
    fetcher = SimpleNamespace(places=asyncio.Semaphore(1))
    async with outside(tmp_path, remote=True) as out:
        table = await out.gateway.spawn(props(Table, content=fetcher))
        assert await table.use()
        assert not fetcher.places.locked()
        sent: Any = make_codec(True).copy(props(Table, fetcher))  # as in a supervisor's `add_child`
        assert sent.args[0].places is not fetcher.places
        with pytest.raises(CodecError, match="Semaphore"):
            await table.load(fetcher)
        held = SimpleNamespace(lock=asyncio.Lock())
        async with held.lock:
            for shared in (fetcher.places, held):
                with pytest.raises(CodecError, match="works only where it was created"):
                    await out.gateway.spawn(props(Table, shared))


class Basket(pydantic.BaseModel, extra="allow"):
    lines: list[Any]
    at: dt.datetime
    _notes: list[str] = pydantic.PrivateAttr(default_factory=list[str])


def test_a_local_copy_of_a_model_shares_nothing_that_can_change() -> None:
    codec = make_codec()
    basket: Any = Basket.model_validate({"lines": [[1]], "at": "2030-01-02T03:04:05Z", "more": [2]})
    for _ in ("packed", "copied directly"):
        copied: Any = codec.copy(basket)
        assert copied == basket
        for part in (copied.lines[0], copied.more, copied._notes):
            part.append("changed")
        copied.model_fields_set.clear()
        assert (basket.lines, basket.more, basket._notes, len(basket.model_fields_set)) == ([[1]], [2], [], 3)
    basket.lines.append(basket)
    with pytest.raises(CodecError, match=r"contains itself"):
        codec.copy(basket)


def test_remembered_extensions_give_values_of_their_own() -> None:
    codec, hour = make_codec(), dt.timedelta(hours=1)
    values: list[Any] = [
        {"a"},
        {"a"},
        {1},
        {True},
        dt.timezone(hour),
        dt.timezone(hour, "CET"),
        *({str(n)} for n in range(600)),
    ]
    for _ in range(2):
        back = codec.unpack(codec.pack(values))
        assert repr(back) == repr(values)
        back[0].add("b")
        assert back[1] == {"a"}


def test_a_decimal_leaves_no_context_variable_behind() -> None:
    codec, context, price = make_codec(), contextvars.Context(), Decimal("1.50E+40")
    assert repr(context.run(lambda: codec.unpack(codec.pack(price)))) == repr(price)
    assert not context


def test_copy_shares_what_is_immutable_and_nothing_else(codec: Codec) -> None:
    ref, data = FakeRef("r"), b"b" * OUT_OF_BAND
    for value in (1, "a", b"b", None, uuid.UUID(int=1), ref, (1, "a")):
        assert codec.copy(value) is value
    inner: list[Any] = [1]
    copied: Any = codec.copy((inner, ref, {"a": data}, {"b": inner}, bytearray(OUT_OF_BAND)))
    assert copied[0] == inner
    assert copied[0] is not inner
    assert copied[1] is ref
    assert copied[2]["a"] is data
    assert copied[3]["b"] is not inner
    array = np.zeros(OUT_OF_BAND)
    own: Any = codec.copy([array, [data]])
    own[0][0] = 1
    assert array[0] == 0
    assert own[1][0] is data


def test_unserializable_values_are_not_copied(codec: Codec) -> None:
    with pytest.raises(CodecError) as caught:
        codec.copy((1, {"file": threading.Lock()}))
    assert caught.value.path == "value[1]['file']"
    deep: Any = 1
    for _ in range(20_000):
        deep = (deep, [])
    with pytest.raises(CodecError, match="nested"):
        codec.copy(deep)
