"""Turns two reports of one node into rates."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from .shapes import ActorRow, ClassReport, MemberRow, NodeReport

SPAN_LEAST = 0.001


@dataclass(frozen=True, slots=True)
class ClassLoad:
    """One class on one node, between two reports.

    Attributes:
        turns: The number of turns.
        rate: Turns per second.
        loop: The fraction of the event loop's time that its handlers took.
        turn_seconds: A turn's mean duration; of earlier turns if none was measured in between.
    """

    turns: int
    rate: float
    loop: float
    turn_seconds: float | None


class Load:
    """One node's activity between two reports. If both are the same report, all rates are zero."""

    def __init__(self, before: NodeReport, after: NodeReport) -> None:
        """Compare the reports."""
        span = after["clock"] - before["clock"]
        per_second = 1 / span if span >= SPAN_LEAST else 0.0
        earlier = {one["name"]: _counters(one) for one in before["classes"]}
        self.report = after
        self.classes: dict[str, ClassLoad] = {}
        for one in after["classes"]:
            total = _counters(one)
            recent = total.since(earlier.get(one["name"], _Counters()))
            # Durations are sampled, so a short interval may have none.
            measured = recent if recent.has_durations else total
            self.classes[one["name"]] = ClassLoad(
                turns=int(recent.turns),
                rate=recent.turns * per_second,
                loop=recent.loop_seconds * per_second,
                turn_seconds=measured.mean_duration,
            )
        self.rate = sum(one.rate for one in self.classes.values())
        self.remote_rate = _remote_rate(before, after, self.classes, per_second)
        """The part of `rate` that came from other nodes."""
        self.handlers = min(sum(one.loop for one in self.classes.values()), 1.0)
        cpu = (after["loop_cpu_seconds"] - before["loop_cpu_seconds"]) * per_second
        self.busy = min(max(cpu, self.handlers), 1.0)
        """The fraction of time in which the loop worked. A handler that blocks counts, though it uses no CPU."""


def _remote_rate(before: NodeReport, after: NodeReport, classes: dict[str, ClassLoad], per_second: float) -> float:
    earlier = {one["name"]: one["remote_messages"] for one in before["classes"]}
    rate = 0.0
    for one in after["classes"]:
        arrived = max(one["remote_messages"] - earlier.get(one["name"], 0), 0)
        rate += min(arrived * per_second, classes[one["name"]].rate)  # some still wait, or were forwarded
    return rate


class _Counters(NamedTuple):
    """What one class has done on a node, since its start or between two reports."""

    turns: float = 0
    loop_seconds: float = 0
    measured_turns: float = 0
    measured_seconds: float = 0

    def since(self, earlier: _Counters) -> _Counters:
        """Return the growth of each counter. One that was reset meanwhile has none."""
        return _Counters(*(max(new - old, 0) for new, old in zip(self, earlier, strict=True)))

    @property
    def has_durations(self) -> bool:
        """Whether any turn was measured. Their number is an estimate from samples, and may be a fraction."""
        return self.measured_turns >= 0.5

    @property
    def mean_duration(self) -> float | None:
        """The seconds of a measured turn, or None if there was none."""
        return self.measured_seconds / self.measured_turns if self.has_durations else None


def _counters(one: ClassReport) -> _Counters:
    handlers = one["handlers"].values()
    measured = sum(sum(each["counts"]) for each in handlers)
    seconds = sum(each["seconds"] for each in handlers)
    return _Counters(one["turns"], one["loop_seconds"], measured, seconds)


def notable(answers: Iterable[tuple[MemberRow, object]]) -> list[tuple[ActorRow, str]]:
    """Return the notable actors of the members that have a `Load`, each with its node's id, longest queue first."""
    loads = [(member["id"], load) for member, load in answers if isinstance(load, Load)]
    found = [(row, node) for node, load in loads for row in load.report["actors"]]
    return sorted(found, key=lambda entry: -entry[0]["mailbox"])
