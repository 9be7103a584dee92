"""Children are found by name through an index, which follows every change."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest

from ringcast import PERMANENT, Actor, ChildSpec, OneForOne, Supervisor, props
from ringcast.runtime.supervision.rules.children import SupervisedChildren
from tests.unit.runtime.places import Place


class Leaf(Actor):
    async def name(self) -> str:
        return str(self.context.key)


class Tree(Supervisor):
    def children(self) -> Sequence[ChildSpec]:
        return [ChildSpec(props(Leaf), name=str(number)) for number in range(40)]

    async def spoil(self) -> list[str]:
        self.context.children.clear()
        return list(self.context.children)


def test_the_index_follows_additions_and_removals_of_namesakes() -> None:
    rng = random.Random(0)
    children = SupervisedChildren(OneForOne(), rng, name_of=str.lower)
    for _ in range(300):
        children.add(rng.choice("abcdABC"), PERMANENT)
        children.gone(rng.choice("abcdABC"))
        assert list(children.by_name.items()) == list({str(child).lower(): child for child in children}.items())


async def test_a_supervisor_finds_its_children(place: Place) -> None:
    tree = await place.node.supervise(Tree, name="tree")
    assert await tree.spoil() == [str(number) for number in range(40)]
    assert await (await tree.child("39")).name() == "39"
    assert await tree.remove_child("1")
    with pytest.raises(LookupError, match=r"no child '1'; it has 0, 2, .*, 20 and 19 more"):
        await tree.child("1")
