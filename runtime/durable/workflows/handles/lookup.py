"""Finds the run that a caller means by an id, whether it is live or has ended.

An id is either a run's random unique id, or the idempotency key of its call. A unique id cannot be guessed, so it works
for everybody who may call the workflow. Idempotency keys can, so it depends on the caller which of them are searched:

=========================  ==========================================================================================
a full member              all keys
a client, a limited node   its own keys, and those with which a member has started a run that has a handle
an HTTP user               the keys of such runs of members, and of the client on which the gateway runs
=========================  ==========================================================================================

A run *has a handle* if it was begun with ``start``, or if its workflow has ``keep=``.

A limited node that hosts actors also finds the children of workflows, whose parents may have moved to it.
"""

from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.errors import NOT_SENT, CodecError, RunCancelled, UnknownRun
from ringcast.security.identity import HTTP_SIGNER

from .....actors.messages import Message, run_options
from .....actors.run_handle import ID_MAX
from ....activation.context.activation_context import caller_of
from ....activation.messages.envelope import Envelope
from ....activation.messages.idempotency import IdempotentCall
from ....codec.result_stamp import ResultStamp
from ...rows.row_names import reply_key
from ...turn.keyed_calls import stamp_in_reply
from ...turn.stored_errors import mark_final, rebuild_error
from ..history.archive import ArchivedRun, find_archived, stored_outcome
from ..history.keys import FOR_HTTP_USER, archive_item, bare_key, id_of, is_of_member, is_unique_id, key_item
from ..history.records import RunMetadata, keys_of
from ..lifecycle.run import WorkflowRun

if TYPE_CHECKING:
    from ...turn.cell import TransactionalCell
    from ..lifecycle.runner import WorkflowRunner

MEMBER = ""
"""The prefix of the stored idempotency keys of full members: they have none."""


class StoredReply(NamedTuple):
    """What is left of a run that has ended and was not archived: the reply under its idempotency key.

    Attributes:
        value: Its result.
        failure: Or else its exception, in wire form.
        stored_status: With a failure, the run's status, if that is stored.
        result_stamp: The digest of the `ResultStamp` with which the result was stored, or 0.
    """

    value: Any
    failure: list[Any] | None = None
    stored_status: str | None = None
    result_stamp: int = 0

    @property
    def status(self) -> str:
        """How the run has ended: ``done``, ``failed`` or ``cancelled``."""
        if self.failure is None:
            return "done"
        if self.stored_status is not None:
            return self.stored_status
        class_name = self.failure[0]
        return "cancelled" if class_name == f"{RunCancelled.__module__}:{RunCancelled.__name__}" else "failed"


Found = WorkflowRun | ArchivedRun | StoredReply
"""A run that is live, one that is archived, or one of which only the reply is left."""


def key_prefix_of(envelope: Envelope) -> str | None:
    """Return the prefix with which the idempotency keys of a message's sender are stored.

    That is `MEMBER` for a full member. An HTTP user gets None, because only digests of their keys are stored.
    """
    # This is the identity of a client or an HTTP user, and None for a message from a node of the cluster.
    client = caller_of(envelope)
    if client is not None:
        return None if client.signed_by == HTTP_SIGNER else f"client {client.name}: "
    node = getattr(_reply_target(envelope), "identity", None)  # Only the link to another node has one.
    # The certificate of a limited node lists what it may call. That of a full member has no such list.
    is_limited_node = node is not None and node.allow is not None
    return f"node {node.name}: " if node is not None and is_limited_node else MEMBER


def _reply_target(envelope: Envelope) -> Any:
    """Return a message's reply target, without the `IdempotentCall` that wraps it if the message has a key."""
    return envelope.reply_to.first if isinstance(envelope.reply_to, IdempotentCall) else envelope.reply_to


async def find_run(runner: WorkflowRunner, handler: Message, id: object, envelope: Envelope) -> Found | None:
    """Return the run of a workflow that has this id, among those that the sender of `envelope` may find by it.

    Raises:
        StoreError: If the archive has to be searched, and the store is unavailable.
    """
    if not isinstance(id, str) or len(id.removeprefix(FOR_HTTP_USER)) > ID_MAX:
        return None
    found = await _Search(runner, handler, id, key_prefix_of(envelope)).find()
    return _child_for_limited_host(runner, handler, id, envelope) if found is None else found


def _child_for_limited_host(runner: WorkflowRunner, handler: Message, id: str, envelope: Envelope) -> Found | None:
    """Return the live child of the step with this id, if the sender is a limited node that may run its parent."""
    if not (key_prefix_of(envelope) or "").startswith("node "):
        return None
    sender = runner.cell.host.members.get(_reply_target(envelope).peer)
    child = runner.table.child_of_step(id)
    if sender is None or not sender.hosts or child is None:
        return None
    return child if child.header.method in runner.cell.actor_class.actor.names_of(handler.name) else None


def find_own_live_run(runner: WorkflowRunner, handler: Message, id: object, envelope: Envelope) -> WorkflowRun | None:
    """Return the live run that has this unique id, or this idempotency key of the sender's own. It reads no store."""
    if not isinstance(id, str):
        return None
    run = _Search(runner, handler, id, key_prefix_of(envelope)).own_live()
    # A unique id finds a run of any workflow, so check that it is of this one, under its name or an alias.
    return (
        run if run is not None and run.header.method in runner.cell.actor_class.actor.names_of(handler.name) else None
    )


class _Search:
    """One caller's search for one id."""

    def __init__(self, runner: WorkflowRunner, handler: Message, id: str, prefix: str | None) -> None:
        """`prefix` is that of the caller's stored idempotency keys, or None if it cannot search its own."""
        self._cell = runner.cell
        self._table = runner.table
        self._handler = handler
        self._names = runner.cell.actor_class.actor.names_of(handler.name)

        sharing_prefixes = [MEMBER]
        if id.startswith(FOR_HTTP_USER):
            # A gateway asks for an HTTP user. If it runs on a client, that client's keys count as shared with its
            # users, and not as their own.
            id = id.removeprefix(FOR_HTTP_USER)
            if prefix:
                sharing_prefixes = [prefix, MEMBER]
            prefix = None
        self._id = id
        self._is_member = prefix == MEMBER
        self._own_key = None if prefix is None else prefix + id
        """The id as a stored idempotency key of the caller's own."""
        self._shared_keys: list[str] = []
        """The id as the keys of others, by which a caller that is no member may find a run that has a handle."""
        # An id that carries an owner's prefix itself would otherwise reach that owner's runs.
        if not self._is_member and is_of_member(id):
            self._shared_keys = [sharer + id for sharer in sharing_prefixes]

    async def find(self) -> Found | None:
        """Return the run. The unique id and the caller's own key count first, even if their run has ended.

        The order is: the caller's own run, live, archived, or as a stored reply, and then somebody else's, live or
        archived. A run counts only if it is of this workflow, whose name and aliases are in `_names`.
        """
        live = self.own_live()
        if live is not None:
            return live if live.header.method in self._names else None

        # The archive is read once, for the caller's own run and for those of others.
        live_of_other = self._live_of_other()
        own_items = self._own_archive_items()
        other_items = self._other_archive_items() if live_of_other is None else []
        archived = await self._read_archive(own_items + other_items)
        for item, run in archived:
            if item in own_items:
                return run
        reply = await self._own_reply()
        if reply is not None:
            return reply
        if live_of_other is not None:
            return live_of_other
        return next((run for _, run in archived if self._is_member or self._has_handle(run.metadata)), None)

    def own_live(self) -> WorkflowRun | None:
        """Return the live run of the caller's own idempotency key, or that of the unique id, of whatever workflow."""
        return self._table.get(self._id) or self._live_with_key(self._own_key)

    def _has_handle(self, metadata: RunMetadata) -> bool:
        """Return whether a run is meant to be found by others: it was begun with ``start``, or has ``keep=``."""
        return metadata.is_started or run_options(self._handler).keep is not None

    def _live_with_key(self, key: str | None) -> WorkflowRun | None:
        """Return the live run that has a stored idempotency key, under any of the workflow's names."""
        if key is None:
            return None
        runs = (self._table.with_key(name, key) for name in self._names)
        return next((run for run in runs if run is not None), None)

    def _live_of_other(self) -> WorkflowRun | None:
        """Return a live run that somebody else has begun with the id as their key, if this caller may find it."""
        # A full member may find anybody's run. `bare_key` strips the prefix that names a key's owner.
        if self._is_member:
            for run in self._table:
                if run.header.method in self._names and self._id in map(bare_key, keys_of(run.header, run.metadata)):
                    return run
            return None
        for key in self._shared_keys:
            shared = self._live_with_key(key)
            if shared is not None and self._has_handle(shared.metadata):
                return shared
        return None

    def _own_archive_items(self) -> list[str]:
        """Return the keys of the items that would lead to an archived run by its unique id or the caller's own key."""
        items = [archive_item(self._id)] if is_unique_id(self._id) else []
        if self._own_key is not None:
            items += [key_item(name, self._own_key) for name in self._names]
        return items

    def _other_archive_items(self) -> list[str]:
        """Return the keys of the items that would lead to an archived run by the idempotency key of somebody else."""
        if self._is_member:
            return [key_item(name, self._id, is_bare=True) for name in self._names]
        return [key_item(name, key) for key in self._shared_keys for name in self._names]

    async def _read_archive(self, items: list[str]) -> list[tuple[str, ArchivedRun]]:
        """Return this workflow's archived runs that `items` lead to, in their order, each with its item."""
        if not items:
            return []
        cell = self._cell
        found = await find_archived(cell.store, cell.row.name, items, cell.host.wall_clock.earliest())
        return [(item, run) for item, run in found if run.header.method in self._names]

    async def _own_reply(self) -> StoredReply | None:
        """Read the reply that is stored under the caller's own idempotency key, if there is one."""
        if self._own_key is None:
            return None
        store = self._cell.store
        for name in self._names:
            reply = await store.reply(self._cell.row.name, reply_key(name, self._own_key))
            if reply is not None:
                break
        else:
            return None
        stored = store.codec.unpack_stored(reply, value_at=1)
        _arguments_digest, *outcome = stored
        return StoredReply(*outcome[:3])._replace(result_stamp=stamp_in_reply(stored))


def id_for(envelope: Envelope, unique_id: str, key: str | None) -> str:
    """Return the id to tell the sender of `envelope` for a run whose stored idempotency key is `key`.

    With ``overlap="skip"`` a caller can join the run of another client, whose key it must not learn. It then gets the
    unique id.
    """
    prefix = key_prefix_of(envelope)
    may_know_key = key is not None and (is_of_member(key) or (prefix is not None and key.startswith(prefix)))
    return id_of(unique_id, key if may_know_key else None)


def unknown_run(cell: TransactionalCell, handler: Message, id: object) -> BaseException:
    """Return the `UnknownRun` for an id that finds nothing. It is marked as final, so a handle does not ask again."""
    what = (
        f"{cell.name}.{handler.name} has no run {id!r:.100}: none has begun with that id, or it has ended and is "
        "not kept any more. @handler(keep=…) keeps runs for longer"
    )
    return mark_final(cell.error(UnknownRun, handler, what, NOT_SENT))


async def outcome_of(
    cell: TransactionalCell, handler: Message, found: ArchivedRun | StoredReply
) -> tuple[Any, BaseException | None]:
    """Return ``(result, None)`` or ``(None, exception)`` for a run that has ended.

    A `StoredReply` holds the outcome itself. That of an archived run is read from the store: bytes for a result, and
    otherwise an encoded exception. The exception is marked as final, so that the handle does not ask again.
    """
    codec = cell.store.codec

    def fitted(result: object) -> tuple[Any, BaseException | None]:
        stamp = ResultStamp.of(handler.function)
        try:
            return stamp.fitted(result, found.result_stamp, f"{cell.name}.{handler.name}", codec.field_history), None
        except CodecError as error:
            return None, mark_final(error)

    if isinstance(found, StoredReply):
        if found.failure is None:
            return fitted(found.value)
        failure = found.failure
    else:
        outcome = await stored_outcome(cell.store, cell.row.name, found.id)
        if outcome is None:  # It has expired and was removed, just after its summary was read.
            return None, unknown_run(cell, handler, found.id)
        if isinstance(outcome, bytes):
            return fitted(codec.unpack_stored(outcome, value_at=0)[0])
        failure = outcome
    return None, mark_final(rebuild_error(failure, codec))
