"""A client with a renewed credential keeps the pending calls that the new credential allows."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import cast

import pytest

from ringcast import Client, NotAllowed, submit
from ringcast.runtime.clients.client_link import ClientLink
from ringcast.security.private import write_private
from tests.unit.runtime.outside import Cart, Outside, outside
from tests.unit.runtime.places import eventually, gates

SOON = 60.0
"""Seconds for which a dismissed client still receives replies: enough to connect anew on a busy machine."""


def link_of(out: Outside, client: Client) -> ClientLink:
    """Return the gateway's side of the only connection."""
    assert client.node == out.gateway.id
    [link] = out.gateway._parts.client_listener.links
    return link


async def test_pending_calls_survive_a_certificate_renewal(tmp_path: Path) -> None:
    file = tmp_path / "credential"
    async with outside(tmp_path, remote=False) as out:
        write_private(file, out.credential(ttl=60).render())
        async with out.client(credential=file, nodes=["127.0.0.1:1", out.gateway.address]) as client:
            asked = submit(client.ref(Cart, 1).wait, "renewed")
            counted = cast("AsyncGenerator[int]", client.ref(Cart, 2).endless("counted"))
            assert await anext(counted) == 0
            await gates.entered("renewed")
            old = link_of(out, client)
            write_private(file, out.credential().render())
            old.dismiss("its credential has ended", SOON)
            await eventually(lambda: len(out.gateway._parts.client_listener.links) == 2)
            assert await client.ref(Cart, 3).add("tea") == 1
            assert old._end is not None
            assert old._ends_at > asyncio.get_running_loop().time() + 500, "it is not closed soon any more"
            assert [await anext(counted) for _ in range(100)] == list(range(1, 101))
            gates.let_go("renewed")
            assert await asked == "renewed"
            await counted.aclose()
            await eventually(lambda: old.connection is None)  # once nothing is due


async def test_calls_that_the_new_certificate_forbids_are_ended(tmp_path: Path) -> None:
    file = tmp_path / "credential"
    async with outside(tmp_path, remote=False) as out:
        write_private(file, out.credential().render())
        async with out.client(credential=file) as client:
            asked = submit(client.ref(Cart, 1).wait_or_not, "narrowed")
            await gates.entered("narrowed")
            write_private(file, out.credential(allow=["Cart.add"]).render())
            link_of(out, client).dismiss("its credential has ended")
            with pytest.raises(NotAllowed, match="it was under way, and has been ended"):
                await asked
            await gates.entered("narrowed ended")


async def test_another_client_cannot_extend_a_connection(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out, out.client() as client:
        old = link_of(out, client)
        assert old._end is not None
        end = old._ends_at
        other = out.client(credential=out.credential("another", ttl=6000))
        other._uplink._dismissed.add(client._uplink.gateway)  # as if the renewal token had been given to it
        async with other:
            assert await other.ref(Cart, 1).add("tea") == 1
            assert (old.client.name, old._ends_at) == ("web", end)
