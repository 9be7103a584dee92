"""Makes the nodes of a simulation share a few cores, as processes under one CPU limit do.

Each callback costs processor time, and so does each membership message and handshake. The loops that have work
share the cores equally, so a callback takes longer the more of them there are.
"""

from __future__ import annotations

from asyncio import BaseTransport, Handle
from collections import Counter
from typing import Any

import pytest

from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.membership import MembershipPacket
from ringcast.discovery.transport.link import MembershipLink
from ringcast.runtime.simulation.loop import VirtualLoop
from ringcast.testing import Cluster

CALLBACK_SECONDS, MESSAGE_SECONDS, HANDSHAKE_SECONDS = 150e-6, 600e-6, 4e-3
"""With these costs, 16 idle nodes use about 0.4 of a core, as was measured on a crowded machine."""


class SharedCpu:
    """The CPU limit of all nodes of a cluster.

    Attributes:
        cores: The limit; None while there is none.
        used: The processor seconds that the nodes have used.
        received: The number of membership messages that they have read, by the name of their class.
    """

    def __init__(self, c: Cluster, patch: pytest.MonkeyPatch, cores: float | None) -> None:
        """Begin to charge the nodes, also those that start later."""
        self.cores = cores
        self.used = 0.0
        self.received: Counter[str] = Counter()
        self._world = c.sim.world
        self._busy_until: dict[VirtualLoop, float] = {}
        run, decode, connect = Handle._run, MembershipCodec.decode, MembershipLink.connection_made

        def run_at_a_cost(handle: Handle) -> None:
            loop = self._world.current
            is_work = loop is not None and handle._callback != loop.on_rested  # type: ignore[attr-defined]
            run(handle)
            if is_work:
                self._charge(CALLBACK_SECONDS)

        def connect_at_a_cost(link: MembershipLink, transport: BaseTransport) -> None:
            self._charge(HANDSHAKE_SECONDS)
            connect(link, transport)

        def decode_at_a_cost(codec: MembershipCodec, data: bytes) -> Any:
            decoded = decode(codec, data)
            if isinstance(decoded, MembershipPacket):
                self.received[type(decoded.message).__name__] += 1
            self._charge(MESSAGE_SECONDS)
            return decoded

        patch.setattr(Handle, "_run", run_at_a_cost)
        patch.setattr(MembershipLink, "connection_made", connect_at_a_cost)
        patch.setattr(MembershipCodec, "decode", decode_at_a_cost)

    def _charge(self, seconds: float) -> None:
        loop, now = self._world.current, self._world.now
        if loop is None or not loop.name.startswith("node-"):
            return
        self.used += seconds
        if self.cores is None:
            return
        others = sum(until > now for other, until in self._busy_until.items() if other is not loop)
        loop.block(seconds * (1 + others) / self.cores)
        self._busy_until[loop] = now + loop.lead
