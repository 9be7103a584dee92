"""Checks of the actors that keep running."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import record
from ..workload.beacons import BEAT, KEPT
from .promises import Violation


def kept_actors_run() -> Iterator[Violation]:
    for (cls, key), last in record.beats.items():
        is_running = last > record.now - 2 * BEAT
        if key not in KEPT and is_running:
            yield Violation("kept-too-long", f"{cls} {key} still runs at {last:.3f}")
        # A second generation knows nothing that was only in the memory of the first.
        elif key in KEPT and not is_running and not (cls == "Beacon" and record.was_taken_over):
            yield Violation(f"kept-stopped:{cls}", f"{cls} {key} last ran at {last:.3f}")


def subscribers_hear() -> Iterator[Violation]:
    if "kept" not in record.on:
        return
    for key in record.survey.lookouts - set(KEPT):
        yield Violation("kept-too-long:Lookout", f"{key} has heard a message after it had unsubscribed")
    for key in () if record.was_taken_over else set(KEPT) - record.survey.lookouts:
        yield Violation("subscriber-deaf", f"Lookout {key}")


CHECKS = [kept_actors_run, subscribers_hear]
