"""Checks of the spans."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import Seen, record
from .promises import Violation


def turns() -> Iterator[Violation]:
    for call in record.calls.values():
        kind = "" if not call.is_sampled else "CONSUMER" if call.how == "tell" else "SERVER"
        expected = Seen(kind, call.trace) if call.trace else None
        for run in call.runs:
            seen = run.seen
            if seen is not None and call.is_sampled and call.target.kind.startswith("Apart"):
                # An isolated actor sees only the ids of its turn's span, which for a tell begins a trace of its own.
                seen = Seen(kind, call.trace if call.how == "tell" else seen.trace)
            if seen != expected:
                yield Violation(f"trace:{call.how}", f"expected {expected}: {call}")
        if not call.is_sampled and call.trace in record.traces_with_spans:
            yield Violation("trace:not-sampled", call)


def sent_messages() -> Iterator[Violation]:
    for transfer in record.transfers.values():
        allowed = [None, Seen("CONSUMER", transfer.trace)] if transfer.is_sampled else [None]  # a move ends the link
        if any(seen not in allowed for seen in transfer.seen):
            yield Violation("trace:sent", transfer)


def ends() -> Iterator[Violation]:
    """Check, once all nodes have left, the processes that were not killed."""
    for span in record.open_spans.values():
        if span.process in record.leaving or span.process not in record.gone:
            yield Violation(f"span-left-open:{span.name.partition(' ')[0]}", span)


CHECKS = (turns, sent_messages)
