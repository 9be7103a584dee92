"""The current turn, from which calls inside a handler inherit their deadline, call chain and trace.

A turn is the handling of one message by one activation. Tasks started by a handler inherit the turn through a context
variable and may outlive it. Call cycles are therefore detected at the target, which knows whether the turn still runs.
"""

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

ChainEntry = tuple[str, Any, int, int]
"""(class name, key, epoch, turn number): one waiting turn of a chain of asks."""

STEP_ASK = "ringcast:step"
"""Stands for the class in the only entry of the chain of a step's ask. That entry describes the step."""

IN_A_METHOD = 'do it in a method, and call that as a step: await step("name", self._method)'


@dataclass(slots=True, eq=False)
class Turn:
    """One message being handled.

    Attributes:
        cell: The runtime's activation that handles the message.
        number: The turn's sequence number within the activation.
        envelope: The runtime's envelope of the message.
    """

    cell: Any
    number: int
    envelope: Any

    def is_same(self, other: Turn | None) -> bool:
        """Return whether `other` stands for this turn."""
        return other is not None and other.cell is self.cell and other.number == self.number


@dataclass(slots=True, eq=False)
class BetweenSteps(Turn):
    """The code of a resumable handler outside its steps. It runs again with each resumption, so it may do nothing.

    Attributes:
        steps: The runtime's pass through the handler.
    """

    steps: Any

    def refusal(self, what: str, remedy: str = IN_A_METHOD) -> RuntimeError:
        """Return the error for something that only a step may use."""
        return RuntimeError(
            f"{self.cell.name}.{self.envelope.message.name} is resumable, and uses {what} outside a step. After a "
            f"crash or a move that line would run again, and see other values or act twice: {remedy}"
        )


@dataclass(slots=True, eq=False)
class AskingStep(Turn):
    """A step that asks a durable actor. It holds no turn, and its envelope has the whole chain of that ask."""


def refuse_between_steps(
    what: str, remedy: str = 'do it in a method, and call that: await step("name", self._method)'
) -> None:
    """Raise `RuntimeError` if the running code is that of a resumable handler, outside its steps."""
    if type(turn := running_turn()) is BetweenSteps:
        raise turn.refusal(what, remedy)


def holding_back() -> Any:
    """Return the shared commit for whose earlier turns the running code must wait before it asks, if there is one."""
    shared = None if (turn := running_turn()) is None else turn.cell.shared
    return shared if shared is not None and shared.holds_back() else None


current_turn: ContextVar[Turn | None] = ContextVar("ringcast_turn", default=None)

running_turn = current_turn.get
"""Return the current turn, or None. Bound once, because looking up ``.get`` per message costs as much as calling it."""

set_turn = current_turn.set
"""Set the running turn."""

new_chain: ContextVar[bool] = ContextVar("ringcast_new_chain", default=False)
"""Whether `submit` is sending the call. The sender does not wait for it yet, so it cannot form a cycle."""
