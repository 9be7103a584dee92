"""`Invocation`: a validated request, and the interface through which the gateway sends it."""

import copy
import hashlib
import json
import re
from collections.abc import Collection, Mapping
from typing import Any, Protocol

from ....actors.job_target import OWNER_KEYWORD, is_job_class
from ....actors.messages import TIMEOUT_MAX, Message
from ....actors.run_operations import split_operation
from ...durable.workflows.history.keys import FOR_HTTP_USER
from ...flow.time_quota import TimeQuota
from ...links.calls import OutstandingCall
from ...routing.router import Router
from ...routing.streams import StreamReader
from .bodies import memory_of
from .endpoints import Endpoint
from .problems import Problem


class Invocation:
    """One call of one user, with the options from the request's headers."""

    def __init__(
        self, endpoint: Endpoint, key: Any, body: bytes | None, user: str, headers: Mapping[str, str], max_values: int
    ) -> None:
        """Validate the arguments in `body` and read the headers, or raise a `Problem`. That of a run has no body."""
        self.cls = endpoint.cls
        self.message = endpoint.message
        self.key = key
        self.user = user
        self.args, self.kwargs = ((), {}) if body is None else endpoint.arguments_from(body, max_values)
        self.memory = 0 if body is None else memory_of(body, max_values)
        """The estimated bytes of the arguments. They count towards the gateway's limit until the call ends."""
        # Baggage is left out: a stranger could use it to put values into every span and log of the trace.
        self.trace = f"{headers.get('traceparent', '').partition(' ')[0]}  {headers.get('tracestate', '')}".rstrip()
        self.is_told = False
        self.is_revoked = False
        """Whether `authorize` has refused the call while it waited."""
        self.timeout: float | None = None
        self.idempotency_key: str | None = None
        self.digest = b""
        """Tells a retry from a reused idempotency key where the arguments cannot, because they hold generated ids."""
        if "prefer" in headers:
            self._read_preferences(headers["prefer"])
        if body is None:
            return
        if is_job_class(self.cls):  # Otherwise a client's node would take the user's key for the id of a new job.
            self.kwargs = {**self.kwargs, OWNER_KEYWORD: FOR_HTTP_USER}
        if once := headers.get("idempotency-key"):
            # Scoped by user, so that nobody can fetch another user's stored reply.
            self.idempotency_key = f"http {hashlib.sha256(ascii((user, once)).encode()).hexdigest()}"
            if endpoint.arguments.may_vary:
                self.digest = hashlib.sha256(json.dumps(json.loads(body or b"{}"), sort_keys=True).encode()).digest()
        if bool(once) + self.is_told + self.message.streams > 1 and not self.message.options.resumable:
            raise Problem(400, "Idempotency-Key, `Prefer: respond-async` and a streaming handler cannot be combined.")
        accept = headers.get("accept", "*/*").lower()
        if self.message.streams and not any(one in accept for one in ("text/event-stream", "text/*", "*/*")):
            raise Problem(406, "This handler streams its reply: send Accept: text/event-stream.")
        if accept == "text/event-stream" and not self.message.streams:
            raise Problem(406, "This handler does not stream its reply: send Accept: application/json.")

    def for_operation(self, message: Message, args: tuple[Any, ...], timeout: float | None) -> Invocation:
        """Return the same user's call of an operation of the handler's runs; see `run_operations`."""
        other = copy.copy(self)
        other.message = message
        other.args = args
        other.timeout = timeout
        other.is_told = False
        return other

    @property
    def asks_workflow(self) -> bool:
        """Whether the call starts a run and waits for its result. Such a call must outlive a caller that hangs up."""
        return self.message.options.resumable and split_operation(self.message.name)[1] is None and not self.is_told

    @property
    def may_stay_quiet(self) -> bool:
        """Whether a stream waits for its next item without a limit. A browser's ``EventSource`` cannot ask for that."""
        return self.timeout is None and self.message.options.timeout is None

    def _read_preferences(self, header: str) -> None:
        """Apply a ``Prefer`` header (RFC 7240). Unknown preferences are ignored."""
        for preference in header.lower().split(","):
            name, _, value = (part.strip(' \t"') for part in preference.partition(";")[0].partition("="))
            if name == "respond-async":
                self.is_told = True
            elif name == "wait" and self.timeout is None:
                if not re.fullmatch(r"[0-9]*\.?[0-9]+", value[:30]) or len(value) > 30:
                    raise Problem(400, "`Prefer: wait=` takes a number of seconds.")
                # No call ends within 0 seconds, so that preference is ignored. A run's address then does not wait.
                self.timeout = min(float(value), TIMEOUT_MAX) or None


class Backend(Protocol):
    """Sends invocations to the cluster."""

    def name(self) -> str:
        """Return the name of this process in logs."""
        ...

    def max_values(self) -> int:
        """Return how many values the arguments of one call may have."""
        ...

    def quota_of(self, user: str) -> TimeQuota:
        """Return the user's quota of this event loop's time."""
        ...

    def can_serve(self, class_names: Collection[str]) -> bool:
        """Return whether calls can be sent now, to at least one of these classes."""
        ...

    def count(self, status: int) -> None:
        """Count a response for the metrics."""

    async def call(self, invocation: Invocation) -> Any:
        """Return the reply to an ask, or None once a tell has been accepted."""

    def begin(self, invocation: Invocation) -> tuple[Router, OutstandingCall]:
        """Send an ask that stays in its mailbox if this process ends. Return the pending call, with its router."""
        ...

    def stream(self, invocation: Invocation) -> StreamReader:
        """Open a streamed reply."""
        ...
