"""Writes the arguments, results and tracebacks of a run as text for an operator. No I/O and no clock.

Values are written as pydantic would write them, so secrets stay masked and excluded fields stay out. A value that
cannot be written that way is not shown at all, and neither is the reason, which might quote it.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, cast

from .....actors.messages import Message
from .....actors.serialization_marks import declared_types
from .....actors.signatures import signature
from ....codec.codec import Codec
from ....logs.printable import on_one_line
from ...rows.json_forms import as_declared, as_pydantic, json_text
from ..history.approvals import approval_in, note_name
from ..history.records import APPROVAL, SLEEP, StepRecord

VALUE_LENGTH = 2000
TRACEBACK_LENGTH = 8000
"""The characters that are shown from the beginning of a value, and from the end of a traceback."""

DECODED_BYTES = 2 << 20
TEXT_LENGTH = 500_000
"""The most bytes that are decoded for one run, and the most characters of its steps. This runs on the actors' loop."""

_UNFIT = "(not shown, because it does not fit the deployed code)"
_MASKED = "(not shown, because the return annotation of its function masks it)"


def masked_form(value: object, declared: Any = Any) -> Any:
    """Return a value as pydantic would write it to JSON, but without the fields that have ``repr=False``."""
    written = as_pydantic(as_declared(value, declared))
    _drop_unprinted_fields(value, written)
    return written


def _drop_unprinted_fields(value: Any, written: object) -> None:
    """Remove the fields with ``repr=False`` from `written`, which is the JSON form of `value`."""
    cls = value.__class__
    fields: dict[str, Any] = getattr(cls, "__pydantic_fields__", None) or getattr(cls, "__dataclass_fields__", {})
    parts: Iterable[tuple[object, object]] = ()
    if isinstance(written, dict):
        members = cast("dict[str, object]", written)
        for name, field in fields.items():
            if not field.repr:
                members.pop(name, None)
        if isinstance(value, Mapping):
            parts = zip(cast("Mapping[object, object]", value).values(), members.values(), strict=False)
        else:
            parts = [(getattr(value, name, None), member) for name, member in members.items()]
    elif isinstance(written, list) and isinstance(value, Iterable):
        parts = zip(cast("Iterable[object]", value), cast("list[object]", written), strict=False)
    for part, written_part in parts:
        if isinstance(written_part, dict | list):
            _drop_unprinted_fields(part, cast("object", written_part))


class StoredValues(NamedTuple):
    """The encoded values of a run.

    Attributes:
        call: Its call, or None if that was not archived.
        records: Its history by name, with the results that are still stored.
        outcome: Its result, or its exception in wire form. None while it has neither.
    """

    call: bytes | None
    records: Mapping[str, StepRecord]
    outcome: bytes | list[Any] | None


class RunValues:
    """The values of one run. Ask for the most important first, because the limits hold for all together."""

    def __init__(self, stored: StoredValues, handler: Message | None, codec: Codec) -> None:
        self._stored = stored
        self._function = None if handler is None else handler.function
        self._types = {} if self._function is None else declared_types(self._function)
        self._codec = codec
        self._bytes_left = DECODED_BYTES
        self._characters_left = TEXT_LENGTH

    def of_run(self) -> dict[str, str | None]:
        """Return the run's ``arguments``, ``result`` and ``traceback``. Each is None if it is not stored."""
        call, _, outcome = self._stored
        return {
            "arguments": self._text(call, self._arguments),
            "result": self._text(outcome, self._result) if isinstance(outcome, bytes) else None,
            "traceback": self._traceback(outcome) if isinstance(outcome, list) else None,
        }

    def of_step(self, name: str) -> dict[str, str | None]:
        """Return a step's ``result`` or ``traceback``. An approval has its ``request``, and its answer's value."""
        record = self._stored.records.get(name)
        if record is None or record.kind == SLEEP:
            return {}
        approval = approval_in(self._stored.records.get(note_name(name))) if record.kind == APPROVAL else None
        if approval is not None:
            request = self._text(approval.request, self._value)
            return {"request": request, "result": self._text(approval.value, self._value)}
        if record.has_result:
            return {"result": self._text(record.outcome, self._value)}
        return {} if record.error is None else {"traceback": self._traceback(record.outcome)}

    def _text(self, encoded: bytes | None, write: Callable[[bytes], str]) -> str | None:
        if not encoded:
            return None
        if len(encoded) > self._bytes_left or self._characters_left <= 0:
            return f"({len(encoded):,} bytes, not shown)"
        self._bytes_left -= len(encoded)
        try:
            text = write(encoded)
        except Exception:  # whatever the application's constructors and serializers raise
            return _UNFIT
        self._characters_left -= len(text)
        return text

    def _value(self, encoded: bytes, declared: Any = Any) -> str:
        value, *flags = self._codec.unpack_stored(encoded, value_at=0)
        return _MASKED if flags else _truncated(json_text(masked_form(value, declared)))

    def _result(self, encoded: bytes) -> str:
        # Without the handler, nobody knows what its annotations have masked.
        return _UNFIT if self._function is None else self._value(encoded, self._types.get("return", Any))

    def _arguments(self, call: bytes) -> str:
        """Write the arguments by name. Each is truncated by itself, so that a long one hides no other."""
        if self._function is None:
            return _UNFIT
        args, kwargs, *_ = self._codec.unpack_stored(call, spare=lambda parts: parts)
        args, kwargs = self._codec.decoded_for(self._function, (args, kwargs))
        bound = signature(self._function).bind_partial(None, *args, **kwargs)
        parts: list[str] = []
        for name, value in list(bound.arguments.items())[1:]:  # without `self`
            parameter = bound.signature.parameters[name]
            declared = self._types.get(name, Any)
            masked: object
            if parameter.kind is parameter.VAR_POSITIONAL:
                masked = [masked_form(one, declared) for one in value]
            elif parameter.kind is parameter.VAR_KEYWORD:
                masked = {key: masked_form(one, declared) for key, one in value.items()}
            else:
                masked = masked_form(value, declared)
            parts.append(f"{name}={_truncated(json_text(masked))}")
        return ", ".join(parts)

    def _traceback(self, failure: list[Any]) -> str | None:
        _, _, traceback, *_ = failure
        if not traceback or self._characters_left <= 0:
            return None
        if len(traceback) > TRACEBACK_LENGTH:
            traceback = "…" + traceback[-TRACEBACK_LENGTH:]
        self._characters_left -= len(traceback)
        return "\n".join(map(on_one_line, traceback.rstrip().split("\n")))


def _truncated(text: str) -> str:
    rest = f"… ({len(text):,} characters)" if len(text) > VALUE_LENGTH else ""
    return on_one_line(text[:VALUE_LENGTH]) + rest
