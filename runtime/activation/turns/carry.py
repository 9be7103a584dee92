"""`CarriedVariables`: context variables that follow a call from its sender into the handler.

The values ride at the end of a message's trace field, after `MARK`. Every node, also one of an earlier release, copies
that field into the messages that a handler sends, so they pass through nodes that do not know them. Clients may carry
values too, so all are decoded under the limits for clients.
"""

from __future__ import annotations

from collections.abc import Awaitable, Iterable
from contextvars import ContextVar, Token
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError, ConfigError

from ...codec.codec import Codec
from ..messages.envelope import Envelope
from .handlers import Invoke

if TYPE_CHECKING:
    from ..cell import Cell

MARK = " \0"
CARRIED_MAX = 900
"""Maximum bytes of all names and values, encoded."""
FIELD_MAX = 1024
"""Maximum characters in a trace field."""

Pairs = list[tuple[ContextVar[Any], Any]]

_UNSET: Any = object()
_IMMUTABLE = frozenset({str, int, float, bool, bytes, type(None)})


def checked_variables(owner: str, given: Iterable[ContextVar[Any]]) -> tuple[ContextVar[Any], ...]:
    """Return the variables of a ``carry=`` argument.

    Raises:
        ConfigError: If it is not a list of context variables with different names.
    """
    variables: tuple[Any, ...] = tuple(given) if isinstance(given, Iterable) else (None,)
    names = {variable.name for variable in variables if isinstance(variable, ContextVar)}
    if len(names) != len(variables):
        raise ConfigError(f"{owner}(carry={given!r:.200}): it takes a list of ContextVars with different names")
    return variables


class CarriedVariables:
    """The carried variables of one node or client. They are matched by name."""

    def __init__(self, variables: Iterable[ContextVar[Any]], codec: Codec) -> None:
        """Carry `variables`, whose values `codec` packs."""
        self._variables = {variable.name: variable for variable in variables}
        self._codec = codec
        self._sent: tuple[Pairs, str] = [(variable, _UNSET) for variable in self._variables.values()], ""
        """The last values that were all immutable, and their end of a trace field: a request makes many calls."""
        self._last: tuple[str, Pairs] = "", []
        """The last text that was decoded, and its values, if they are immutable."""

    def values(self) -> dict[str, Any]:
        """Return the variables that are set, by name."""
        return {name: value for name, one in self._variables.items() if (value := one.get(_UNSET)) is not _UNSET}

    def added_to(self, trace: str | None) -> str | None:
        """Return a trace field with the current values.

        Raises:
            CodecError: If a value cannot be encoded, or they are too large together.
        """
        pairs, tail = self._sent
        for variable, value in pairs:
            if variable.get(_UNSET) is not value:
                tail = self._new_tail()
                break
        if not trace:
            return tail or None
        name = trace.partition(MARK)[0]
        return (name if len(name) + len(tail) <= FIELD_MAX else name.partition(" ")[0][:64]) + tail or None

    def _new_tail(self) -> str:
        values = self.values()
        tail = MARK + self._encoded(values) if values else ""
        if _IMMUTABLE.issuperset(map(type, values.values())):
            self._sent = [(variable, values.get(name, _UNSET)) for name, variable in self._variables.items()], tail
        return tail

    def _encoded(self, values: dict[str, Any]) -> str:
        try:
            packed = self._codec.pack(values)
        except CodecError:
            raise CodecError(f"a carried variable cannot travel: {self._codec.explain(values, 'carry')}") from None
        if len(packed) > CARRIED_MAX:
            raise CodecError(
                f"the carried variables ({', '.join(values)}) take {len(packed)} bytes; the most is {CARRIED_MAX}: "
                f"carry an id, and pass the rest as an argument"
            )
        return packed.decode("latin-1")

    def around(self, invoke: Invoke) -> Invoke:
        """Return `invoke`, with a message's variables set for as long as its handler runs."""

        async def run(cell: Cell, envelope: Envelope, text: str) -> Any:
            known, pairs = self._last
            tokens: list[Token[Any]] = []
            for variable, value in pairs if text == known else self._decoded(cell, text):
                tokens.append(variable.set(value))
            try:
                return await invoke(cell, envelope)
            except GeneratorExit:  # the garbage collector closes the turn, in another context
                tokens.clear()
                raise
            finally:
                for token in tokens:  # leaves the context clean, so that the runner can be used again
                    token.var.reset(token)

        def carrying(cell: Cell, envelope: Envelope) -> Awaitable[Any]:
            text = (envelope.trace or "").partition(MARK)[2]
            return run(cell, envelope, text) if text else invoke(cell, envelope)

        return carrying

    def _decoded(self, cell: Cell, text: str) -> Pairs:
        try:
            values: dict[str, Any] = dict(self._codec.unpack(text.encode("latin-1")))
        except (CodecError, TypeError, ValueError) as error:  # the call goes on: a client must not fail an actor
            cell.host.log.warning("carried variables could not be decoded", actor=cell.name, error=str(error))
            return []
        pairs = [(self._variables[name], value) for name, value in values.items() if name in self._variables]
        if _IMMUTABLE.issuperset(map(type, values.values())):
            self._last = text, pairs
        return pairs
