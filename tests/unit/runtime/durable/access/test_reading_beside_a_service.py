"""A script without discovery may read the store of a running service, but neither writes to it nor does its work."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ringcast import DurableActor, Node, NodeConfig, Seeds, StoreError
from ringcast.runtime.durable.access import store_use, store_user
from tests.servers import free_port

CONFIG = NodeConfig(task_slots=0)


class Till(DurableActor[int], name="reading.Till"):
    async def add(self, cents: int) -> int:
        self.state += cents
        return self.state


@pytest.fixture(params=["named", "default"])
async def service(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Node]:
    """Provide a running node, to which later nodes seem to be of another process."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.delenv("RINGCAST_GROUP", raising=False)
    if request.param == "named":
        monkeypatch.setenv("RINGCAST_STORE", f"sqlite:///{tmp_path}/shop.db")
    monkeypatch.setattr(store_use, "RENEW", 1e6)
    address = f"127.0.0.1:{free_port()}"
    async with Node(listen=address, discovery=[Seeds([address])], config=CONFIG) as node:
        await node.ref(Till, "ann").add(5)
        monkeypatch.setattr(store_user, "_STARTED", "another process")
        yield node


@pytest.mark.parametrize("hosts", [None, []])
async def test_a_report_reads_states_and_keys(service: Node, hosts: list[str] | None) -> None:
    async with Node(discovery=[], hosts=hosts, config=CONFIG) as report:
        assert [key async for key in report.keys(Till)] == ["ann"]
        await service.ref(Till, "ann").add(1)
        assert await report.read(report.ref(Till, "ann")) == 6


async def test_a_report_can_write_only_once_the_service_has_left(service: Node) -> None:
    async with Node(discovery=[], config=CONFIG) as report:
        with pytest.raises(StoreError, match="looks for no others"):
            await report.ref(Till, "ann").add(100)
        assert await report.read(report.ref(Till, "ann")) == 5
        assert await service.ref(Till, "ann").add(1) == 6
        await service.leave()
        assert await report.ref(Till, "ann").add(1) == 7


async def test_a_second_service_is_still_refused(service: Node) -> None:
    async with Node(discovery=[], config=CONFIG) as second:
        with pytest.raises(StoreError, match="looks for no others"):
            await second.serve_forever()
