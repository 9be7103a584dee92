"""A retry gets its reply after a release has added fields or parameters with defaults."""

from __future__ import annotations

import dataclasses
import hashlib
import itertools
import sys
from typing import Any

import msgspec
import pydantic
import pytest

from ringcast import DurableActor, Node, WrongArguments, using
from ringcast.runtime.codec.codec import Codec

_numbers = itertools.count()


class Account(DurableActor[int], name="test.RetriedAccount"):
    async def pay(self, order: Any, note: str = "", *, is_urgent: bool = False) -> int:
        self.state += 1
        return self.state


def release(patch: pytest.MonkeyPatch, kind: str, name: str, **defaults: object) -> Any:
    """Define a record class with the field `cents` and these others, in place of the one of that name."""
    bases = {"dataclass": "", "model": "pydantic.BaseModel", "struct": "msgspec.Struct", "tuple": "typing.NamedTuple"}
    fields = "".join(f"; {field}: object = {default!r}" for field, default in defaults.items())
    names: dict[str, Any] = {"__name__": __name__, "pydantic": pydantic, "msgspec": msgspec}
    exec(f"import typing\nclass {name}({bases[kind]}): cents: int{fields}", names)
    cls = dataclasses.dataclass(names[name]) if kind == "dataclass" else names[name]
    patch.setattr(sys.modules[__name__], name, cls, raising=False)
    return cls


def as_packed(codec: Codec, value: object) -> bytes:
    """Return the digest that the first release stored."""
    return hashlib.sha256(codec.pack(value)).digest()


@pytest.mark.parametrize("is_first_release", [False, True])
@pytest.mark.parametrize("kind", ["dataclass", "model", "struct", "tuple"])
async def test_added_fields(kind: str, is_first_release: bool, monkeypatch: pytest.MonkeyPatch, tmp_path: Any) -> None:
    name, store = f"Pay{next(_numbers)}", f"sqlite:///{tmp_path}/state.db"
    old = release(monkeypatch, kind, name, currency="EUR")
    with monkeypatch.context() as patch:
        if is_first_release:
            patch.setattr(Codec, "digest", as_packed)
        async with Node(discovery=[], store=store) as node:
            assert await using(node.ref(Account, 0), idempotency_key="k").pay({"a": (old(cents=5),)}) == 1
    new = release(monkeypatch, kind, name, currency="EUR", note="", tag=None)
    async with Node(discovery=[], store=store) as node:
        account = using(node.ref(Account, 0), idempotency_key="k")
        for _ in ("from the store", "from memory"):
            for other in (new(cents=6), new(cents=5, note="x"), new(cents=5, currency="USD")):
                with pytest.raises(WrongArguments, match="a new key would run it twice"):
                    await account.pay({"a": (other,)})
            assert await account.pay({"a": (new(cents=5),)}) == 1


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_added_parameters(is_stopped: bool) -> None:
    async with Node(discovery=[], store="memory:") as node:
        account = using(node.ref(Account, 0), idempotency_key="k")
        assert await account.pay(5) == 1
        calls: list[tuple[tuple[Any, ...], dict[str, Any], bool]] = [
            ((5, ""), {}, True),
            ((5,), {"note": ""}, True),
            ((5, ""), {"is_urgent": False}, True),
            ((5, "x"), {"is_urgent": False}, False),
            ((5, ""), {"is_urgent": True}, False),
            ((6, ""), {}, False),
            ((bytes(1 << 18), ""), {}, False),
        ]
        for args, kwargs, is_same in calls:
            if is_stopped:
                await node.stop(node.ref(Account, 0))
            if is_same:
                assert await account.pay(*args, **kwargs) == 1
            else:
                with pytest.raises(WrongArguments, match="other arguments"):
                    await account.pay(*args, **kwargs)
