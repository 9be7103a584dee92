"""Keeps a node's own statements out of the tracers that instrument its database driver.

A node polls its store all the time. Sentry and OpenTelemetry would make a trace of each such statement, several million
a month. So a statement that has no span above it runs under one that is not sampled. Within a trace, nothing changes.

This module imports no tracer, and uses only those that the application has imported.
"""

import contextlib
import os
import sys
from collections.abc import Awaitable, Callable, Generator
from typing import Any

_HIGHEST_ID = (1 << 64) - 1
"""The span id of the parent that is not sampled, and the low half of its trace id.

A sampler by ratio ignores the parent's decision, and keeps the traces whose ids are low in that half.
"""


def without_root_spans(driver_class: Any, name: str) -> Any:
    """Return a method for a subclass of `driver_class`, which calls its async method `name` and begins no trace."""

    def method(*args: Any, **kwargs: Any) -> Awaitable[Any]:
        # It is looked up at each call, because a tracer replaces it whenever the application sets that up.
        original = getattr(driver_class, name)
        if "sentry_sdk.integrations.asyncpg" in sys.modules or "opentelemetry.instrumentation.asyncpg" in sys.modules:
            return _unsampled(original, args, kwargs)
        result: Awaitable[Any] = original(*args, **kwargs)
        return result

    return method


async def _unsampled(call: Callable[..., Awaitable[Any]], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    with _unsampled_in_sentry(), _unsampled_in_opentelemetry():
        return await call(*args, **kwargs)


@contextlib.contextmanager
def _unsampled_in_sentry() -> Generator[None]:
    sentry: Any = sys.modules.get("sentry_sdk")
    # Versions without this class send no span that lies outside a transaction.
    unsampled_span: Any = getattr(sys.modules.get("sentry_sdk.traces"), "NoOpSpan", None)
    if unsampled_span is None or sentry.get_current_scope().span is not None:
        yield
        return
    # The new scopes also take the statement's breadcrumb, which would push the application's out of its next error.
    with sentry.isolation_scope():
        sentry.get_current_scope().span = unsampled_span()
        yield


@contextlib.contextmanager
def _unsampled_in_opentelemetry() -> Generator[None]:
    trace: Any = sys.modules.get("opentelemetry.trace")
    if trace is None or trace.get_current_span().get_span_context().is_valid:
        yield
        return
    # A sampler that keeps everything must not join all statements into one trace.
    trace_id = int.from_bytes(os.urandom(8)) << 64 | _HIGHEST_ID
    parent = trace.SpanContext(
        trace_id, _HIGHEST_ID, is_remote=False, trace_flags=trace.TraceFlags(trace.TraceFlags.DEFAULT)
    )
    with trace.use_span(trace.NonRecordingSpan(parent)):
        yield
