"""Where the instances of a class hold their data is read from the class alone."""

from __future__ import annotations

import array
from collections import OrderedDict

from ringcast.interpreter.object_layout import has_instance_dict, visible_slots


class Plain:
    pass


class Slotted:
    __slots__ = ("first",)


class MoreSlotted(Slotted):
    __slots__ = ("second",)


def test_a_class_with_only_slots_has_no_instance_dict() -> None:
    assert has_instance_dict(Plain)
    assert not has_instance_dict(MoreSlotted)
    assert not has_instance_dict(dict)


def test_the_slots_of_base_classes_are_found_too() -> None:
    assert visible_slots(MoreSlotted) == ("second", "first")
    assert visible_slots(Plain) == ()


def test_an_extension_hides_its_data_and_a_standard_container_does_not() -> None:
    assert visible_slots(array.array) is None
    assert visible_slots(OrderedDict) == ()
