"""The verbs: all calls that one node makes of another, each with the types of its arguments and of its result.

Calling a verb makes a `Request`, which `NodeCalls` sends in a SYSTEM frame. `NodeCalls.serve` gives a verb its handler.
So the type checkers compare both ends with the declaration here.

Names and arguments are on the wire, and nodes of earlier releases share a cluster with this one: add verbs, and change
none. A tuple arrives as a tuple and a list as a list. A node refuses a verb that it lacks with a plain `CallError`.
What a verb does is told at its handler.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeAlias, TypeVar

from ...discovery.member import ENDS, PARENTS
from ...discovery.partitions import groups
from ...discovery.partitions.versions import HOSTING

if TYPE_CHECKING:
    from ...actors.ref import ActorRef
    from ...discovery.member import Identity, Member

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)


class Verb(Generic[P, R]):
    """One kind of call between nodes, which takes the arguments `P` and returns an `R`.

    Attributes:
        name: Its name on the wire.
        feature: What a member announces if it has the verb; None if a caller finds that out only by calling.
    """

    __slots__ = ("feature", "name")

    def __init__(self, name: str, *, feature: str | None = None) -> None:
        """Declare a verb."""
        self.name, self.feature = name, feature

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Request[R]:
        """Return the request with these arguments. A declaration names none, so they go by position."""
        return Request(self.name, args)

    def is_offered_by(self, member: Member | None) -> bool:
        """Return whether there is a member, and it has the feature that the verb needs."""
        return member is not None and (self.feature is None or self.feature in member.features)


class Request(Generic[R_co]):
    """A verb's name with its arguments. It may be sent any number of times."""

    __slots__ = ("args", "verb")

    def __init__(self, verb: str, args: tuple[Any, ...]) -> None:
        """Use `Verb.__call__`."""
        self.verb, self.args = verb, args


BATCHES = "spawn"
"""The feature of members that read batched requests, tables of rows, and `Rows` in parts. Release 0.1 lacks it."""


def reads_batches(member: Member | None) -> bool:
    """Return whether there is a member, and it has the feature `BATCHES`."""
    return member is not None and BATCHES in member.features


TREES = "trees"
"""The feature of members whose spawned actors take new declarations, and wait for their supervisors after a move."""

STOPS, LIMITED = "stops", "limited"
"""The feature of members that tell each other of stopped actors, and its value on a limited node, which does not."""

TASKS = "tasks"
"""The feature of members that take part in tasks. It holds `Hello.summary`."""

TRACED_SENDS = "traced sends"
"""The feature of a node that takes trace fields with the messages of `Context.send`."""

Key: TypeAlias = Any
"""An actor's key. It follows the name of its class."""

Target: TypeAlias = tuple[str, Any]
"""An actor's class name and key."""

Parts: TypeAlias = list[Any]
"""A value that its sender has taken apart, such as a node's incarnation or a row's id."""

WireReply: TypeAlias = list[Any] | None
"""A registry leader's reply. None tells the caller to retry, and an empty list means that there is no reply yet."""

# ---- to a spawned actor's node: `supervision.child_side`, `spawning`, `declaring` and `first_starts` ---------------

START: Verb[[str, Key, float, ActorRef | None, int, bool], bool | None] = Verb("start")
START_RUN: Verb[[list[str], list[str], list[str] | None, int], list[int]] = Verb("start_run", feature=BATCHES)
HALT: Verb[[str, Key], bool | None] = Verb("halt")
HALT_RUN: Verb[[list[str], list[str]], int] = Verb("halt_run", feature=BATCHES)
TAKE_OVER: Verb[[str, Key], str | None] = Verb("take_over")
END: Verb[[str, Key], bool] = Verb("end")
STOP: Verb[[str, Key], bool | None] = Verb("stop")
STOP_CHILD: Verb[[str, Key, str, bool], bool | None] = Verb("stop")
"""`STOP` with the two further arguments that a supervisor gives."""
RENEW: Verb[[str, Key, list[Any], dict[str, Any]], bool] = Verb("renew")
REDECLARE: Verb[[str, Key, bytes, str, list[str]], list[bytes] | None] = Verb("redeclare", feature=TREES)
RESPAWN: Verb[[str, Key, bytes], str | None] = Verb("respawn", feature=TREES)
FIRST_START: Verb[[str, Key], list[Exception] | None] = Verb("first_start", feature=TREES)
HAS: Verb[[str, Key], bool | None] = Verb("has")
LOAD: Verb[[], int] = Verb("load")

# ---- to a supervisor's node: `supervision.supervisor_side` and `supervision.returns` -------------------------------

REPORT: Verb[[str, Key, ActorRef, str, str], bool | None] = Verb("report")
REPORT_UP: Verb[[str, Key, str, list[str], list[str]], bool] = Verb("report_up", feature=BATCHES)
RETURNED: Verb[[str, Key, ActorRef, int], str | None] = Verb("returned", feature=TREES)

# ---- to a watched actor's node: `supervision.watched_side` and `supervision.recent_stops` --------------------------

WATCH: Verb[[str, Key, str, int, Parts | None], str | None] = Verb("watch")
WATCH_SPAWNED: Verb[[str, Key, str, int, Parts | None], Parts] = Verb("watch_spawned", feature=TREES)
UNWATCH: Verb[[str, Key, str, int], None] = Verb("unwatch")
END_OF: Verb[[str, int], str | None] = Verb("end_of")
MISSED_STOPS: Verb[[Parts | None, int, list[Target]], list[str | None]] = Verb("missed_stops")

# ---- to a watcher's node and its backups: `supervision.watcher_side` and `supervision.watch_handover` --------------

ENDED: Verb[[int, str], None] = Verb("ended")
REWATCH: Verb[[Target, Target, str | None, Parts | None, int, str | None], bool] = Verb("rewatch")
RESUMED: Verb[[Target, list[Parts]], bool] = Verb("resumed")
WITNESS: Verb[[list[Parts]], None] = Verb("witness")
UNWITNESS: Verb[[Target, Target, Parts], None] = Verb("unwitness")

# ---- to a row's leader: `registry.serving` -------------------------------------------------------------------------

CLAIM: Verb[[str, Parts, bool], WireReply] = Verb("claim")
WHERE: Verb[[Parts, bool], WireReply] = Verb("where")
ROW_ENDED: Verb[[Parts, Parts, str], WireReply] = Verb("row_ended")
ROW_RELEASED: Verb[[Parts, Parts], WireReply] = Verb("row_released")
ROW_NOTED: Verb[[Parts, Parts, Parts | None], WireReply] = Verb("row_noted")
ROW_REDECLARED: Verb[[Parts, Parts, Parts | None, bytes, str], WireReply] = Verb("row_noted", feature=BATCHES)
"""`ROW_NOTED` with the row's spec and restart policy, which a leader without the feature `TREES` ignores."""
ROW_REQUESTS: Verb[[str, str, str, list[Any]], list[WireReply]] = Verb("row_requests", feature=BATCHES)
"""Several requests of one of the verbs above."""
ROW_AWAITS: Verb[[list[str]], Parts] = Verb("row_awaits")

# ---- the rest of `registry` ----------------------------------------------------------------------------------------

ROW_REPLIES: Verb[[str, list[WireReply]], None] = Verb("row_replies", feature=BATCHES)
REGISTER: Verb[[str, list[Parts]], None] = Verb("register")
BEGIN: Verb[[str, int, Any, list[Parts], list[Parts], bool], list[Parts]] = Verb("begin")
BLOB: Verb[[str], bytes | None] = Verb("blob")
DRAIN_ACTOR: Verb[[str, Key], None] = Verb("drain_actor")

# ---- after a fence: `supervision.stop_exchange`, `revival` and `tree_changes` ---------------------------------------

STOPPED: Verb[[list[Parts], int], None] = Verb("stopped", feature=STOPS)
STOP_LOG: Verb[[int], Parts] = Verb("stop_log", feature=STOPS)
ROW_OF: Verb[[str, str], Parts | None] = Verb("row_of", feature=STOPS)
RESTORE_CHILDREN: Verb[[str, str, list[str], list[str], list[Parts]], bool] = Verb("restore_children", feature=STOPS)

# ---- keys that linger: `supervision.pin_exchange` ------------------------------------------------------------------

PINS: Verb[[Identity, Identity, int, list[Parts]], bool] = Verb("pins", feature=HOSTING)

# ---- forwarded calls: `routing.forwarded_calls` ----------------------------------------------------------------------

HELD_TELLS: Verb[[str], list[int]] = Verb("held_tells")
HELD_CALLS: Verb[[str, list[tuple[str, Key]]], list[int]] = Verb("held_calls")
AWAITED_CALLS: Verb[[list[int]], list[int]] = Verb("awaited_calls")

# ---- sent messages: `durable.outbox.relay` -------------------------------------------------------------------------

DELIVER: Verb[[str, Key, bytes | None, str, list[Parts], int], Parts] = Verb("deliver")
DELIVER_TRACED: Verb[[str, Key, bytes | None, str, list[Parts], int, dict[str, str]], Parts] = Verb(
    "deliver", feature=TRACED_SENDS
)
DELIVER_FROM: Verb[[str, Key, bytes | None, str, list[Parts], int, dict[str, str], tuple[str, str]], Parts] = Verb(
    "deliver", feature=ENDS
)
"""`DELIVER_TRACED` with the sender's row, and the prefix of the messages' items in it."""
SENDERS: Verb[[list[str]], list[str]] = Verb("senders")
EXPECT_ENQUEUED: Verb[[], None] = Verb("expect_enqueued", feature=groups.ENQUEUE)
"""Tells the owner of the enqueued messages that a transaction has sent one, and will probably commit soon."""

# ---- to an actor's owner: `durable.ends.erasure` -------------------------------------------------------------------

ERASE: Verb[[str, Key, bytes | None], tuple[bool, str]] = Verb("erase", feature=ENDS)

# ---- to any member: `durable.retention.agreed_date` -----------------------------------------------------------------

DATE: Verb[[], float] = Verb("date")

# ---- to the owner of a run that waits for a child: `durable.workflows.lifecycle.parent_wakeups` --------------------

WAKE_PARENT: Verb[[str, str], None] = Verb("wake_parent", feature=PARENTS)

# ---- to a host of a class with indexes: `durable.indexes` -----------------------------------------------------------

IndexStanding: TypeAlias = tuple[str, int, list[str], str]
"""A node's lineage and view, the tokens that are whole in it, and how far the others are."""

INDEXES: Verb[[str], IndexStanding] = Verb("indexes")
QUERY: Verb[[str, str, Key, list[Any], bool], Any] = Verb("query")
"""A client's query as release 0.3.0 passes it on: without the caller."""
QUERY_FOR: Verb[[bytes, str, str, Key, bytes], bytes] = Verb("query_for")
"""A client's query behind its packed identity, with sealed arguments and result. See `WITH_CALLERS`."""

# ---- `tasks.service` and `tasks.exposed` ---------------------------------------------------------------------------

DELIVER_PIECE: Verb[[str, str, int, bytes], bool] = Verb("tasks.deliver", feature=TASKS)
RUN_TASK: Verb[[int, str, bytes], bytes | None] = Verb("tasks.run", feature=TASKS)
CANCEL_TASK: Verb[[int], None] = Verb("tasks.cancel", feature=TASKS)

# ---- `reports.reports` and `http.scraper`, whose callers validate the results --------------------------------------

OBSERVE: Verb[[str, Mapping[str, Any]], Mapping[str, Any]] = Verb("observe")
METRICS: Verb[[], Sequence[object]] = Verb("metrics")
APPLICATION_METRICS: Verb[[], Sequence[object]] = Verb("application metrics")

# ---- the services of `shared` --------------------------------------------------------------------------------------

SHARED: Verb[Concatenate[str, str, ...], Any] = Verb("shared", feature=groups.SHARED)
"""Carries each of the verbs below, after the name of a service; see `Shared.call`."""
ROLL_CALL: Verb[[int, int, int], Parts | None] = Verb("roll_call")
NOTIFY: Verb[[int, int, Parts], Parts | None] = Verb("notify")
DELIVER_BATCH: Verb[[str, str, int, int, list[int], bytes], bool] = Verb("deliver")
EXPOSES: Verb[[str], bool] = Verb("exposes")
TAKES: Verb[[str], bool] = Verb("takes")
ANNOUNCE: Verb[[str, list[str], str], list[str]] = Verb("announce")
WAKE: Verb[[str, Key], None] = Verb("wake")
CLOSE_ACCOUNT: Verb[[str, Key], None] = Verb("close_account", feature=ENDS)
SURVEY: Verb[[Key, Parts, list[ActorRef]], Parts] = Verb("survey")
