"""Adds the ids of the current OpenTelemetry span to log events."""

import logging
import sys
from collections.abc import MutableMapping
from typing import Any, overload


def trace_ids() -> dict[str, str]:
    """Return ``trace_id`` and ``span_id`` in hexadecimal, or nothing outside a span. Never imports OpenTelemetry."""
    current_span = getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)
    if current_span is None or not (span := current_span().get_span_context()).is_valid:
        return {}
    return {"trace_id": f"{span.trace_id:032x}", "span_id": f"{span.span_id:016x}"}


@overload
def add_trace(record: logging.LogRecord, /) -> bool: ...
@overload
def add_trace(logger: object, method: str, event: MutableMapping[str, Any], /) -> MutableMapping[str, Any]: ...
def add_trace(
    source: object, method: str = "", event: MutableMapping[str, Any] | None = None, /
) -> MutableMapping[str, Any] | bool:
    """Add the current span's ``trace_id`` and ``span_id`` to a log event.

    It is both a structlog processor and a filter for `logging`::

        structlog.configure(processors=[add_trace, structlog.processors.JSONRenderer()])
        handler.addFilter(add_trace)  # for a format with %(trace_id)s and %(span_id)s

    Outside a span, a structlog event is unchanged and a `logging` record gets empty strings.
    """
    if event is None:
        for name, value in (trace_ids() or {"trace_id": "", "span_id": ""}).items():
            vars(source).setdefault(name, value)
        return True
    event.update(trace_ids())
    return event
