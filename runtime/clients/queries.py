"""Both ends of a client's `find`, `count` and `read`; see `durable.indexes.for_clients`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ...actors.keys import plain_key
from ...actors.ref import UnknownRef, unknown_messages
from ..durable.indexes.saved_states import SavedStates
from ..links.authorization import QUERY

if TYPE_CHECKING:
    from ...actors.actor import ActorType
    from ...actors.indexes import Index
    from ...security.identity import Identity
    from ..codec.codec import Codec
    from ..durable.indexes.finder import Hit
    from ..durable.indexes.keys import Bounds
    from ..durable.node_store import NodeStore
    from ..links.calls import Call
    from ..links.sealed_calls import Seals
    from ..routing.router import Router
    from .call_frame import CallFrame

_WAITING = 0.8
"""The part of a call's timeout for which a node waits for an index, so that its own error arrives in time."""


class ClientSource:
    """A `Source` that asks the node to which a client is connected."""

    def __init__(self, router: Router, codec: Codec) -> None:
        """Call through `router`, and decode states with `codec`."""
        self._router, self._codec = router, codec
        self._patience = _WAITING * router.ask_timeout
        self._states: dict[ActorType, SavedStates] = {}

    def states(self, actor: ActorType) -> SavedStates:
        """See `Source`."""
        if actor not in self._states:
            self._states[actor] = SavedStates(actor, self._codec, {})
        return self._states[actor]

    async def page(
        self, actor: ActorType, index: Index[Any, Any], within: Bounds, limit: int, *, reverse: bool
    ) -> tuple[list[Hit], str | None]:
        """See `Source`."""
        asked = self._patience, index.name, index.version, *within, limit, reverse
        hits, last = await self._ask(actor, "find", QUERY, *asked)
        return hits, last

    async def count(self, actor: ActorType, index: Index[Any, Any], within: Bounds) -> int:
        """See `Source`."""
        return int(await self._ask(actor, "count", QUERY, self._patience, index.name, index.version, *within))

    async def read(self, actor: ActorType, key: Any) -> tuple[int, bytes] | None:
        """See `Source`."""
        saved: tuple[int, bytes] | None = await self._ask(actor, "read", plain_key(key))
        return saved

    async def _ask(self, actor: ActorType, method: str, key: Any, *args: object) -> Any:
        router = self._router
        call = router.ask(
            UnknownRef(router, actor.name, (QUERY, key), None), unknown_messages(actor.name, method), args, {}
        )
        assert not isinstance(call, tuple), "a client answers no call itself"
        try:
            return await call
        finally:
            router.abandon(call.number)


def run_query(store: NodeStore, seals: Seals, call: Call, client: Identity, frame: CallFrame) -> None:
    """Answer a call that the guard has allowed. The query is cancelled if the call ends first."""

    async def run() -> None:
        try:
            args, may_all = list(seals.arguments(frame.sealed)[0]), client.may(frame.class_name, "*")
            found = await store.answer_query(frame.class_name, frame.method, frame.key[1], args, may_all)
            call.set_result(seals.seal(found))
        except Exception as error:
            call.fail(error)

    task = store.indexes.host.background(run())
    call.add_done_callback(lambda _: task.cancel())
