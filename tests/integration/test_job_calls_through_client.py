"""The timeout of a call also holds if a job makes that call through a client, of which its node knows nothing."""

from __future__ import annotations

import os

import pytest

from ringcast import Actor, Labels, Node, Unreachable, connect, job, own_node, using

pytestmark = pytest.mark.slow


class Display(Actor, name="through_client.Display", placement=Labels(display="1"), expose=True):
    async def show(self) -> None:
        pass


@job(name="through_client.announce")
def announce(address: str | None, secret: bytes) -> None:
    client = own_node() if address is None else connect(address, cluster="through-client", secret=secret)
    try:
        client.call(using(client.ref(Display, "hall"), timeout=1).show)
    finally:
        client.close()


@pytest.mark.parametrize("way", ["connect", "own_node"])
async def test_a_job_in_a_process_fails_when_the_timeout_of_its_call_is_over(way: str) -> None:
    secret = os.urandom(32)
    async with Node(
        discovery=[], listen="127.0.0.1:0", cluster="through-client", secret=secret, store="memory:"
    ) as node:
        handle = await node.enqueue(announce, node.address if way == "connect" else None, secret)
        with pytest.raises(Unreachable, match="Display"):
            await handle.result(60)
