"""Checks of the queue, the topics, the dict, the locks and the limiter."""

from __future__ import annotations

import itertools
import math
from collections import Counter, defaultdict
from collections.abc import Iterator

from ringcast import LockLost

from ..record import Hold, Publication, record
from ..switches import HARSH
from ..workload.shared import LIMIT, PERIOD, TRIES
from .promises import Violation

CLOCKS_APART = 1.5
"""Seconds by which the wall clocks of two simulated machines can differ."""
DAY = 86_400.0


def queue() -> Iterator[Violation]:
    # A node that leaves while the store fails cannot report what it has done.
    loses_takers = record.was_harsh or (record.had("leave") and record.had("store"))
    for job in record.puts.values():
        if job.is_ok and not job.done and not job.is_put_aside:
            yield Violation("item-lost", job)
        if job.is_refused and job.taken and not job.is_repeated:
            yield Violation("item-refused-but-taken", job)
        is_misdated = job.taken and record.date_steps(job.sent - CLOCKS_APART, job.taken[0][0])
        if job.taken and job.taken[0][0] < job.sent + job.delay - CLOCKS_APART and not is_misdated:
            yield Violation("item-early", job)
        # The id of a put lasts a day by the date, so a step of a day or more between two tries makes them two items.
        steps = record.date_steps(job.sent, job.ended or record.now)
        items = 2 if job.is_repeated and max(steps, default=0) >= DAY else 1
        if job.done > items and not loses_takers:
            yield Violation("item-twice", job)
        if (job.raised > items * TRIES or (job.is_put_aside and job.raised < TRIES)) and not loses_takers:
            yield Violation("item-tries", job)
    if record.survey.waiting:
        yield Violation("item-left-waiting", f"{record.survey.waiting} items")


def topic() -> Iterator[Violation]:
    published: defaultdict[str, list[Publication]] = defaultdict(list)
    for message in record.publications.values():
        if message.is_ok and not message.received:
            yield Violation("message-lost", message)
        if message.is_refused and message.received:
            yield Violation("message-refused-but-received", message)
        if message.is_ok and message.received:
            published[message.process].append(message)
    for messages in published.values():
        for first, second in itertools.pairwise(messages):
            if second.received[0] < first.received[0]:
                yield Violation("message-order", f"{first}, overtaken by {second}")


def ticker() -> Iterator[Violation]:
    for listener in record.listeners:
        gaps = 0
        for publisher, times in record.ticks_sent.items():
            heard = listener.heard[publisher]
            if any(first >= second for first, second in itertools.pairwise(heard)):
                yield Violation("tick-order", f"{listener} heard {heard} from {publisher}")
            gaps += heard[-1] - heard[0] + 1 - len(heard) if heard else 0
            lost = {number for number, at in enumerate(times) if at > listener.since} - set(heard)
            if lost and not record.had(*HARSH, "leave", "reset"):
                yield Violation("tick-lost", f"{listener} lacks {sorted(lost)} from {publisher}")
        if gaps > listener.inbox.missed:
            yield Violation("gap-not-counted", f"{listener} lacks {gaps}, and has counted {listener.inbox.missed}")


def dictionary() -> Iterator[Violation]:
    counts = {key: Counter(ids) for key, ids in record.survey.lists.items()}
    for update in record.updates if counts else ():
        count = counts[update.key][update.id]
        if not update.is_ok <= count <= (not update.is_refused):
            yield Violation("update-count", f"{count} times: {update}")
    for lookup in record.lookups:
        answered = (one for one in record.updates if one.is_ok and one.ended is not None and one.ended < lookup.sent)
        missed = [one for one in answered if one.key == lookup.key and one.id not in lookup.found]
        if lookup.is_ok and missed:
            yield Violation("stale-lookup", f"{lookup} misses {missed[0]}")


def locks() -> Iterator[Violation]:
    holders: defaultdict[str, list[tuple[float, Hold]]] = defaultdict(list)
    for hold in record.holds:
        if isinstance(hold.outcome, LockLost) and not record.was_harsh and hold.process not in record.leaving:
            yield Violation("lock-lost", hold)
        # A frozen holder may enter late, and run on beside the next.
        if hold.entered is not None and not (
            record.was_harsh and record.was_frozen(hold.process, hold.sent, _end(hold))
        ):
            holders[hold.name].append((hold.entered, hold))
    for entries in holders.values():
        entries.sort(key=lambda entry: entry[0])
        for number, (entered, hold) in enumerate(entries):
            earlier = [other for _, other in entries[:number]]
            inside = [other for other in earlier if _end(other) > entered]
            if len(inside) >= hold.places:
                yield Violation("too-many-holders", f"{hold} beside {inside[0]}")
            for other in earlier:
                if other.fence == hold.fence or (hold.places == 1 and other.fence > hold.fence):
                    yield Violation("fence", f"{hold} after {other}")


def limiter() -> Iterator[Violation]:
    # A frozen process enters late.
    times = sorted(
        entry.entered
        for entry in record.entries
        if entry.entered is not None and not record.was_frozen(entry.process, entry.sent, entry.entered)
    )
    for first, last in zip(times, times[LIMIT:], strict=False):
        if last - first < PERIOD:
            yield Violation("over-the-limit", f"{LIMIT + 1} entries from {first:.4f} to {last:.4f}")


def _end(hold: Hold) -> float:
    return record.gone.get(hold.process, math.inf) if hold.left is None else hold.left


CHECKS = (queue, topic, ticker, dictionary, locks, limiter)
