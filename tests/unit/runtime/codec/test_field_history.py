"""Fields that are removed and added in different releases are no renaming, whenever a value was last saved."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Generator, Iterable
from typing import Any

import pytest

from ringcast import Node, StoreError
from ringcast.runtime.codec import type_stamp
from ringcast.runtime.codec.field_history import VERSIONS_MAX, FieldHistory
from ringcast.runtime.codec.result_stamp import ResultStamp
from ringcast.runtime.codec.value_bytes import with_mark, with_stamp
from ringcast.runtime.durable.rows import value_format
from ringcast.stores import MemoryStore
from ringcast.testing import cluster, simulated
from tests.unit.runtime.check.in_memory import check
from tests.unit.runtime.durable.deployments import deployed, imported, undeploy

__all__ = ["undeploy"]

SHOP = """
from ringcast import Actor

@dataclass
class Profile:
    visits: int = 0
{fields}

def changed(profile):
    for name in profile.__dataclass_fields__:
        setattr(profile, name, getattr(profile, name) + 1)
    return profile

class Whole(DurableActor[Profile], name="history.Whole"):
    async def save(self): changed(self.state)
    async def read(self): return dataclasses.asdict(self.state)

class Nested(DurableActor[list[Profile]], name="history.Nested"):
    async def save(self): self.state = [changed(self.state[0] if self.state else Profile())]
    async def read(self): return dataclasses.asdict(self.state[0])

class Listed(DurableActor[None], name="history.Listed"):
    items = stored_list(Profile)
    async def save(self): await self.items.append(changed((await self.items.last(1) or [Profile()])[0]))
    async def read(self): return dataclasses.asdict((await self.items.last(1))[0])

class Kept(Actor, name="history.Kept"):
    async def save(self): await self.context.checkpoint(changed(await self.context.last_checkpoint(Profile())))
    async def read(self): return dataclasses.asdict(await self.context.last_checkpoint(Profile()))
"""
HOLDERS = "Whole", "Nested", "Listed"


def source(fields: Iterable[str], annotation: str = "int") -> str:
    return SHOP.format(fields="".join(f"    {name}: {annotation} = 0\n" for name in fields))


def lasting_store() -> MemoryStore:
    """Return a store that gets a history, as one in a file does."""
    store = MemoryStore("shop")
    store.name = "lasting"
    return store


@contextlib.contextmanager
def as_0_12(store: MemoryStore) -> Generator[None]:
    """Let a block store its values as 0.12 does: without a history, digests, or a stamp of a collection's own type."""

    def stamped(self: Any, packed: bytes) -> bytes:
        stamp = type_stamp.TypeStamp(self.of, covers_whole=False).packed
        return (stamp and with_stamp(packed, stamp)) or with_mark(packed, is_long=False)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(store, "name", "memory:")
        patch.setattr(type_stamp, "SINCE_HISTORY", b"")
        patch.setattr(value_format.ValueFormat, "_stamped", stamped)
        patch.setattr(ResultStamp, "noted_in", lambda self, history: 0)
        yield


async def run(store: MemoryStore, code: str, *, saves: bool) -> None:
    async with deployed(store, shop=code) as (node, shop):
        for holder in HOLDERS if saves else ():
            await node.ref(getattr(shop, holder), "ann").save()


async def read(node: Node, shop: Any, key: object = "ann") -> list[Any]:
    """Return the fields that each holder has, or None if it refuses them as renamed."""
    found: list[Any] = []
    for holder in HOLDERS:
        try:
            found.append(await node.ref(getattr(shop, holder), key).read())
        except StoreError as error:
            if "as if one were renamed" not in str(error):
                raise
            found.append(None)
    return found


# Each release is its fields. One with "!" saves the values.
SEPARATE = ["fax !, !", "fax !,", "!, fax !, !", "!, fax !,", "fax !, fax phone", "fax !, phone, fax phone"]
RENAMED = ["fax !", ", fax !", "fax !, , fax", "fax !, !, fax", "fax !, phone", "fax !, fax other"]


async def after(releases: str, store: MemoryStore, annotation: str = "int") -> list[Any]:
    """Run some releases, and return what one with the field `phone` then reads."""
    for release in releases.split(","):
        await run(store, source(release.replace("!", "").split(), annotation), saves="!" in release)
    async with deployed(store, shop=source(["phone"], annotation)) as (node, shop):
        return await read(node, shop)


@pytest.mark.parametrize("releases", SEPARATE)
@simulated
async def test_separate_changes_load(releases: str) -> None:
    assert await after(releases, lasting_store()) == [{"visits": releases.count("!"), "phone": 0}] * len(HOLDERS)


@pytest.mark.parametrize("releases", RENAMED)
@simulated
async def test_a_renaming_is_refused_whatever_came_before(releases: str) -> None:
    assert await after(releases, lasting_store()) == [None] * len(HOLDERS)


@simulated
async def test_without_a_history_the_stamp_shows_that_a_field_was_only_carried() -> None:
    assert await after("fax !, !", MemoryStore("shop")) == [{"visits": 2, "phone": 0}] * len(HOLDERS)
    assert await after("fax !,", MemoryStore("shop")) == [None] * len(HOLDERS)


@simulated
async def test_a_field_whose_annotation_is_only_for_type_checkers_is_not_taken_for_a_carried_one() -> None:
    assert await after("fax !", MemoryStore("shop"), "'Number'") == [None] * len(HOLDERS)


@simulated
async def test_an_older_release_refuses_a_renaming_that_its_history_lacks() -> None:
    store = lasting_store()
    await run(store, source([]), saves=False)
    await run(store, source(["fax"]), saves=False)
    store.name = "memory:"  # So the next release is not recorded, as if it had started after the last one below.
    await run(store, source(["phone"]), saves=True)
    store.name = "lasting"
    async with deployed(store, shop=source(["fax"])) as (node, shop):
        assert await read(node, shop) == [None] * len(HOLDERS)


@simulated
async def test_an_unrelated_class_of_the_same_name_proves_nothing() -> None:
    store = lasting_store()
    await run(store, source(["fax"]), saves=True)
    await run(store, source([]).replace("visits", "other"), saves=False)
    async with deployed(store, shop=source(["phone"])) as (node, shop):
        assert await read(node, shop) == [None] * len(HOLDERS)


@simulated
async def test_the_check_knows_the_history() -> None:
    store = lasting_store()
    await run(store, source(["fax"]), saves=True)
    with imported(shop=source(["phone"])):
        assert (await check(store, hosts=["shop"])).findings
    await run(store, source([]), saves=False)
    with imported(shop=source(["phone"])):
        assert not (await check(store, hosts=["shop"])).findings


@simulated
async def test_the_idle_values_of_a_shared_dict_load() -> None:
    store = lasting_store()
    for fields, key in [("fax: int = 0", "idle"), ("", "busy"), ("phone: int = 0", "busy")]:
        async with deployed(store, shop=f"@dataclass\nclass Profile: visits: int = 0; {fields}") as (node, shop):
            profiles = node.dict("profiles", shop.Profile)
            await profiles.set(key, shop.Profile(3))
            assert await profiles.get("idle") == shop.Profile(3)
            await asyncio.sleep(1)


@simulated
async def test_a_checkpoint_loads_after_separate_changes() -> None:
    async with cluster(1) as nodes:
        for visits, fields in enumerate([["fax"], [], ["phone"]], 1):
            with imported(shop=source(fields)) as shop:
                await nodes.leave(0)
                await nodes.start(0, hosts=["shop"])
                await nodes.ref(shop.Kept, "ann").save()
                assert (await nodes.ref(shop.Kept, "ann").read())["visits"] == visits


@pytest.mark.parametrize(("releases", "loads"), [("", True), ("other", True), ("phone", False), ("fax", False)])
@simulated
async def test_an_idle_value_of_0_12_loads_if_a_release_has_had_neither_field(releases: str, *, loads: bool) -> None:
    store = lasting_store()
    with as_0_12(store):
        await run(store, source(["fax"]), saves=True)
    assert await after(releases, store) == [{"visits": 1, "phone": 0} if loads else None] * len(HOLDERS)


async def join(nodes: Any, number: int, fields: list[str], *, saves: bool = False) -> None:
    """Start a node of a release with these fields."""
    with imported(shop=source(fields)) as shop:
        await nodes.start(number, hosts=["shop"])
        for holder in HOLDERS if saves else ():
            await nodes.ref(getattr(shop, holder), "ann").save()
        await asyncio.sleep(1)


# "+fax" starts a node with that field, "!" saves the values, and "-0" stops the node that was started first.
@pytest.mark.parametrize(
    ("steps", "loads"),
    [
        ("+ -0 +fax! + -2 -1", False),
        ("+ -0 +fax! + +phone -1 -3 -2", False),
        ("+ -0 +fax! + +fax -1 -2 -3", False),
        ("+ -0 +fax! + -1 -2", True),
    ],
    ids=["old code runs briefly", "it outlasts the renaming", "it outlasts a restart", "a rollback"],
)
@simulated
async def test_old_code_counts_only_when_it_has_replaced_the_release(steps: str, *, loads: bool) -> None:
    store = lasting_store()
    async with cluster(5, store=store, hosts=[]) as nodes:
        for number in range(1, 5):  # The first stays, as the node of another service would.
            await nodes.leave(number)
        started = 0
        for step in steps.split():
            if step.startswith("+"):
                started += 1
                await join(nodes, started, step.strip("+!").split(), saves="!" in step)
            else:
                await nodes.leave(int(step[1:]) + 1)
                await asyncio.sleep(1)
    async with deployed(store, shop=source(["phone"])) as (node, shop):
        assert await read(node, shop) == [{"visits": 1, "phone": 0} if loads else None] * len(HOLDERS)


def test_a_history_stays_short() -> None:
    history = FieldHistory()
    for field in "abcbcbcb":
        history.add_start("Profile", {field: b""})
        history.add_takeover("Profile", {field: b""})
    assert ["".join(version) for version in history.versions["Profile"]] == list("abccb")
    for number in range(2 * VERSIONS_MAX):
        history.add_start("Profile", {str(number): b""})
    assert len(history.versions["Profile"]) == VERSIONS_MAX


@pytest.mark.parametrize("seed", range(3))
@simulated
async def test_any_edits_and_rollbacks_keep_each_value_and_only_a_renaming_is_refused(seed: int) -> None:
    rng = random.Random(seed)
    store = lasting_store()
    releases: list[list[str]] = [["first"]]
    model: dict[int, dict[str, int]] = {}
    for step in range(12):
        fields = releases[-1]
        edit = rng.choice(["add", "remove", "rename", "roll back"]) if step and fields else "add"
        old = rng.choice(fields) if fields else ""
        if edit == "roll back" and len(releases) > 1:
            releases.pop()
        else:
            kept = [name for name in fields if edit == "add" or name != old]
            releases.append([*kept, f"field{step}"] if edit in ("add", "rename") else kept)
        declared = ["visits", *releases[-1]]

        async with deployed(store, shop=source(releases[-1])) as (node, shop):
            for key, stored in model.items():
                is_refused = edit == "rename" and old in stored
                expected = None if is_refused else {name: stored.get(name, 0) for name in declared}
                assert await read(node, shop, key) == [expected] * len(HOLDERS), (step, edit, releases)
            if edit != "rename":
                key = rng.randrange(4)
                for holder in HOLDERS:
                    await node.ref(getattr(shop, holder), key).save()
                stored = model.setdefault(key, {})
                stored |= {name: stored.get(name, 0) + 1 for name in declared}
        if edit == "rename":
            releases.pop()
            await run(store, source(releases[-1]), saves=False)
