"""A connection survives a peer that is too busy to read, but closes when the peer's machine is gone."""

from __future__ import annotations

import asyncio
import ctypes
import socket
import struct
import sys

import pytest

from ringcast.discovery.transport import keepalive
from ringcast.runtime.transport import frames as wire
from ringcast.runtime.transport import liveness
from tests.unit.runtime.places import Place, eventually
from tests.unit.runtime.transport.test_limits_connection import Rogue, alive, rogue

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="elsewhere the kernel does not tell")

SO_ATTACH_FILTER = 26
LONGER_THAN_TCP = 6.0
"""Seconds of not reading: more than the five that a connection's initial TCP timeout allows."""
SIZE, COUNT = 200_000, 60


def vanish(peer: Rogue) -> None:
    """Make the kernel silently drop all packets to a peer, as if its machine had lost power."""
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
    sock: socket.socket = peer.writer.get_extra_info("socket")
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HL", 1, ctypes.addressof(drop_all)))


@pytest.mark.slow
async def test_a_peer_that_reads_nothing_for_a_while_gets_its_answers_then(here: Place) -> None:
    async with rogue(here.node) as peer:
        peer.define()
        await asyncio.sleep(0)
        peer.writer.transport.pause_reading()  # type: ignore[attr-defined]
        for number in range(COUNT):
            peer.say([wire.REQUEST, number, 2, f"k{number}", 60_000, 1, SIZE])
        await asyncio.sleep(LONGER_THAN_TCP)
        await alive(here.node)
        assert peer.link.is_up
        peer.writer.transport.resume_reading()  # type: ignore[attr-defined]
        # The first window of large answers has come, and the rest waits for what this peer never says.
        assert len(await peer.reader.readexactly(SIZE)) == SIZE


async def test_a_peer_whose_machine_is_gone_is_not_waited_for(here: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keepalive, "GONE_AFTER", 1.0)
    monkeypatch.setattr(liveness, "PROBE_EVERY", 0.1)
    async with rogue(here.node) as peer:
        peer.define()
        peer.say([wire.REQUEST, 1, 1, "k", 5000, 1, "there"])
        assert await peer.answer() == [wire.REPLY, 1, "there"]
        vanish(peer)
        peer.say([wire.REQUEST, 2, 1, "k", 5000, 1, "still there"])
        await eventually(lambda: not peer.link.is_up, 10)
        assert "has not answered" in peer.link.down_reason
