"""Load shedding at the caller of an overloaded actor."""

from __future__ import annotations

import asyncio
import socket
import time
import traceback
from typing import Any, cast

import pytest

from ringcast import NOT_SENT, Actor, CallTimeout, MailboxFull, handler, submit, tell, using
from ringcast.errors import CallError
from ringcast.runtime.activation.tasks.runner import SLICE, SLICE_LEAST, WHOLE_SLICES, RunnerPool
from ringcast.runtime.codec.exceptions import error_to_wire
from ringcast.runtime.flow import remote_load
from ringcast.runtime.flow.overload import BEHIND_FRACTION, CALLS_AHEAD_MIN, CALM_SECONDS, SAMPLES_MIN, WAIT_FRACTION
from ringcast.runtime.flow.remote_load import LULL, SIMILAR, RemoteLoad
from ringcast.runtime.links.calls import OutstandingCall
from ringcast.runtime.links.route import Route
from ringcast.runtime.transport.frames import WINDOW
from tests.unit.runtime.places import LOCAL, REMOTE, Place, a_place, eventually, gates, raised
from tests.unit.runtime.simulated_places import in_virtual_time


class Busy(Actor):
    async def wait(self, gate: str) -> str:
        await gates.passing(gate)
        return gate

    async def note(self, value: Any) -> Any:
        gates.seen.append(value)
        return value

    @handler(read_only=True)
    async def peek(self) -> str:
        return "seen"


def route_of(ref: Busy) -> Route:
    route = getattr(ref, "_route")  # noqa: B009  a ref keeps it to itself
    assert isinstance(route, Route)
    return route


# ---- what is counted -----------------------------------------------------------------------------


class Clock:
    def __init__(self, now: float = 100.0) -> None:
        self.now = now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(remote_load, "monotonic", lambda: clock.now)
    return clock


async def answer(calls: list[OutstandingCall], number: int, error: Exception | None = None) -> None:
    for call in calls[:number]:
        if error is None:
            call.set_result(None)
        else:
            call.set_exception(error)
    del calls[:number]
    await asyncio.sleep(0)  # callbacks of futures come by the loop


ACTOR = "Busy['b']"


def under_way(
    clock: Clock, load: RemoteLoad, number: int, limit: float = 1.0, name: str = "work"
) -> list[OutstandingCall]:
    calls = [OutstandingCall() for _ in range(number)]
    for call in calls:
        load.count(call, name, clock.now + limit, clock.now)
    return calls


def full(actor: str = ACTOR) -> MailboxFull:
    return MailboxFull("full", certainty=NOT_SENT, actor=actor)


async def behind(
    clock: Clock, replies: int = 49, refused: int = SAMPLES_MIN
) -> tuple[RemoteLoad, list[OutstandingCall]]:
    """Return an estimate after half a second of replies and then the owner's refusals, and 100 pending calls."""
    load = RemoteLoad(ACTOR, clock.now)
    calls = under_way(clock, load, replies + refused + 100)
    clock.now += 0.5
    await answer(calls, replies)
    await answer(calls, refused, full())
    return load, calls


def refuses(clock: Clock, load: RemoteLoad, left: float = 1.0, name: str = "work") -> bool:
    return load.too_long(name, load.ahead(name), left, clock.now) is not None


async def test_the_wait_is_estimated_from_queue_length_and_reply_rate(clock: Clock) -> None:
    load, _ = await behind(clock)  # with the reply that is on its way, a hundred a second
    assert (load.ahead("work"), load.ahead("work", behind=2), load.ahead("other")) == (100, 98, 0)
    assert load.too_long("work", 100, 0.99 / WAIT_FRACTION, clock.now) == pytest.approx(1.0)
    assert load.too_long("work", 100, 1.01 / WAIT_FRACTION, clock.now) is None
    assert load.too_long("work", CALLS_AHEAD_MIN - 1, 0.001, clock.now) is None


async def test_a_refusal_needs_repeated_misses(clock: Clock) -> None:
    load, calls = await behind(clock, refused=SAMPLES_MIN - 1)
    await answer(calls, 1, full("another actor"))
    await answer(calls, 1, CallError("lost", certainty=NOT_SENT))
    calls.pop().cancel()
    await asyncio.sleep(0)
    assert not refuses(clock, load), "none of these is a miss"
    clock.now += 0.5
    await answer(calls, 1, CallTimeout("late", certainty=NOT_SENT))
    assert refuses(clock, load)


async def test_a_reply_after_the_deadline_is_a_miss(clock: Clock) -> None:
    load, calls = await behind(clock, refused=0)
    clock.now += 0.5
    assert not refuses(clock, load)
    await answer(calls, SAMPLES_MIN)
    assert refuses(clock, load)


async def test_misses_speak_only_of_calls_like_them(clock: Clock) -> None:
    load, _ = await behind(clock)
    under_way(clock, load, 1000)
    under_way(clock, load, 1000, name="other")
    assert refuses(clock, load, SIMILAR)
    assert not refuses(clock, load, SIMILAR + 0.1)
    assert not refuses(clock, load, name="other")


async def test_a_refusal_needs_replies_or_a_long_silence(clock: Clock) -> None:
    load, calls = await behind(clock, replies=SAMPLES_MIN - 1)
    for _ in range(int(CALM_SECONDS) + 1):
        assert not refuses(clock, load), "it may stand still, and go on quickly"
        clock.now += 1.0
        await answer(calls, 1, full())
    assert refuses(clock, load)


async def test_the_wait_is_at_least_the_time_without_a_reply(clock: Clock) -> None:
    load, _ = await behind(clock)
    assert load.too_long("work", CALLS_AHEAD_MIN, 1.0, clock.now) is None
    assert load.too_long("work", CALLS_AHEAD_MIN, 1.0, clock.now + 1.0) == pytest.approx(1.0)


async def test_errors_of_the_runtime_are_no_answers_and_those_of_handlers_are(clock: Clock) -> None:
    load, calls = await behind(clock)
    await answer(calls, 10, CallError("lost", certainty=NOT_SENT))
    assert load.too_long("work", 100, 0.1, clock.now) == pytest.approx(1.0)
    await answer(calls, 50, LookupError("what the handler raised"))
    assert load.too_long("work", 100, 0.1, clock.now) == pytest.approx(0.5)


async def test_misses_are_forgotten_unless_refusals_go_on(clock: Clock) -> None:
    load, _ = await behind(clock)
    for _ in range(2):
        clock.now += CALM_SECONDS - 0.1
        assert refuses(clock, load)
        load.refused("work", clock.now)
        assert not load.is_over(clock.now)
    clock.now += CALM_SECONDS + 0.1
    assert not refuses(clock, load)
    assert load.is_over(clock.now)


async def test_all_is_forgotten_when_nothing_is_pending(clock: Clock) -> None:
    load, calls = await behind(clock)
    await answer(calls, 100)
    assert load.is_over(clock.now)
    under_way(clock, load, 1000)
    assert not refuses(clock, load)


async def test_a_batch_of_replies_does_not_let_a_flood_in(clock: Clock) -> None:
    load, calls = await behind(clock)
    load.refused("work", clock.now)
    await answer(calls, 100)
    assert not load.is_over(clock.now)
    calls = under_way(clock, load, 1000)
    assert refuses(clock, load)
    await answer(calls, 1000)
    assert load.is_over(clock.now + LULL)


# ---- at the sender -------------------------------------------------------------------------------


async def strained(place: Place, busy: Busy, waiting: int = 20) -> list[asyncio.Future[Any]]:
    """Block an actor, queue `waiting` calls with long timeouts, and let its caller see slow replies and misses."""
    first = submit(busy.wait, "gate")
    await gates.entered("gate")
    assert isinstance(await raised(using(busy, timeout=0.05).note("late")), CallTimeout)
    calls = [submit(busy.note, number) for number in range(waiting)]
    route = route_of(busy)
    ask_load = route.ask_load
    assert ask_load is not None
    assert ask_load.ahead("wait") == 1, "the call that was under way before is counted, too"
    seen = under_way(Clock(time.monotonic()), ask_load, 2 * SAMPLES_MIN, name="note")
    await answer(seen, SAMPLES_MIN)
    await answer(seen, SAMPLES_MIN, full(route.name))
    await eventually(lambda: ask_load.too_long("note", waiting, 1.0, time.monotonic()) is not None)
    return [first, *calls]


@in_virtual_time(REMOTE)
async def test_a_call_that_would_not_be_answered_in_time_is_refused_at_once(place: Place) -> None:
    busy = place.node.ref(Busy, "b")
    calls = await strained(place, busy)
    begun = time.monotonic()
    error = await raised(using(busy, timeout=1.0).note("refused"))
    assert time.monotonic() - begun < 0.5
    assert isinstance(error, MailboxFull)
    assert error.certainty is NOT_SENT
    assert (error.method, error.node) == ("note", place.owner.id)
    assert error.place == f"refused at node {place.node.id}"
    assert "the 20 that this node has pending" in str(error)
    assert place.node.stats()["calls_refused"] == 1
    gates.let_go("gate")
    assert await asyncio.gather(*calls) == ["gate", *range(20)]
    assert gates.seen == list(range(20)), "in order, and what was refused has not run"


@in_virtual_time(REMOTE)
async def test_a_lone_caller_gets_timeouts_with_a_location_and_no_refusals(place: Place) -> None:
    busy = place.node.ref(Busy, "b")
    first = submit(busy.wait, "gate")
    await gates.entered("gate")
    for _ in range(3):
        error = await raised(using(busy, timeout=0.05).note("late"))
        assert isinstance(error, CallTimeout)
        assert error.certainty is NOT_SENT
        assert "queued behind wait" in str(error)
    gates.let_go("gate")
    await first


async def test_calls_are_admitted_again_when_replies_arrive() -> None:
    async with a_place(REMOTE) as place:
        busy = place.node.ref(Busy, "b")
        calls = await strained(place, busy)
        assert isinstance(await raised(using(busy, timeout=1.0).note("refused")), MailboxFull)
        gates.let_go("gate")
        await asyncio.gather(*calls)
        assert await using(busy, timeout=1.0).note("again") == "again"


async def test_other_actors_and_other_kinds_of_messages_are_not_refused() -> None:
    async with a_place(REMOTE) as place:
        busy = place.node.ref(Busy, "b")
        calls = await strained(place, busy)
        assert await using(place.node.ref(Busy, "another"), timeout=1.0).note("another") == "another"
        await tell(busy.note, "told")
        peek = submit(using(busy, timeout=20).peek)
        gates.let_go("gate")
        assert await peek == "seen"
        await asyncio.gather(*calls)
        assert gates.seen == ["another", *range(20), "told"], "what is told keeps its place behind what was asked"


def over(ask_load: RemoteLoad, now: float) -> bool:
    return True


async def test_credit_is_set_aside_under_strain_and_given_back_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async with a_place(REMOTE) as place:
        busy = place.node.ref(Busy, "b")
        calls = await strained(place, busy)
        route = route_of(busy)
        assert route.credit == 0
        aside = route.hidden_credit
        assert 0 < aside < WINDOW
        link = route.link
        assert link is not None
        link.hold_back("this test", True)
        held = submit(busy.note, "held back")
        await asyncio.sleep(0)
        assert (route.credit, route.hidden_credit, len(route.waiting)) == (0, aside, 1)
        link.hold_back("this test", False)
        assert (route.credit, route.hidden_credit, len(route.waiting)) == (0, aside - 1, 0)
        gates.let_go("gate")
        await asyncio.gather(*calls, held)
        monkeypatch.setattr(RemoteLoad, "is_over", over)
        assert await busy.note("well again") == "well again"
        assert route.ask_load is None
        assert route.hidden_credit == 0
        assert route.credit > 0


async def test_a_call_that_waited_too_long_for_credit_is_refused() -> None:
    async with a_place(REMOTE) as place:
        busy = place.node.ref(Busy, "b")
        calls = await strained(place, busy)
        route = route_of(busy)
        assert route.link is not None
        route.link.hold_back("this test", True)
        held = [submit(busy.note, name) for name in ("hasty", "patient", "sent before")]
        await eventually(lambda: len(route.waiting) == 3)
        pending = place.node._router.calls  # pyright: ignore[reportPrivateUsage]
        for outbound in (route.waiting[0], route.waiting[2]):
            pending[outbound.number].deadline = time.monotonic() + 1.0  # the others have taken the rest of it
        route.waiting[2].repeats = 1
        route.link.hold_back("this test", False)
        error = await raised(held[0])
        assert isinstance(error, MailboxFull)
        assert error.certainty is NOT_SENT
        gates.let_go("gate")
        assert await held[1] == "patient"
        assert await held[2] == "sent before", "it may have run, so nobody may say that it was not sent"
        await asyncio.gather(*calls)
        assert "hasty" not in gates.seen


async def test_load_tracking_starts_at_half_the_timeout_without_refusing() -> None:
    async with a_place(REMOTE) as place:
        busy = using(place.node.ref(Busy, "b"), timeout=8.0)
        deadlines = place.node._router.deadlines  # pyright: ignore[reportPrivateUsage]
        await busy.note(-1)
        route_of(busy).hide_credit()  # only a call that passes the route's queue records its timeout
        first = submit(busy.wait, "gate")
        await gates.entered("gate")
        [call] = place.node._router.calls.values()  # pyright: ignore[reportPrivateUsage]
        deadlines._sweep()  # pyright: ignore[reportPrivateUsage]
        assert route_of(busy).ask_load is None, "less is left than of many another limit, but it is all of its own"
        call.deadline -= 8.0 * BEHIND_FRACTION
        deadlines._sweep()  # pyright: ignore[reportPrivateUsage]
        assert route_of(busy).ask_load is not None
        calls = [submit(busy.note, number) for number in range(100)]
        await asyncio.sleep(0)
        gates.let_go("gate")
        assert await asyncio.gather(first, *calls) == ["gate", *range(100)]


@pytest.mark.parametrize("where", [LOCAL, REMOTE])
async def test_the_default_timeout_is_known_implicitly(where: str) -> None:
    async with a_place(where, ask_timeout=8.0) as place:
        busy = place.node.ref(Busy, "b")
        deadlines = place.node._router.deadlines  # pyright: ignore[reportPrivateUsage]
        first = submit(busy.wait, "gate")
        await gates.entered("gate")
        [call] = place.node._router.calls.values()  # pyright: ignore[reportPrivateUsage]
        call.deadline -= 8.0 * BEHIND_FRACTION
        deadlines._sweep()  # pyright: ignore[reportPrivateUsage]
        assert (route_of(busy).ask_load is not None) is place.is_remote, "calls of its own node are not watched"
        gates.let_go("gate")
        assert await first == "gate"


async def test_no_call_is_refused_unless_one_times_out() -> None:
    async with a_place(REMOTE) as place:
        busy = place.node.ref(Busy, "b")
        first = submit(busy.wait, "gate")
        await gates.entered("gate")
        calls = [submit(busy.note, number) for number in range(500)]
        await asyncio.sleep(0)
        assert route_of(busy).ask_load is None
        gates.let_go("gate")
        assert await asyncio.gather(first, *calls) == ["gate", *range(500)]


async def test_a_late_read_only_call_says_nothing_of_the_queue() -> None:
    async with a_place(REMOTE) as place:
        busy = place.node.ref(Busy, "b")
        first = submit(busy.wait, "gate")
        await gates.entered("gate")
        assert isinstance(await raised(using(busy, timeout=0.05).peek()), CallTimeout)
        assert route_of(busy).ask_load is None
        gates.let_go("gate")
        await first


def test_an_unraised_error_is_formatted_like_a_traceback() -> None:
    class Packs:
        def pack(self, value: object) -> bytes:
            return b""

    error = MailboxFull("full", certainty=NOT_SENT, place="here")
    text = error_to_wire(error, "n1", Packs())[2]  # type: ignore[arg-type]
    assert text == f"Remote traceback, from node n1 on {socket.gethostname()}:\n" + "".join(
        traceback.format_exception(error)
    )


def test_many_runners_get_shorter_slices() -> None:
    runners = RunnerPool()
    shares: list[float] = []
    for number in (0, 1, WHOLE_SLICES, 2 * WHOLE_SLICES, 1000):
        runners.tasks = cast("Any", dict.fromkeys(range(number)))
        shares.append(runners.share())
    assert shares == [SLICE, SLICE, SLICE, SLICE / 2, SLICE_LEAST]
