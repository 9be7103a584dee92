"""What a supervisor has said about one child, in a form that can be sent to the child's node and stored in its row."""

from dataclasses import dataclass

from ...actors.ref import ActorRef
from ...actors.supervision import Restart


@dataclass(frozen=True, slots=True)
class ChildOptions:
    """The settings of a child beside its arguments, placement and restart policy. `notes_format` encodes them.

    Attributes:
        is_declared: True if the supervisor's ``children()`` lists the child, and False if it was added at run time.
            None for an actor under the root, or under a parent that orders no children.
        rank: The position of an added child among its siblings.
        shutdown: Seconds that the child may take to stop; None for the node's default.
        is_provisional: Whether a node has brought it back after rejoining, and no spawn of its name has come since.
    """

    is_declared: bool | None = None
    rank: int = 0
    shutdown: float | None = None
    is_provisional: bool = False


NO_OPTIONS = ChildOptions()


@dataclass(frozen=True, slots=True)
class ChildDeclaration:
    """One `ChildSpec`, or one call of ``spawn``, in encoded form.

    Attributes:
        type_name: The wire name of the actor's class.
        restart: The restart policy.
        options: The remaining settings.
        spec: The encoded constructor arguments and placement. Empty until `Spawner.encode` has added them.
        is_local: Whether the actor stays on the node that spawns it. Its arguments are then not in `spec`.
    """

    type_name: str
    restart: Restart
    options: ChildOptions
    spec: bytes = b""
    is_local: bool = False

    def can_be_sent_to(self, child: ActorRef) -> bool:
        """Return whether this declaration is for the child's class, and holds all that another node needs."""
        return self.type_name == child._type_name and bool(self.spec) and not self.is_local
