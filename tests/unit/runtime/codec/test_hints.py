"""A hint that is a string may name the type parameters of its function and of its class."""

from __future__ import annotations

from dataclasses import dataclass

from ringcast import Actor, handler
from ringcast.runtime.codec.hints import classes_in, hints_of


@dataclass
class Item:
    name: str


@dataclass
class Page[K]:
    items: dict[K, Item]


class Shelf[K](Actor):
    @handler(expose=True)
    async def put[V](self, items: dict[K, Item], label: V) -> None: ...


def test_the_field_of_a_generic_record_names_its_classes() -> None:
    assert classes_in([Page[str]]) == {Page, Item}


def test_a_method_of_a_generic_class_names_its_classes() -> None:
    hints = hints_of(Shelf.put)
    assert hints.keys() == {"items", "label", "return"}
    assert classes_in(hints.values()) == {Item}
