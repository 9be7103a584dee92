"""`Client`, `connect()` and both kinds of HTTP gateway accept the same values, and name the same option otherwise."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor, NodeConfig, connect
from ringcast.errors import CodecError
from ringcast.http import gateway
from ringcast.runtime.http.gateway import uploads
from tests.unit.runtime.http.gateway.shop import TELL, browser, problem, user_of
from tests.unit.runtime.outside import Line, Outside, outside
from tests.unit.runtime.places import eventually

Send = Callable[[str, Any], Awaitable[str | None]]
"""Calls a handler of `Importer`, and returns the text of the refusal, if any."""

INTERFACES = ("Client", "connect", "gateway on a node", "gateway on a client")


class Importer(Actor, expose=True):
    async def anything(self, value: Any) -> None:
        pass

    async def by_number(self, value: dict[int, int]) -> None:
        pass

    async def lines(self, value: list[Line]) -> None:
        pass


def nested(levels: int) -> Any:
    return [nested(levels - 1)] if levels else 0


def colliding(keys: int) -> dict[int, int]:
    return {number * sys.hash_info.modulus: 0 for number in range(keys)}


@asynccontextmanager
async def sender(out: Outside, interface: str) -> AsyncIterator[Send]:
    async with out.client() as client:
        app = gateway(out.gateway if "node" in interface else client, [Importer], authenticate=None)
        async with browser(app=app) as web:
            with connect([out.gateway.address], credential=out.credential()) as blocking:

                async def send(handler: str, value: Any) -> str | None:
                    if "gateway" in interface:
                        plain = [vars(line) for line in value] if handler == "lines" else value
                        response = await web.post(f"/Importer/1/{handler}", json={"value": plain})
                        assert response.status_code in (204, 413, 422), response.text
                        assert out.owner.id not in response.text
                        return response.text or None
                    try:
                        if interface == "Client":
                            await getattr(client.ref(Importer, 1), handler)(value)
                        else:
                            await asyncio.to_thread(blocking.call, getattr(blocking.ref(Importer, 1), handler), value)
                    except CodecError as error:
                        return str(error)
                    return None

                yield send


@pytest.mark.parametrize("interface", INTERFACES)
async def test_each_interface_has_the_same_limits_and_names_their_options(tmp_path: Path, interface: str) -> None:
    config = NodeConfig(client_max_values=3000, client_decoded_bytes=1 << 20)
    cases = [
        ("client_max_values", "anything", [0] * 2990, [0] * 3000),
        ("client_max_values", "lines", [Line("tea")] * 170, [Line("tea")] * 190),
        ("client_decoded_bytes", "anything", "x" * 250_000, "x" * 270_000),
        ("client_max_values", "anything", 1 << 8000, 1 << 14_200),
        ("client_max_hashed", "by_number", colliding(32), colliding(33)),
        ("client_max_depth", "anything", nested(62), nested(63)),
        ("client_max_hashed", "by_number", dict.fromkeys(range(512), 0), dict.fromkeys(range(513), 0)),
    ]
    async with outside(tmp_path, remote=True, config=config) as out, sender(out, interface) as send:
        for option, handler, within, beyond in cases:
            assert await send(handler, within) is None, option
            assert option in str(await send(handler, beyond))


@pytest.mark.slow
@pytest.mark.parametrize("interface", INTERFACES)
async def test_the_defaults_take_ordinary_values(tmp_path: Path, interface: str) -> None:
    rows = [{"id": n, "name": f"customer {n}", "score": n / 7, "tags": ["a", "b"]} for n in range(10_000)]
    async with outside(tmp_path, remote=True) as out, sender(out, interface) as send:
        values: list[Any] = [rows, list(range(249_000)), [[]] * 150_000, "tea, " * 2_000_000]
        for value in values:
            assert await send("anything", value) is None
        assert await send("lines", [Line("tea")] * 10_000) is None
        assert "client_max_values" in str(await send("anything", [0] * 251_000))
        assert "client_max_values" in str(await send("anything", [0] * 1_000_000))
        option = "max_body" if "gateway" in interface else "client_max_message_bytes"
        assert option in str(await send("anything", "x" * (17 << 20)))


async def test_a_gateway_on_a_client_follows_its_nodes_limit(tmp_path: Path) -> None:
    config = NodeConfig(client_max_values=1_000_000)
    async with outside(tmp_path, remote=False, config=config) as out, out.client() as client:
        assert gateway(client, [Importer], authenticate=None).backend.max_values() == 1_000_000


async def test_a_tell_beyond_a_limit_is_refused_before_it_is_accepted(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=True) as out:
        async with browser(app=gateway(out.gateway, [Importer], authenticate=None)) as web:
            response = await web.post("/Importer/1/anything", json={"value": nested(70)}, headers=TELL)
        assert "client_max_depth" in problem(response, 422)


async def test_a_user_sends_only_a_few_large_bodies_at_a_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "LARGE_BODY", 5)
    read_on: list[str] = []
    may_end = asyncio.Event()

    async def body(user: str) -> AsyncIterator[bytes]:
        yield b'{"value": '
        read_on.append(user)
        await may_end.wait()
        yield b"1}"

    async with outside(tmp_path, remote=False) as out:
        app = gateway(out.gateway, [Importer], authenticate=user_of, authorize=None)
        async with browser(app=app) as web:
            users = ["ann"] * 10 + ["bob"]
            posts = asyncio.gather(
                *(web.post("/Importer/1/anything", content=body(user), headers={"user": user}) for user in users)
            )
            await eventually(lambda: "bob" in read_on)
            assert read_on.count("ann") == uploads.PLACES
            may_end.set()
            assert {response.status_code for response in await posts} == {204}
