"""Holds clients' calls on the node that will decode them, while their credential's `TimeQuota` is exhausted.

A client's own node stops reading from it instead. But a link between members also carries everybody else's calls, and a
credential may be connected to several members. So only the actor's node can enforce its own share.

The calls of one credential through one gateway form a *line*, and keep their order. A held call has returned its
credit, so that the gateway's other calls to the same actor pass it. The gateway's `client_calls` and
`client_in_flight_bytes` bound a line, and its bytes count towards the link's backpressure.

Rejected: an estimate at the client's own node, which knows neither the application's validators nor the credential's
other connections. Reporting the time back to it, because megabytes of calls are on their way by then.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CallTimeout, NodeStopped
from ringcast.security.identity import HTTP_SIGNER

from ...actors.ref import display, is_spawned
from ..activation.messages.mailbox import charge, uncharge
from ..flow.time_quota import LONG, TimeQuota
from ..links.sealed_calls import SealedReplies
from .early_messages import EarlyMessage

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..activation.messages.envelope import Envelope, ReplyTarget
    from .router import Router

type _LineKey = tuple[TimeQuota, str]
"""A credential's quota, and the id of its gateway."""


class RationedCalls:
    """The clients' calls that wait on one node for time to decode them."""

    def __init__(
        self,
        host: Host,
        router: Router,
        place: Callable[[EarlyMessage], None],
        forward: Callable[[EarlyMessage], None],
    ) -> None:
        """`place` delivers a call whose turn has come, and `forward` passes one on to its actor's new owner."""
        self._host = host
        self._router = router
        self._place = place
        self._forward = forward
        self._lines: dict[_LineKey, OrderedDict[int, EarlyMessage]] = {}
        """The calls of each line by number, oldest first. A line exists while it waits for its quota."""
        self._abandoned: set[tuple[str, int]] = set()
        """The gateways and numbers of held requests for workflows whose callers have stopped waiting."""
        self._releasing: Envelope | None = None

    def must_wait(self, envelope: Envelope) -> bool:
        """Return whether a client's call may not be decoded now."""
        if envelope is self._releasing:
            return False
        quota, _ = line_key = _line_key(envelope)
        return bool(self._lines.get(line_key)) or quota.wait(monotonic()) > 0

    def hold(self, call: EarlyMessage) -> None:
        """Keep a call until its turn."""
        envelope = call.envelope
        if call.link is not None:
            call.link.grant(envelope.message, call.key, 1)
        quota, _ = line_key = _line_key(envelope)
        if line_key not in self._lines:
            self._lines[line_key] = OrderedDict()
            quota.when_allowed(partial(self._release, line_key))
        line = self._lines[line_key]
        if envelope.number in line:  # the gateway has repeated it after a lost connection
            uncharge(line[envelope.number].envelope)
        charge(envelope)
        line[envelope.number] = call._replace(link=None)

    def cancel(self, asker: ReplyTarget, number: int, expired: bool) -> bool:
        """Cancel a call as its mailbox would, and return whether it was held."""
        gateway = asker.peer
        line = next((line for (_, peer), line in self._lines.items() if peer == gateway and number in line), None)
        if line is None:
            return False
        call = line[number]
        if not expired and _may_outlive_caller(call):
            self._abandoned.add((gateway, number))  # the actor decides whether its run still starts
            return True
        self._take(line, number)
        self._abandoned.discard((gateway, number))
        if expired:
            why = (
                f"timed out on node {self._host.node_id} before it was decoded, because the caller's earlier calls "
                "have used its share of that node's time: send less at once, or raise NodeConfig(client_share=…)"
            )
            self._refuse(call, CallTimeout, why)
        return True

    def view_changed(self) -> None:
        """Forward the calls whose actors have another owner now. That needs no decoding, and this node may leave."""
        owner_of = self._host.classes.owner_or_none
        for (_, gateway), line in list(self._lines.items()):
            for number, call in list(line.items()):
                if not is_spawned(call.key) and owner_of(call.actor_class, call.key) not in (None, self._host.node_id):
                    self._abandoned.discard((gateway, number))
                    self._forward(self._take(line, number))

    def _release(self, line_key: _LineKey) -> None:
        """Deliver a line's calls for a moment, and let it wait for its next turn if any are left."""
        quota, gateway = line_key
        line = self._lines[line_key]
        until = monotonic() + LONG
        try:
            while line:
                self._deliver(gateway, self._take(line, next(iter(line))))
                now = monotonic()
                if now > until or quota.wait(now) > 0:
                    break
        finally:
            if line:
                quota.when_allowed(partial(self._release, line_key))
            else:
                del self._lines[line_key]

    def _deliver(self, gateway: str, call: EarlyMessage) -> None:
        envelope = call.envelope
        reply_to = envelope.reply_to
        assert isinstance(reply_to, SealedReplies)
        is_abandoned = (gateway, envelope.number) in self._abandoned
        self._abandoned.discard((gateway, envelope.number))
        if self._router.stopped is not None:
            self._refuse(call, NodeStopped, f"was not delivered, because node {self._host.node_id} has stopped")
            return
        self._releasing = envelope
        try:
            self._place(call)
        finally:
            self._releasing = None
        if is_abandoned:
            self._host.cancel(call.actor_class, call.key, reply_to.inner, envelope.number, False)

    def _take(self, line: OrderedDict[int, EarlyMessage], number: int) -> EarlyMessage:
        call = line.pop(number)
        uncharge(call.envelope)
        return call

    def _refuse(self, call: EarlyMessage, kind: type[CallTimeout | NodeStopped], why: str) -> None:
        actor = display(call.actor_class.name, call.key)
        method = call.envelope.message.name
        error = kind(f"{actor}.{method} {why}", certainty=NOT_SENT, actor=actor, method=method, node=self._host.node_id)
        self._host.refuse(call.envelope, call.key, error)


def _may_outlive_caller(call: EarlyMessage) -> bool:
    """Return whether a call asks for a workflow, and comes from an HTTP user or has an idempotency key."""
    reply_to = call.envelope.reply_to
    is_from_http = isinstance(reply_to, SealedReplies) and reply_to.caller.signed_by == HTTP_SIGNER
    return call.envelope.message.options.resumable and (is_from_http or call.idempotency_key is not None)


def _line_key(envelope: Envelope) -> _LineKey:
    reply_to = envelope.reply_to
    assert isinstance(reply_to, SealedReplies), "only a client's arguments are sealed"
    return reply_to.quota, reply_to.peer
