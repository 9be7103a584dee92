"""Slot locks: a held slot means a live node, and a killed node blocks no successor."""

from __future__ import annotations

import os
import signal
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from ringcast.runtime.durable.access.file_locks import InUseError, is_used, take_slot, take_slots
from ringcast.runtime.durable.access.store_user import AROUND, BY_NAME, NOBODY, StoreUser

# Python warns if any thread runs, such as a test runner's own. The children here need no other thread's locks.
pytestmark = pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")

ALONE = StoreUser("a", "shop", ("t1",), NOBODY)
MEMBER = replace(ALONE, node="b", looks=AROUND)
LATER = replace(MEMBER, node="c", tags=("t2", "t1"))


def alive() -> bool:
    return True


def used_elsewhere(file: Path, user: StoreUser) -> int:
    """Take a slot in another process; return its pid."""
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            take_slot(file, user, alive)
            os.write(writing, b"sits")
            signal.pause()
        finally:
            os._exit(1)
    os.close(writing)
    assert os.read(reading, 4) == b"sits"
    os.close(reading)
    return child


def test_members_share_the_lock_file_and_the_last_removes_it(tmp_path: Path) -> None:
    file = tmp_path / "state.db"
    one, two = take_slot(file, MEMBER, alive), take_slot(file, LATER, alive)
    with pytest.raises(InUseError) as refused:
        take_slot(file, ALONE, alive)
    assert refused.value.other == MEMBER
    one.leave()
    one.leave()
    assert is_used(file)
    two.leave()
    assert not is_used(file)
    assert list(tmp_path.iterdir()) == []
    take_slot(file, ALONE, alive).leave()


def test_a_killed_process_is_in_nobodys_way(tmp_path: Path) -> None:
    file = tmp_path / "state.db"
    child = used_elsewhere(file, MEMBER)
    assert is_used(file)
    with pytest.raises(InUseError) as refused:
        take_slot(file, ALONE, alive)
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
    assert refused.value.other == MEMBER
    take_slot(file, ALONE, alive).leave()


def test_a_link_to_the_file_leads_to_the_same_slots(tmp_path: Path) -> None:
    (tmp_path / "state.db").touch()
    (tmp_path / "link.db").symlink_to("state.db")
    slot = take_slot(tmp_path / "link.db", ALONE, alive)
    with pytest.raises(InUseError):
        take_slot(tmp_path / "state.db", ALONE, alive)
    slot.leave()


def test_a_node_whose_loop_ended_abruptly_loses_its_slot(tmp_path: Path) -> None:
    ended: list[int] = []
    take_slot(tmp_path / "state.db", ALONE, lambda: not ended)
    with pytest.raises(InUseError):
        take_slot(tmp_path / "state.db", ALONE, alive)
    ended.append(1)
    take_slot(tmp_path / "state.db", ALONE, alive).leave()


def test_a_slot_survives_deletion_of_the_lock_file(tmp_path: Path) -> None:
    file = tmp_path / "state.db"
    slot = take_slot(file, MEMBER, alive)
    os.unlink(f"{file}-use")
    second = take_slot(file, LATER, alive)  # puts the first one back
    with pytest.raises(InUseError) as refused:
        take_slot(file, ALONE, alive)
    assert refused.value.other == MEMBER
    slot.leave()
    second.leave()


def test_a_forked_child_does_not_hold_its_parents_slot(tmp_path: Path) -> None:
    file = tmp_path / "state.db"
    slot = take_slot(file, ALONE, alive)
    if not (child := os.fork()):
        code = 1
        try:
            slot.leave()  # is the parent's
            take_slot(file, ALONE, alive)
        except InUseError:
            code = 0
        finally:
            os._exit(code)
    assert os.waitpid(child, 0)[1] == 0
    assert is_used(file)
    slot.leave()


def test_a_slot_is_updated_when_the_secret_changes(tmp_path: Path) -> None:
    file = tmp_path / "state.db"
    stranger = replace(MEMBER, tags=("t9",))
    slot = take_slot(file, MEMBER, alive)
    with pytest.raises(InUseError):
        take_slot(file, stranger, alive)
    slot.renew(replace(MEMBER, tags=("t1", "t9")))
    take_slot(file, stranger, alive).leave()
    slot.leave()


@pytest.mark.parametrize(
    ("mine", "other", "fits"),
    [
        (MEMBER, LATER, True),
        (MEMBER, replace(LATER, cluster="other"), False),
        (MEMBER, replace(LATER, tags=("t9",)), False),
        (MEMBER, ALONE, False),
        (replace(MEMBER, looks=BY_NAME), ALONE, True),
        (ALONE, MEMBER, False),
        (ALONE, ALONE, False),
        (replace(ALONE, group="tests"), replace(MEMBER, cluster="x", group="tests"), True),
        (replace(ALONE, group="tests"), MEMBER, False),
        (replace(ALONE, is_shared=True), MEMBER, True),
        (MEMBER, StoreUser.unpacked(b"of a later release"), False),
    ],
)
def test_only_potential_members_may_share_a_store(mine: StoreUser, other: StoreUser, fits: bool) -> None:
    assert StoreUser.unpacked(mine.packed()) == mine
    assert mine.may_join(other) is fits
    assert fits or "RINGCAST_STORE" in mine.refusal(other)


def for_classes(user: StoreUser, numbers: range) -> list[StoreUser]:
    return [user.for_rows_of(f"Class{number}", is_store_named=False) for number in numbers]


def test_a_node_with_many_classes_looks_at_each_slot_once(tmp_path: Path) -> None:
    file = tmp_path / "state.db"
    is_alive = mock.Mock(return_value=True)
    slots = take_slots(file, for_classes(MEMBER, range(50)), is_alive)
    slots += take_slots(file, for_classes(LATER, range(50)), alive)
    assert is_alive.call_count <= 50 + 2
    for slot in slots:
        slot.leave()
    assert not is_used(file)


def test_a_node_that_is_refused_one_class_takes_no_slot(tmp_path: Path) -> None:
    file = tmp_path / "state.db"
    [slot] = take_slots(file, for_classes(MEMBER, range(3, 4)), alive)
    with pytest.raises(InUseError) as refusal:
        take_slots(file, for_classes(ALONE, range(5)), alive)
    assert refusal.value.refused.actor == "Class3"
    slot.leave()
    assert not is_used(file)
