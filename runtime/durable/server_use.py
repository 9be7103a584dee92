"""Who uses a durable class's rows on a server: a row that describes one such node, and an answer for whoever asks.

A server's rows are all that a store has (`stores.port`), and clocks of machines differ. So a newcomer that can be a
member of the described node's cluster goes on at once. Any other asks: it leaves a question beside the row, for which
each node that uses the store looks every `LOOK` seconds, by reading one value. If an answer comes within `PATIENCE`
seconds, the store is in use; otherwise none of its nodes is there any more, and the newcomer's description replaces
theirs. Nothing is written while nobody asks.

A node that was alone on its store, was killed, and starts again at once need not wait for that: on its own machine a
lock tells that it is gone (`fileslots`). Nodes of release 0.1.0 leave no description, and hinder nobody.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
import uuid
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from ringcast.errors import StoreError

from ..stores import Claim, Claimed, Outcome, Reply, Store, Write
from .file_locks import InUseError, Slot, is_used, take_slot
from .row_names import row_id
from .store_user import NOBODY, StoreUser

__all__ = ["ServerUse"]

LOOK = 0.5
"""Seconds between two looks for a question. Raising it makes newcomers wait longer."""

PATIENCE = 3.0
"""Seconds for an answer: a node whose loop is busy for as long is taken for gone."""

_GOODBYE = 1.0
"""Seconds that a node which leaves has for it; a store that is away holds nobody up."""

_PAUSE = 0.1
"""Seconds between two looks for the answer."""

ROW = "ringcast:use"
"""What stands in the rows' names in the place of a class, before the one whose users are described. Administrators read
the names of all rows as JSON."""

_QUESTION, _ANSWER = "question", "answer"
_FOREVER = 4_000_000_000.0
_BOOT = Path("/proc/sys/kernel/random/boot_id")


class ServerUse:
    """What one node leaves in a store while it uses it."""

    def __init__(self, store: Store, user: Callable[[], StoreUser], is_alive: Callable[[], bool]) -> None:
        """Mean an open store; `user` returns the node's description as it is now."""
        self._store = store
        self._user = user
        self._is_alive = is_alive
        self._slot: Slot | None = None
        self._seen: bytes | None = None
        self._row = row_id(ROW, user().actor)

    async def take(self) -> None:
        """Return when the store may be used.

        Raises:
            InUseError: If others use it, and this node fits none of them.
            StoreError: If the store is away.
        """
        try:
            await self._take()
        except BaseException:
            self._unlock_life()
            raise

    async def _take(self) -> None:
        mine = self._user()
        only = replace(mine, life=self._lock_life(mine.node)) if mine.looks == NOBODY else mine
        while True:
            found = await self._claim()
            other = None if found.payload is None else StoreUser.unpacked(found.payload)
            if other is None or _is_gone(other):
                if await self._write(found, only.packed()):
                    return
            elif mine.may_join(other):
                # From now on the other is not the only one, and its end tells nothing.
                if not other.life or await self._write(found, mine.packed()):
                    return
            else:
                is_answered = await self._ask(found)
                again = await self._claim()
                if is_answered:
                    other = other if again.payload is None else StoreUser.unpacked(again.payload)
                    if not mine.may_join(other):
                        raise InUseError(other)
                elif again.payload == found.payload and await self._write(again, only.packed(), keep=0):
                    return

    async def keep(self) -> None:
        """Answer whoever asks, for ever."""
        while True:
            await asyncio.sleep(LOOK)
            with contextlib.suppress(StoreError):  # who asks has no store either
                await self._answer()

    async def leave(self) -> None:
        """Delete the description, if no other node uses the store: it stands for all of them."""
        if self._slot is None:
            return
        with contextlib.suppress(StoreError, TimeoutError):
            async with asyncio.timeout(_GOODBYE):
                await self._take_away()
        self._unlock_life()

    async def _take_away(self) -> None:
        found = await self._claim()
        found_user = None if found.payload is None else StoreUser.unpacked(found.payload)
        if found_user is not None and found_user.life and found_user.node == self._user().node:
            await self._write(found, None)

    async def _answer(self) -> None:
        question = await self._store.reply(self._row, _QUESTION, 0.0)
        if question is None or question == self._seen:
            return
        if await self._store.reply(self._row, _ANSWER, 0.0) != question:
            found = await self._claim()
            mine = self._user()
            other = None if found.payload is None else StoreUser.unpacked(found.payload)
            # Whoever answers leaves its own description: that of a node that has gone may be of an earlier secret.
            life = other.life if other is not None and other.node == mine.node else ""
            if not await self._write(found, replace(mine, life=life).packed(), (_ANSWER, question), keep=1):
                return  # somebody else has written: look again
        self._seen = question

    async def _ask(self, found: Claimed) -> bool:
        """Return whether anybody answers, whoever it was that asked."""
        before = await self._store.reply(self._row, _ANSWER, 0.0)
        if not await self._write(found, found.payload, (_QUESTION, uuid.uuid4().bytes)):
            return False  # others are about it at this moment: the caller looks again
        for _ in range(int(PATIENCE / _PAUSE)):
            await asyncio.sleep(_PAUSE)
            if await self._store.reply(self._row, _ANSWER, 0.0) != before:
                return True
        return False

    async def _claim(self) -> Claimed:
        found = await self._store.claim(Claim(self._row, uuid.uuid4().hex, 0, self._user().node))
        assert found is not None, "each claim is of a lineage of its own"
        return found

    async def _write(
        self,
        found: Claimed,
        payload: bytes | None,
        reply: tuple[str, bytes] | None = None,
        *,
        keep: int | None = None,
    ) -> bool:
        """Write the description, and a question or an answer with it; `keep` takes away the question that is settled.

        Each look would find it again, for ever, and a server may write what it has found once more.
        """
        replies = () if reply is None else (Reply(*reply, _FOREVER),)
        write = Write(self._row, found.ver, uuid.uuid4().bytes, 1, payload, None, replies, keep)
        written = await self._store.write(write)
        return written.outcome is Outcome.COMMITTED

    def _lock_life(self, node: str) -> str:
        """Hold a lock for as long as this process lives; return by what others of this machine find it."""
        self._unlock_life()
        with contextlib.suppress(OSError, InUseError):
            boot = _BOOT.read_text().strip()
            file = Path(tempfile.gettempdir()) / f"ringcast-{node}"
            self._slot = take_slot(file, self._user(), self._is_alive)
            return f"{boot} {file}"
        return ""

    def _unlock_life(self) -> None:
        if self._slot is not None:
            self._slot.leave()
            self._slot = None


def _is_gone(other: StoreUser) -> bool:
    """Return whether the other was alone, on this machine, and its process has ended; False if that is not known."""
    boot, _, file = other.life.partition(" ")
    try:
        is_here = bool(file) and boot == _BOOT.read_text().strip() and os.path.lexists(f"{file}-use")
        return is_here and not is_used(Path(file))
    except OSError:
        return False
