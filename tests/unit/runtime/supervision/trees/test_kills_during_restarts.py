"""After nodes are killed during restarts, each supervised actor runs exactly once. In virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import pytest

from ringcast import Actor, CallError, ChildSpec, OneForAll, OneForOne, RestForOne, Supervisor, props, tell, using
from ringcast.actors.placement import Near
from ringcast.runtime.supervision.spawn_state import require_spawn_state
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

pytestmark = pytest.mark.slow


class Anchor(Actor):
    async def ping(self) -> None:
        pass


class Worker(Actor):
    async def ping(self) -> str:
        return "pong"

    async def fail(self) -> None:
        raise LookupError("told to")


class Team(Supervisor, supervision=OneForAll(max_restarts=20)):
    """Supervises three workers with given placements."""

    def __init__(self, places: list[Any]) -> None:
        self._places = places

    def children(self) -> Sequence[ChildSpec]:
        named = zip("abc", self._places, strict=True)
        return [ChildSpec(props(Worker), name=name, on=Near(place)) for name, place in named]


class Each(Team, supervision=OneForOne(max_restarts=20)):
    """A team whose workers restart independently."""


class Row(Team, supervision=RestForOne(max_restarts=20)):
    """A team whose workers also restart when an earlier sibling fails."""


class Dawdler(Worker):
    """A worker that stops slowly."""

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.02)


class Parent(Actor, supervision=OneForAll(max_restarts=20)):
    """Spawns its team, instead of declaring it."""

    def __init__(self, places: list[Any]) -> None:
        self._places = places

    async def on_start(self) -> None:
        for name, place in zip("abc", self._places, strict=True):
            await self.context.spawn(props(Dawdler), name=name, on=Near(place))

    async def child(self, name: str) -> Any:
        return self.context.children[name]


class Club(Actor, supervision=OneForAll(max_restarts=20)):
    """A keyed parent, which is reactivated only on demand."""

    async def meet(self, places: list[Any]) -> list[Any]:
        named = zip("abc", places, strict=True)
        return [await self.context.spawn(props(Dawdler), name=name, on=Near(place)) for name, place in named]


class Firm(Supervisor, supervision=OneForAll(max_restarts=20)):
    """A team between two workers."""

    def __init__(self, places: list[Any]) -> None:
        self._places = places

    def children(self) -> Sequence[ChildSpec]:
        return [
            ChildSpec(props(Worker), name="first"),
            ChildSpec(props(Team, self._places), name="team", on=Near(self._places[0])),
            ChildSpec(props(Worker), name="last"),
        ]


TEAM = ["/t", "/t/a", "/t/b", "/t/c"]
FIRM = ["/f", "/f/first", "/f/last", "/f/team", "/f/team/a", "/f/team/b", "/f/team/c"]


def anchor(c: Cluster, node: ClusterNode) -> Any:
    """Return an actor that is bound to the given node."""
    return next(ref for ref in (c.ref(Anchor, key) for key in range(1000)) if c.owner(ref) is node)


def near(c: Cluster, *numbers: int) -> list[Any]:
    return [anchor(c, c.node(number)) for number in numbers]


def up(c: Cluster) -> list[str]:
    """Return the paths of the spawned actors that are up, one for each activation."""
    cells = [cell for node in c.running for cell in node.node._host.cells() if cell.actor is not None]
    return sorted(
        cell.key[1] for cell in cells if cell.spawn_state is not None and not require_spawn_state(cell).is_down
    )


async def appear(c: Cluster, paths: Sequence[str]) -> None:
    """Wait until each of these actors is up exactly once."""
    try:
        await c.until(lambda: up(c) == sorted(paths), 40, f"{paths}")
    except AssertionError as error:
        missing, many = sorted({*paths} - {*up(c)}), len(up(c))
        raise AssertionError(f"{many} are up, and {len(paths)} should be; not up are {missing}") from error


async def stays(c: Cluster, *paths: str) -> None:
    """Wait until each actor is up exactly once, and check again later: registry requests are retried after 10 s."""
    await appear(c, paths)
    await asyncio.sleep(12)
    assert up(c) == sorted(paths)


@asynccontextmanager
async def on_fire(count: int) -> AsyncIterator[Cluster]:
    """Start a cluster and kill it at the end. A graceful leave is slow, and other tests cover it."""
    async with cluster(count) as c:
        yield c
        for node in c.running:
            await c.kill(node)


def activations(c: Cluster) -> dict[str, tuple[int, str]]:
    """Return the epoch and last failure of each spawned actor, by path."""
    cells = [cell for node in c.running for cell in node.node._host.cells()]
    return {cell.key[1]: (cell.epoch, require_spawn_state(cell).why) for cell in cells if cell.spawn_state is not None}


MOMENTS = [*(number / 2000 for number in range(12)), 0.01, 0.03, 0.06, 0.12]
"""Seconds between the failure of a child and the loss of nodes: its siblings stop, a pause, they start again."""


async def later(message: Any, moment: float) -> None:
    """Send a message at the given offset before the last moment."""
    await asyncio.sleep(max(MOMENTS) - moment)
    await tell(message)


PLACES = {1: [(3, 4, 5), (4, 2, 3)], 5: [(2, 3, 4), (1, 3, 2)]}
"""Where children are, by the node of their supervisor. Nodes 1 and 2 are killed."""


TOGETHER = {Team: ["abc", "abc", "abc"], Row: ["abc", "bc", "c"], Each: ["a", "b", "c"], Parent: ["abc", "abc", "abc"]}
"""The children that restart when `a`, `b` or `c` fails."""


@pytest.mark.parametrize("cls", TOGETHER)
@simulated
async def test_nodes_are_killed_at_any_moment_of_a_restart(cls: Any) -> None:
    """There is one team for each timing and placement; `a`, `b` and `c` take turns to fail."""
    async with on_fire(6) as c:
        teams: list[tuple[str, int, bool, float, Any]] = []

        async def found(top: int, places: tuple[int, ...], number: int) -> None:
            name, failing = f"{top}-{places[0]}-{number}", number % 3
            made: Any = await c.node(0).spawn(props(cls, near(c, *places)), name=name, on=Near(anchor(c, c.node(top))))
            child = await made.child("abc"[failing])
            teams.append((name, failing, {1, 2}.isdisjoint(places), MOMENTS[number], child))

        wanted = [(top, places) for top, choice in PLACES.items() for places in choice]
        await asyncio.gather(*(found(*where, number) for where in wanted for number in range(len(MOMENTS))))
        paths = [f"/{name}{below}" for name, *_ in teams for below in ("", "/a", "/b", "/c")]
        await appear(c, paths)
        before = activations(c)

        falling = asyncio.gather(*(later(child.fail, moment) for *_, moment, child in teams))
        await asyncio.sleep(max(MOMENTS))
        await c.kill(1)
        await c.kill(2)
        await falling
        await c.settled()
        await stays(c, *paths)
        after = activations(c)
        for name, failing, are_left, *_ in teams:
            has_failed = bool(after[f"/{name}/{'abc'[failing]}"][1])  # what node 1 was to pass on is lost with it
            if are_left and has_failed:
                again = "".join(
                    child for child in "abc" if after[f"/{name}/{child}"][0] != before[f"/{name}/{child}"][0]
                )
                assert again == TOGETHER[cls][failing], f"of /{name}, {failing} has failed"


@simulated
async def test_the_root_stands_in_for_a_keyed_parent_lost_at_any_moment_of_a_restart() -> None:
    async with on_fire(6) as c:
        clubs: list[Any] = [ref for key in range(1000) if c.owner(ref := c.ref(Club, key)) is c.node(1)]
        members = await asyncio.gather(*(club.meet(near(c, 2, 3, 4)) for club in clubs[: 2 * len(MOMENTS)]))
        paths = up(c)
        assert len(paths) == 6 * len(MOMENTS)
        falling = [later(members[number][number % 3].fail, moment) for number, moment in enumerate(MOMENTS * 2)]
        failures = asyncio.gather(*falling)
        await asyncio.sleep(max(MOMENTS))
        await c.kill(1)
        await failures
        await c.settled()
        await stays(c, *paths)


SECONDS = [0.0, 0.002, 0.12]


@pytest.mark.parametrize("seconds", SECONDS)
@pytest.mark.parametrize("order", [[1, 2], [2, 3]], ids=str)
@simulated
async def test_nested_supervisors_are_lost_one_after_the_other(order: list[int], seconds: float) -> None:
    async with on_fire(6) as c:
        firm: Any = await c.node(0).spawn(props(Firm, near(c, 2, 3, 4)), name="f", on=Near(anchor(c, c.node(1))))
        await appear(c, FIRM)
        for number in order:
            await c.kill(number)
            await asyncio.sleep(seconds)
        await c.settled()
        await stays(c, *FIRM)
        team: Any = await firm.child("team")
        await tell((await team.child("c")).fail)
        await asyncio.sleep(1)
        await stays(c, *FIRM)


@pytest.mark.parametrize("seconds", SECONDS)
@pytest.mark.parametrize("killed", [1, 5])
@simulated
async def test_a_child_is_added_while_the_node_of_its_supervisor_is_killed(killed: int, seconds: float) -> None:
    async with on_fire(6) as c:
        team: Any = await c.node(0).spawn(props(Team, near(c, 2, 3, 4)), name="t", on=Near(anchor(c, c.node(1))))
        await appear(c, TEAM)
        spec = ChildSpec(props(Worker), name="d", on=Near(anchor(c, c.node(5))))
        adding = asyncio.ensure_future(using(team, timeout=20.0).add_child(spec))
        await asyncio.sleep(seconds / 10)
        await c.kill(killed)
        await c.settled()
        added: Any
        try:
            added = await adding
        except CallError:
            added = await using(team, timeout=20.0).add_child(spec)
        assert await added.ping() == "pong"
        await stays(c, *TEAM, "/t/d")
        await c.kill(c.owner(team))
        await c.settled()
        await stays(c, *TEAM, "/t/d")


@pytest.mark.parametrize("pause", [0.3, 0.9])
@simulated
async def test_three_of_five_are_killed_within_two_seconds(pause: float) -> None:
    async with on_fire(5) as c:
        for number in range(4):
            await c.node(0).spawn(
                props(Firm, near(c, 2, 3, 4)), name=f"f{number}", on=Near(anchor(c, c.node(1 + number)))
            )
        paths = [path.replace("/f", f"/f{number}", 1) for number in range(4) for path in FIRM]
        await appear(c, paths)
        for number in (1, 2, 3):
            await c.kill(number)
            await asyncio.sleep(pause)
        await c.settled()
        await stays(c, *paths)


LEAVING = [number / 1000 for number in range(0, 120, 2)]
"""Seconds after which something happens to actors of a node that has been told to leave."""


@pytest.mark.parametrize("cls", [Each, Team, Row])
@pytest.mark.parametrize("top", [1, 2])
@simulated
async def test_a_node_leaves_at_any_moment_of_a_restart(top: int, cls: Any) -> None:
    """The leaving node has two of three children, one of which fails. The supervisor is local or remote."""
    async with on_fire(4) as c:
        places, at = near(c, 1, 1, 3), Near(anchor(c, c.node(top)))

        async def fail(number: int) -> None:
            team: Any = await c.node(0).spawn(props(cls, places), name=f"t{number}", on=at)
            child = await team.child("ab"[number % 2])
            await told.wait()
            await asyncio.sleep(LEAVING[number])
            await tell(child.fail)

        told = asyncio.Event()
        failing = asyncio.gather(*(fail(number) for number in range(len(LEAVING))))
        paths = [f"/t{number}{below}" for number in range(len(LEAVING)) for below in ("", "/a", "/b", "/c")]
        await appear(c, paths)
        told.set()
        await c.leave(1)
        await failing
        await c.settled()
        await stays(c, *paths)


@simulated
async def test_an_actor_stopped_while_its_node_leaves_stays_stopped() -> None:
    async with on_fire(4) as c:
        at = Near(anchor(c, c.node(1)))
        workers = await asyncio.gather(
            *(c.node(0).spawn(props(Worker), name=f"w{number}", on=at) for number in range(len(LEAVING)))
        )

        async def stop(number: int) -> None:
            await asyncio.sleep(LEAVING[number])
            await c.node(0).stop(workers[number])

        stopping = asyncio.gather(*map(stop, range(len(LEAVING))))
        await c.leave(1)
        await stopping
        await c.settled()
        await stays(c)


@simulated
async def test_queued_messages_follow_an_actor_when_its_node_leaves() -> None:
    """A supervisor replies only once its children are up, and some supervisors have to move before then."""
    async with on_fire(4) as c:
        places, at = near(c, 1, 2, 3), Near(anchor(c, c.node(1)))

        async def ask(number: int) -> str:
            await asyncio.sleep(LEAVING[number])
            team: Any = await c.node(0).spawn(props(Team, places), name=f"t{number}", on=at)
            return str(await (await team.child("a")).ping())

        asking = asyncio.gather(*map(ask, range(len(LEAVING))))
        await asyncio.sleep(max(LEAVING) / 2)
        await c.leave(1)
        assert await asking == ["pong"] * len(LEAVING)
