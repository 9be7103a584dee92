"""Stored flags whose members are renumbered, and stored keys that the present code cannot tell apart."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import msgpack
import pytest

from ringcast import CodecError, Node, StoreError
from ringcast.runtime.codec.outdated import StoredFields
from ringcast.runtime.stores import MemoryStore
from tests.unit.runtime.codec.samples import make_codec
from tests.unit.runtime.codec.test_unknown_fields import deploy, undeploy

__all__ = ["undeploy"]

USER = """
class User(DurableActor[list], name="test.FlagUser"):
    async def grant(self, number: int) -> None:
        self.state.append(Access(number))
    async def granted(self) -> list[str]:
        return [access.name for access in self.state]
"""


def access(members: str, base: str = "Flag") -> Any:
    return deploy(f"Access = enum.{base}('Access', {members!r}, module=__name__)\n{USER}")


def stored(value: object) -> bytes:
    return make_codec(is_for_store=True).pack(value)


@pytest.mark.parametrize("base", ["Flag", "IntFlag"])
async def test_a_stored_flag_keeps_its_members_when_they_are_renumbered(base: str) -> None:
    store, old = MemoryStore("flags"), access("READ WRITE", base)
    async with Node(discovery=[], store=store, hosts=[old]) as node:
        for number in range(4):
            await node.ref(old.User, "ann").grant(number)
    new = access("ADMIN READ WRITE", base)
    async with Node(discovery=[], store=store, hosts=[new]) as node:
        assert await node.ref(new.User, "ann").granted() == [None, "READ", "WRITE", "READ|WRITE"]


def test_a_flag_is_refused_if_another_member_has_taken_the_place_of_one_of_its_own() -> None:
    data = stored(access("READ WRITE ADMIN", "IntFlag").Access.WRITE)
    access("READ ADMIN", "IntFlag")
    with pytest.raises(CodecError, match=r"no member 'WRITE' here, and its number 2 means .*ADMIN.*alias"):
        make_codec().unpack_stored(data)
    assert make_codec().unpack_stored(data, for_migration=True) == 2
    new = deploy("class Access(enum.IntFlag): READ = 1; ADMIN = 2; EDIT = 8; WRITE = EDIT")
    assert make_codec().unpack_stored(data) is new.Access.EDIT


def test_bits_that_have_no_name_here_stay() -> None:
    data = stored(access("READ WRITE", "IntFlag").Access(1 | 2 | 64))
    access("READ", "IntFlag")
    assert make_codec().unpack_stored(data) == 1 | 2 | 64
    access("READ")
    with pytest.raises(CodecError, match="no member 'WRITE' here"):
        make_codec().unpack_stored(data)


def test_a_flag_is_still_stored_with_its_number_and_is_sent_without_names() -> None:
    value = access("READ WRITE").Access(3)
    name, number, extras = msgpack.unpackb(msgpack.unpackb(stored(value)).data)  # pyright: ignore
    assert (name, number, extras) == ("changing_shop:Access", 3, {"bits": {"READ": 1, "WRITE": 2}})
    sent = make_codec().pack(value)  # what earlier releases have stored, and have taken digests of
    assert msgpack.unpackb(msgpack.unpackb(sent).data) == [name, number]  # pyright: ignore
    assert make_codec().unpack_stored(sent) is value


def test_a_flag_of_a_moved_class_keeps_its_members_in_a_stored_call() -> None:
    data = stored([deploy("class Before: \n class Access(enum.Flag): READ = 1; WRITE = 2").Before.Access.READ])
    new = deploy("class Access(enum.Flag): WRITE = 1; READ = 2\ndef handler(access: Access): ...")
    codec = make_codec()
    assert codec.decoded_for(new.handler, codec.unpack_stored(data, spare=lambda args: args)) == (new.Access.READ,)


KEYS = {
    "dataclass": "@dataclass(frozen=True)\nclass Key:",
    "slots": "@dataclass(frozen=True, slots=True)\nclass Key:",
    "model": "class Key(pydantic.BaseModel, frozen=True):",
    "struct": "class Key(msgspec.Struct, frozen=True):",
    "tuple": "class Key(typing.NamedTuple):",
}
HOLDERS: dict[str, Callable[[list[Any]], Any]] = {
    "dict": dict.fromkeys,
    "set": set,
    "frozenset": frozenset,
    "counter": Counter,
    "dict in a tuple": lambda keys: (dict.fromkeys(keys),),
    "tuples as keys": lambda keys: {(key, 1): 0 for key in keys},
}


@pytest.mark.parametrize("holder", HOLDERS.values(), ids=HOLDERS)
@pytest.mark.parametrize("head", KEYS.values(), ids=KEYS)
def test_keys_that_differ_only_in_an_unknown_field_are_not_merged(head: str, holder: Callable[[Any], Any]) -> None:
    new = deploy(f"{head} item: str; size: int = 0")
    alike = stored(holder([new.Key(item="tea", size=1), new.Key(item="tea", size=2)]))
    distinct = stored(holder([new.Key(item="tea", size=1), new.Key(item="rum", size=1)]))
    old, codec = deploy(f"{head} item: str"), make_codec()
    with pytest.raises(CodecError, match=r"two stored keys of the type \w+ are equal here.* a field that"):
        codec.unpack_stored(alike)
    assert codec.unpack_stored(distinct) == holder([old.Key(item="tea"), old.Key(item="rum")])


@pytest.mark.parametrize("holder", HOLDERS.values(), ids=HOLDERS)
def test_keys_whose_field_was_renamed_are_not_merged(holder: Callable[[Any], Any]) -> None:
    old = deploy(f"{KEYS['dataclass']} size: int = 0")
    data = stored([holder([old.Key(1), old.Key(2)])])
    new, codec = deploy(f"{KEYS['dataclass']} grams: int = 0\ndef handler(keys): ..."), make_codec()
    with pytest.raises(CodecError, match="two stored keys"):
        codec.unpack_stored(data)
    with pytest.raises(CodecError, match="two stored keys"):
        codec.decoded_for(new.handler, codec.unpack_stored(data, spare=lambda args: args))


def test_migrate_gets_all_keys_that_would_be_merged() -> None:
    old = deploy(f"{KEYS['dataclass']} item: str; size: int")
    data = stored({old.Key("tea", 1): 10, old.Key("tea", 2): 20})
    deploy(f"{KEYS['dataclass']} item: str")
    found = make_codec().unpack_stored(data, for_migration=True)
    assert [(type(key), key["size"], count) for key, count in found.items()] == [
        (StoredFields, 1, 10),
        (StoredFields, 2, 20),
    ]


STOCK = """
class Stock(DurableActor[dict], name="test.KeyedStock"):
    async def add(self, *parts) -> int:
        self.state[Key(*parts)] = 1
        return len(self.state)
"""


async def test_a_state_whose_keys_would_be_merged_stays_as_it_is() -> None:
    store = MemoryStore("keys")

    async def add(fields: str, *parts: object) -> int:
        code = deploy(f"{KEYS['dataclass']} {fields}{STOCK}")
        async with Node(discovery=[], store=store, hosts=[code]) as node:
            count: int = await node.ref(code.Stock, "shop").add(*parts)
            return count

    assert [await add("item: str; size: int = 0", "tea", size) for size in (1, 2)] == [1, 2]
    with pytest.raises(StoreError, match="two stored keys"):
        await add("item: str", "rum")
    assert await add("item: str; size: int = 0", "tea", 3) == 3
