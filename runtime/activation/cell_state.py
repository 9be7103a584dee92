"""The state of a cell, and the questions that can be answered from it. `cell` has the behaviour.

A cell runs at most one *exclusive* turn at a time. It is described by `current`, `turn`, `since` and `task`. Calls of
`read_only`, `background` and reentrant handlers are *side turns*, which run concurrently and are listed in `side`.

A node may hold millions of cells, so each collection is None until it is first needed.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic

from ...actors.actor import Actor
from ...actors.context import Timer
from .lifecycle.life import LifeState
from .messages.envelope import Envelope, key_of
from .messages.mailbox import Mailbox
from .placement.ownership import NOT_ADMITTED

if TYPE_CHECKING:
    from ..supervision.rules.children import SupervisedChildren
    from ..supervision.spawn_state import SpawnState
    from .cell import Cell
    from .context.conditions import WaitingConditions
    from .context.explicit_turn import TurnRequest
    from .host import Host
    from .interfaces import ProcessPort, SharedCommitPort, TransactionPort
    from .lifecycle.lifespan import Lifespan
    from .messages.idempotency import IdempotentCall
    from .overload.backlog import MailboxBacklog
    from .placement.hosted_classes import HostedClass
    from .turns.side_turns import SideTurn, SideTurns


class CellState(Mailbox):
    """The attributes of one activation.

    The first four below vary only in the cell of a durable actor. They are class attributes here, so that other cells
    spend no memory on them.

    Attributes:
        transaction: The running turn of a durable actor; None for other actors.
        shared: The commit that the running turn shares with others, if it does.
        is_saving: Whether the running turn is being saved, which no cancellation may interrupt.
        is_dormant: Whether the actor was activated only for work that was left in the store. Its hooks then wait for a
            first message, because work that `on_stop` leaves would cause the next activation, for ever.
        page: The cell's page in `HostedClass.pages`, set by the host.
    """

    transaction: TransactionPort | None = None
    shared: SharedCommitPort | None = None
    is_saving: bool = False
    is_dormant: bool = False
    page: list[Cell]

    __slots__ = (
        "__weakref__",
        "actor",
        "backlog",
        "cancelling",
        "charged",
        "children",
        "conditions",
        "current",
        "epoch",
        "first_turn",
        "last_used",
        "life",
        "lifespan",
        "number",
        "page",
        "partition",
        "pause",
        "processes",
        "remembered",
        "requests",
        "side",
        "since",
        "spawn_state",
        "tasks",
        "timers",
        "turn",
    )

    def __init__(self, host: Host, actor_class: HostedClass, key: Any) -> None:
        """Create an empty cell. The actor is instantiated before its first turn.

        The attributes have comments, since a docstring here would cost each activation an instruction.
        """
        super().__init__(host, actor_class, key)
        # The instance; None before the start, and between a failure and the restart.
        self.actor: Actor | None = None
        # The activation's fencing token, which is greater than that of any earlier activation of the actor.
        self.epoch = 0
        self.life = LifeState(is_spawned=False)
        # The partition that counts this activation, or one of the negative constants of `ownership`.
        self.partition = NOT_ADMITTED
        # The monotonic time from which the idle timeout counts.
        self.last_used = monotonic()

        # ---- turns ----
        # The last turn number that was given out, to a turn of any sort.
        self.number: int = 0
        # The number of the running exclusive turn, or else of the last one.
        self.turn = 0
        # The number of the turn that created the actor. Lower numbers belong to earlier activations in this cell.
        self.first_turn = 0
        # The message of the running exclusive turn.
        self.current: Envelope | None = None
        # The monotonic time at which that turn began.
        self.since = 0.0
        # The number of the exclusive turn for whose call `task` was cancelled; 0 if there is none.
        self.cancelling = 0
        # The running turn's message, if it is large and still charged to its peer's account.
        self.charged: Envelope | None = None
        # The running side turns.
        self.side: SideTurns | None = None
        # The turns that go ahead of the mailbox, such as `Context.turn` blocks. The first may be running.
        self.requests: deque[TurnRequest] | None = None
        # The future that the cell's task awaits in `Cell.sleep`, as during a restart backoff.
        self.pause: asyncio.Future[None] | None = None
        # Present while the mailbox has fallen behind.
        self.backlog: MailboxBacklog | None = None

        # ---- what the activation has acquired, which ends with it ----
        # The unfinished tasks that handlers have started.
        self.tasks: dict[asyncio.Task[Any], None] | None = None
        # The calls of `Context.until` that wait.
        self.conditions: WaitingConditions | None = None
        # The task that runs `on_start` and `on_stop`, and holds the context managers of `Context.enter`.
        self.lifespan: Lifespan | None = None
        # The processes of its isolated objects, or of its running job.
        self.processes: list[ProcessPort] | None = None
        self.timers: set[Timer] | None = None
        # The recent calls that had an idempotency key, by handler name and key.
        self.remembered: OrderedDict[tuple[str, str], IdempotentCall] | None = None

        # ---- supervision ----
        # The actors that this actor supervises.
        self.children: SupervisedChildren | None = None
        # The arguments and the parent of a spawned actor; None for a keyed one.
        self.spawn_state: SpawnState | None = None

    @property
    def is_registered(self) -> bool:
        """Whether the host still has this cell."""
        return self.actor_class.cells.get(self.key) is self

    @property
    def is_sound(self) -> bool:
        """Whether the actor's memory may still be changed: it exists, and no other activation can have replaced it."""
        return self.actor is not None and not self.life.is_fenced

    @property
    def is_idle(self) -> bool:
        """Whether the cell has no running turn, queued message, timer or stream."""
        return self.task is None and not self.side and not self.queue and not self.timers

    @property
    def can_end_at_once(self) -> bool:
        """Whether the activation, once it is idle, has no `on_stop`, tasks, context managers or processes to await."""
        has_on_stop = self.actor is not None and type(self.actor).on_stop is not Actor.on_stop
        return not (has_on_stop or self.tasks or self.lifespan or self.processes)

    @property
    def side_turns(self) -> Iterable[SideTurn]:
        """The running side turns."""
        return self.side.values() if self.side else ()

    @property
    def is_in_on_start(self) -> bool:
        """Whether the exclusive turn is that of ``__init__`` and `on_start`."""
        return self.current is not None and self.current.message is self.actor_class.hooks["on_start"]

    def running_messages(self) -> list[Envelope]:
        """Return the messages of the side turns, and then that of the exclusive turn."""
        running = [side_turn.envelope for side_turn in self.side_turns]
        return running if self.current is None else [*running, self.current]

    def has_readers(self) -> bool:
        """Return whether side turns are running that exclusive turns must wait for."""
        return self.side is not None and self.side.blocking > 0

    def has_background(self) -> bool:
        """Return whether calls of `background` handlers are running."""
        return self.side is not None and self.side.background > 0

    def has_awaited_runs(self) -> bool:
        """Return whether a caller waits for the result of one of the actor's workflow runs."""
        return False

    def has_task_work(self) -> bool:
        """Return whether a deactivation would lose the work of a task that a handler has started."""
        return bool(self.tasks)

    def is_running(self, turn: int) -> bool:
        """Return whether the turn of this number has begun and not ended."""
        if self.turn == turn and self.current is not None:
            return True
        return self.side is not None and turn in self.side

    def calls(self) -> list[Envelope]:
        """Return the messages that run or wait here."""
        if self.task is None and not self.queue and not self.side:
            return []  # most activations are idle
        envelopes = [] if self.current is None else [self.current]
        envelopes += [side_turn.envelope for side_turn in self.side_turns]
        if self.parked:
            envelopes += [envelope for envelope, _ in self.parked.values()]
        envelopes += self.queue or ()
        return envelopes

    def holds(self, envelope: Envelope) -> bool:
        """Return whether a message is still queued or running here."""
        return (
            self.current is envelope
            or (self.side is not None and self.side.holds(envelope))
            or self.is_queued(key_of(envelope))
        )
