"""The requests that a leader has accepted, and whose replies wait for something to happen to their rows.

A *token* identifies a request. Each gets one reply, from whichever of these events comes first:

==============================  ==========  =======  ========  =====  =====
Event                           SPAWN       LOOKUP   HANDOVER  NOTES  END
==============================  ==========  =======  ========  =====  =====
The host confirms the start     SpawnReply  Located  Located
No host fits for now                                 Gone
A row without host commits      SpawnReply                     Noted
A row with a host commits                                      Noted
A new actor can run nowhere     Unplaced
The actor's end is written      Moved
The actor's end commits                     Gone     Gone      Gone   Gone
The view ends                   Moved       Moved    Moved     Moved  Moved
==============================  ==========  =======  ========  =====  =====

`Moved` makes the caller look up the leader and ask again. `lifecycle` reports the events. If the leader stops an
actor's children, an END also waits until their rows are deleted.
"""

import enum

from ..decisions import Effect, Moved, Reply, ReplyEffect, SpawnReply
from ..rows import RegistryRow, RowId


class RowRequestKind(enum.IntEnum):
    """The columns of the table above. A HANDOVER comes from a host that has stopped an actor so that it can move."""

    SPAWN = enum.auto()
    LOOKUP = enum.auto()
    HANDOVER = enum.auto()
    NOTES = enum.auto()
    END = enum.auto()


_Tokens = dict[int, str | None]
"""The tokens of requests in their order of arrival. That of a spawn maps to its claim id, which identifies the call."""


class WaitingRequests:
    """The unanswered requests of one leader, by kind and row."""

    def __init__(self) -> None:
        self._by_kind: dict[RowRequestKind, dict[RowId, _Tokens]] = {kind: {} for kind in RowRequestKind}

    def add(self, kind: RowRequestKind, token: int, row_id: RowId, claim_id: str | None = None) -> None:
        """Hold a request until an event answers it. Only a spawn has a `claim_id`."""
        self._by_kind[kind].setdefault(row_id, {})[token] = claim_id

    def has_spawn(self, row_id: RowId) -> bool:
        """Return whether a caller of `spawn` waits for an actor, and so can be told that its start has failed."""
        return bool(self._by_kind[RowRequestKind.SPAWN].get(row_id))

    def answer(self, row_id: RowId, reply: Reply, *kinds: RowRequestKind) -> list[Effect]:
        """Give one reply to all of a row's requests of these kinds, and remove them."""
        return [ReplyEffect(token, reply) for kind in kinds for token in self._by_kind[kind].pop(row_id, ())]

    def answer_spawns(self, row: RegistryRow) -> list[Effect]:
        """Reply to a row's spawns. The actor is new only to the call that created it, even if that was repeated."""
        spawns = self._by_kind[RowRequestKind.SPAWN].pop(row.id, {})
        return [ReplyEffect(token, SpawnReply(row, is_new=claim_id == row.claim)) for token, claim_id in spawns.items()]

    def redirect_all(self) -> list[Effect]:
        """Reply `Moved` to all requests when a view ends, since their rows may have other leaders in the next."""
        tokens: set[int] = set()
        for by_row in self._by_kind.values():
            tokens.update(*by_row.values())
            by_row.clear()
        return [ReplyEffect(token, Moved()) for token in sorted(tokens)]

    def give_up(self, token: int, row_id: RowId) -> None:
        """Drop a request whose caller has stopped waiting, so that its repetitions do not pile up.

        An END stays. It is removed together with its row, which has ended and is going to be deleted.
        """
        for kind, by_row in self._by_kind.items():
            if kind is not RowRequestKind.END and row_id in by_row:
                by_row[row_id].pop(token, None)
