"""Checks of calls, and of the durable state that they change."""

from __future__ import annotations

import itertools
import math
from collections import Counter, defaultdict
from collections.abc import Iterator

from ringcast import ActorStopped, CallError, CallTimeout, NodeStopped

from ..record import Call, Name, record
from ..switches import DATE, HARSH
from .promises import Violation

MOVING = 10.0
"""Seconds after a new view for which its moves may disturb the order of messages."""


def runs() -> Iterator[Violation]:
    for call in record.calls.values():
        for run in call.runs:
            if not run.is_intact:
                yield Violation("payload", call)
            if not run.is_alone:
                yield Violation("turns-overlap", call)
            if "carry" in record.on and run.carried != call.id:
                yield Violation("carry", call)
            if run.is_after_stop and not call.is_beside:
                yield Violation("turn-after-stop", call)
        if len(call.runs) > 1 and call.how != "read" and not call.has_key:
            yield Violation(f"ran-twice:{call.how}", call)
        if "middleware" in record.on and call.wrapped != len(call.runs):
            yield Violation("middleware", call)
        is_remembered = call.has_key and not call.target.is_durable and not call.fails
        if is_remembered and len({run.life for run in call.runs}) < len(call.runs):
            yield Violation("key-ran-twice", call)
        if any(process not in record.gone for process in call.generators):
            yield Violation("generator-left-open", call)


def carried() -> Iterator[Violation]:
    if "carry" not in record.on:
        return
    for way, operations in ("sent", record.transfers), ("enqueued", record.enqueued), ("job", record.function_jobs):
        for operation in operations.values():
            if set(operation.carried) - {operation.id}:
                yield Violation(f"carry:{way}", operation)


def stored_replies() -> Iterator[Violation]:
    # The caller is answered even if the reply cannot be saved, or before a slow save has ended.
    if record.had("store", *HARSH):
        return
    for question in record.questions.values():
        if len(set(question.replies)) > 1:
            yield Violation("reply-forgotten", question)


def outcomes() -> Iterator[Violation]:
    may_stop = "stops" in record.on or record.had("store", "reset", *HARSH)
    for call in record.calls.values():
        error = call.outcome
        if call.has_wrong_reply:
            yield Violation("wrong-reply", call)
        if call.stream_fault:
            yield Violation(f"stream:{call.stream_fault.partition(':')[0]}", call)
        if call.is_cancelled_by_nobody:
            yield Violation("cancelled-by-nobody", call)
        if call.is_ok and call.how != "tell" and not call.runs:
            yield Violation("reply-without-run", call)
        # A StoreError's certainty is about the save: its handler may have run.
        if call.is_refused and isinstance(error, CallError) and call.runs and call.tries == 1:
            yield Violation(f"not-sent-ran:{call.how}:{type(error).__name__}", call)
        if isinstance(error, NodeStopped) and call.process not in record.leaving:
            yield Violation("node-stopped", call)
        if isinstance(error, ActorStopped) and call.how != "stream" and not may_stop:
            yield Violation("live-actor-stopped", call)


def timeouts() -> Iterator[Violation]:
    for call in record.calls.values():
        if call.ended is None:
            if call.process not in record.gone:
                yield Violation(f"never-ends:{call.how}", call)
            continue
        if call.how == "stream":  # its timeout applies to each item
            continue
        took = call.ended - call.sent
        is_late = took > (call.timeout * 1.01 + 0.35) * call.tries
        if is_late and not record.was_frozen(call.process, call.sent, call.ended):
            yield Violation(f"late:{call.how}", call)
        is_capped = call.sender != call.process  # by the turn that sends it
        if isinstance(call.outcome, CallTimeout) and took < call.timeout * 0.98 - 0.002 and not is_capped:
            yield Violation("early-timeout", call)


def _has_run_as_repetition(call: Call) -> bool:
    """Return whether an attempt was refused before the handler, and ringcast sent it again as that answer was lost."""
    return any(not one[0] or record.refusals.get(one, math.inf) <= call.runs[0].at for one in call.repetitions)


def order() -> Iterator[Violation]:
    sent: defaultdict[tuple[str, Name], list[Call]] = defaultdict(list)
    clients_change_nodes = record.had("reset", "leave", "block", *HARSH)
    for call in record.calls.values():
        if (
            call.runs
            and call.tries == 1
            and not _has_run_as_repetition(call)
            and not (clients_change_nodes and call.sender.startswith("client"))
        ):
            sent[call.sender, call.target].append(call)
    for calls in sent.values():
        for first, second in itertools.pairwise(calls):
            one, other = first.runs[0], second.runs[0]
            if other.step > one.step or second.is_beside or {first.how, second.how} <= {"read", "stream"}:
                continue
            has_never_moved = one.life is other.life and one.life.born < record.began
            moves = [*record.views, *(at for at, key in record.rebalanced if key == first.target.key)]
            if has_never_moved or not any(first.sent - MOVING < move < one.at for move in moves):
                yield Violation(f"order:{second.how}-overtakes-{first.how}", f"{first}, overtaken by {second}")


def tells() -> Iterator[Violation]:
    if record.was_harsh:
        return
    lost: defaultdict[Name, list[Call]] = defaultdict(list)
    for call in record.calls.values():
        if call.how == "tell" and call.is_ok and not call.runs:
            lost[call.target].append(call)
    letters = Counter(letter.actor for kept in record.letters for letter in kept if letter.method == "work")
    for (kind, key), calls in lost.items():
        count = sum(count for actor, count in letters.items() if actor.endswith((f":{kind}[{key}]", f"/{key})")))
        if len(calls) > count:
            yield Violation("tell-vanished", f"{len(calls)} lost, {count} dead letters; the last: {calls[-1]}")


def saves() -> Iterator[Violation]:
    may_drop_tells = record.had("reset", "store", *HARSH) or any(
        "Sink" in letter.actor for kept in record.letters for letter in kept
    )
    books = {name: (Counter(worked), Counter(reminded)) for name, (worked, reminded) in record.survey.books.items()}
    for call in record.calls.values():
        if call.target not in books or call.how not in ("ask", "tell"):
            continue
        saved, reminded = (counts[call.id] for counts in books[call.target])
        if saved > 1:
            yield Violation("saved-twice", call)
        if call.how == "ask" and call.is_ok and not saved:
            yield Violation("save-lost", call)
        if saved and (call.fails or (call.is_refused and call.tries == 1)):
            yield Violation("failure-saved", call)
        if call.passed_on > saved:
            yield Violation("tell-without-save", call)
        if call.passes_on and saved and not call.passed_on and not may_drop_tells:
            yield Violation("tell-after-save-lost", call)
        if call.reminds and not (0 if call.is_misdated else saved) <= reminded <= saved:
            yield Violation("reminder-count", f"{reminded} for {saved} saves: {call}")
    for name, last in record.ticks.items():
        if last < record.survey.at - 9 and not _waits_for_a_call(name):
            yield Violation("reminder-stopped", f"{name} had its last at {last:.3f}")
    for objection in record.cluster.sim.store.rows.objections:
        yield Violation("store-fence", objection)


def _waits_for_a_call(name: Name) -> bool:
    """Return whether an actor may have moved away from a wrong date, unknown to its new owner, and was not called."""
    ends = [fault.at + fault.seconds for fault in record.faults if fault.kind == DATE and float(fault.other) > 0]
    asks = (call for call in record.calls.values() if call.target == name and call.how == "ask" and call.is_ok)
    return bool(ends) and record.had(*HARSH, "leave") and not any(call.sent > ends[-1] for call in asks)


CHECKS = (runs, carried, stored_replies, outcomes, timeouts, order, tells, saves)
