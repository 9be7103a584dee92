"""Refuses at the caller's node the messages that an overloaded remote actor could not handle in time.

The actor's own node normally does that. But if its event loop is swamped, a refusal costs it as much as a turn. So once
a message has waited for much of its timeout, its route gets a `RemoteLoad`, which estimates from the rate of replies
how long a new message would wait. Asks and tells have one each. An estimate is dropped when the overload has ended.

While a route has an estimate for asks, its credit is hidden from the router's fast path, so that each ask comes here.

`RouteSender.set_credit` hides or shows a route's credit, depending on whether the route has an estimate. A `RemoteLoad`
counts the pending messages of each handler, with all tells under the name `TELLS`. Its `too_long` returns the expected
wait if that is a reason to refuse, and otherwise None.
"""

import math
from collections.abc import Collection
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

from ..flow.overload import CALM_SECONDS
from ..flow.refusals import early
from ..flow.remote_load import TELLS, RemoteLoad
from ..links.calls import OutboundMessage, OutstandingCall
from ..transport import frames as wire
from ..transport.turn_effects import outline
from .timeout_errors import actor_overloaded, no_room_in_time

if TYPE_CHECKING:
    from ..links.route import Route
    from .route_sender import RouteSender


class OverloadControl:
    """Keeps the load estimates of one node's routes, and admits or refuses messages by them.

    Attributes:
        refused: The number of messages refused so far.
    """

    def __init__(self, sender: RouteSender, calls: dict[int, OutstandingCall], node_id: str) -> None:
        """Create the control. `calls` are the node's outstanding calls, by number."""
        self.refused = 0
        self._sender = sender
        self._calls = calls
        self._node_id = node_id

    # ---- asks --------------------------------------------------------------------------------------

    def on_slow_calls(self, slow_calls: Collection[OutstandingCall], now: float) -> None:
        """Start a load estimate for each remote actor to which one of these slow or expired calls was made.

        Also mark the routes on which a call has expired after waiting under backpressure.
        """
        started: set[Route] = set()
        for call in slow_calls:
            route = call.route
            if call.deadline <= now and _was_held(call):
                route.late_until = now + CALM_SECONDS
            if route.ask_load is None and route.link is not None and _takes_a_turn(call):
                route.ask_load = RemoteLoad(route.name, call.deadline)
                self._sender.set_credit(route, route.credit + route.hidden_credit)  # which now hides it
                started.add(route)
        if not started:
            return
        # The new estimates begin with all calls that are outstanding on their routes, slow or not.
        for call in self._calls.values():
            if call.route in started and call.route.ask_load is not None and _takes_a_turn(call):
                call.route.ask_load.count(call, call.message.name, call.deadline, now)

    def admit_ask(self, route: Route, load: RemoteLoad, outbound: OutboundMessage) -> bool:
        """Return whether a new message to an overloaded actor may be sent. If not, its caller has been failed."""
        call = self._calls.get(outbound.number)
        now = monotonic()
        if load.is_over(now):
            route.ask_load = None
            self._sender.set_credit(route, route.credit + route.hidden_credit)  # which reopens the fast path
            return True
        if call is None or not _takes_a_turn(call):
            return True
        if not self._check_deadline(route, load, outbound, call, not_ahead=0):
            return False
        load.count(call, call.message.name, call.deadline, now)
        return True

    def admit_again(self, route: Route, load: RemoteLoad, outbound: OutboundMessage, not_ahead: int) -> bool:
        """Return whether an admitted message may still be sent after its wait for credit. If not, fail its caller.

        `not_ahead` of the calls that the estimate counts are not ahead of this one. A resent call is never refused,
        since its first attempt may have run.
        """
        call = self._calls.get(outbound.number)
        if call is None or outbound.repeats or not _takes_a_turn(call):
            return True
        return self._check_deadline(route, load, outbound, call, not_ahead)

    def _check_deadline(
        self, route: Route, load: RemoteLoad, outbound: OutboundMessage, call: OutstandingCall, not_ahead: int
    ) -> bool:
        """Return whether a call can be answered before its deadline. If it cannot, fail it with `MailboxFull`."""
        now = monotonic()
        handler = call.message.name
        ahead = load.ahead(handler, not_ahead)
        seconds_left = call.deadline - now
        is_class_unknown = call.message.function is None
        if is_class_unknown and ahead < wire.WINDOW:
            return True  # only the owner knows whether such calls wait in line, or run side by side
        expected_wait = load.too_long(handler, ahead, seconds_left, now)
        if expected_wait is None:
            return True
        if _has_idempotency_key(outbound):
            return True  # only the owner knows whether it has the reply already
        load.refused(handler, now)
        self.refused += 1
        error = actor_overloaded(route, call.message, ahead, expected_wait, seconds_left, self._node_id)
        # `early` puts the time that was left into the error's `retry_after`, so that a retry does not lose it.
        self._sender.refuse(outbound, early(error, seconds_left))
        return False

    # ---- tells -------------------------------------------------------------------------------------

    def on_slow_tell(self, route: Route, deadline: float) -> None:
        """Start a route's load estimate for tells, because one with this deadline has waited long for credit."""
        route.tell_load = RemoteLoad(route.name, deadline)

    def admit_tell(self, route: Route, outbound: OutboundMessage, timeout: float) -> None:
        """Count a tell that joins others which wait for room in a full mailbox, or refuse it.

        Raises:
            MailboxFull: If its turn to be sent is not expected within `timeout` seconds.
        """
        load = route.tell_load
        now = monotonic()
        assert load is not None, "only called for a route with a load estimate"
        assert outbound.taken is not None, "a tell has a future"
        ahead = load.ahead(TELLS)
        if load.is_over(now):
            route.tell_load = None
            return
        expected_wait = load.too_long(TELLS, ahead, timeout, now)
        if expected_wait is None:
            load.count_teller(outbound.taken, timeout, now)
            return
        load.refused(TELLS, now)
        self.refused += 1
        error = no_room_in_time(route, outbound.message, ahead, expected_wait, timeout, self._node_id)
        route.actor_class.count_error(error)
        raise error


def _takes_a_turn(call: OutstandingCall) -> bool:
    """Return whether a call counts towards an actor's load: it has a deadline, and does not run beside others."""
    return call.deadline < math.inf and not call.message.is_side


def _was_held(call: OutstandingCall) -> bool:
    """Return whether a call has had to wait because of its link's backpressure."""
    return isinstance(call.outbound, OutboundMessage) and call.outbound.held_at is not None


def _has_idempotency_key(outbound: OutboundMessage) -> bool:
    """Return whether a packed call has an idempotency key. See `transport.frames` for the layouts."""
    match outline(outbound.frame):
        case [wire.REQUEST_X | wire.FOR_CLIENT, *_, [*_, str()]]:
            return True  # between nodes, it is the last of the options at the frame's end
        case [wire.CALL, _number, _class, _method, _key, _node, _ttl, _arguments, str(), *_]:
            return True
        case _:
            return False
