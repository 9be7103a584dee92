"""Connects logs to traces. ``NodeConfig(tracing=True)`` turns the spans on; see docs/operations/observe.md."""

from .runtime.logs.trace_ids import add_trace

__all__ = ["add_trace"]
