"""Detects whether another cluster uses a durable class's rows on a database server.

One extra row describes a node that uses the class. A new node that can join that node's cluster proceeds at once. Any
other node must find out whether the users are alive. A store offers only rows (`stores.interfaces`) and clocks differ,
so it writes a probe, the *question*, for which every user looks each second. An answer within `ANSWER_TIMEOUT` seconds
means that the store is in use. Otherwise the new node replaces the description. While there is no probe, nothing is
written, and one request looks at the rows of all classes (`stores.versions`).

A sole user that is killed and restarted on the same machine skips the wait: a lock shows that its process has ended
(`file_locks`).
"""

import asyncio
import contextlib
import os
import tempfile
import uuid
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from ringcast.errors import StoreError
from ringcast.system.machine import boot_id

from ...stores import Claimed, Outcome, Reply, Store, Write
from ...stores.own_rows import NEVER_EXPIRES, claim_own_row
from ...stores.versions import INTERVAL, versions_of
from ..rows.row_names import row_id
from .file_locks import InUseError, Slot, is_used, take_slot
from .store_user import NOBODY, StoreUser

ANSWER_TIMEOUT = 3.0
"""Seconds to wait for an answer. A node whose loop is blocked for that long is considered gone."""

_LEAVE_TIMEOUT = 1.0
"""Seconds allowed for deleting the description, so that an unavailable store cannot block shutdown."""

_PAUSE = 0.1
"""Seconds between polls for the answer."""

ROW = "ringcast:use"
"""The class name of the description rows, whose key is the durable class. Like all row names, theirs are JSON."""

_QUESTION = "question"
_ANSWER = "answer"


class ServerUse:
    """One node's registration as a user of a class's rows on a server."""

    def __init__(self, store: Store, user: Callable[[], StoreUser], is_alive: Callable[[], bool]) -> None:
        """Prepare to register in an open store. `user` returns the node's current description."""
        self._store = store
        self._user = user
        self._is_alive = is_alive
        self._slot: Slot | None = None
        self._seen: bytes | None = None
        self.row = row_id(ROW, user().actor)
        self.answered_version: int | None = None
        """The row's version when it last had no open probe."""

    async def take(self) -> None:
        """Register this node, probing for other users if necessary.

        Raises:
            InUseError: If live nodes use the rows and this node may not use them too.
            StoreError: If the store is unavailable.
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
            if other is None or is_gone(other):
                if await self._write(found, only.packed()):
                    return
            elif mine.may_join(other):
                # The other node is no longer the sole user, so its lock must not stand for all users.
                if not other.life or await self._write(found, mine.packed()):
                    return
            else:
                is_answered = await self._ask(found)
                again = await self._claim()
                if is_answered:
                    other = other if again.payload is None else StoreUser.unpacked(again.payload)
                    if not mine.may_join(other):
                        raise InUseError(other, mine)
                elif again.payload == found.payload and await self._write(again, only.packed(), keep=0):
                    return

    async def look(self, version: int | None) -> None:
        """Answer a new probe, if there is one. `version` is that of the row, if it is known."""
        with contextlib.suppress(StoreError):  # during an outage a probing node cannot reach the store either
            if await self._answer():
                self.answered_version = version

    async def leave(self) -> None:
        """Delete the description if this node is the sole user. Otherwise it still represents the others."""
        if self._slot is None:
            return
        with contextlib.suppress(StoreError, TimeoutError):
            async with asyncio.timeout(_LEAVE_TIMEOUT):
                await self._delete_description()
        self._unlock_life()

    async def _delete_description(self) -> None:
        found = await self._claim()
        found_user = None if found.payload is None else StoreUser.unpacked(found.payload)
        if found_user is not None and found_user.life and found_user.node == self._user().node:
            await self._write(found, None)

    async def _answer(self) -> bool:
        """Answer the probe if there is a new one; return False if it is still open."""
        question = await self._store.reply(self.row, _QUESTION, 0.0)
        if question is None or question == self._seen:
            return True
        if await self._store.reply(self.row, _ANSWER, 0.0) != question:
            found = await self._claim()
            mine = self._user()
            other = None if found.payload is None else StoreUser.unpacked(found.payload)
            # Write this node's description: the stored one may be from a departed node with an older secret.
            life = other.life if other is not None and other.node == mine.node else ""
            if not await self._write(found, replace(mine, life=life).packed(), (_ANSWER, question), keep=1):
                return False  # lost a race; retry at the next poll
        self._seen = question
        return True

    async def _ask(self, found: Claimed) -> bool:
        """Write a probe; return whether any new answer appears, even one to another node's probe."""
        before = await self._store.reply(self.row, _ANSWER, 0.0)
        if not await self._write(found, found.payload, (_QUESTION, uuid.uuid4().bytes)):
            return False  # lost a race; the caller reads the row again
        for _ in range(int(ANSWER_TIMEOUT / _PAUSE)):
            await asyncio.sleep(_PAUSE)
            if await self._store.reply(self.row, _ANSWER, 0.0) != before:
                return True
        return False

    async def _claim(self) -> Claimed:
        return await claim_own_row(self._store, self.row, self._user().node)

    async def _write(
        self,
        found: Claimed,
        payload: bytes | None,
        reply: tuple[str, bytes] | None = None,
        *,
        keep: int | None = None,
    ) -> bool:
        """Write the description, with an optional probe or answer; return whether it was committed.

        `keep` prunes an answered probe. Otherwise every poll would find it, and a server may rewrite each reply that it
        finds.
        """
        replies = () if reply is None else (Reply(*reply, NEVER_EXPIRES),)
        write = Write(self.row, found.ver, uuid.uuid4().bytes, 1, payload, None, replies, keep)
        written = await self._store.write(write)
        return written.outcome is Outcome.COMMITTED

    def _lock_life(self, node: str) -> str:
        """Take a lock that shows this node is alive; return the boot id and the lock's path, or "" on failure."""
        self._unlock_life()
        with contextlib.suppress(OSError, InUseError):
            file = Path(tempfile.gettempdir()) / f"ringcast-{node}"
            self._slot = take_slot(file, self._user(), self._is_alive)
            return f"{boot_id()} {file}"
        return ""

    def _unlock_life(self) -> None:
        if self._slot is not None:
            self._slot.leave()
            self._slot = None


async def answer_probes(store: Store, uses: Sequence[ServerUse]) -> None:
    """Answer the probes for a node's classes until cancelled. One timer serves all, because there may be hundreds."""
    versions = versions_of(store)
    while True:
        await asyncio.sleep(INTERVAL if versions is None else max(versions.fresh_for, _PAUSE))
        found = dict[str, int]() if versions is None else await versions.of_all([use.row for use in uses])
        changed = [use for use in uses if use.row not in found or found[use.row] != use.answered_version]
        await asyncio.gather(*(use.look(found.get(use.row)) for use in changed))


def is_gone(other: StoreUser) -> bool:
    """Return whether `other` is known to have been a sole user on this machine whose process has ended."""
    boot, _, file = other.life.partition(" ")
    try:
        is_here = bool(file) and boot == boot_id() and os.path.lexists(f"{file}-use")
        return is_here and not is_used(Path(file))
    except OSError:
        return False
