"""Converts between OpenTelemetry's context and the trace field of a message.

The field holds a W3C ``traceparent``, then a space and the ``baggage``, then a space and the ``tracestate``. Parts that
do not fit are left out. Nodes without tracing copy the field into the messages that their handlers send.
"""

import re
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, cast

from opentelemetry import context as contexts
from opentelemetry.baggage.propagation import W3CBaggagePropagator
from opentelemetry.context import Context
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags, get_current_span, set_span_in_context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from ..activation.turns.carry import MARK
from ..routing.incoming import TEXT_MAX

_HEADERS = ("traceparent", "baggage", "tracestate")
_TRACE_ID = slice(3, 35)
_PLAIN = re.compile("00-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})")
_TRACE = TraceContextTextMapPropagator()
_BAGGAGE = W3CBaggagePropagator()


_variable = getattr(getattr(contexts, "_RUNTIME_CONTEXT", None), "_current_context", None)
current_context: Callable[[], Context] = contexts.get_current
attach: Callable[[Context], Any] = contexts.attach
detach: Callable[[Any], None] = contexts.detach
if isinstance(_variable, ContextVar):  # each public function costs two Python calls for each message
    _own = cast("ContextVar[Context]", _variable)
    current_context = _own.get
    attach = _own.set
    detach = _own.reset


def chain_name(field: str) -> str:
    """Return a trace field with a span's context replaced by its trace id. Carried variables stay."""
    if not field.startswith("00-"):
        return field
    return (field[_TRACE_ID] or field) + "".join(field.partition(MARK)[1:])


def has_span(context: Context) -> bool:
    """Return whether a context belongs to a trace, sampled or not."""
    return bool(context) and get_current_span(context).get_span_context().is_valid


def is_sampled(context: Context) -> bool:
    """Return whether the spans of a context's trace are recorded."""
    return get_current_span(context).get_span_context().trace_flags.sampled


def encode(context: Context, span: SpanContext | None = None) -> str:
    """Return the trace field for a context that has a span. `span` is that span's identity, if it is at hand."""
    span = span or get_current_span(context).get_span_context()
    field = f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    if len(context) == 1 and not span.trace_state:  # nothing but the span
        return field
    headers = {"tracestate": span.trace_state.to_header()}
    _BAGGAGE.inject(headers, context)
    for name in _HEADERS[1:]:
        longer = f"{field} {headers.get(name, '')}"
        field = longer if len(longer) <= TEXT_MAX else f"{field} "
    return field.rstrip()


def decode(field: str | None) -> Context | None:
    """Return the context in a trace field, or None if the field only names a call chain or is malformed."""
    if field is None or not field.startswith("00-"):
        return None
    if (plain := _PLAIN.fullmatch(field)) is not None:  # most have no baggage, and this is several times faster
        span = SpanContext(int(plain[1], 16), int(plain[2], 16), True, TraceFlags(int(plain[3], 16)))
        return set_span_in_context(NonRecordingSpan(span), Context()) if span.is_valid else None
    headers = dict(zip(_HEADERS, field.partition(MARK)[0].split(" ", 2), strict=False))
    context = _TRACE.extract(headers, Context())
    return _BAGGAGE.extract(headers, context) if has_span(context) else None


def attach_field(field: str) -> None:
    """Make the span in a trace field current, for the rest of the running task."""
    if (context := decode(field)) is not None:
        attach(context)
