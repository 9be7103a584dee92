"""Effects: actions that the protocol's state machines return, and that the driver carries out."""

from dataclasses import dataclass

from ..member import Event, Member, View
from ..partitions.handoff import Open
from ..storage.cluster_row import ClusterRowContents
from .agreement import Ballot, Vote
from .claims import MemberClaim
from .membership import DatagramMessage, Message


@dataclass(frozen=True, slots=True)
class SendUdp:
    """Send one datagram, which only `recipient`, the `(id, incarnation)` of a node, can open."""

    address: str
    recipient: tuple[str, int]
    message: DatagramMessage
    claims: tuple[MemberClaim, ...] = ()


@dataclass(frozen=True, slots=True)
class Send:
    """Send one frame over TCP, connecting first if necessary."""

    address: str
    message: Message
    claims: tuple[MemberClaim, ...] = ()


@dataclass(frozen=True, slots=True)
class SendDirect:
    """Send one frame over a connection that this node has recently dialled at exactly this address, or dials now."""

    address: str
    message: Message


@dataclass(frozen=True, slots=True)
class TryConnect:
    """Open a TCP connection to the address and close it again. Report whether it was accepted."""

    address: str


@dataclass(frozen=True, slots=True)
class Dial:
    """Contact the node at the address, whose id may be unknown."""

    address: str


@dataclass(frozen=True, slots=True)
class InstallView:
    """Make this view the current one."""

    view: View


@dataclass(frozen=True, slots=True)
class Notify:
    """Deliver a membership event to the application."""

    event: Event


@dataclass(frozen=True, slots=True)
class Changed:
    """SWIM's claim about a node has changed."""

    claim: MemberClaim


@dataclass(frozen=True, slots=True)
class Record:
    """The state that a voter must recover after a restart in order to vote.

    Attributes:
        incarnation: The highest incarnation that this node has used.
        view: The view whose successor is being voted on; None if the node has no generation.
        promised: The highest ballot promised under that view.
        vote: The latest vote under that view.
    """

    incarnation: int
    view: View | None = None
    promised: Ballot | None = None
    vote: Vote | None = None


@dataclass(frozen=True, slots=True)
class Persist:
    """Write and fsync the record, and only afterwards send the messages in `then`.

    Records are written in order. A newer record may replace one that is still queued.
    """

    record: Record
    then: tuple[Send, ...] = ()


@dataclass(frozen=True, slots=True)
class LeaseUntil:
    """Set the lease's expiry time, on this node's clock. -inf ends the lease."""

    until: float


@dataclass(frozen=True, slots=True)
class SelfFence:
    """Stop all actors immediately, because this incarnation has ended. The node continues as the new one, `me`."""

    why: str
    me: Member


@dataclass(frozen=True, slots=True)
class Check:
    """Open a new connection to the address, and report a refusal or the incarnation that accepted."""

    address: str


@dataclass(frozen=True, slots=True)
class Depart:
    """This node has left the cluster, and its process may exit."""


@dataclass(frozen=True, slots=True)
class Excluded:
    """Report why this node cannot be a member, and which node refused it."""

    why: str
    member: str
    address: str


@dataclass(frozen=True, slots=True)
class TooOld:
    """Stop this node with an error, because a member of its cluster runs a release that is too old for it."""

    why: str


@dataclass(frozen=True, slots=True)
class Warn:
    """Log a warning about a member for the operator."""

    what: str
    member: str
    address: str


@dataclass(frozen=True, slots=True)
class AddressFault:
    """Tell the operator what is wrong with an address, or with a list of them, and which setting mends it."""

    what: str
    address: str


@dataclass(frozen=True, slots=True)
class AskStore:
    """Replace the cluster's row by `new` if it is still as last seen, or only read it. Report the answer or failure."""

    new: ClusterRowContents | None


@dataclass(frozen=True, slots=True)
class StandBy:
    """Let the node finish starting without a view: nodes that it cannot reach serve its cluster."""


Effect = (
    SendUdp
    | Send
    | SendDirect
    | TryConnect
    | Dial
    | InstallView
    | Open
    | Notify
    | Changed
    | Warn
    | AddressFault
    | Persist
    | LeaseUntil
    | SelfFence
    | Check
    | Depart
    | Excluded
    | TooOld
    | AskStore
    | StandBy
)
