"""`DurableActor`, and the validation of its subclasses.

A subclass must declare its state type and be able to create an initial state. Handlers that write must not interleave:
two turns that share the state could not be committed or rolled back separately.
"""

import inspect
import sys
from datetime import timedelta
from types import EllipsisType
from typing import Any, ClassVar, Generic, TypeVar, Unpack, cast, get_args, get_origin

from .actor import Actor, ClassKeywords, forget_class
from .indexes import DeclaredIndex, indexes_in
from .methods import Method, method_of
from .signatures import signature
from .stored import declared_in

_PLAIN = ("initial_state", "migrate")
_SPAN_MAX = 1000 * 365.25 * 86400
_VIEW_BYTES_MAX = 63  # PostgreSQL would cut a longer name


class DurableActor[S](Actor):
    """Base class of actors whose state is stored, and so survives restarts and moves.

    Subclass it with the type of the state: ``class Account(DurableActor[Balance], name="bank.Account")``. The state is
    a dataclass, a pydantic model, a msgspec Struct, or any structure of plain values. Other attributes are neither
    saved nor restored. Stored state is looked up by ``name=``. The default changes if the class is moved or renamed,
    and a node then refuses the class until it has one.

    Each message is a transaction. When the handler returns, changed state is saved before the reply is sent. When the
    handler raises, the state rolls back to the last save. Tells, spawns and timers take effect only after the save.
    Asks are sent immediately and are not rolled back. Data that grows belongs in a `stored_list` or `stored_dict`, and
    a message that must survive a crash is sent with `Context.send`; both are saved with the state.

    A method with ``@handler(resumable=True)`` is a workflow, which resumes after a crash; see `Context.step`.

    In addition to the class keywords of `Actor`, ``shares_commit=True`` sets that `handler` option for every handler
    that saves. ``expire_after=``, in seconds or as a `timedelta`, deletes the state of a keyed actor that has saved
    nothing for that long, and has no reminder, run or unsent message. Subclasses inherit it; ``None`` turns it off.
    ``sql_view=`` names a read-only view in PostgreSQL or SQLite, with each actor's ``key`` and ``state`` as JSON. A
    subclass has its own rows, and so does not inherit it.

    Attributes:
        state: The state, loaded before ``__init__`` runs. Mutate it or assign a new value. Its first value belongs in
            `initial_state`: an assignment in ``__init__`` raises `TypeError`.
        schema: The schema version of the state. Increase it when `migrate` must convert stored state.
    """

    state: S
    schema: ClassVar[int] = 1
    __is_durable__ = True
    __expire_after__: ClassVar[float | None] = None
    __sql_view__: ClassVar[str | None] = None
    __indexes__: ClassVar[tuple[DeclaredIndex[Any], ...]] = ()
    __state_type__: ClassVar[Any] = None
    __state_parameter__: ClassVar[Any] = S  # type: ignore[misc]  # the type variable itself

    def __init_subclass__(
        cls,
        *,
        shares_commit: bool | None = None,
        expire_after: float | timedelta | EllipsisType | None = ...,
        sql_view: str | None = None,
        **keywords: Unpack[ClassKeywords],
    ) -> None:
        """Validate the state type, schema and handlers of a new subclass."""
        if shares_commit not in (None, True, False):
            raise TypeError(f"class {cls.__qualname__}: shares_commit={shares_commit!r}; it takes True or False")
        if shares_commit is not None:
            cls.__shares_commit__ = bool(shares_commit)
        if expire_after is not ...:
            cls.__expire_after__ = _span(cls, expire_after)
        cls.__sql_view__ = _view_name(cls, sql_view)
        super().__init_subclass__(**keywords)
        _find_state_type(cls)
        _check(cls)
        cls.__indexes__ = indexes_in(cls)

    def initial_state(self) -> S:
        """Return the state to use when none is stored. The default calls the state type without arguments."""
        return cast("S", type(self).__state_type__())

    def migrate(self, old: Any, schema: int) -> Any:
        """Convert stored state whose schema version is lower than the class's `schema`.

        Args:
            old: The stored state. A record (such as a dataclass or model) is passed as a dict of its fields. For a
                subclass or in a union, ``old.class_name`` names its class, and a member of a union that still loads is
                an instance. An enum member that no longer loads is its name, and such a named tuple is a tuple.
                A nested record is an instance, with its former fields as attributes. It is a dict of its fields if it
                no longer loads, or has slots and so cannot hold them.
            schema: The version with which the state was stored.

        Returns:
            The new state. For a record this may be a dict of fields; missing fields get their defaults.
        """
        return old


forget_class(DurableActor)  # a base class, which nodes do not host


def _span(cls: type, given: object) -> float | None:
    if given is None:
        return None
    seconds = given.total_seconds() if isinstance(given, timedelta) else given
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 < seconds < _SPAN_MAX:
        raise TypeError(
            f"class {cls.__qualname__}: expire_after={given!r}; it takes seconds or a timedelta, above 0 and below "
            f"1,000 years, or None"
        )
    return float(seconds)


def _view_name(cls: type, given: object) -> str | None:
    if given is None:
        return None
    is_name = isinstance(given, str) and given.isprintable() and 0 < len(given.encode()) <= _VIEW_BYTES_MAX
    if not is_name or str(given).lower().startswith(("ringcast_", "sqlite_", "pg_")):
        raise TypeError(
            f"class {cls.__qualname__}: sql_view={given!r:.100}; it takes a name of 1 to {_VIEW_BYTES_MAX} bytes that "
            f"does not begin with ringcast_, sqlite_ or pg_"
        )
    return str(given)


def _find_state_type(cls: type[DurableActor[Any]]) -> None:
    for base in cast("tuple[Any, ...]", vars(cls).get("__orig_bases__", ())):
        origin: Any = get_origin(base)
        if not (isinstance(origin, type) and issubclass(origin, DurableActor)):
            continue
        parameters: tuple[Any, ...] = cast("Any", origin).__parameters__
        if origin.__state_parameter__ in parameters:
            found = get_args(base)[parameters.index(origin.__state_parameter__)]
            if isinstance(found, TypeVar):
                cls.__state_parameter__ = found
            else:
                cls.__state_type__ = found
                cls.__state_parameter__ = None
        return


def _check(cls: type[DurableActor[Any]]) -> None:
    name = cls.__qualname__
    for attribute in _PLAIN:
        if inspect.iscoroutinefunction(function := getattr(cls, attribute)) or not callable(function):
            raise TypeError(
                f"{name}.{attribute} is a plain method, and cannot be async: define it as `def {attribute}(self, …)`"
            )
    if isinstance(cls.schema, bool) or not isinstance(cls.schema, int) or not 0 < cls.schema < 1 << 31:
        raise TypeError(f"{name}.schema = {cls.schema!r}: it takes a whole number, at least 1")
    for base in cls.__mro__:
        if base in (DurableActor, Actor, Generic, object):
            continue
        for attribute, value in vars(base).items():
            if not attribute.startswith("_") and (method := method_of(attribute, value)) and not method.is_static:
                _check_handler(f"{name}.{attribute}", method)
    declared_in(cls)
    kind = cls.__state_type__
    if kind is None and cls.__state_parameter__ is DurableActor.__state_parameter__ and Generic not in cls.__bases__:
        raise TypeError(f"class {name}: say what its state is, such as DurableActor[Balance]")
    if isinstance(kind, str) or type(kind).__name__ == "ForwardRef":
        raise TypeError(
            f"class {name}: its state's type is named by a string; define the type first, and drop the quotes"
        )
    if (
        kind is not None
        and cast("Any", cls).initial_state is cast("Any", DurableActor).initial_state
        and not _needs_no_arguments(kind)
    ):
        shown = getattr(kind, "__qualname__", kind)
        raise TypeError(
            f"class {name}: {shown} cannot be made without arguments, so define the initial state: "
            f"`def initial_state(self) -> {shown}`"
        )


def _check_handler(where: str, method: Method) -> None:
    options = method.options
    if options.reentrant:
        raise TypeError(
            f"{where} is reentrant, but a turn of a durable actor is a transaction, which cannot be interleaved: "
            "leave out reentrant=True, or make the handler read_only"
        )
    if method.streams and not (options.read_only or options.background):
        raise TypeError(
            f"{where} streams, and would hold its transaction open until the caller stops reading: "
            "mark it @handler(read_only=True), or @handler(background=True) to change the state in context.turn()"
        )


def _needs_no_arguments(kind: Any) -> bool:
    """Return whether a state type can be called without arguments."""
    if not callable(kind):
        return False
    if isinstance(kind, type) and hasattr(kind, "__struct_defaults__"):
        return _has_all_defaults(kind)
    try:
        parameters = signature(kind).parameters.values()
    except TypeError, ValueError:  # many built-in types have no signature, and need no arguments
        return True
    return all(
        parameter.default is not parameter.empty or parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        for parameter in parameters
    )


def _has_all_defaults(struct: Any) -> bool:
    """Return whether each field of a msgspec Struct has a default. Its signature would evaluate the annotations."""
    no_default = sys.modules["msgspec"].NODEFAULT
    defaults = [default for default in struct.__struct_defaults__ if default is not no_default]
    return len(defaults) == len(struct.__struct_fields__)
