"""`index`: finds durable actors by a value that is computed from their state."""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

import inspect
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Any, Literal, Protocol, cast, overload

from .turn import refuse_between_steps

if TYPE_CHECKING:
    from .actor import ActorType
    from .durable import DurableActor


class Stateful[S](Protocol):
    """The ref of a durable actor. Unlike `DurableActor`, it lets a type checker widen the type of the state."""

    @property
    def state(self) -> S: ...


NAME_BYTES_MAX = 60

VALUES_MAX = 256
"""The most values of one state in an index with ``many=True``."""


@dataclass(frozen=True, slots=True)
class Found[S, V]:
    """One result of `Node.find`.

    Attributes:
        key: The actor's key.
        value: The result of the index function for this state. With ``many=True``, the value that matched.
        state: A copy of the saved state.
        cursor: Pass this as ``after=`` to get the following results. It is URL-safe.
    """

    key: Any
    value: V
    state: S
    cursor: str


@dataclass(frozen=True, slots=True)
class Index[S, V]:
    """An index of one class, such as ``Device.by_customer``; see `index`."""

    cls: type[DurableActor[S]]
    name: str
    version: int
    function: Callable[[S], V | None]
    many: bool = False

    def __repr__(self) -> str:
        """Show the class and the attribute."""
        return f"{self.cls.__qualname__}.{self.name}"


class DeclaredIndex[V]:
    """The result of `index`. Reading it as a class attribute returns that class's `Index`."""

    def __init__(
        self, function: Callable[[Any], Any], version: int, expose: bool | None = None, many: bool = False
    ) -> None:
        """Check the arguments of `index`."""
        if not callable(function) or inspect.iscoroutinefunction(function):
            raise TypeError(f"index({function!r:.100}): it takes a plain function of the state")
        if type(version) is not int or not 0 < version < 1 << 31:
            raise TypeError(f"index(…, version={version!r:.100}): it takes a whole number, at least 1")
        if expose is not None and type(expose) is not bool:
            raise TypeError(f"index(…, expose={expose!r:.100}): it takes True, for clients to use the index, or False")
        if type(many) is not bool:
            raise TypeError(f"index(…, many={many!r:.100}): it takes True, if the function returns several values")
        self.name = ""
        self.function = function
        self.version = version
        self.expose = expose
        self.many = many

    def __set_name__(self, owner: type, attribute: str) -> None:
        """Take the attribute's name."""
        where = f"{owner.__qualname__}.{attribute}"
        if not getattr(owner, "__is_durable__", True):
            raise TypeError(f"{where} is an index of saved states: make {owner.__qualname__} a DurableActor[…]")
        if len(attribute.encode()) > NAME_BYTES_MAX:
            raise TypeError(f"{where}: the name of an index has at most {NAME_BYTES_MAX} bytes")
        self.name = self.name or attribute

    def __get__[S](self, actor: object, owner: type[DurableActor[S]], /) -> Index[S, V]:
        """Return the index of this very class. A subclass has its own, as it has its own rows."""
        return Index(owner, self.name, self.version, self.function, self.many)


@overload
def index[V](
    function: Callable[[Any], V | None], *, version: int = 1, expose: bool | None = None, many: Literal[False] = False
) -> DeclaredIndex[V]: ...


@overload
def index[V](
    function: Callable[[Any], Iterable[V] | None], *, version: int = 1, expose: bool | None = None, many: Literal[True]
) -> DeclaredIndex[V]: ...


def index(
    function: Callable[[Any], Any], *, version: int = 1, expose: bool | None = None, many: bool = False
) -> DeclaredIndex[Any]:
    """Declare an index in the body of a `DurableActor`: ``by_customer = index(lambda state: state.customer)``.

    Its entries are saved with the state, so `Node.find` shows a change as soon as the call has returned.

    Args:
        function: Returns the indexed value for a state, or None to exclude the actor. It must depend only on the state.
            The value can be a str, bytes, number, bool, UUID, enum member, date, time, datetime, timedelta, or a tuple
            of these and None.
        version: Increase this when you change the function, or the values of an enum that it returns. The index is then
            rebuilt in the background.
        expose: Whether clients may use the index with `find` and `count`. Any exposed index also allows `read`, so
            clients can see the whole state of every actor of the class. The class's own ``expose`` opens
            no index.
        many: Whether the function returns multiple values (up to 256), such as a list of tags. The actor is indexed
            under each.
    """
    return DeclaredIndex(function, version, expose, many)


def values_of(index: Index[Any, Any] | DeclaredIndex[Any], state: object) -> list[Any]:
    """Return the values under which an index has a state. Besides the function's errors, raise if they are too many."""
    if (found := cast("Any", index).function(state)) is None or not index.many:
        return [] if found is None else [found]
    if isinstance(found, str | bytes):
        raise TypeError("with many=True the function must return a list or a set of values, not one text string")
    values: list[object] = list(islice(found, VALUES_MAX + 1))
    if len(values) > VALUES_MAX:
        raise ValueError(
            f"the index function returned more than {VALUES_MAX} values, which is the limit with many=True"
        )
    return [value for value in values if value is not None]


def open_indexes(actor: ActorType) -> list[DeclaredIndex[Any]]:
    """Return the indexes of a class that clients may use."""
    declared: tuple[DeclaredIndex[Any], ...] = getattr(actor.cls, "__indexes__", ())
    return [one for one in declared if one.expose]


def indexes_in(cls: type) -> tuple[DeclaredIndex[Any], ...]:
    """Return the indexes that a class declares or inherits, sorted by name."""
    attributes = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
    found: dict[str, DeclaredIndex[Any]] = {}
    for value in attributes.values():
        if type(cast("object", value)) is DeclaredIndex and found.setdefault(value.name, value) is not value:
            raise TypeError(f"class {cls.__qualname__} has two indexes named {value.name!r}: rename one of them")
    return tuple(found[name] for name in sorted(found))


_AS_STEP = 'make it a step, which records its result: await step("name", self.context.read, ref)'


class IndexAccess(ABC):
    """Provides `find`, `count` and `read` to nodes, contexts and clients. None of them activates an actor."""

    __slots__ = ()

    @abstractmethod
    def _open(self, what: str, /, *args: Any, **options: Any) -> Any:
        """See `SharedAccess`."""

    def find[S, V](
        self,
        index: Index[S, V],
        equal: object = ...,
        *,
        start: object = None,
        stop: object = None,
        reverse: bool = False,
        after: str | None = None,
        limit: int | None = None,
        stale_ok: bool = False,
    ) -> AsyncIterator[Found[S, V]]:
        """Iterate over the actors in an index, in the order of their values, and then of their keys.

        Example::

            async for found in node.find(Device.by_customer, ("acme", False), limit=50):
                print(found.key, found.state.firmware)

        Args:
            index: A class attribute declared with `index`.
            equal: The value to match. A shorter tuple matches as a prefix.
            start: The lowest value, inclusive. None sorts first, so a range without `start` includes it.
            stop: The highest value, exclusive.
            reverse: Whether to sort in descending order.
            after: The `Found.cursor` of the last result of the previous page.
            limit: The maximum number of results.
            stale_ok: Whether to respond immediately from the existing entries, even during a build. Some actors may
                then be missing.

        Raises:
            TypeError: If a bound is not a valid index value, or is of a different kind from the entries.
            ValueError: If the cursor is not from this index, or a bound is NaN, too long or too deep.
            StoreError: If the store is unavailable, the index is still incomplete after the ask timeout, or its entries
                do not match the states. A state that cannot be loaded is logged and omitted.
            NotAllowed: If this client may not use the index.
        """
        refuse_between_steps("find()", _AS_STEP)
        found = self._open("finder").find(index, equal, start, stop, reverse, after, limit, stale_ok)
        return cast("AsyncIterator[Found[S, V]]", found)

    async def count(
        self,
        index: Index[Any, Any],
        equal: object = ...,
        *,
        start: object = None,
        stop: object = None,
        stale_ok: bool = False,
    ) -> int:
        """Return the number of results that `find` would yield, without loading their states."""
        refuse_between_steps("count()", _AS_STEP)
        return cast("int", await self._open("finder").count(index, equal, start, stop, stale_ok))

    async def read[S](self, ref: Stateful[S], /) -> S | None:
        """Return a copy of a keyed actor's saved state, or None if it has none.

        Raises:
            StoreError: If the store is unavailable, or the state cannot be loaded.
            NotAllowed: If this client may not read the class.
        """
        refuse_between_steps("read()", _AS_STEP)
        return cast("S | None", await self._open("finder").read(ref))
