"""Discovery through a DNS name."""

from __future__ import annotations

import asyncio
import socket
from typing import Any

import pytest
import structlog

from ringcast.discovery.sources.dns import Dns
from ringcast.discovery.sources.source import Announcement


async def test_a_name_without_addresses_logs_a_warning_with_advice(monkeypatch: pytest.MonkeyPatch) -> None:
    looked_up = asyncio.Event()

    async def nobody(*_: Any) -> Any:
        looked_up.set()
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", nobody, raising=False)
    found: list[str] = []
    source = Dns("shop.default.svc.cluster.local.", 7400)
    with structlog.testing.capture_logs() as logs:
        await source.start(Announcement(("tag",), "a", "a:1", False, None), found.append, found.remove)
        async with asyncio.timeout(10):
            await looked_up.wait()
        await asyncio.sleep(0)
        await source.stop()
    assert found == []
    [warning] = logs
    assert "publishNotReadyAddresses: true" in warning["event"]
    assert warning["name"] == "shop.default.svc.cluster.local."
