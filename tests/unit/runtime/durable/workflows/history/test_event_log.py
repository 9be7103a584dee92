"""With the restarts applied, a follower has each item once and in order, wherever crashes and reconnections fall."""

from __future__ import annotations

from random import Random

import pytest

from ringcast.runtime.durable.workflows.history.event_log import (
    PAGE_BYTES,
    EmittedEvent,
    EventLog,
    Follower,
    FollowerEvent,
    read_page,
)

RUN = "a" * 32


class Reader:
    """A follower that applies what it gets, and reconnects at will."""

    def __init__(self) -> None:
        self.page: dict[str, list[bytes]] = {}
        self.position: str | None = None
        self.follower = Follower(RUN, None)

    def reconnect(self) -> None:
        self.follower = Follower(RUN, self.position)

    def apply(self, given: list[FollowerEvent]) -> None:
        for self.position, step, item in given:
            self.page[step] = [] if item is None else [*self.page.get(step, ()), item]

    def read(self, log: EventLog, rng: Random) -> None:
        given = self.follower.read(log.part(self.follower.index, rng.choice([1, 100, 10_000])))
        taken = rng.choice([len(given), rng.randint(0, len(given))])
        self.apply(given[:taken])
        if taken < len(given):
            self.reconnect()


@pytest.mark.parametrize("seeds", [range(start, start + 100) for start in (0, 100, 200)])
def test_a_follower_ends_with_the_items_of_each_last_try(seeds: range) -> None:
    for rng in map(Random, seeds):
        log, pages, saved, epoch = EventLog(), list[bytes](), 0, 1
        readers, left, done = [Reader() for _ in range(3)], list("abcde"), dict[str, list[bytes]]()
        trying: dict[str, list[bytes]] = {}
        while left:
            step, what = rng.choice(left[:2]), rng.random()
            if step not in trying:
                trying[step] = []
                if step in log.shown:
                    log.add(EmittedEvent(step, None, epoch, saved))
            elif what < 0.7:
                trying[step].append(item := rng.randbytes(4))
                log.add(EmittedEvent(step, item, epoch, saved))
            elif what < 0.9:
                pages, saved, items = pages + [page for _, page in log.pages(saved)], len(log.events), trying.pop(step)
                assert log.items_of(step) == items
                if what < 0.82:
                    done[left.pop(left.index(step))] = items
            else:
                log, trying, epoch = EventLog(one for page in pages for one in read_page(page)), {}, epoch + 1
                for reader in readers:
                    reader.reconnect()
            for reader, eagerness in zip(readers, (1, 0.5, 0.1), strict=True):
                if rng.random() < eagerness:
                    reader.read(log, rng)
        for reader in readers:
            while reader.follower.index < len(log.events):
                reader.read(log, rng)
            may_need_restarts, owed = reader.follower.may_need_restarts, reader.follower.finish(done)
            assert may_need_restarts or not owed
            reader.apply(owed)
            assert {step: reader.page.get(step, []) for step in done} == done


def test_a_position_serves_only_its_own_run() -> None:
    [(position, _, _)] = Follower(RUN, None).read([EmittedEvent("a\nb", b"x", 1, 0)])
    assert position.isascii() and position.isprintable()  # noqa: PT018
    for run, after in [("b" * 32, position), (RUN, position.replace("1-1", "1-2")), (RUN, ""), (RUN, 7)]:
        with pytest.raises(ValueError, match="not the position"):
            Follower(run, after)


def test_a_page_stays_small() -> None:
    log = EventLog(EmittedEvent("a", bytes(1000), 1, 0) for _ in range(1000))
    pages = list(log.pages(0))
    assert (len(pages), max(len(page) for _, page in pages) < 1.01 * PAGE_BYTES) == (4, True)
    assert [one for _, page in pages for one in read_page(page)] == log.events


def test_a_round_begins_with_nothing_shown_and_old_events_can_be_dropped() -> None:
    events = [EmittedEvent("tick", bytes([number]), 1, number) for number in range(5, 9)]
    log = EventLog(events, first=5, round_first=8)
    assert (log.end, log.items_of("tick"), log.is_full_since(5)) == (9, [b"\x08"], False)
    log.begin_round()
    log.drop_before(7)
    follower = Follower("run", None)
    follower.skip_to(log.first)
    assert (log.shown, [item for _, _, item in follower.read(log.part(follower.index, 1000))]) == (
        {},
        [b"\x07", b"\x08"],
    )
