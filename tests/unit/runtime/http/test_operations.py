"""Probes, access, metrics and the dashboard's data, on real ports of the loopback."""

import asyncio
import json
import logging
import re
import socket
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.routing import Mount

from ringcast import Actor, ConfigError, Node, NodeConfig, Seeds
from ringcast.http import operations
from ringcast.runtime.http.access import DashboardAccess, is_local
from ringcast.runtime.http.exposition import METRICS
from ringcast.runtime.http.ports import listen
from ringcast.runtime.http.server import Server
from ringcast.runtime.reports import shared_result
from tests.servers import free_port
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.http.web_client import LIMIT, fetch, get, scrape

OPEN = ("/livez", "/readyz", "/metrics")
GUARDED = ("/", "/api/overview", "/api/events", "/api/actor?name=Till+1")
TOKEN = "a-token-for-tests"


class Till(Actor, name="web:Till"):
    async def ring(self) -> None:
        pass

    async def block(self, address: str | None) -> dict[str, tuple[int, str]]:
        replies = {path: fetch(address, path) for path in (*GUARDED, *OPEN)}
        return {path: (reply.status, reply.text) for path, reply in replies.items()}


def serving(**options: Any) -> Node:
    defaults: dict[str, Any] = {"discovery": [], "hosts": [__name__], "http": "127.0.0.1:0"}
    return Node(**defaults | options)


async def statuses(address: str | None, paths: tuple[str, ...], **headers: str) -> set[int]:
    return {(await get(address, path, **headers)).status for path in paths}


@asynccontextmanager
async def mounted(app: Starlette) -> AsyncIterator[str]:
    server = Server(Starlette(routes=[Mount("/ops", app)]), listen("127.0.0.1", 0))
    try:
        yield server.address
    finally:
        await server.stop()


@pytest.fixture
def token_file(tmp_path: Path) -> Path:
    path = tmp_path / "token"
    path.touch(0o600)
    path.write_text(TOKEN + "\n")
    return path


async def test_without_a_token_only_direct_local_requests_see_the_dashboard(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with serving() as node:
        address = node.http_address
        for host in ("127.0.0.1", "localhost:9", "[::1]:9"):
            assert await statuses(address, OPEN + GUARDED, Host=host) == {200}
        for headers in ({"Host": "localhost.example"}, {"Host": "a@localhost"}, {"Forwarded": "for=unknown"}):
            assert await statuses(address, GUARDED, **headers) == {403}
            assert await statuses(address, OPEN, **headers) == {200}
        assert await statuses(address, OPEN + GUARDED, method="POST") == {405}
    assert node.http_address is None
    assert not [record for record in caplog.records if record.name.startswith("uvicorn")]


def test_a_local_host_header_does_not_open_a_remote_connection() -> None:
    here, there = ("127.0.0.1", 1), ("192.0.2.1", 1)
    scope = {"type": "http", "path": "/", "headers": [(b"host", b"localhost")], "server": here, "client": here}
    assert is_local(Request(scope))
    for change in ({"server": there}, {"client": there}, {"server": None}):
        assert not is_local(Request({**scope, **change}))
    refusal = DashboardAccess(None, is_public=True).refusal(Request(scope))
    assert refusal is not None
    assert b"ringcast dashboard" in bytes(refusal.body)


async def test_a_token_or_its_cookie_admits_and_is_audited(token_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = token_file.with_name("audit")
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(log))
    monkeypatch.setattr("ringcast.security.audit._periods", {})
    async with serving(http_token=token_file) as node:
        address, right = node.http_address, f"Bearer {TOKEN}"
        for wrong in ("", "Bearer", "Bearer é", right + "x", TOKEN):
            assert await statuses(address, GUARDED, Authorization=wrong) == {401}
            assert await statuses(address, OPEN, Authorization=wrong) == {200}
            assert "set-cookie" not in (await get(address, "/session", "POST", Authorization=wrong)).headers
        assert await statuses(address, GUARDED, Authorization=right, Host="ops.example") == {200}
        cookie, *flags = (await get(address, "/session", "POST", Authorization=right)).headers["set-cookie"].split("; ")
        assert [flag.lower() for flag in flags] == ["httponly", "max-age=34560000", "samesite=strict"]
        assert await statuses(address, GUARDED, Cookie=cookie) == {200}
        assert await statuses(address, GUARDED, Cookie=cookie[:-1]) == {401}
    assert {"http admitted", "http refused"} <= {json.loads(line)["event"] for line in log.read_text().splitlines()}
    assert TOKEN not in cookie + log.read_text()


async def test_documents_and_metrics_describe_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_result, "KEPT", 0.0)
    async with serving(cluster='a "b" \\') as node:
        address = node.http_address
        await scrape(address)
        for key in range(3):
            await node.ref(Till, key).ring()
        metrics = await scrape(address)
        names = {re.sub("^ringcast_|_(bucket|count|sum)$", "", one.name) for one in metrics.samples()}
        by_name = {"queue_items", "tasks", "map_items_left"}  # these have series only while they are in use
        by_name |= {name for name in METRICS if name.startswith(("run_queue_", "device_"))}
        assert {name for name in names if not name.startswith("process_")} == METRICS.keys() - by_name
        assert metrics.by_node("node_info", cluster=node.cluster) == {node.id: 1}
        assert metrics.by_node("turns_total", actor_class="web:Till") == {node.id: 3}
        assert metrics.by_node("handler_duration_seconds_bucket", method="ring", le="+Inf") == {node.id: 3}
        assert (await get(address, "/api/overview")).json()["totals"]["actors"] == 3
        assert json.loads((await get(address, "/api/events")).text.removeprefix("data:"))["cluster"] == node.cluster
        assert (await get(address, "/api/actor?name=Till+2")).json()["state"] == "active"
        assert (await get(address, "/api/actor?name=Nobody+2")).status == 404
        assert (await get(address, "/api/actor")).status == 400
        page = await get(address, "/")
        assert len(page.text.encode()) < 40_000
        assert page.headers["content-security-policy"].startswith("default-src 'none'")


async def test_a_blocked_loop_is_alive_and_its_line_is_named() -> None:
    async with serving() as node:
        await scrape(node.http_address)
        replies = await node.ref(Till, 1).block(node.http_address)
        assert replies["/livez"][0] == 200
        for path in GUARDED[1:]:
            assert re.search(r"stood still for .*web_client.py:\d+", replies[path][1])
        assert f'ringcast_scrape_missing{{node="{node.id}"}} 1' in replies["/metrics"][1]
        assert f'ringcast_view_number{{node="{node.id}"}} {node._host.view.number}' in replies["/metrics"][1]
        assert "blocked" not in (await get(node.http_address, "/api/overview")).json()


async def test_a_node_that_has_given_up_is_not_alive() -> None:
    async with serving(config=NodeConfig(stuck_after=0.3)) as node:
        end = time.monotonic() + LIMIT
        while fetch(node.http_address, "/livez").status == 200:
            assert time.monotonic() < end
            time.sleep(0.05)  # noqa: ASYNC251
        assert "given itself up" in fetch(node.http_address, "/readyz?verbose").text


async def test_a_joining_node_is_alive_but_not_ready() -> None:
    node = serving(bootstrap="join")
    starting = asyncio.create_task(node.start())
    while node.http_address is None and not starting.done():  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert (await get(node.http_address, "/livez")).status == 200
    assert (await get(node.http_address, "/readyz?verbose"))[::2] == (503, "the node has not joined its cluster yet\n")
    assert (await get(node.http_address, "/metrics")).by_node("ready") == {node.id: 0}
    assert (await get(node.http_address, "/api/events")).text == "event: unavailable\n"
    await node.leave()
    await asyncio.gather(starting, return_exceptions=True)
    assert node.http_address is None


async def test_a_mounted_app_follows_its_node_through_restarts(token_file: Path) -> None:
    node = serving(http=None)
    token = {"Authorization": f"Bearer {TOKEN}"}
    async with mounted(operations(node, token_file=token_file)) as address:
        for _ in range(2):
            assert await statuses(address, ("/ops/readyz", "/ops/api/overview"), **token) == {503}
            async with node.lifespan(None):
                assert await statuses(address, tuple(f"/ops{path}" for path in OPEN + GUARDED), **token) == {200}
                assert (await get(address, "/ops/metrics")).by_node("ready") == {node.id: 1}


async def test_a_mounted_app_without_a_token_serves_only_probes_and_metrics() -> None:
    """A proxy on the same machine sends the same requests as this test."""
    async with serving(http=None) as node, mounted(operations(node)) as address:
        assert await statuses(address, tuple(f"/ops{path}" for path in OPEN)) == {200}
        assert await statuses(address, tuple(f"/ops{path}" for path in GUARDED)) == {403}
        assert "token_file=" in (await get(address, "/ops/")).text


async def test_workers_answer_for_each_other_and_for_no_one_else(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_GROUP", "workers")
    address = f"127.0.0.1:{free_port()}"
    async with serving(http=address) as first:
        seeds = [Seeds([first.address])]
        async with serving(http=address, discovery=seeds) as second, serving(discovery=seeds):
            await first.wait_for_members(3, LIMIT)
            assert (await scrape(address)).by_node("ready").keys() == {first.id, second.id}
            with pytest.raises(ConfigError, match="another cluster"):
                await serving(http=address, cluster="another").start()
            for node in (first, second):
                node._parts.node_calls.rpc_handlers["metrics"] = asyncio.Event().wait
            assert len((await scrape(address, missing=1)).by_node("ready")) == 1
        assert (await scrape(address)).by_node("ready").keys() == {first.id}


async def test_a_port_is_exclusive_and_is_freed_despite_an_open_stream() -> None:
    with socket.socket() as reader:
        async with serving() as node:
            address = str(node.http_address)
            with pytest.raises(ConfigError, match=f"{address}: Address already in use"):
                await serving(http=address).start()
            reader.connect(("127.0.0.1", int(address.partition(":")[2])))
            reader.sendall(b"GET /api/events HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert reader.recv(12) == b"HTTP/1.1 200"
        async with serving(http=address):
            assert (await get(address, "/livez")).status == 200


async def test_wrong_settings_say_what_to_do(token_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for wrong in ("7480", 7480, True, "localhost:x"):
        with pytest.raises(ConfigError, match="host:port"):
            serving(http=wrong)
    await asyncio.to_thread(token_file.write_text, "\n")
    for file in (token_file, token_file.with_name("absent"), 7):
        with pytest.raises(ConfigError, match="HTTP token"):
            serving(http_token=file)
    absent = ("dashboard", "--node", f"127.0.0.1:{free_port()}")
    assert "--http-token" in (await invoke(*absent, "--http", "0.0.0.0:0")).error
    assert (await invoke(*absent)).exit_code == 1
    monkeypatch.setitem(sys.modules, "uvicorn", None)
    assert "pip install 'ringcast[http]'" in (await invoke(*absent)).error
    for make in (serving, lambda: operations(serving(http=None))):
        with pytest.raises(ConfigError, match=r"pip install 'ringcast\[http\]'"):
            make()
