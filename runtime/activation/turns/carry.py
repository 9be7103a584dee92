"""Context variables that follow a call from its sender into the handler: ``Node(carry=[…])``.

The values are sent at the end of a message's trace field::

    <name of the chain of calls> MARK <the packed values by name, as Latin-1 text>

Every node copies that field into the messages that a handler sends. So the values pass through nodes that do not know
them. Clients may carry values too, so all are decoded under the limits for clients.

Rejected: a new field in every frame and envelope, which all calls would pay for.
"""

import contextlib
from collections.abc import Awaitable, Generator, Iterable, Mapping
from contextvars import Context, ContextVar, Token
from typing import TYPE_CHECKING, Any, cast

import msgpack

from ringcast.errors import NOT_SENT, CodecError, ConfigError, WrongArguments

from ....actors.turn import current_turn
from ....discovery.partitions.groups import BUILT_IN
from ...codec.codec import Codec
from ..messages.envelope import Envelope
from .handlers import Invoke

if TYPE_CHECKING:
    from ..cell import Cell

MARK = " \0"
"""Separates the carried values from what comes before them in a trace field."""

CARRIED_MAX = 900
"""Maximum bytes of all names and values, encoded."""

FIELD_MAX = 1024
"""Maximum characters in a trace field."""

SHORT_NAME_MAX = 64
"""The characters of a chain's name that remain if the whole name does not fit beside the values."""

Bindings = list[tuple[ContextVar[Any], Any]]
"""Variables with their values."""

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations
_UNSET: Any = object()
IMMUTABLE_TYPES = frozenset({str, int, float, bool, bytes, type(None)})


def checked_variables(owner: str, given: Iterable[ContextVar[Any]]) -> tuple[ContextVar[Any], ...]:
    """Return the variables of the ``carry=`` argument of the class named `owner`.

    Raises:
        ConfigError: If it is not a list of context variables with different names.
    """
    if isinstance(given, Iterable):
        variables = tuple(given)
        names = {variable.name for variable in variables if isinstance(variable, ContextVar)}
        if len(names) == len(variables):
            return variables
    raise ConfigError(f"{owner}(carry={given!r:.200}): it takes a list of ContextVars with different names")


class CarriedVariables:
    """The carried variables of one node or client. Sender and receiver match them by name.

    One request usually makes many calls with the same values, so the last encoding and the last decoding are cached.
    Only immutable values are: any other could have changed in place.
    """

    def __init__(self, variables: Iterable[ContextVar[Any]], codec: Codec) -> None:
        self._variables = {variable.name: variable for variable in variables}
        self.names = frozenset(self._variables)
        self.variables = tuple(self._variables.values())
        self._codec = codec
        unset: Bindings = [(variable, _UNSET) for variable in self._variables.values()]
        self._last_encoded: tuple[Bindings, str] = (unset, "")
        """The last values that were sent, and the end of a trace field that carries them."""
        self._last_decoded: tuple[str, Bindings] = ("", [])
        """The last text that was received, and its values."""

    def values(self) -> dict[str, Any]:
        """Return the values of the variables that are set, by name."""
        values = {name: variable.get(_UNSET) for name, variable in self._variables.items()}
        return {name: value for name, value in values.items() if value is not _UNSET}

    def set_values(self, values: Mapping[str, Any]) -> None:
        """Set some of the variables by name, for the rest of the current context."""
        for name, value in values.items():
            self._variables[name].set(value)

    @contextlib.contextmanager
    def setting(self, values: Mapping[str, Any]) -> Generator[None]:
        """Set some of the variables by name, during a block."""
        with contextlib.ExitStack() as tokens:
            for name, value in values.items():
                tokens.enter_context(self._variables[name].set(value))
            yield

    # ---- sending ---------------------------------------------------------------------------------

    def added_to(self, trace: str | None) -> str | None:
        """Return a trace field with the current values in place of any that it had; None if it would be empty.

        Raises:
            CodecError: If a value cannot be encoded, or they are too large together.
        """
        bindings, suffix = self._last_encoded
        for variable, value in bindings:
            if variable.get(_UNSET) is not value:
                suffix = self._new_suffix()
                break
        if not trace:
            return suffix or None
        name = trace.partition(MARK)[0]
        if len(name) + len(suffix) > FIELD_MAX:
            name = name.partition(" ")[0][:SHORT_NAME_MAX]  # without the tracer's baggage, which follows a space
        return name + suffix or None

    def _new_suffix(self) -> str:
        """Encode the current values as the end of a trace field, and cache that if they are immutable."""
        values = self.values()
        suffix = MARK + self._encode(values) if values else ""
        if IMMUTABLE_TYPES.issuperset(map(type, values.values())):
            bindings = [(variable, values.get(name, _UNSET)) for name, variable in self._variables.items()]
            self._last_encoded = (bindings, suffix)
        return suffix

    def _encode(self, values: dict[str, Any]) -> str:
        try:
            packed = self._codec.pack(values)
        except CodecError:
            raise CodecError(
                f"a carried variable cannot be serialized: {self._codec.explain(values, 'carry')}"
            ) from None
        if len(packed) > CARRIED_MAX:
            raise CodecError(
                f"the carried variables ({', '.join(values)}) take {len(packed)} bytes; the most is {CARRIED_MAX}: "
                f"carry an id, and pass the rest as an argument"
            )
        return packed.decode("latin-1")  # one character for each byte

    # ---- receiving -------------------------------------------------------------------------------

    def around(self, invoke: Invoke) -> Invoke:
        """Wrap `invoke`, so that the variables which a message carries are set for as long as its handler runs."""

        async def run_with_values(cell: Cell, envelope: Envelope, text: str) -> Any:
            cached_text, bindings = self._last_decoded
            if text != cached_text:
                bindings = self._decode(cell, envelope, text)
            tokens: list[Token[Any]] = []
            for variable, value in bindings:
                tokens.append(variable.set(value))
            try:
                return await invoke(cell, envelope)
            except GeneratorExit:
                tokens.clear()  # the garbage collector closes the turn in another context, where they are not valid
                raise
            finally:
                for token in tokens:  # leaves the context clean, so that the runner can be used again
                    token.var.reset(token)

        def invoke_with_values(cell: Cell, envelope: Envelope) -> Awaitable[Any]:
            text = (envelope.trace or "").partition(MARK)[2]
            if text:
                return run_with_values(cell, envelope, text)
            return invoke(cell, envelope)

        return invoke_with_values

    def _decode(self, cell: Cell, envelope: Envelope, text: str) -> Bindings:
        """Return the values in the end of a trace field, without those of variables that this node does not carry.

        Raises:
            WrongArguments: If one cannot be decoded, because the handler would act on the variable's default. This
                error does not fail the actor, which a client must not be able to do.
        """
        try:
            values = self._values_in(text)
        except CodecError as error:
            if envelope.message.class_name.startswith(BUILT_IN):
                return []  # Locks, queues and the like read no variable.
            method = envelope.message.name
            raise WrongArguments(
                f"{cell.name}.{method} was not called, because a carried variable cannot be decoded: {error}. "
                "Carry a value that every node can decode, such as a text, a number or a UUID",
                certainty=NOT_SENT,
                actor=cell.name,
                method=method,
            ) from None
        bindings = [(self._variables[name], value) for name, value in values.items()]
        if IMMUTABLE_TYPES.issuperset(map(type, values.values())):
            self._last_decoded = (text, bindings)
        return bindings

    def context_with(self, text: str) -> Context:
        """Return a new context with the values in the end of a trace field. Raise `CodecError` if one is malformed."""
        context = Context()
        if text:
            context.run(self.set_values, self._values_in(text))
        return context

    def _values_in(self, text: str) -> dict[str, Any]:
        try:
            packed = _packed_values(text.encode("latin-1"))
            return {name: self._codec.unpack(packed[name]) for name in self._variables if name in packed}
        except (TypeError, ValueError, _msgpack.UnpackException) as error:
            raise CodecError(str(error)) from None


def _packed_values(data: bytes) -> dict[str, bytes]:
    """Split a packed dict, so that a node need not be able to decode the variables that it only passes on."""
    reader = _msgpack.Unpacker(max_buffer_size=FIELD_MAX)
    reader.feed(data)
    values: dict[str, bytes] = {}
    for _ in range(reader.read_map_header()):
        name = reader.unpack()
        start = reader.tell()
        reader.skip()
        values[name] = data[start : reader.tell()]
    return values


def carried_part(trace: str | None) -> str:
    """Return the end of a trace field that has the carried values. It is empty, or itself a trace field."""
    return "".join((trace or "").partition(MARK)[1:])


def current_values(carry: CarriedVariables | None) -> str:
    """Return the `carried_part` for a message that is sent now. A node without `carry` passes its turn's on."""
    if carry is not None:
        return carry.added_to(None) or ""
    turn = current_turn.get()
    return "" if turn is None else carried_part(turn.envelope.trace)


def names_of(carry: CarriedVariables | None) -> frozenset[str]:
    """Return the names of a node's carried variables."""
    return frozenset() if carry is None else carry.names


def variables_of(carry: CarriedVariables | None) -> tuple[ContextVar[Any], ...]:
    """Return a node's carried variables."""
    return () if carry is None else carry.variables
