"""A client that uses the cluster secret keeps working while the secret is rotated."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from ringcast import Actor, Client, Node
from ringcast.runtime.cli.rotation import changed
from ringcast.runtime.node import instance
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from tests.unit.runtime.places import eventually, new_cluster


class Kiosk(Actor, expose=True):
    async def say(self) -> str:
        return "said"


async def test_a_client_with_the_secret_goes_on_when_a_key_is_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(instance, "REFRESH", 0.02)
    path, secret, cluster = tmp_path / "secret", Secret((new_key(1),)), new_cluster()
    write_private(path, secret.render())
    async with (
        Node(cluster=cluster, secret=path, discovery=[]) as node,
        Client([node.address], secret=path, cluster=cluster) as client,
    ):
        for _ in ("add", "promote", "drop"):
            secret = changed(secret, time.time())
            write_private(path, secret.render())
            accepted = tuple(key.id for key in secret.keys)
            await eventually(lambda accepted=accepted: node._options.trust.accepted == accepted)  # type: ignore[misc]
            assert await client.ref(Kiosk, 1).say() == "said"
