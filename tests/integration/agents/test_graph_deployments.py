"""A thread goes on after a deployment has renamed nodes of its graph, unless that would drop some of its work."""

from __future__ import annotations

import asyncio
import operator
from typing import Annotated, Any, TypedDict

import pytest
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt

from ringcast.langgraph import RingcastSaver, invoke
from ringcast.testing import cluster, simulated
from tests.integration.agents.test_libraries import begin, told

pytestmark = pytest.mark.slow

CONFIG: Any = {"configurable": {"thread_id": "t"}, "recursion_limit": 10}
QUESTION: Any = {"ran": []}
ANSWER: Any = Command(resume="yes")


class Trail(TypedDict):
    ran: Annotated[list[str], operator.add]


def line(names: str) -> Any:
    """Return a builder with these nodes in a row. One whose name ends in a question mark waits at an interrupt."""
    builder: Any = StateGraph(Trail)
    previous = START
    for name in names.split():
        builder.add_node(name, noting(name)).add_edge(previous, name)
        previous = name
    return builder


def noting(name: str) -> Any:
    async def note(state: Trail) -> Trail:
        if name.endswith("?"):
            interrupt(name)
        return {"ran": [name]}

    return note


@pytest.mark.parametrize("saver_class", [RingcastSaver, InMemorySaver])
@pytest.mark.parametrize(
    ("old", "new", "inputs", "ran"),
    [
        ("a b? c", "x b? c", [ANSWER], "a b? c"),
        ("a b", "a x", [QUESTION], "a b a x"),
        ("a b? c", "a x? c", [QUESTION, ANSWER], "a a x? c"),
        ("a b? c", "a x c?", [Command(goto="x"), ANSWER], "a x c?"),
    ],
    ids=["passed node", "finished thread", "new input", "goto"],
)
@simulated
async def test_a_thread_goes_on_without_a_node(
    saver_class: Any, old: str, new: str, inputs: list[Any], ran: str
) -> None:
    saver = saver_class()

    async def story() -> str:
        state = await invoke(line(old).compile(saver), QUESTION, CONFIG)
        for input in inputs:
            state = await invoke(line(new).compile(saver), input, CONFIG)
        return " ".join(state["ran"])

    async with cluster(1) as c:
        assert await told(c, story) == ran


@pytest.mark.parametrize("is_deferred", [False, True])
@simulated
async def test_a_join_goes_on_unless_it_would_forget_a_node_that_has_ended(is_deferred: bool) -> None:
    def joining(first: str) -> Any:
        builder = line(f"{first} b?").add_node("c", noting("c"), defer=is_deferred)
        return builder.add_edge([first, "b?"], "c").compile(RingcastSaver())

    async def unchanged() -> Any:
        await invoke(joining("a"), QUESTION, {"configurable": {"thread_id": "other"}})
        return await invoke(joining("a"), ANSWER, {"configurable": {"thread_id": "other"}})

    async with cluster(1) as c:
        assert await told(c, unchanged) == {"ran": ["a", "b?", "c"]}
        await told(c, lambda: invoke(joining("a"), QUESTION, CONFIG))
        run = await begin(c, lambda: invoke(joining("x"), ANSWER, CONFIG))
        await asyncio.sleep(5)
        assert await run.status() == "blocked"
