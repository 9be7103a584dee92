"""`why` in a simulated cluster: the five placements, chains of waiting actors, and silent nodes."""

import asyncio
import inspect
import itertools
from uuid import UUID

import pytest

from ringcast import Labels, LeastLoaded, Local, Near, props, tell
from ringcast.runtime.reports.errors import RefusedError
from ringcast.runtime.reports.names import parse_actor
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.reports.office import HOSTS, Clerk, Printer, report, why


def key_on(c: Cluster, number: int) -> int:
    return next(key for key in itertools.count() if c.owner(c.ref(Clerk, key)) is c.node(number))


@pytest.mark.slow
@simulated
async def test_each_placement_is_explained_and_nothing_is_activated() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        one, key = c.node(0), key_on(c, 1)
        found = await why(one, f"Clerk[{key}]")
        assert (found["placement"], found["node"]) == ("inactive", c.node(1).id)
        assert sum(node.stats()["actors"] for node in c.nodes) == 0

        await c.ref(Clerk, key).ping()
        await asyncio.sleep(5)
        found = await why(one, f"office.Clerk {key}")
        assert (found["placement"], found["state"], found["node"]) == ("ring", "active", c.node(1).id)
        assert "3 members host the class" in found["why_there"]
        assert found["since"] == pytest.approx((await report(c.node(1)))["at"] - 5, abs=1)

        found = await why(one, "office:Printer laser")
        assert (found["placement"], found["node"]) == ("nowhere", None)
        assert "floor=2" in found["why_there"]

        await c.leave(2)
        await c.start(2, labels={"floor": "2"})
        await c.settled()
        await c.ref(Printer, "laser").ping()
        found = await why(one, "office:Printer['laser']")
        assert (found["placement"], found["node"]) == ("labels", c.node(2).id)
        assert "floor=2, which only this node carries" in found["why_there"]

        places = {"ring": None, "least": LeastLoaded(), "local": Local(), "near": Near(one.node.ref(Clerk, key))}
        for word, place in {**places, "labels": Labels(floor="2")}.items():
            spawned = await one.spawn(props(Clerk), name=word, on=place)
            found = await why(c.node(1), f"Clerk {word}")
            assert (found["actor"], found["node"]) == (f"office:Clerk(/{word})", (await one.locate(spawned)).id)
            assert word in found["why_there"]

        await c.leave(2)
        await c.settled()
        assert (await why(one, "Clerk(/labels)"))["headline"] == "office:Clerk(/labels) has no node to run on"
        assert (await why(one, "Clerk(/nobody)"))["state"] == "absent"
        with pytest.raises(RefusedError, match="no member hosts a class 'Clerc'"):
            await why(one, "Clerc 1")


@simulated
async def test_a_chain_is_followed_over_three_nodes_until_one_is_silent() -> None:
    line = inspect.getsourcelines(Clerk.work)[1] + 1
    async with cluster(3, hosts=HOSTS) as c:
        first, *rest = (key_on(c, number) for number in range(3))
        for how in ("await", "gather", "group"):
            call = asyncio.create_task(c.ref(Clerk, first).delegate(rest, how))
            await asyncio.sleep(0.5)
            await tell(c.ref(Clerk, rest[1]).ping)
            await asyncio.sleep(0.1)  # the tell may need a new link
            found = await why(c.node(1), f"Clerk {first}")
            assert [link["node"] for link in found["chain"]] == [c.node(1).id, c.node(2).id]
            assert found["chain"][0]["callers"] == {found["actor"]: 1}
            said = {line[0]: line[1] for line in found["lines"]}
            assert "where 1 message waits" in said["and that for"]
            assert said["which runs"].endswith(f"reports/office.py:{line}")
            await call

        await tell(c.ref(Clerk, first).delegate, rest)
        await asyncio.sleep(0.5)
        await c.block(2, 2.0)
        began = asyncio.get_running_loop().time()
        found = await why(c.node(0), f"Clerk[{first}]")
        assert asyncio.get_running_loop().time() - began < 1
        assert list(found["silent"]) == [c.node(2).id]
        assert "which gave no answer" in (await why(c.node(0), f"Clerk[{rest[1]}]"))["headline"]


@simulated
async def test_readers_streams_and_deadlocks_are_shown() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await tell(c.ref(Clerk, "r").read, 1)
        async for _ in c.ref(Clerk, "s").dictate():
            for key, method in (("r", "read"), ("s", "dictate")):
                [turn] = (await why(c.node(0), f"Clerk {key}"))["doing"]
                assert turn["method"] == method
                assert "office.py:" in str(turn["at"])
        for key, other in ("ab", "ba"):
            await tell(c.ref(Clerk, key).work, 0.1)
            await tell(c.ref(Clerk, key).delegate, [other])
        await asyncio.sleep(0.5)
        assert "wait for each other" in str((await why(c.node(0), "Clerk a"))["lines"])
        await c.kill(0)


@pytest.mark.parametrize("key", ["c-7", "a]b['(\n", "", -5, b"\xff", UUID(int=7), ("a", 1, UUID(int=1))])
def test_a_printed_name_means_its_key(key: object) -> None:
    assert parse_actor(f"shop:Cart[{key!r}]") == ("shop:Cart", [key])


@pytest.mark.parametrize("text", ["c-7", "exit(3)", "1.5", "(" * 500, "\0"])
def test_anything_else_in_brackets_is_a_string(text: str) -> None:
    assert parse_actor(f"Cart[{text}]") == ("Cart", [text])
