"""A `Device` is a placement of its own, whose need travels as a label."""

import pickle
from typing import Any

import pytest

from ringcast import Device, Labels
from ringcast.actors.placement import check_on, rules_of
from ringcast.runtime.registry.specs import placement_from_wire, placement_to_wire
from ringcast.runtime.tasks.options import checked_options

NEED = Device("GPU", size=8, count=2)
LABEL = ("ringcast:device", "gpu 8 2")

PICKLED_BY_0_11 = (
    b"\x80\x02cringcast.actors.placement\nDevice\nq\x00)\x81q\x01]q\x02X\x0f\x00\x00\x00ringc"
    b"ast:deviceq\x03X\x07\x00\x00\x00gpu 8 2q\x04\x86q\x05\x85q\x06ab."
)


def test_a_device_is_no_kind_of_labels() -> None:
    anything: Any = NEED
    check_on(NEED)
    assert not isinstance(anything, Labels)
    assert repr(NEED) == 'Device("gpu", size=8, count=2)'
    assert len({NEED, Device("gpu", size=8, count=2), Device("gpu")}) == 2
    with pytest.raises(TypeError, match="room"):
        type(anything)("gpu", room="lab")


def test_its_need_travels_as_a_label() -> None:
    assert placement_to_wire(NEED) == ["labels", [list(LABEL)]]
    assert rules_of(placement_from_wire(placement_to_wire(NEED))) == rules_of(NEED)
    assert checked_options({"on": NEED}).labels == (LABEL,)


def test_its_pickle_is_that_of_the_release_before() -> None:
    assert pickle.loads(PICKLED_BY_0_11) == NEED
    assert pickle.dumps(NEED, protocol=2) == PICKLED_BY_0_11
