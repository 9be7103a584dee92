"""The exception hierarchy of ringcast.

``str(error)`` says what happened, to which actor, on which node, and what to do. The details are also attributes, which
are kept when an error is pickled or sent to another node.

    RingcastError
    ├── CallError                 no reply; `certainty` says whether the handler may have run
    │   ├── Unreachable           no node hosting the actor could be reached
    │   ├── CallTimeout           the call timed out (also a TimeoutError)
    │   ├── MailboxFull           the mailbox had no room before the timeout
    │   ├── ActorStopped          the actor has ended permanently
    │   ├── CallCycle             a call chain returned to an actor that waits for it
    │   ├── WrongArguments        the arguments do not match the handler (also a TypeError)
    │   ├── RunCancelled          the actor has cancelled the run of a workflow
    │   ├── StepInterrupted       a step with once=True was interrupted, and does not run again
    │   ├── ApprovalClosed        an approval does not accept this answer
    │   ├── UnknownRun            a handle's run does not exist, or is no longer kept
    │   ├── WorkerLost            a task's worker process died (also a BrokenExecutor)
    │   └── NodeStopped           this node has left, or was never started
    ├── LockLost                  a held lock was lost with the node's lease
    ├── NotAMessage               no such message on this actor class (also an AttributeError)
    ├── RemoteError               a handler's exception cannot be rebuilt in this process
    ├── CodecError                a value cannot be serialized or deserialized
    ├── StoreError                the store failed or is unreachable; also has a `certainty`
    │   ├── StaleActivation       a newer activation owns the state
    │   └── VersionConflict       the state changed while a write's outcome was unknown
    ├── SecurityError             authentication or authorization failed
    │   ├── HandshakeRefused      two nodes are incompatible
    │   └── NotAllowed            an authorization rule forbids the call
    └── ConfigError               an option is invalid
"""

import enum
from concurrent.futures import BrokenExecutor
from typing import Any, Self


class Certainty(enum.Enum):
    """Whether the handler of a failed call has run. Use it to decide whether a retry is safe."""

    NOT_SENT = "not sent"
    """The handler has certainly not run, and will not."""
    MAYBE_EXECUTED = "maybe executed"
    """The handler may have run, or may still be running."""
    EXECUTED = "executed"
    """The handler ran; its reply was lost or could not be encoded."""


NOT_SENT = Certainty.NOT_SENT
MAYBE_EXECUTED = Certainty.MAYBE_EXECUTED
EXECUTED = Certainty.EXECUTED


def _where(what: str, place: str | None, node: str | None) -> str:
    """Return the ``[place, node]`` suffix of an error message, omitting the node if the text already names it."""
    details = [place] if place else []
    if node and node not in f"{what} {place}":
        details.append(f"node {node}")
    return f" [{', '.join(details)}]" if details else ""


def _rebuild(cls: type[RingcastError], what: str, fields: dict[str, Any]) -> RingcastError:
    error = cls.__new__(cls)
    Exception.__init__(error, what)
    error.__dict__.update(fields)
    return error


class RingcastError(Exception):
    """Base class of ringcast's errors."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle by message and fields, whatever the constructor's signature."""
        notes_and_fields = {k: v for k, v in self.__dict__.items() if not k.startswith("_") or k == "__notes__"}
        return _rebuild, (type(self), str(self.args[0]) if self.args else "", notes_and_fields)

    @classmethod
    def rebuilt(cls, what: str, fields: dict[str, Any]) -> Self:
        """Return an error of this class with the message and fields that came over the wire."""
        error = _rebuild(cls, what, fields)
        assert isinstance(error, cls)
        return error


class CallError(RingcastError):
    """A call ended without a reply.

    Attributes:
        certainty: Whether the handler may have run.
        actor: The actor's display name, such as ``shop:Cart['ann']``.
        method: The message name, such as ``add``.
        node: The id of the node that had the call, if known.
        place: How far the call got: queued (behind which message, for how long), running (since when), or unknown.
        retry_after: The seconds that the call had left, if it was refused early because of overload; otherwise None.
    """

    certainty: Certainty
    actor: str | None = None
    method: str | None = None
    node: str | None = None
    place: str | None = None
    retry_after: float | None = None

    def __init__(
        self,
        what: str,
        *,
        certainty: Certainty = Certainty.MAYBE_EXECUTED,
        actor: str | None = None,
        method: str | None = None,
        node: str | None = None,
        place: str | None = None,
    ) -> None:
        """Create the error; `what` is the human-readable message."""
        super().__init__(what)
        self.certainty = certainty
        self.actor = actor
        self.method = method
        self.node = node
        self.place = place

    def __str__(self) -> str:
        """Return the message, the call's location and the certainty."""
        what = self.args[0] if self.args else type(self).__name__
        return f"{what}{_where(what, self.place, self.node)} ({self.certainty.value})"


class Unreachable(CallError):
    """No node hosting the actor could be reached, or the node was lost before it replied."""


class CallTimeout(CallError, TimeoutError):
    """The call timed out. Also a `TimeoutError`.

    Attributes:
        was_running: True if the actor's node has reported that the handler or the workflow had begun. False if it had
            not, or if that is unknown.
    """

    was_running: bool = False


class MailboxFull(CallError):
    """The actor is overloaded: the message could not be queued, or could not be answered, before its timeout."""


class ActorStopped(CallError):
    """The actor has ended permanently."""


class CallCycle(CallError):
    """A call chain returned to an actor that waits for it, which would deadlock. See ``reentrant`` in `handler`."""


class WrongArguments(CallError, TypeError):
    """The handler has not run: the arguments do not match its signature, or an earlier use of the idempotency key.

    It is also raised for a key that is the name of a spawned actor of the same class, and for the reverse.
    """


class RunCancelled(CallError):
    """A workflow run was cancelled. Its steps raise this from then on, except in an ``except`` or a ``finally``."""


class StepInterrupted(CallError):
    """A workflow's step with ``once=True`` was interrupted. It may have taken effect, and does not run again."""


class ApprovalClosed(CallError):
    """An approval rejected an answer: it was already answered differently, has timed out, or is not pending."""


class UnknownRun(CallError):
    """The actor has no run with the id of a `RunHandle`: it never began, or it has ended and is no longer kept."""


class WorkerLost(CallError, BrokenExecutor):
    """The process of a job, an isolated object or a task without a retry left has died. Others keep working."""


class NodeStopped(CallError):
    """The calling node has left its cluster or was never started."""


class LockLost(RingcastError):
    """A lock or a semaphore slot was lost during its block, because the node lost its lease or left."""


class NotAMessage(RingcastError, AttributeError):
    """The attribute accessed on a ref is not a message of the actor's class."""


class RemoteError(RingcastError):
    """A handler raised an exception that cannot be rebuilt in this process.

    Attributes:
        type_name: ``module:qualname`` of the original exception's class.
        message: The original exception's text.
        remote_traceback: The traceback, as formatted by the remote node.
    """

    type_name: str
    message: str
    remote_traceback: str

    def __init__(self, type_name: str, message: str, remote_traceback: str) -> None:
        """Create the error from the description of the original exception."""
        super().__init__(f"{type_name}: {message}")
        self.type_name = type_name
        self.message = message
        self.remote_traceback = remote_traceback


class CodecError(RingcastError):
    """A value cannot be serialized, or received bytes cannot be decoded.

    If the message calls a frame or a value *malformed*, the bytes are damaged, or were written by another program or by
    incompatible code. Compare the versions of ringcast and of your classes on both sides. If they match, and nothing
    else has written the data, report a bug in ringcast.

    Attributes:
        path: The value's position in the arguments, such as ``args[0]['file']``, if known.
    """

    path: str | None

    def __init__(self, what: str, path: str | None = None) -> None:
        """Create the error; `what` is the human-readable message."""
        super().__init__(what)
        self.path = path


class StoreError(RingcastError):
    """The store of durable state rejected an operation or cannot be reached.

    Attributes:
        certainty: Whether the write may have reached the store. The actor itself is at its last committed state.
        actor: The display name of the affected actor, if any.
        node: The id of the node that hosts the actor.
        is_transient: Whether an actor's row could not be read or written, so that the same call may succeed later.
    """

    certainty: Certainty
    actor: str | None = None
    node: str | None = None
    is_transient: bool = False

    def __init__(
        self,
        what: str,
        *,
        certainty: Certainty = Certainty.MAYBE_EXECUTED,
        actor: str | None = None,
        node: str | None = None,
    ) -> None:
        """Create the error; `what` is the human-readable message."""
        super().__init__(what)
        self.certainty = certainty
        self.actor = actor
        self.node = node

    def __str__(self) -> str:
        """Return the message, the node and the certainty."""
        what = self.args[0] if self.args else type(self).__name__
        return f"{what}{_where(what, None, self.node)} ({self.certainty.value})"


class StaleActivation(StoreError):
    """A newer activation has claimed the actor's state. The old activation stops, and the call can be retried."""


class VersionConflict(StoreError):
    """The stored state changed while the outcome of a write was unknown."""


class SecurityError(RingcastError):
    """Authentication or authorization failed."""


class HandshakeRefused(SecurityError):
    """The two ends of a connection are incompatible. The message gives the values on both sides."""


class NotAllowed(SecurityError):
    """An authorization rule forbids the call. The message names the rule.

    Attributes:
        certainty: `NOT_SENT`, or `MAYBE_EXECUTED` if the call was already in progress when `authorize` rejected its
            caller.
    """

    certainty = Certainty.NOT_SENT


class ConfigError(RingcastError):
    """An option is invalid. The message names the option and the values that it accepts."""
