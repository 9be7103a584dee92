"""`ClientBackend`: sends the gateway's calls through a `Client`."""

import asyncio
import uuid
from collections import Counter
from collections.abc import Collection
from functools import partial
from typing import Any

from ringcast._timing.cancellation import shielded
from ringcast.errors import NOT_SENT, MailboxFull

from ....actors.messages import TIMEOUT_MAX
from ....actors.verbs import tell, using
from ...clients.client import Client
from ...config import NodeConfig
from ...flow.time_quota import ORDINARY_SHARE, TimeQuota, TimeQuotas
from ...links.calls import OutstandingCall
from ...routing.router import Router
from ...routing.streams import StreamReader
from .disconnects import abandon_once_sent, replace_by_tell
from .invocation import Invocation

IN_FLIGHT_BYTES = NodeConfig().in_flight_bytes
"""The limit on the arguments of the calls in progress. A client lets any number of them wait until they can be sent."""


class ClientBackend:
    """A `Backend` whose calls carry the client's own identity, because a client may not speak for others."""

    def __init__(self, client: Client) -> None:
        """Use a client that the application starts and closes."""
        self._client = client
        self._quotas = TimeQuotas(ORDINARY_SHARE)
        self._bytes = 0
        self.responses = Counter[int]()

    def name(self) -> str:
        return f"client {self._client.name}"

    def max_values(self) -> int:
        return self._client._uplink.max_values

    def quota_of(self, user: str) -> TimeQuota:
        return self._quotas.of(user)

    def can_serve(self, class_names: Collection[str]) -> bool:
        """Return whether the client is connected. It is not told which classes the cluster hosts."""
        return self._client.node is not None

    def count(self, status: int) -> None:
        self.responses[status] += 1

    async def call(self, invocation: Invocation) -> Any:
        if self._bytes >= IN_FLIGHT_BYTES:
            raise MailboxFull("the HTTP gateway has too many calls in progress: retry later", certainty=NOT_SENT)
        self._bytes += invocation.memory
        try:
            return await self._call(invocation)
        finally:
            self._bytes -= invocation.memory

    async def _call(self, invocation: Invocation) -> Any:
        if invocation.asks_workflow:
            return await self._ask_workflow(invocation)
        method = self._method(invocation)
        args = invocation.args
        kwargs = invocation.kwargs
        return await (tell(method, *args, **kwargs) if invocation.is_told else method(*args, **kwargs))

    async def _ask_workflow(self, invocation: Invocation) -> Any:
        """Return the result of a run, which also starts if the caller hangs up while the request is queued.

        A node keeps a client's cancelled ask only if it has an idempotency key. The gateway does not make one up,
        because the result would then have to be stored, and a request that `authorize` refuses would stay queued too.
        """
        router, call = self._ask(invocation, invocation.idempotency_key)
        try:
            return await shielded(call)
        except asyncio.CancelledError:
            if invocation.is_revoked:
                router.abandon(call.number)
            elif invocation.idempotency_key is not None:
                abandon_once_sent(router, call)
            else:
                tell_instead = partial(tell, self._method(invocation), *invocation.args, **invocation.kwargs)
                replace_by_tell(router, call, tell_instead)
            raise

    def begin(self, invocation: Invocation) -> tuple[Router, OutstandingCall]:
        """See `Backend.begin`. A node withdraws the asks of a client that has gone, unless they have a key."""
        return self._ask(invocation, invocation.idempotency_key or uuid.uuid4().hex)

    def _ask(self, invocation: Invocation, idempotency_key: str | None) -> tuple[Router, OutstandingCall]:
        ref: Any = self._client.ref(invocation.cls, invocation.key)
        ref = using(ref, timeout=invocation.timeout, idempotency_key=idempotency_key)
        return ref._caller, ref._caller.ask(ref, invocation.message, invocation.args, invocation.kwargs)

    def stream(self, invocation: Invocation) -> StreamReader:
        reader: StreamReader = self._method(invocation)(*invocation.args, **invocation.kwargs)
        reader.open()  # which sets the limit
        if invocation.may_stay_quiet:
            reader.limit = TIMEOUT_MAX
        return reader

    def _method(self, invocation: Invocation) -> Any:
        ref = self._client.ref(invocation.cls, invocation.key)
        ref = using(ref, timeout=invocation.timeout, idempotency_key=invocation.idempotency_key)
        return getattr(ref, invocation.message.name)
