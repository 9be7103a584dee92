"""The rules for which nodes may share a store, based on their descriptions."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import pytest

from ringcast.discovery.sources.multicast import Zeroconf
from ringcast.runtime.durable.access.file_locks import InUseError, take_slot
from ringcast.runtime.durable.access.store_user import AROUND, BY_NAME, NOBODY, StoreUser, describe_user
from ringcast.security.trust import Trust

OLD = StoreUser(
    "a", "shop", ("t1",), AROUND, process="p1", program="uvicorn", is_store_named=True, is_secret_named=False
)
NEW = replace(OLD, node="b", tags=("t2",), process="p2")
"""A replacement container, which has generated its own secret."""


@pytest.mark.parametrize("looks", [NOBODY, AROUND, BY_NAME])
def test_a_service_is_updated_while_its_old_container_runs(looks: str) -> None:
    assert replace(NEW, looks=looks).may_join(replace(OLD, looks=looks))


@pytest.mark.parametrize("looks", [NOBODY, AROUND])
@pytest.mark.parametrize("old_group", ["", "a" * 32])
def test_a_service_with_workers_is_updated_while_its_old_workers_run(looks: str, old_group: str) -> None:
    old = replace(OLD, looks=looks, group=old_group)
    new = replace(NEW, looks=looks, group="b" * 32)
    assert new.may_join(old)
    assert not replace(new, is_store_named=False).may_join(replace(old, is_store_named=False))
    assert not replace(new, group="ringcast-tests-1").may_join(old)


@pytest.mark.parametrize(
    "stranger",
    [
        replace(NEW, looks=NOBODY),
        replace(NEW, cluster="other"),
        replace(NEW, is_secret_named=True),
        replace(NEW, group="ringcast-tests-1"),
        replace(NEW, is_store_named=False, program="pytest"),
    ],
)
def test_unrelated_nodes_may_not_share_the_store(stranger: StoreUser) -> None:
    assert not stranger.may_join(OLD)


def test_lone_workers_of_one_user_share_a_store() -> None:
    """Nodes without a configured store are matched by their command line."""
    one = replace(OLD, looks=NOBODY, is_store_named=False)
    assert replace(one, node="b", process="p2").may_join(one)
    assert not replace(one, node="b", process="p2", program="test.py").may_join(one)


def test_nodes_of_one_process_may_share_a_store() -> None:
    assert replace(NEW, cluster="other", looks=NOBODY, process="p1").may_join(OLD)


def test_services_without_a_common_class_share_a_file(tmp_path: Path) -> None:
    bank = replace(NEW, cluster="bank")
    slots = [take_slot(tmp_path / "state.db", OLD.for_rows_of("Cart", is_store_named=True), lambda: True)]
    slots.append(take_slot(tmp_path / "state.db", bank.for_rows_of("Account", is_store_named=True), lambda: True))
    with pytest.raises(InUseError):
        take_slot(tmp_path / "state.db", bank.for_rows_of("Cart", is_store_named=False), lambda: True)
    carts = bank.for_rows_of("Cart", is_store_named=True)
    with pytest.raises(InUseError):
        take_slot(tmp_path / "state.db", carts, lambda: True)
    slots.append(take_slot(tmp_path / "state.db", replace(carts, is_shared=True), lambda: True))
    for slot in slots:
        slot.leave()


def test_a_description_fits_into_its_slot_and_comes_back_whole() -> None:
    describe = describe_user("é" * 100, [Zeroconf()], {"RINGCAST_GROUP": "g" * 100})
    trust = Trust.found(os.urandom(32), "shop")
    user = describe(trust).for_rows_of("ö" * 1000, is_store_named=True)
    assert len(user.packed()) < 2048
    assert StoreUser.unpacked(user.packed()) == user
