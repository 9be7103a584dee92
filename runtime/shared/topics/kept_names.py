"""Notices that one name is used as a topic with ``keep=`` and without. No message would pass between the two.

A node that starts to use a kept topic tells all members, and repeats that while the use lasts. A member that already
uses the name without ``keep=`` objects, and the newcomer gets the error. Otherwise the member remembers the name, and
its own later uses get the error. So a topic that is not kept pays only for looking up its name.

The check is not part of any promise about delivery: a member that does not answer in time is passed over.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

from ringcast.clock import monotonic
from ringcast.errors import ConfigError, RingcastError

from ...flow.wakeup import Signal
from ..shared import Service, Shared

if TYPE_CHECKING:
    from collections.abc import Callable

    from ....discovery.member import View

REPEAT = 20.0
"""Seconds between announcements. A name is given up after as long without use, and forgotten after twice as long."""

PATIENCE = 1.0
"""Seconds for which the first use of a name waits for the members' answers."""


def conflict(name: str, kept_on: str, plain_on: str) -> ConfigError:
    """Return the error for a name that two nodes, or one, use in both ways."""
    return ConfigError(
        f"topic {name!r} is used with keep= on node {kept_on}, and without it on node {plain_on}, so no message "
        f"would get from one to the other. Give keep= in all places or in none; to change that in a running cluster, "
        f"take a new name"
    )


class KeptNames(Service):
    """The names of the kept topics that this node and the others use."""

    name = "kept_names"

    def __init__(self, shared: Shared) -> None:
        """Start with no names."""
        super().__init__(shared)
        self.known: dict[str, dict[str, float]] = {}
        """For each name, the nodes that keep it, and the monotonic time until which each is believed."""
        self.is_plain: Callable[[str], bool] = lambda _: False
        """Returns whether this node uses a name without ``keep=``."""
        self._used: dict[str, float] = {}
        """The names that this node has announced, and when it last used each."""
        self._readers: dict[str, set[object]] = {}
        self._starting: dict[str, asyncio.Task[None]] = {}
        self._objections: dict[str, str] = {}
        """The node that objected to the latest announcement of a name, until that name's next use."""
        self._view_changed = Signal()
        self.verbs = {"announce": self._announced}
        self.host.background(self._repeat())

    def check_plain(self, name: str) -> None:
        """Raise `ConfigError` if a node keeps the topic of this name."""
        if nodes := self.known.get(name):
            raise conflict(name, next(iter(nodes)), self.host.node_id)

    async def use(self, name: str) -> None:
        """Note a use of a kept topic, or raise `ConfigError` if a node uses the name without ``keep=``."""
        if (starting := self._start(name)) is not None:
            await asyncio.wait([starting])
            self._raise_objection(name)

    def use_without_waiting(self, name: str) -> None:
        """Note a use like `use`, but raise only for what is known already."""
        if self.is_plain(name):
            raise conflict(name, self.host.node_id, self.host.node_id)
        self._start(name)
        self._raise_objection(name)

    def _raise_objection(self, name: str) -> None:
        if name in self._objections:
            raise conflict(name, self.host.node_id, self._objections[name])

    def keep_for(self, name: str, reader: object) -> None:
        """Keep a name in use until `release`."""
        self._readers.setdefault(name, set()).add(reader)
        self._used[name] = monotonic()

    def release(self, name: str, reader: object) -> None:
        """Undo `keep_for`."""
        readers = self._readers.get(name, set())
        readers.discard(reader)
        if not readers:
            self._readers.pop(name, None)

    def _start(self, name: str) -> asyncio.Task[None] | None:
        """Return the task of a name's first announcement, or None if that has succeeded."""
        if name in self._used:
            self._used[name] = monotonic()
        elif name not in self._starting:
            self._starting[name] = self.host.background(self._announce_new(name))
        return self._starting.get(name)

    async def _announce_new(self, name: str) -> None:
        try:
            objections = await self._announce([name], "new")
            if objections:
                self._objections |= objections
                await self._announce([name], "withdrawn")
            else:
                self._objections.pop(name, None)
                self._used[name] = monotonic()
        finally:
            del self._starting[name]

    async def _announce(self, names: list[str], state: str) -> dict[str, str]:
        """Tell all members about some names, and return a node that objects to each, if one does."""
        objections: dict[str, str] = {}

        async def tell(node: str) -> None:
            with contextlib.suppress(RingcastError):  # also the answer of an earlier release
                plain = await self.shared.call(node, KeptNames, "announce", self.host.node_id, names, state)
                objections.update(dict.fromkeys(plain, node))

        if calls := [self.host.background(tell(member.id)) for member in self.shared.members]:
            await asyncio.wait(calls, timeout=PATIENCE)
        return dict(objections)

    async def _announced(self, node: str, names: list[str], state: str) -> list[str]:
        """Take a node's names, which are ``new``, ``in use`` or ``withdrawn``. Return those used without keep= here."""
        plain = [name for name in names if self.is_plain(name)]
        for name in names:
            if state == "withdrawn":
                self._forget(name, node)
            elif state == "in use" or name not in plain:
                self.known.setdefault(name, {})[node] = monotonic() + 2 * REPEAT
        return plain

    def _forget(self, name: str, node: str) -> None:
        self.known.get(name, {}).pop(node, None)
        if not self.known.get(name):
            self.known.pop(name, None)

    def view_changed(self, view: View) -> None:
        """Forget the names of former members, and tell new members."""
        self._expire()
        self._view_changed()

    def _expire(self) -> None:
        now, members = monotonic(), self.host.kinds.members
        for name, nodes in list(self.known.items()):
            for node in [node for node, until in nodes.items() if until <= now or node not in members]:
                self._forget(name, node)

    async def _repeat(self) -> None:
        while True:
            await self._view_changed.wait(monotonic() + REPEAT)
            self._expire()
            since = monotonic() - REPEAT
            self._objections = {name: node for name, node in self._objections.items() if name in self._starting}
            self._used = {name: at for name, at in self._used.items() if at > since or name in self._readers}
            if self._used:
                for name, node in (await self._announce(list(self._used), "in use")).items():
                    error = str(conflict(name, self.host.node_id, node))
                    self.host.log.error("a topic is used with and without keep=", topic=name, error=error)
