"""Split an exception into its arguments and attributes, and rebuild it from them.

An exception's `args` often differ from its constructor's arguments, so the class is not called as pickle would call it.
Its built-in base class initializes it from `args`, and its attributes are restored. A class that defines ``__reduce__``
is called as that specifies: directly, or through ``from_exception_data`` (pydantic's `ValidationError`).
"""

import copyreg
import operator
from typing import Any, cast

from ringcast.errors import MAYBE_EXECUTED, CallError, Certainty, CodecError, RingcastError, StoreError

from .extensions import Code, NeedsPickle, TakeApart
from .record_kind import slot_names, slot_values

_FIELD_TYPES = {"certainty": Certainty, **dict.fromkeys(("actor", "method", "node", "place"), str | None)}
"""The types of a `CallError`'s fields, on which its ``__str__`` relies."""

_FROM_DATA = "from_exception_data"
"""The only factory method that a peer may name. Allowing any name would let it call arbitrary methods."""

_BARE = "bare"
"""In place of a factory: ignore the class's ``__reduce__``, and initialize the exception by its built-in base."""

CAUSE = "__ringcast_cause__"
"""The attribute in which a failure carries the wire form of its ``__cause__``."""

RESTORED = "__ringcast_restored__"
"""The attribute that names those of a failure's attributes which could not be sent, and which its receiver has remade.

They are left out again when the exception is passed on, so that a caught failure can still be sent as a value.
"""

REMOTE_HEADING = "Remote traceback, from node "

_FIELD_DEFAULTS: dict[str, Any] = {"certainty": MAYBE_EXECUTED, **dict.fromkeys(("actor", "method", "node", "place"))}


class EditedError:
    """A form of an exception for sending, which leaves the original untouched. It arrives as the exception."""

    def __init__(self, error: BaseException, attributes: dict[str, object], args: list[Any] | None = None) -> None:
        """Add `attributes` to the exception's own. With `args`, replace both its arguments and its attributes."""
        self.error = error
        self._attributes = attributes
        self._args = args

    def content(self) -> list[Any]:
        """Return the edited result of `content_of_error`."""
        if self._args is None:
            args, attributes, *maker = content_of_error(self.error)
            return [args, attributes | self._attributes, *maker]
        is_bare = has_custom_reduce(type(self.error)) and not isinstance(self.error, RingcastError)
        return [self._args, self._attributes, *([_BARE] if is_bare else [])]

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle as the edited exception."""
        if self._args is None and has_custom_reduce(type(self.error)):
            return operator.itemgetter(0), ([self.error],), self._attributes
        return put_together_error, (type(self.error), self.content())


def take_apart_error(name: str, has_tracebacks: bool, lineage: dict[str, list[str]]) -> TakeApart:
    """Return an encoder for the exceptions of the class `name`, which also takes their `EditedError`.

    If `has_tracebacks` is false, the encoder strips remote tracebacks and causes. For `lineage`, see `stand_in_errors`.
    """
    extras = [{"lineage": lineage}] if name in lineage else []

    def parts(error: BaseException | EditedError) -> list[object]:
        content = error.content() if isinstance(error, EditedError) else content_of_error(error)
        return [name, content if has_tracebacks else _without_traceback(content), *extras]

    return Code.EXCEPTION, parts


def reduce_error(error: BaseException) -> Any:
    """Return an exception's pickle reduction, which keeps its notes and does not depend on its constructor."""
    cls: Any = type(error)
    if cls in copyreg.dispatch_table or cls.__reduce_ex__ is not object.__reduce_ex__:
        return NotImplemented
    if not has_custom_reduce(cls):
        args, attributes = bare_parts(error)
        if cls.__setattr__ is not BaseException.__setattr__ and cls.__module__ != "builtins":  # it may be frozen
            return put_together_error, (cls, [args, attributes])
        return put_together_error, (cls, [args, {}]), attributes or None  # as state, they may refer back to the error
    make, args, *rest = cast("tuple[Any, ...]", error.__reduce__())
    if "__notes__" in vars(error) and len(rest) <= 1 and cls.__setstate__ is BaseException.__setstate__:
        return make, args, {**(rest[0] if rest and rest[0] else {}), "__notes__": error.__notes__}
    return make, args, *rest


def put_together_error(cls: type, content: Any) -> BaseException:
    """Rebuild an exception of `cls` from the result of `content_of_error`."""
    if not issubclass(cls, BaseException):
        raise CodecError(f"{cls!r} is not an exception class here: run the same code on both sides")
    args: list[Any]
    attributes: dict[str, Any]
    args, attributes, *maker = content
    if type(args) is not list or type(attributes) is not dict or maker not in ([], [_FROM_DATA], [_BARE]):
        raise CodecError("a received exception is malformed: expected its arguments and attributes")
    if issubclass(cls, CallError):
        attributes = {**_FIELD_DEFAULTS, **attributes}
    elif issubclass(cls, StoreError):
        attributes.setdefault("certainty", MAYBE_EXECUTED)
    check_fields(cls, attributes)
    if issubclass(cls, RingcastError):
        return cls.rebuilt(str(args[0]), attributes)
    if maker == [_FROM_DATA]:
        error = cast("BaseException", getattr(cls, _FROM_DATA)(*args))
    elif not maker and has_custom_reduce(cls):
        error = cls(*args)
    else:
        built_in = _built_in_base(cls)
        error = cast("BaseException", cast("Any", built_in.__new__)(cls, *args))
        cast("Any", built_in).__init__(error, *args)
    for name, value in attributes.items():
        object.__setattr__(error, name, value)  # bypass the class's `__setattr__`, which may be frozen
    return error


def check_fields(cls: type[BaseException], attributes: dict[str, Any]) -> None:
    """Raise `CodecError` if a field of a `CallError` or `StoreError` has a type that would break ``__str__``."""
    if issubclass(cls, CallError) and not all(
        isinstance(attributes[name], kind) for name, kind in _FIELD_TYPES.items()
    ):
        raise CodecError("a received CallError has fields of the wrong type; check the sender's version of ringcast")
    if issubclass(cls, StoreError) and not isinstance(attributes["certainty"], Certainty):
        raise CodecError("a received StoreError has an invalid certainty; check the sender's version of ringcast")


def content_of_error(error: BaseException) -> list[Any]:
    """Return an exception's arguments, attributes and optional factory name, for `put_together_error`."""
    make, args, *state = cast("tuple[Any, ...]", error.__reduce__())
    if isinstance(error, RingcastError):
        _, what, fields = args
        return [[what], fields]
    maker: list[object] = [] if make is type(error) else [_FROM_DATA]
    if maker and make != getattr(type(error), _FROM_DATA, None):
        raise NeedsPickle(
            f"a {type(error).__qualname__} cannot travel without pickle, because only a pickle can call {make!r}, "
            "which rebuilds it"
        )
    attributes = {} if has_custom_reduce(type(error)) else slot_values(error, slot_names(type(error)))
    attributes.update(state[0] if state and state[0] else {})
    restored = attributes.pop(RESTORED, None)
    if isinstance(restored, list):
        attributes = {name: value for name, value in attributes.items() if name not in restored}
    if "__notes__" in vars(error):  # even if a custom `__reduce__` omits them
        attributes["__notes__"] = vars(error)["__notes__"]
    return [list(args), attributes, *maker]


def bare_parts(error: BaseException) -> tuple[list[object], dict[str, object]]:
    """Return an exception's arguments and attributes as its built-in base class sees them."""
    if isinstance(error, RingcastError):
        args, fields = content_of_error(error)
        return args, fields
    _, args, *state = cast("Any", _built_in_base(type(error))).__reduce__(error)
    return list(args), {**slot_values(error, slot_names(type(error))), **(state[0] if state and state[0] else {})}


def _built_in_base(cls: type[BaseException]) -> type:
    return next(base for base in cls.__mro__ if base.__module__ == "builtins")


def _without_traceback(content: list[object]) -> list[object]:
    what, attributes, *maker = cast("list[Any]", content)
    kept: dict[str, Any] = {
        name: value for name, value in attributes.items() if name not in ("remote_traceback", CAUSE)
    }
    if "__notes__" in kept:
        kept["__notes__"] = own_notes(kept)
    return [what, kept, *maker]


def has_custom_reduce(cls: type[BaseException]) -> bool:
    """Return whether `cls` overrides the built-in ``__reduce__``."""
    if cls.__reduce__ is BaseException.__reduce__:
        return False
    definer = next(base for base in cls.__mro__ if "__reduce__" in vars(base))
    return definer.__module__ != "builtins"


def own_notes(attributes: dict[str, Any]) -> list[object]:
    """Return an exception's notes, except for remote tracebacks."""
    notes = attributes.get("__notes__")
    if not isinstance(notes, list):
        return []
    return [note for note in cast("list[object]", notes) if not str(note).startswith(REMOTE_HEADING)]


put_together_error.__module__ = "ringcast.runtime.failures"  # the fixed name in pickles
