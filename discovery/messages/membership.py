"""SWIM message types, and the envelope that wraps every membership message.

An `MembershipPacket` names the sender and piggybacks claims about other nodes. Pings and gossip use UDP or TCP. All
other messages use TCP only, where the connection authenticates the sender.
"""

from dataclasses import dataclass

from ..partitions.handoff import Drained, DrainedSeen
from .agreement import AgreementMessage
from .claims import MemberClaim


@dataclass(frozen=True, slots=True)
class Ping:
    """A liveness probe. Only the node `target` replies, not another node that has taken over its address."""

    seq: int
    target: str


@dataclass(frozen=True, slots=True)
class Ack:
    """The successful reply to the `Ping` or `PingRequest` numbered `seq`."""

    seq: int


@dataclass(frozen=True, slots=True)
class ProbeNack:
    """A reply to the `PingRequest` numbered `seq`: the relay is alive, but the target has not answered yet."""

    seq: int


@dataclass(frozen=True, slots=True)
class PingRequest:
    """Asks the recipient to ping an incarnation of `target` on the sender's behalf, and to reply with `seq`."""

    seq: int
    target: str
    incarnation: int
    address: str


@dataclass(frozen=True, slots=True)
class Gossip:
    """An empty message, sent only for the envelope's claims."""


@dataclass(frozen=True, slots=True)
class Exchange:
    """A full state sync: the envelope has all the sender's claims. `wants_reply` requests the recipient's."""

    wants_reply: bool


@dataclass(frozen=True, slots=True)
class WrongCluster:
    """Rejects a node of another cluster or protocol version, and states the sender's own."""

    cluster: str
    protocol: int


@dataclass(frozen=True, slots=True)
class DialBack:
    """Asks the member `dialler` to connect to `address`, and to send `DialledBack` there.

    Any recipient answers with `DialBackSeen`, which is all that is asked for if `dialler` is empty. A member that is
    not the dialler passes the request on. A sender that names itself asks the recipient to connect, and not to answer.
    """

    dialler: str
    address: str


@dataclass(frozen=True, slots=True)
class DialBackSeen:
    """The answer to `DialBack`, on the connection that has carried the request."""


@dataclass(frozen=True, slots=True)
class DialledBack:
    """Says that the sender has opened the connection that carries this message, to `address`."""

    address: str


DatagramMessage = Ping | Ack | ProbeNack | PingRequest | Gossip
"""Messages allowed over UDP. A datagram proves that some member sent it, but not which one."""

Message = (
    DatagramMessage
    | Exchange
    | WrongCluster
    | AgreementMessage
    | Drained
    | DrainedSeen
    | DialBack
    | DialBackSeen
    | DialledBack
)


@dataclass(frozen=True, slots=True)
class MembershipPacket:
    """The content of one datagram or TCP frame.

    Attributes:
        sender: The sending incarnation, as a claim that it is alive.
        message: The message.
        claims: Piggybacked claims about other nodes, possibly including the recipient.
    """

    sender: MemberClaim
    message: Message
    claims: tuple[MemberClaim, ...] = ()
