"""Records what the public API does not show: which calls ringcast repeats, and what it reads in the store."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any
from unittest import mock

from ringcast import Actor, Node
from ringcast.actors.actor import actor_type, imported_types
from ringcast.actors.job_target import is_job_class
from ringcast.discovery.partitions import groups, ring
from ringcast.runtime.links.calls import OutboundMessage, OutstandingCall
from ringcast.runtime.links.link import PeerLink
from ringcast.runtime.routing import recovery
from ringcast.runtime.stores import MemoryStore
from ringcast.runtime.stores.sql_views import JSON_ITEM
from ringcast.runtime.supervision.rebalancing import rebalancer
from ringcast.runtime.supervision.rebalancing.transfers import ActorTransfers
from ringcast.runtime.transport import frames
from ringcast.runtime.transport.turn_effects import outline
from ringcast.testing import ClusterNode
from tests.job_probes import JobProbe

from .record import IsolatedProcess, record
from .workload.ballast import is_ballast

_REPEATED = ("work", "work_until_cancelled", "read")


def _first_argument(sent: OutboundMessage | bytes) -> Any:
    parts = outline(sent.frame if isinstance(sent, OutboundMessage) else sent)
    if parts[0] in (frames.FOR_CLIENT, frames.CALL):
        sealed = parts[7][0] if parts[0] == frames.FOR_CLIENT else parts[7]
        if isinstance(sent, OutboundMessage) and sent.buffers:  # large arguments travel beside the frame
            sealed = bytes(sent.buffers[0])
        return outline(sealed)[0][0]
    return parts[6] if parts[0] == frames.REQUEST else parts[6][0][0]


@contextlib.contextmanager
def probes() -> Generator[None]:
    queue_again, refuse, read_rows = vars(recovery)["queue_again"], PeerLink.refuse, MemoryStore.read_rows

    def note_repetition(call: OutstandingCall, *, is_ahead: bool, interrupted_on: Any) -> None:
        if call.message.name in _REPEATED and (sent := call.outbound) is not None:
            party = record.cluster.here()
            recorded = record.calls.get(_first_argument(sent))
            if recorded is not None:
                recorded.repetitions.append((party.node.id if isinstance(party, ClusterNode) else "", call.number))
        queue_again(call, is_ahead=is_ahead, interrupted_on=interrupted_on)

    def note_refusal(link: PeerLink, number: int, error: list[Any]) -> None:
        record.refusals.setdefault((link.peer, number), record.now)
        refuse(link, number, error)

    async def note_reads(store: MemoryStore, ids: Sequence[str], *more: Any, **options: Any) -> Any:
        record.ballast_reads += sum(map(is_ballast, ids))
        return await read_rows(store, ids, *more, **options)

    with (
        mock.patch.object(recovery, "queue_again", note_repetition),
        mock.patch.object(PeerLink, "refuse", note_refusal),
        mock.patch.object(MemoryStore, "read_rows", note_reads),
        JobProbe(lambda: record.cluster, overlaps=record.jobs_active_twice).watching(),
    ):
        yield


@contextlib.contextmanager
def even_loads_for_few_hosts() -> Generator[None]:
    """Bound the loads from two hosts on and without slack, so that a small cluster moves keys between healthy nodes."""
    try:
        with mock.patch.object(groups, "BOUNDED_FROM", 2), mock.patch.object(ring, "LOAD_PERCENT", 100):
            _forget_owners()
            yield
    finally:
        _forget_owners()


def _forget_owners() -> None:
    groups.owners_of.cache_clear()
    groups.share_of.cache_clear()


def actor_classes_in(package: str) -> list[type[Actor]]:
    """Return the actor classes that a package defines, without those of its jobs."""
    found = imported_types(lambda cls: cls.__module__.startswith(package) and not is_job_class(cls))
    return [actor.cls for actor in found]


@contextlib.contextmanager
def class_keyword(cls: type[Actor], name: str, value: object) -> Generator[None]:
    """Change a keyword in place. A subclass would have another name, by which the checks know their actors."""
    options = cls.__class_options__
    original = getattr(options, name)
    object.__setattr__(options, name, value)
    try:
        yield
    finally:
        object.__setattr__(options, name, original)


@contextlib.contextmanager
def frequent_rebalancing(on_move: Callable[[str, str], None]) -> Generator[None]:
    """Shorten the pauses of rebalancing, and report the actor's key and the new node's id at each move."""
    send = ActorTransfers.send

    def note_move(transfers: ActorTransfers, cell: Any, target: tuple[str, int]) -> None:
        on_move(cell.actor.context.key, target[0])
        send(transfers, cell, target)

    with (
        mock.patch.object(rebalancer, "QUIET", 1.0),
        mock.patch.object(rebalancer, "STEP_PAUSE", 0.2),
        mock.patch.object(ActorTransfers, "send", note_move),
    ):
        yield


async def json_of_states(node: Node, cls: type[Actor], keys: Iterable[str]) -> list[list[object]]:
    """Return the key and the state of those actors that an SQL view would show."""
    store = node._parts.store
    rows = await store.index_store().read_rows([store.row_of(actor_type(cls), key) for key in keys], JSON_ITEM)
    return [[json.loads(line) for line in row.item.splitlines()] for row in rows if row.item]


def watch_isolated(handle: Any, process: IsolatedProcess) -> None:
    """Record when the process of an isolated object ends. A simulated one has no pid to watch."""

    def on_ended(_: object) -> None:
        process.ended = record.now

    handle.process.worker.ended.add_done_callback(on_ended)
