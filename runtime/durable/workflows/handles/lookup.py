"""Finds the run that a caller means by an id, whether it goes on or has ended.

A unique id serves everybody who may call the handler. A client or a limited node finds the runs of its own keys, and
those that members have started for a handle; never those of another client's keys. A member finds all. An HTTP
user finds those that members have started for a handle, or the client on which the gateway runs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.errors import NOT_SENT, RunCancelled, UnknownRun

from .....actors.messages import Message, run_options
from .....actors.run_handle import ID_MAX
from ....activation.context import caller_of
from ....activation.envelope import Envelope
from ....activation.idempotency import Remembered
from ...rows.row_names import reply_key
from ...turn.stored_errors import mark_final, raised_again
from ..history.archive import ArchivedRun, find_ended, stored_outcome
from ..history.keys import FOR_HTTP_USER, bare_key, id_of, is_of_member, is_unique_id, kept_item, key_item
from ..history.records import RunMetadata, keys_of
from ..lifecycle.run import WorkflowRun

if TYPE_CHECKING:
    from ...turn.cell import TransactionalCell
    from ..lifecycle.runner import WorkflowRunner


class Replied(NamedTuple):
    """A run of which only the reply under its idempotency key is left."""

    value: Any
    failure: list[Any] | None = None
    stored_status: str | None = None
    """It comes with a failure, except from release 0.3."""

    @property
    def status(self) -> str:
        """How it has ended."""
        if self.failure is None:
            return "done"
        if self.stored_status is not None:
            return self.stored_status
        return "cancelled" if self.failure[0] == f"{RunCancelled.__module__}:{RunCancelled.__name__}" else "failed"


Found = WorkflowRun | ArchivedRun | Replied


def names_of(cell: TransactionalCell, handler: Message) -> list[str]:
    """Return a handler's name and its aliases."""
    others = (name for name, one in cell.kind.actor.messages.items() if one.function is handler.function)
    return list(dict.fromkeys([handler.name, *others]))


async def find_run(runner: WorkflowRunner, handler: Message, id: object, envelope: Envelope) -> Found | None:
    """Return a handler's run of an id, as the sender of `envelope` may see it. Raise `StoreError` if that is away."""
    if not isinstance(id, str) or len(id.removeprefix(FOR_HTTP_USER)) > ID_MAX:
        return None
    cell, methods, owner = runner.cell, names_of(runner.cell, handler), _owner(envelope)
    sharers = [""]
    if id.startswith(FOR_HTTP_USER):
        id, sharers, owner = id.removeprefix(FOR_HTTP_USER), [owner, ""] if owner else sharers, None
    own = None if owner is None else owner + id
    shared = [sharer + id for sharer in sharers if owner != "" and is_of_member(id)]

    def has_handle(metadata: RunMetadata) -> bool:
        return metadata.is_started or run_options(handler).keep is not None

    def with_key(key: str | None) -> WorkflowRun | None:
        found = (runner.table.with_key(method, key) for method in methods) if key is not None else ()
        return next(filter(None, found), None)

    def among_others() -> WorkflowRun | None:
        if owner != "":
            return next((run for run in map(with_key, shared) if run is not None and has_handle(run.metadata)), None)
        found = (run for run in runner.table if run.header.method in methods)
        return next((run for run in found if id in map(bare_key, keys_of(run.header, run.metadata))), None)

    if (run := runner.table.get(id) or with_key(own)) is not None:
        return run if run.header.method in methods else None
    other = among_others()
    items = [kept_item(id)] if is_unique_id(id) else []
    items += [key_item(method, own) for method in methods if own is not None]
    count = len(items)  # a caller's own run counts first, also if it has ended
    if other is None:
        items += [key_item(method, key) for key in shared for method in methods]
        items += [key_item(method, id, is_bare=True) for method in methods if owner == ""]
    kept = await find_ended(cell.store, cell.row.name, items, cell.host.dates.earliest()) if items else []
    kept = [(item, ended) for item, ended in kept if ended.header.method in methods]
    if kept and kept[0][0] in items[:count]:
        return kept[0][1]
    if own is not None and (reply := await cell.store.reply(cell.row.name, reply_key(handler.name, own))) is not None:
        return Replied(*cell.store.codec.unpack_stored(reply, value_at=1)[1:4])
    return other or next((ended for _, ended in kept if owner == "" or has_handle(ended.metadata)), None)


def id_for(envelope: Envelope, unique_id: str, key: str | None) -> str:
    """Return a run's id for the sender of `envelope`. One that has joined it learns no key of another client."""
    owner = _owner(envelope)
    is_shown = key is not None and (is_of_member(key) or (owner is not None and key.startswith(owner)))
    return id_of(unique_id, key if is_shown else None)


def _owner(envelope: Envelope) -> str | None:
    """Return what the stored keys of a message's sender begin with. None for an HTTP user, whose keys are digests."""
    if (client := caller_of(envelope)) is not None:
        return None if client.signed_by == "http" else f"client {client.name}: "
    node = getattr(envelope.sink.first if isinstance(envelope.sink, Remembered) else envelope.sink, "identity", None)
    return "" if node is None or node.allow is None else f"node {node.name}: "


def unknown_run(cell: TransactionalCell, handler: Message, id: object) -> BaseException:
    """Return the error for an id that `find_run` has not found."""
    what = (
        f"{cell.name}.{handler.name} has no run {id!r:.100}: none has begun with that id, or it has ended and is not "
        f"kept any more. @handler(keep=…) keeps runs for longer"
    )
    return mark_final(cell.error(UnknownRun, handler, what, NOT_SENT))


async def outcome_of(
    cell: TransactionalCell, handler: Message, found: ArchivedRun | Replied
) -> tuple[Any, BaseException | None]:
    """Return the result of an ended run, or its exception."""
    codec = cell.store.codec
    if isinstance(found, ArchivedRun):
        if (outcome := await stored_outcome(cell.store, cell.row.name, found.id)) is None:
            return None, unknown_run(cell, handler, found.id)
        if isinstance(outcome, bytes):
            return codec.unpack_stored(outcome, value_at=0)[0], None
        found = Replied(None, outcome)
    return found.value, None if found.failure is None else mark_final(raised_again(found.failure, codec))
