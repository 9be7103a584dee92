"""The first error of a class is packed for a local caller, and later ones may be copied. Callers see no difference."""

import asyncio

import pytest

from ringcast import Actor
from ringcast.testing import cluster, simulated


class Overdrawn(Exception):
    def __init__(self, account, missing):
        super().__init__(f"{account} lacks {missing}")
        self.missing = missing


def with_cause():
    error = ValueError("outer")
    error.__cause__ = KeyError("inner")
    return error


MAKERS = {
    "built in": lambda: ValueError("no", 1),
    "file": lambda: FileNotFoundError(2, "gone", "a.txt"),
    "attributes": lambda: Overdrawn("a", 5),
    "list attribute": lambda: Overdrawn("a", [5]),
    "list argument": lambda: ValueError([5]),
    "cause": with_cause,
    "control flow": lambda: StopAsyncIteration(1),
}
raised = []


class Refuser(Actor):
    async def refuse(self, kind):
        raised.append(MAKERS[kind]())
        raise raised[-1]


@pytest.mark.parametrize("kind", MAKERS)
@simulated
async def test_each_error_arrives_like_the_first(kind):
    async with cluster(1) as nodes:
        ref = nodes.node(0).ref(Refuser, 1)
        errors = [(await asyncio.gather(ref.refuse(kind), return_exceptions=True))[0] for _ in range(3)]
    first, _, last = errors
    original = raised[-1]
    assert last is not original
    assert "remote_traceback" not in vars(original)
    assert "raise raised[-1]" in last.remote_traceback
    assert (type(last), last.args, str(last), vars(last)) == (type(first), first.args, str(first), vars(first))
    assert repr(last.__cause__) == repr(first.__cause__)
    lists = [part for part in (*original.args, *vars(original).values()) if type(part) is list]
    assert not any(part is one for part in (*last.args, *vars(last).values()) for one in lists)
