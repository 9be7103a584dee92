"""`Supervisor`: an actor that declares its children.

Every actor supervises the actors that it spawns. A `Supervisor` lists them in `children`, and the runtime starts them
in that order whenever the supervisor starts.
"""

import inspect
import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Unpack, cast

from .actor import Actor, ClassKeywords
from .messages import handler
from .placement import Placement, check_on
from .props import Props
from .ref import ActorRef, spawned_path
from .spawned import ParentPath
from .supervision import PERMANENT, Restart, are_numbers

NAMES_SHOWN = 20
"""The most children that an error message lists."""

_DISPLAY_NAME = re.compile(r"[^/(\[]+\((/.*)\)")
"""A spawned actor as ``ringcast tree`` prints it, such as ``home.Home(/Home)``. The group is its path."""


@dataclass(frozen=True, slots=True)
class ChildSpec:
    """The declaration of a supervisor's child: ``ChildSpec(props(Db, url), name="db")``.

    Attributes:
        props: The child's class and constructor arguments.
        name: A name unique among its siblings; defaults to the class name.
        restart: The restart policy: `PERMANENT`, `TRANSIENT` or `TEMPORARY`.
        on: The placement; defaults to the class's ``placement``.
        shutdown: Seconds that a running turn, and then `on_stop`, may take when the child must stop; defaults to the
            ``drain_timeout`` of its node.
    """

    props: Props[Any]
    name: str = ""
    restart: Restart = PERMANENT
    on: Placement | None = None
    shutdown: float | None = None

    def __post_init__(self) -> None:
        """Validate the fields and fill in the default name."""
        if not isinstance(self.props, Props):
            raise TypeError(f"ChildSpec takes props(Worker, …), not {self.props!r}")
        if not isinstance(self.name, str) or len(self.name) > 200:
            raise TypeError(f"ChildSpec(name={self.name!r}): it takes a string of 1 to 200 characters")
        if not isinstance(self.restart, Restart):
            raise TypeError(f"ChildSpec(restart={self.restart!r}): it takes PERMANENT, TRANSIENT or TEMPORARY")
        check_on(self.on)
        if self.shutdown is not None and not (are_numbers(self.shutdown) and self.shutdown >= 0):
            raise TypeError(
                f"ChildSpec(shutdown={self.shutdown!r}): it takes a non-negative number of seconds, or None"
            )
        if not self.name:
            object.__setattr__(self, "name", self.props.cls.__name__)


class Supervisor(Actor, ABC):
    """Base class of actors that declare their children by overriding `children`.

    Children start one after another, in order, and stop in reverse order. The class keyword ``supervision`` decides
    which children restart after a failure, how often, and after what delay. Start a supervisor once per cluster with
    `Node.supervise`, or as the child of another supervisor.

    A child that cannot start delays the later ones, except under `OneForOne`. A `TRANSIENT` child that has ended is not
    restarted with its siblings, unlike in OTP. Like a `TEMPORARY` one, it runs again when the supervisor restarts.
    """

    __is_supervisor__ = True

    def __init_subclass__(cls, **keywords: Unpack[ClassKeywords]) -> None:
        """Check that `children` is not asynchronous."""
        super().__init_subclass__(**keywords)
        if inspect.iscoroutinefunction(cls.children) or inspect.isasyncgenfunction(cls.children):
            raise TypeError(
                f"{cls.__qualname__}.children must be a plain method: `def children(self)`. Children that are known "
                "only after waiting for something are added in `on_start`, by `await self.add_child(spec)`"
            )

    @abstractmethod
    def children(self) -> Sequence[ChildSpec]:
        """Return the child specs in start order. Called each time the supervisor starts.

        If it returns different arguments for a running child, it is called a second time, to distinguish a real change
        from a value that differs on every call, such as the current time.
        """

    async def add_child(self, spec: ChildSpec, wait: bool = False) -> Any:
        """Start another child and return its ref. If one of that name and class is running, return that child's ref.

        The child comes last in start order. Like a declared child, it starts again when the supervisor restarts.

        Args:
            spec: The child.
            wait: Whether to wait until a new child has started. If its constructor or `on_start` raises, so does this
                call, and the child is forgotten without counting as a failure.

        Raises:
            ValueError: If a child of another class has that name. Call `remove_child` first.
        """
        return await self.context._activation.add_child(spec, wait)

    async def remove_child(self, name: str) -> bool:
        """Stop the named child permanently and wait until it has ended. Return whether it existed."""
        found = self.context.child(name)
        if found is None:
            return False
        await self.context.stop(found)
        return True

    @handler(read_only=True)
    async def child(self, name: str) -> Any:
        """Return the ref of the named child.

        Raises:
            LookupError: If no child has that name.
        """
        found = self.context.child(name)
        if found is None:
            children = self.context._activation.children
            names = ", ".join(islice(children, NAMES_SHOWN)) or "none"
            more = f" and {len(children) - NAMES_SHOWN} more" if len(children) > NAMES_SHOWN else ""
            raise LookupError(f"{type(self).__name__} has no child {name!r}; it has {names}{more}")
        return found


def specs_of(supervisor: Supervisor, names: set[str]) -> Iterator[ChildSpec]:
    """Yield a supervisor's validated child specs, and add their names to `names`.

    Raises:
        TypeError: If `children` returns anything but child specs with distinct names.
    """
    where = f"{type(supervisor).__qualname__}.children()"
    declared: Any = supervisor.children()
    if not isinstance(declared, Iterable):
        raise TypeError(f"{where} returned {declared!r}; it returns a list of ChildSpec(props(Worker, …), name=…)")
    for spec in cast("Iterable[ChildSpec]", declared):
        if not isinstance(spec, ChildSpec):
            raise TypeError(f"{where} returned {spec!r}; make sure it returns ChildSpec(props(…), name=…) objects")
        if spec.name in names:
            raise TypeError(f"{where} has two children named {spec.name!r}; give each a name=… of its own")
        names.add(spec.name)
        yield spec


def name_to_look_up(cls: object, name: object) -> str:
    """Return the name for the arguments of ``lookup``, or raise `TypeError`. The default is that of ``supervise``."""
    if name is None and isinstance(cls, type) and issubclass(cls, Supervisor):
        return cls.__name__
    if name is None:
        raise TypeError(f"lookup({cls!r}) needs the actor's name: only a Supervisor has one by default")
    if not isinstance(name, str) or not 0 < len(name) <= 200:
        raise TypeError(f"name={name!r:.220}: a spawned actor's name is a string of 1 to 200 characters")
    return name


def parent_to_look_in(parent: object) -> ParentPath | None:
    """Return what the ``parent`` of a ``lookup`` names; None for the root.

    Raises:
        TypeError: If it is neither a ref nor a path.
    """
    if parent is None:
        return None
    if isinstance(parent, ActorRef):
        return ParentPath(spawned_path(parent), parent._type_name)
    if not isinstance(parent, str) or not parent.strip():
        raise TypeError(
            f"parent={parent!r:.220}: it takes the parent's ref, or its path as `ringcast tree` prints it, "
            "such as '/Home'"
        )
    text = parent.strip()
    if shown := _DISPLAY_NAME.fullmatch(text):
        return ParentPath(shown[1])
    names = text.strip("/")
    return ParentPath(f"/{names}") if names else None
