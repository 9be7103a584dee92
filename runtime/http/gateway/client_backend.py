"""`ClientBackend`: sends the gateway's calls through a `Client`."""

from __future__ import annotations

from typing import Any, cast

from ....actors.verbs import tell, using
from ...clients.client import Client
from .invocation import Invocation, Items


class ClientBackend:
    """A `Backend` whose calls carry the client's own identity, because a client may not speak for others."""

    def __init__(self, client: Client) -> None:
        """Use a client that the application starts and closes."""
        self._client = client

    def name(self) -> str:
        """See `Backend.name`."""
        return f"client {self._client.name}"

    def check(self, invocation: Invocation) -> None:
        """Do nothing: the connected node checks each call."""

    async def call(self, invocation: Invocation) -> Any:
        """See `Backend.call`."""
        method, args, kwargs = self._method(invocation), invocation.args, invocation.kwargs
        return await (tell(method, *args, **kwargs) if invocation.is_told else method(*args, **kwargs))

    def stream(self, invocation: Invocation) -> Items:
        """See `Backend.stream`."""
        return cast(Items, self._method(invocation)(*invocation.args, **invocation.kwargs))

    def _method(self, invocation: Invocation) -> Any:
        ref = self._client.ref(invocation.cls, invocation.key)
        ref = using(ref, timeout=invocation.timeout, idempotency_key=invocation.idempotency_key)
        return getattr(ref, invocation.message.name)
