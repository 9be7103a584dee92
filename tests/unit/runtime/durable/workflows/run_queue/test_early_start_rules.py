"""The rules of early starts, without a node: scripted cases, and generated ones in which writes overlap with starts."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import pytest

from ringcast.runtime.durable.workflows.history.format import encode
from ringcast.runtime.durable.workflows.run_queue.early_starts import (
    RESULT_OVERDUE_AFTER,
    STARTS_SAVED_FIRST,
    UNSAVED_MAX,
    EarlyStarts,
)
from ringcast.runtime.durable.workflows.run_queue.next_in_line import LOOK_AHEAD, NextInLine
from ringcast.runtime.durable.workflows.run_queue.rules import (
    HOLDERS,
    NO_GROUP,
    WAITING,
    Item,
    QueuedRun,
    QueueLimits,
    QueueUpdate,
    new_ticket,
)
from tests.unit.runtime.durable.workflows.run_queue.test_queue_rules import StoredQueue

DELIVERED = 100.0
LATE = 2 * RESULT_OVERDUE_AFTER
PROCESSES: dict[str | None, int] = {"a": 1, "b": 1}


def entry(number: int, node: str = "a", *, sent_at: float = 0, priority: int = 0, group: str = NO_GROUP) -> QueuedRun:
    ticket = new_ticket(DELIVERED, number.to_bytes(4))
    return QueuedRun(ticket, group, priority, node, f"p:{number}", b"", b"", sent_at)


def node_of(run: QueuedRun) -> str:
    return run.row


def numbers(runs: Sequence[QueuedRun]) -> list[int]:
    return [int(run.run_id) for run in runs]


def tickets(*numbers: int) -> list[str]:
    return [entry(number).ticket for number in numbers]


class EarlyQueue:
    """Drives the rules as a keeper does. Anything may happen between `begin` and `end`."""

    def __init__(self, limit: int | None, per_group: int | None = None) -> None:
        self.stored = StoredQueue(is_cached=True)
        self.limits = QueueLimits(limit, per_group)
        self.now = 0.0
        self.activate()

    def activate(self) -> None:
        self.early = EarlyStarts(self.stored.summary, self.stored.holders, NextInLine(node_of))

    async def begin(self, added: Sequence[QueuedRun] = (), released: Sequence[str] = (), pause: bool = False) -> None:
        assert self.stored.cache is not None
        update = self._update = QueueUpdate(self.stored.summary, self.stored.holders, self.stored.cache)
        update.set_limits(self.limits)
        update.summary.is_paused = pause
        unsaved = self.early.begin_write(self.now, is_pausing=pause)
        await update.add_early_holders(unsaved.started)
        await update.enqueue(added)
        await update.release([*unsaved.released, *released])
        self._assigned = await update.assign_slots(unsaved.returned)
        self._line: list[Item] = await update.next_in_line(LOOK_AHEAD) if self.early.needs_line else []

    def end(self) -> list[QueuedRun]:
        stored = self.stored
        update = self._update
        assert stored.cache is not None
        stored.cache.saved(update.changes)
        stored.items = {key: value for key, value in (stored.items | update.changes).items() if value is not None}
        stored.summary = update.summary
        stored.holders = update.holders
        return self.early.on_saved(update, self._assigned, self._line, PROCESSES)

    def fail(self) -> None:
        assert self.stored.cache is not None
        self.stored.cache.failed()
        self.early.on_write_failed()

    async def write(self, added: Sequence[QueuedRun] = ()) -> list[int]:
        await self.begin(added)
        return numbers(self.end())

    def returns(self, *returned: int) -> list[int]:
        self.early.on_returned(tickets(*returned), self.now)
        return numbers(self.early.take(self.now))


async def backlog(limit: int, size: int) -> EarlyQueue:
    queue = EarlyQueue(limit)
    queue.returns()
    assert await queue.write([entry(number) for number in range(size)]) == list(range(limit))
    return queue


async def test_a_slot_passes_on_at_once_and_the_counts_follow() -> None:
    queue = await backlog(2, 3)
    assert queue.returns(0) == [2]
    assert queue.returns(0, 99) == [], "a repeated or unknown ticket frees nothing"
    assert queue.early.has_unsaved_changes
    assert queue.returns(1) == []
    summary = queue.early.current_summary
    assert (summary.running, summary.queued) == (2, 0), "job 1 counts until its result is saved"

    queue.early.on_released(tickets(0, 1, 2))
    assert queue.returns(2) == []
    assert queue.early.current_summary.running == 0
    await queue.write()
    assert queue.stored.items == {}
    assert not queue.early.has_unsaved_changes


async def test_an_overdue_result_keeps_its_slot_until_it_is_saved_or_its_job_runs_again() -> None:
    queue = await backlog(2, 9)
    assert queue.returns(0) == [2]
    queue.early.on_started_by_actor(entry(0).ticket, queue.now)  # The actor has only joined it.
    queue.now += LATE
    assert queue.returns(1, 2) == []
    assert not queue.early.is_write_urgent(queue.now)
    assert await queue.write() == []

    queue.early.on_started_by_actor(entry(0).ticket, queue.now)
    assert queue.returns() == [3]


async def test_only_so_many_starts_and_results_are_unsaved() -> None:
    queue = await backlog(1, 2 * UNSAVED_MAX)
    for number in range(UNSAVED_MAX):
        assert queue.early.is_write_urgent(queue.now) == (number >= UNSAVED_MAX // 2)
        assert queue.returns(number) == [number + 1]
        queue.early.on_released(tickets(number))
    assert queue.returns(UNSAVED_MAX) == []

    queue = await backlog(1, 2 * UNSAVED_MAX)
    for number in range(UNSAVED_MAX - 1):
        assert queue.returns(number) == [number + 1]
    assert queue.returns(UNSAVED_MAX - 1) == []


async def test_nothing_starts_early_during_a_pause_or_after_a_failed_write() -> None:
    queue = await backlog(2, 9)
    await queue.begin(pause=True)
    assert queue.returns(0) == []
    queue.end()
    assert queue.returns() == []
    assert await queue.write() == [2]

    await queue.begin()
    queue.fail()
    assert queue.returns(1) == []
    assert await queue.write() == [3]
    assert queue.returns(2) == [4]


async def test_nothing_starts_early_while_a_failed_write_is_repeated() -> None:
    queue = await backlog(2, 9)
    await queue.begin()
    queue.fail()
    await queue.begin()
    assert queue.returns(0) == []
    queue.end()
    assert queue.returns() == [2]


async def test_a_failed_write_does_not_skip_the_jobs_that_it_would_have_started() -> None:
    queue = await backlog(1, 2)
    await queue.write([entry(number) for number in range(2, 2 * LOOK_AHEAD)])
    assert queue.stored.cache is not None
    queue.stored.cache.failed()  # So the next write reads its line from behind the job that it starts.
    await queue.begin(released=tickets(0))
    queue.fail()
    await queue.begin(released=tickets(0))
    assert numbers(queue.end()) == [1]


async def test_an_activation_that_finds_holders_saves_its_first_starts_beforehand() -> None:
    queue = await backlog(100, 700)
    queue.activate()
    running = list(range(100))
    saved_first = 0
    while not queue.returns(*running):
        queue.early.on_released(tickets(*running))
        assert queue.early.is_write_urgent(queue.now)
        running = await queue.write()
        saved_first += len(running)
    assert STARTS_SAVED_FIRST <= saved_first <= STARTS_SAVED_FIRST + 200


@pytest.mark.parametrize("per_group", [None, 1])
async def test_nothing_starts_early_while_a_waiting_run_has_a_group(per_group: int | None) -> None:
    queue = EarlyQueue(1, per_group)
    queue.returns()
    await queue.write([entry(0), entry(1), entry(2, group="1" * len(NO_GROUP))])
    assert queue.returns(0) == []
    assert queue.early.is_write_urgent(queue.now) == (per_group is None)


SENT = DELIVERED - 1


def delivered_later(seconds: float) -> QueuedRun:
    """Return a job of the second node that was sent with the others, but was committed later."""
    return entry(2, "b", sent_at=SENT)._replace(ticket=new_ticket(DELIVERED + seconds, bytes(4)))


@pytest.mark.parametrize(
    ("waiting", "chosen"),
    [
        pytest.param([entry(1, sent_at=SENT), entry(2, "b", sent_at=SENT)], 2, id="sent together"),
        pytest.param([entry(1, sent_at=SENT), entry(2, sent_at=SENT)], 1, id="no free process"),
        pytest.param([entry(1, sent_at=SENT), entry(2, "b", sent_at=DELIVERED + 1)], 1, id="sent after the delivery"),
        pytest.param([entry(1, sent_at=SENT), delivered_later(1)], 2, id="delivered with the next page"),
        pytest.param([entry(1, sent_at=SENT), delivered_later(10)], 1, id="committed much later"),
        pytest.param([entry(1, sent_at=SENT, priority=1), entry(2, "b", sent_at=SENT)], 1, id="lower priority"),
        pytest.param([entry(1), entry(2, "b")], 1, id="both enqueued"),
        pytest.param([entry(1), entry(2, "b", sent_at=SENT)], 1, id="behind an enqueued job"),
        pytest.param([entry(1, sent_at=SENT), entry(2), entry(3, "b", sent_at=SENT)], 1, id="an enqueued job between"),
    ],
)
def test_which_job_gets_the_free_process_of_the_second_node(waiting: list[QueuedRun], chosen: int) -> None:
    line = NextInLine(node_of)
    line.refill([(run.ticket, encode(run)) for run in waiting], PROCESSES)
    assert numbers([job.run for job in line.take(1, running=[entry(0, "a")])]) == [chosen]


def test_a_job_whose_node_has_left_is_not_overtaken() -> None:
    successors: dict[str, str] = {}
    line = NextInLine(lambda run: successors.get(run.row, run.row))
    items = [(run.ticket, encode(run)) for run in (entry(1, "c", sent_at=SENT), entry(2, "b", sent_at=SENT))]
    line.refill(items, {**PROCESSES, "c": 1})

    successors["c"] = "a"
    line.refill(items, PROCESSES)
    assert numbers([job.run for job in line.take(1, running=[])]) == [1]


def test_one_node_takes_its_jobs_in_order() -> None:
    line = NextInLine(node_of)
    line.refill(
        [(run.ticket, encode(run)) for run in (entry(1, "gone", sent_at=SENT), entry(2, sent_at=SENT))], {"a": 1}
    )
    assert numbers([job.run for job in line.take(5, running=[])]) == [1, 2]


@pytest.mark.parametrize("seed", range(8))
async def test_every_job_starts_once_and_within_the_limit(seed: int) -> None:
    rng = Random(seed)
    limit = rng.choice([1, 2, 4])
    is_sent = bool(seed % 2)
    queue = EarlyQueue(limit)
    unsent = [entry(number, rng.choice("ab"), sent_at=SENT if is_sent else 0) for number in range(60)]
    started: list[int] = []
    running: list[int] = []
    returned: list[int] = []
    saved_by_actors: list[int] = []
    is_writing = False

    def start(runs: Sequence[QueuedRun]) -> None:
        started.extend(numbers(runs))
        running.extend(numbers(runs))
        assert len(running) <= limit

    while unsent or queue.stored.items or is_writing:
        queue.now += rng.choice([0.001] * 9 + [LATE])
        match rng.choice(["return", "return", "save", "write"]):
            case "return" if running:
                number = running.pop(rng.randrange(len(running)))
                if rng.random() < 0.2:
                    saved_by_actors.append(number)
                else:
                    returned.append(number)
                    queue.early.on_returned(tickets(number), queue.now)
            case "save" if returned:
                queue.early.on_released(tickets(returned.pop(0)))
            case "write" if is_writing:
                is_writing = False
                start(queue.end())
            case "write":
                count = rng.randrange(8)
                await queue.begin(unsent[:count], tickets(*saved_by_actors), pause=rng.random() < 0.1)
                is_writing = rng.random() < 0.9
                if is_writing:
                    del unsent[:count]
                    saved_by_actors.clear()
                else:
                    queue.fail()
            case _:
                pass
        start(queue.early.take(queue.now))

        stored = queue.stored
        assert sum(key.startswith(WAITING) for key in stored.items) == stored.summary.queued
        assert sum(key.startswith(HOLDERS) for key in stored.items) == stored.summary.running
        assert len(running) <= queue.early.current_summary.running <= limit

    assert (sorted(started) if is_sent else started) == list(range(60))
