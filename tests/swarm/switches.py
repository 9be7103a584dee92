"""The features and faults that a seed turns on.

A seed turns on only some of them, because features hide each other's faults: an actor that is always busy never goes
idle. Each switch is drawn by itself, so adding one leaves the others of every seed as they were.

References:
    Groce, Zhang, Eide, Chen, Regehr. "Swarm Testing". ISSTA 2012.
"""

from __future__ import annotations

from random import Random

FEATURES = {
    "asks": 0.8,
    "tells": 0.7,
    "reads": 0.5,
    "streams": 0.5,
    "cancel": 0.5,  # callers give up
    "timeouts": 0.5,  # short ones
    "patience": 0.4,  # calls without a deadline
    "keys": 0.5,  # idempotency keys
    "large": 0.5,  # arguments and results
    "slow": 0.5,  # handlers
    "crashes": 0.5,  # handlers raise
    "hooks": 0.5,  # on_start and on_stop take time
    "bursts": 0.5,
    "relay": 0.5,  # actors call actors
    "tiny": 0.5,  # mailboxes
    "idle": 0.5,  # activations end soon
    "limits": 0.5,  # few bytes may be in flight
    "folders": 0.3,  # nodes keep their data folders, and return under the same id
    "latency": 0.5,
    "clients": 0.2,
    "durable": 0.5,
    "outbox": 0.5,  # durable turns tell
    "reminders": 0.5,
    "trees": 0.5,
    "lookups": 0.5,  # of the children of "trees"
    "crews": 0.4,  # unnamed children
    "watches": 0.5,
    "watch_logs": 0.5,  # even a few watches of a spawned actor are stored as a log of changes
    "stops": 0.25,
    "rebalance": 0.4,  # for the spawned actors
    "max_active": 0.3,  # for all classes
    "queues": 0.3,
    "topics": 0.3,
    "ticker": 0.3,  # a topic that keeps nothing
    "dicts": 0.3,
    "locks": 0.3,
    "limiters": 0.3,
    "tasks": 0.3,
    "pools": 0.25,  # with batched
    "pool_tells": 0.3,  # all the time, to a per_node pool
    "isolate": 0.3,
    "isolated_actors": 0.3,  # among the targets of the calls
    "own_node": 0.3,  # blocking code calls actors
    "transfers": 0.35,  # context.send
    "tables": 0.3,  # turns write the application's tables
    "enqueue": 0.3,  # the application's transactions send
    "collections": 0.3,  # stored_list and stored_dict
    "follow": 0.3,  # a stored list, from every node
    "presence": 0.3,
    "runs": 0.35,  # resumable handlers
    "redeployed": 0.3,  # deployments add, move and rename the steps of running workflows
    "dropped_parts": 0.5,  # actors drop their unused workflows at once, and then meet old keys, erasure and expiry
    "jobs": 0.3,  # concurrency=
    "pauses": 0.4,  # of the queue of "jobs"
    "functions": 0.3,  # @job
    "fleet": 0.35,  # bursts of plain functions on workers of one process
    "job_backlogs": 0.3,  # backlogs of brief plain functions, which nodes take ahead
    "job_waits": 0.4,  # a node begins no job for a while, as when `deploy` waits for its running ones
    "shares_commit": 0.4,  # for the durable actors
    "indexes": 0.3,
    "ends": 0.2,  # delete_state, expire_after and erase
    "provided": 0.3,  # one node lacks a dependency
    "callers": 0.2,  # one node hosts nothing, and does not vote
    "scripts": 0.3,  # some nodes join without serving, and some of those serve later
    "long": 0.35,  # work that takes seconds, with and without a timeout of its own
    "background": 0.35,  # handlers, with context.turn and context.cancel
    "background_keys": 0.3,  # background calls of durable actors are repeated with their idempotency keys
    "kept": 0.4,  # keep_running, create_task and the subscriptions of keyed actors
    "checkpoints": 0.3,
    "ballast": 0.4,  # rows that no chore has business with
    "enter": 0.3,  # activations hold a context manager
    "carry": 0.3,  # in calls, sent messages and jobs
    "middleware": 0.3,
    "tracing": 0.3,  # some calls are in traces
    "arbiter": 0.3,  # split_brain="store"
    "borrowed": 0.5,  # only the first node has the store, and lends it to the others
    "even_loads": 0.3,  # on most nodes, and from two hosts on
    "weights": 0.3,  # each start of a node draws one
    "devices": 0.3,  # each node has two, for tasks, jobs and actors
    "pace_tells": 0.5,
}
"""The probability of each feature."""

HARSH = ("kill", "power", "pause", "suspend", "partition", "cut", "loss", "storeless", "takeover", "flap", "disk")
"""The faults that can cost a node its lease or its life."""

WITH_ARBITER = ("storeless", "takeover")
"""The harsh faults that happen only where the store decides."""

NEED_A_SERVER = frozenset({"arbiter", "tables", "enqueue", "backlog"})
"""The features that rule out a borrowed store."""

PLANNED = ("join", "leave")
LIGHT = ("reset", "block", "store")

DATE = "date"
"""The switch for steps of the date, each of which is taken back. They overlap with all other faults."""

TOGETHER = "together"
"""The switch that lets two harsh or planned faults overlap. Light faults always overlap with those."""

BROKEN_PATH, SLOW_LOOP = "broken_path", "slow_loop"
LASTING = (BROKEN_PATH, SLOW_LOOP)
"""The faults that do not heal before the check; see `lasting_faults`."""

OVERLOAD, BACKLOG = "overload", "backlog"
SURGES = (OVERLOAD, BACKLOG)
"""More calls, and more stored work, than a node can do at once; see `workload.surges`."""

ROLLING_RESTART, MOVED_TELLS, CRASHING_READ, RETYPED = "rolling_restart", "moved_tells", "crashing_read", "retyped"
EPISODES = {ROLLING_RESTART: 0.25, MOVED_TELLS: 0.3, CRASHING_READ: 0.15, RETYPED: 0.3}
"""The probability of each series of faults; see `episodes`. Crashes are rare, because checks allow more after one."""

BARE_LAN = "bare_lan"
"""The switch for a second run, with the default settings and no store; see `bare_lan`."""

SWITCHES = (*FEATURES, *HARSH, *PLANNED, *LIGHT, DATE, TOGETHER, *SURGES, *LASTING, *EPISODES, BARE_LAN)


def is_borrowed(on: frozenset[str]) -> bool:
    """Return whether a run with these switches has a borrowed store."""
    return "borrowed" in on and on.isdisjoint(NEED_A_SERVER)


def drawn(seed: int) -> frozenset[str]:
    """Return the switches that a seed turns on."""
    harshness = Random(seed).choice([0.1, 0.2, 0.4])
    chances = FEATURES | EPISODES | dict.fromkeys(HARSH, harshness) | dict.fromkeys((*LASTING, *SURGES), 0.25)
    return frozenset(name for name in SWITCHES if Random(f"{seed} {name}").random() < chances.get(name, 0.35))
