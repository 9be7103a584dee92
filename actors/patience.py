"""Tells which code is *patient*: its calls and its requests to the store wait for as long as the lender is away.

The function of a job or of a workflow's step is patient, because giving up would repeat or lose its work. So is a
handler that such code waits for, which learns of that from the last entry of its call chain. A call from `submit` has
no chain, so there its automatic key tells.
"""

from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final

from .ref import CallOptions
from .turn import ChainEntry, running_turn

PATIENT_CALL: Final = "ringcast:patient"
"""Stands for the class in the last entry of a patient call's chain. That entry names no actor."""

PATIENT_ENTRY: Final[ChainEntry] = (PATIENT_CALL, "", 0, 0)

AUTOMATIC_KEY: Final = "ringcast:patient:"
"""Begins the idempotency key that a patient call gets if it has none."""

FIRST_ATTEMPT: Final = "!"
"""Follows an automatic key that has never been sent before, so that no reply can be stored under it. It is no part of
the key."""

is_patient_function: ContextVar[bool] = ContextVar("ringcast_patient_function", default=False)
"""Whether the running code is the function of a job or of a step."""


@dataclass(frozen=True, slots=True)
class PatientOptions(CallOptions):
    """The options of one attempt of a patient call."""


def is_patient() -> bool:
    """Return whether the running code is patient."""
    if is_patient_function.get():
        return True
    turn = running_turn()
    return turn is not None and is_patient_call(turn.envelope) and bool(turn.cell.is_running(turn.number))


def is_patient_call(envelope: Any) -> bool:
    """Return whether patient code waits for the reply to the message in one of the runtime's envelopes."""
    if envelope.chain and envelope.chain[-1][0] == PATIENT_CALL:
        return True
    key = getattr(envelope.reply_to, "key", None)  # The reply target of a call with an idempotency key has that key.
    return isinstance(key, str) and key.startswith(AUTOMATIC_KEY)


class Patiently:
    """A ``with`` block whose code is patient, as are the tasks and threads that inherit its context.

    It is no generator, because `contextlib` would assign to the exception's attributes, which a frozen class refuses.
    """

    __slots__ = ("_token",)

    def __enter__(self) -> None:
        """Begin the block."""
        self._token = is_patient_function.set(True)

    def __exit__(self, *_: object) -> None:
        """End the block."""
        with suppress(ValueError):  # The garbage collector closes an abandoned coroutine in another context.
            is_patient_function.reset(self._token)
