"""The settings and callbacks that `Membership` passes to its `Driver`."""

import socket
from collections.abc import Callable
from dataclasses import dataclass

from ringcast.errors import ConfigError, HandshakeRefused

from .agreement.joining import Founding
from .lease_gate import Gate
from .member import Event, Member, View
from .messages.agreement import Charter
from .messages.effects import Record
from .partitions.handoff import Open, Shares
from .storage.archive import Archive
from .storage.cluster_row import Register


@dataclass(frozen=True, slots=True)
class Callbacks:
    """The driver's callbacks, which all run on the membership thread.

    `on_departed` is called when this node has finished leaving, and `on_refusal` when a seed or a member does not let
    it join. `Membership.__init__` describes the others.
    """

    on_view: Callable[[View], None]
    on_event: Callable[[Event], None]
    on_opened: Callable[[tuple[Open, ...]], None]
    on_lease: Callable[[], None]
    on_fence: Callable[[str, Member], None]
    on_departed: Callable[[], None]
    on_connection: Callable[[socket.socket, bytes], None]
    on_refusal: Callable[[HandshakeRefused | ConfigError], None]
    on_failure: Callable[[BaseException], None]
    on_met: Callable[[str], None]
    on_stand_by: Callable[[], None]


@dataclass(frozen=True, slots=True)
class AgreementSetup:
    """A node's settings for the agreement protocol.

    Attributes:
        gate: The lease gate, which permits the actors' effects.
        shares_of: Computes the partitions that a node owns in a view.
        founding: The conditions under which the node may found a generation.
        charter: The settings that must be equal on all members.
        archive: Storage for votes; None if the node never restarts with the same id.
        record: The voter record loaded from the archive.
        trusts_refusal: Whether refused connections count as proof of a member's death.
        doubts_address: Whether the advertised address was configured, and so may lead to another node.
        register: The place of the cluster's row, if `founding` says that the node uses it.
        hosts: The machine's private addresses, if the node may choose among them; see `transport/networks.py`.
    """

    gate: Gate
    shares_of: Shares
    founding: Founding
    charter: Charter
    archive: Archive | None = None
    record: Record | None = None
    trusts_refusal: bool = True
    doubts_address: bool = False
    register: Register | None = None
    hosts: tuple[str, ...] = ()
