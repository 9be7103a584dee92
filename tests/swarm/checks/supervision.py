"""Checks of supervision trees and watches."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator

from ..record import Name, Victim, record
from ..switches import HARSH
from .promises import Violation


def children() -> Iterator[Violation]:
    beating = Counter(life.name.key for life in record.lives if life.beat > record.now - 2.5)
    declared = {str(target.key): True for target in record.targets if target.kind == "Child"}
    # The children that were added at run time do not survive a takeover.
    added = {name: None if runs and record.was_taken_over else runs for name, runs in record.children.items()}
    for name, has_to_run in (declared | added).items():
        if beating[name] > 1 or has_to_run not in (None, bool(beating[name])):
            lives = [life for life in record.lives if life.name == Name("Child", name)]
            yield Violation(f"child-count:{beating[name]}", f"{name}, has to run: {has_to_run}, {lives[-3:]}")
    if not record.was_harsh:  # such a fault can take the records of the whole tree
        for lookup in record.missed_children:
            yield Violation("child-not-found", lookup)
        for call in record.second_copies:
            yield Violation("keyed-beside-spawned", call)


def _shared_a_failing_node(watcher: Name, name: str, victim: Victim) -> bool:
    """Return whether a keyed actor and its watcher had one node, on which a harsh fault lay during the stop.

    That one fault is then the failure of both their nodes.
    """
    stopped = victim.stopped
    if victim.kind == "spawned" or stopped is None:
        return False
    last_process = {life.name: life.process for life in record.lives if life.born <= stopped}
    process = last_process.get(Name(victim.kind, name))
    if process is None or process != last_process.get(watcher):
        return False
    machine = process.rpartition(".")[0]
    faults = [fault for fault in record.faults if fault.kind in HARSH and machine in (fault.machine, fault.other)]
    return any(fault.at <= stopped <= fault.at + fault.seconds for fault in faults)


def watches() -> Iterator[Violation]:
    if record.was_taken_over:  # that ends all watches
        return
    was_harsh, harsh_faults = record.was_harsh, sum(fault.kind in HARSH for fault in record.faults)
    for name, victim in record.victims.items():
        for watcher, since in victim.watchers.items():
            if watcher.key in record.gone:
                continue
            notices = victim.notices[watcher]
            evidence = (
                f"{watcher} watches {victim.kind} {name} since {since:.4f}; stop() from {victim.stopping} to "
                f"{victim.stopped}; notices: {notices}"
            )
            # Only its own node knows of a keyed actor's stop: a keyed watcher misses it if both their nodes fail.
            # A spawned watcher that is lost does not ask there.
            least = {"Child": 1, "task": math.inf}.get(watcher.kind, 2)
            may_miss_it = victim.kind != "spawned" and harsh_faults >= least
            is_missed = victim.stopped is not None and not notices
            if is_missed and not may_miss_it and not _shared_a_failing_node(watcher, name, victim):
                yield Violation(f"watcher-not-told:{'spawned' if victim.kind == 'spawned' else 'keyed'}", evidence)
            if len(notices) > 1 and not was_harsh:
                yield Violation("watcher-told-twice", evidence)
            may_be_lost = was_harsh and victim.kind == "Watched"
            if notices and notices[0][0] < (victim.stopping or math.inf) and not may_be_lost:
                yield Violation("watcher-told-of-living", evidence)


def orphans() -> Iterator[Violation]:
    beating = {number for number, member in enumerate(record.crew) if member.beat > record.now - 2.5}
    for number in sorted(beating):
        member = record.crew[number]
        if member.is_stopped:
            yield Violation("unnamed-child:stopped", member)
        elif member.hired_by is not None and member.hired_by not in beating:
            yield Violation("unnamed-child:orphan", f"{member} of {record.crew[member.hired_by]}")


CHECKS = (children, orphans, watches)
