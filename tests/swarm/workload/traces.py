"""Traces around some of the workload's calls, recorded by OpenTelemetry's own SDK.

An operation's id decides whether it is in a trace, and names that trace. Only a few are, because spans are dear.
"""

from __future__ import annotations

import itertools
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from unittest import mock

from opentelemetry import trace
from opentelemetry.context import Context, attach, detach
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, Span, SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import ALWAYS_ON

from ..record import OpenSpan, Operation, Seen, record

_OTHER_TRACES = 1 << 64
"""The first id of the traces that ringcast begins."""


class _Counted(IdGenerator):
    """Gives the same ids in each run of a seed."""

    def __init__(self) -> None:
        self._ids = itertools.count(2)

    def generate_span_id(self) -> int:
        return next(self._ids)

    def generate_trace_id(self) -> int:
        return _OTHER_TRACES + next(self._ids)


class _Recorder(SpanProcessor):
    def on_start(self, span: Span, parent_context: Context | None = None) -> None:
        ids = span.get_span_context()
        assert ids is not None
        record.traces_with_spans.add(ids.trace_id)
        record.open_spans[ids.span_id] = OpenSpan(f"{span.kind.name} {span.name}", record.here(), record.now)

    def on_end(self, span: ReadableSpan) -> None:
        if span.context is not None:
            record.open_spans.pop(span.context.span_id, None)


def provider() -> AbstractContextManager[object]:
    """Return the block in which a run has its tracer provider. That records every span that ringcast asks for."""
    if "tracing" not in record.on:
        return nullcontext()
    made = TracerProvider(ALWAYS_ON, Resource.get_empty(), shutdown_on_exit=False, id_generator=_Counted())
    made.add_span_processor(_Recorder())
    return mock.patch.object(trace, "_TRACER_PROVIDER", made)  # the public setter works once per process


def traced(operation: Operation, every: int) -> AbstractContextManager[object]:
    """Return the block in which to make an operation. Of `every` so many, one is sampled and one is not."""
    if "tracing" not in record.on or (place := operation.id % every) > 1:
        return nullcontext()
    operation.trace, operation.is_sampled = operation.id + 1, place == 1
    request = trace.SpanContext(operation.trace, 1, True, trace.TraceFlags(place))
    return _current(trace.set_span_in_context(trace.NonRecordingSpan(request)))


@contextmanager
def _current(context: Context) -> Generator[None]:
    token, is_closed = attach(context), False
    try:
        yield
    except GeneratorExit:  # the end of a simulation closes the coroutines of killed processes, in another context
        is_closed = True
        raise
    finally:
        if not is_closed:
            detach(token)


def seen() -> Seen | None:
    """Return what a handler sees of its trace."""
    if "tracing" not in record.on or not (ids := (span := trace.get_current_span()).get_span_context()).is_valid:
        return None
    if not isinstance(span, ReadableSpan):
        return Seen("", ids.trace_id)
    return Seen(span.kind.name, next((link.context.trace_id for link in span.links), ids.trace_id))
