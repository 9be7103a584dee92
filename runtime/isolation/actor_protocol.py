"""The messages between the node of an isolated actor and its process. Each is a plain tuple that begins with its kind.

The node sends one *request* at a time, and gets one *reply* to it. The process may send *notes* at any time. All use
one socket, so whatever a handler has sent or set reaches the node before its result.
"""

from typing import Any, NamedTuple

# ---- requests, with the fields that follow the kind ----

START = "start"
"""A call of the class, whose first argument is the `ActorFacts`. Runs the constructor and `on_start`."""
ASK = "ask"
"""A call without a function, the handler's name, the caller's identity, the carried values, and the current span."""
TELL = "tell"
"""The same, but nobody takes the result."""
STREAM = "stream"
"""The same, for a handler that streams."""
NEXT = "next"
"""After an `ITEM`: whether the stream is to go on, or be closed."""
STOP = "stop"
"""No call, and the reason. Runs `on_stop`, and cancels the tasks that turns have started."""
EXIT = "exit"
"""No call. Waits for those tasks, and exits the context managers."""

# ---- other messages to the process ----

CANCEL = "cancel"
"""Cancels the running request, which still gets its reply."""
ANSWER = "answer"
"""The `CallReply` to an `OPERATION`."""

# ---- replies, each with a payload ----

RETURNED = "returned"
RETURNED_QUICKLY = "returned quickly"
"""Like `RETURNED`, from a turn that has taken no longer than `QUICK_SECONDS`."""
RAISED = "raised"
EXITED = "exited"
"""Like `RAISED`, for an exception that asks to end the program, and so fails the actor."""
CANCELLED = "cancelled"
ITEM = "item"

REPLIES = frozenset({RETURNED, RETURNED_QUICKLY, RAISED, EXITED, CANCELLED, ITEM})

QUICK_SECONDS = 0.0002
"""About what it costs the node to leave a turn for its event loop, and to come back to it."""

# ---- notes ----

YIELDED = "yielded"
"""The loop has got a `CANCEL`, so it is not blocked."""
OPERATION = "operation"
"""A `CallRequest`, as from `own_node`."""
SET_TIMER = "set timer"
"""The timer's number, its handler's name, and a payload with its first delay, its period and its arguments."""
CANCEL_TIMER = "cancel timer"
"""The timer's number, and whether to withdraw its tick."""
LOG = "log"
"""The name of a logger's method, the fields, and the payload of an exception or None."""
GROUP_FAILED = "group failed"
"""A task group that the actor holds was cancelled."""


class ActorFacts(NamedTuple):
    """What an activation's `Context` knows from its start."""

    name: str
    key: Any
    me: Any
    parent: Any
    node_id: str
    epoch: int
    replica: int | None
    device: str | None
    carried_names: frozenset[str]
