"""Records spans with the OpenTelemetry SDK."""

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from tests.unit.runtime.places import eventually


class Recording:
    """The global tracer provider for one test. Spans are named like ``SERVER shop.Cart/add``."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.exporter = InMemorySpanExporter()
        provider = TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        patch.setattr(trace, "_TRACER_PROVIDER", provider)  # the public setter works once per process
        self.span = provider.get_tracer("test").start_as_current_span

    def named(self, name: str = "") -> list[ReadableSpan]:
        return [span for span in self.exporter.get_finished_spans() if name in ("", label(span))]

    async def one(self, name: str) -> ReadableSpan:
        await eventually(lambda: bool(self.named(name)), 30)
        [span] = self.named(name)
        return span

    def path(self, span: ReadableSpan) -> list[str]:
        """Return the names from the root of a span's trace down to the span."""
        return [*(self.path(self._find(span.parent)) if span.parent else ()), label(span)]

    def cause(self, span: ReadableSpan) -> ReadableSpan:
        """Return the span to which the root of a trace links."""
        [link] = span.links
        assert span.parent is None
        return self._find(link.context)

    def _find(self, wanted: trace.SpanContext) -> ReadableSpan:
        [span] = [span for span in self.named() if span.context and span.context[:2] == wanted[:2]]
        return span


def label(span: ReadableSpan) -> str:
    return f"{span.kind.name} {span.name}".removeprefix("INTERNAL ")


def attributes(span: ReadableSpan) -> dict[str, object]:
    return dict(span.attributes or {})
