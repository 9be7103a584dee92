"""Every kind of turn gets its span, under the right parent."""

import asyncio
import logging
import sys
import time
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any

import pytest
from opentelemetry import baggage, context, trace
from structlog.testing import capture_logs

from ringcast import (
    Actor,
    At,
    CallTimeout,
    ConfigError,
    DurableActor,
    Labels,
    Local,
    Node,
    NodeConfig,
    Unreachable,
    WrongArguments,
    handler,
    props,
    submit,
    tell,
    using,
)
from ringcast.actors.actor import actor_type
from ringcast.runtime.tracing.propagation import decode, encode
from ringcast.tracing import add_trace
from tests.unit.runtime.places import LOCAL, REMOTE, Place, a_place, eventually, gates
from tests.unit.runtime.recorded_spans import Recording, attributes, label

UNSAMPLED = f"00-{'a' * 32}-{'b' * 16}-00"


class Cart(Actor, name="traced:Cart"):
    def __init__(self) -> None:
        self.total = 0

    async def add(self, n: int) -> int:
        self.total += n
        return self.total

    async def echo(self, n: int) -> int:
        return n

    async def nested(self) -> int:
        return await self.context.ref(Cart, "inner").echo(1)

    @handler(read_only=True)
    async def look(self, gate: str) -> None:
        await gates.passing(gate)
        trace.get_tracer("app").start_span(f"inside {gate}").end()

    async def count(self, n: int) -> AsyncGenerator[float]:
        for left in range(n, -1, -1):
            yield 1 / left

    async def fail(self) -> None:
        raise KeyError("tea")

    async def later(self) -> None:
        self.context.after(0, self.echo, 1)

    async def mark(self) -> None:
        gates.seen.append("handled")

    async def seen(self) -> tuple[int, object]:
        self.context.log.info("seen")
        return trace.get_current_span().get_span_context().trace_id, baggage.get_baggage("tenant")


class Account(DurableActor[int], name="traced:Account"):
    def initial_state(self) -> int:
        return 0

    async def on_start(self) -> None:
        pass

    async def pay(self, n: int) -> None:
        with trace.get_tracer("app").start_as_current_span("notify"):
            await tell(self.context.ref(Cart, 1).add, n)
        self.state += 1 // n

    @handler(read_only=True)
    async def history(self) -> AsyncIterator[int]:
        yield self.state

    async def deposit(self, n: int) -> None:
        self.state += n

    async def order(self, cart: Cart) -> None:
        await self.context.send(cart.add, 1)
        await self.context.send(self.deposit, 1)

    async def plan(self) -> None:
        await self.context.remind("due", At(time.time()), self.due)

    async def due(self) -> None:
        gates.seen.append("due")
        if len(gates.seen) == 1:
            raise KeyError("not yet")


class Nowhere(Actor, name="traced:Nowhere", placement=Labels(on="mars")):
    async def call(self) -> None:
        pass


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> Recording:
    monkeypatch.setenv("RINGCAST_TRACING", "1")
    return Recording(monkeypatch)


@pytest.fixture(params=[LOCAL, REMOTE])
async def place(spans: Recording, request: pytest.FixtureRequest) -> AsyncIterator[Place]:
    async with a_place(request.param) as found:
        yield found


def call(name: str) -> list[str]:
    return [f"CLIENT traced.{name}", f"SERVER traced.{name}"]


async def test_turns_that_could_start_inline(place: Place, spans: Recording) -> None:
    cart = place.node.ref(Cart, "ann")
    await cart.nested()
    await tell(cart.echo, 1)
    assert await cart.seen() == (0, None)
    assert spans.named() == []
    with spans.span("root"):
        await cart.nested()
    inner = await spans.one("SERVER traced.Cart/echo")
    assert spans.path(inner) == ["root", *call("Cart/nested"), *call("Cart/echo")]
    assert isinstance(attributes(inner)["ringcast.queue_seconds"], float)
    assert attributes(await spans.one("CLIENT traced.Cart/nested")) == {
        "rpc.system.name": "ringcast",
        "rpc.method": "traced.Cart/nested",
        "server.address": "127.0.0.1",
        "server.port": int(place.owner.address.rpartition(":")[2]),
        "ringcast.node": place.node.id,
    }
    assert await cart.seen() == (0, None)


async def test_turns_among_a_batch_and_concurrent_readers(place: Place, spans: Recording) -> None:
    cart = place.node.ref(Cart, "ann")
    looks, adds = list[asyncio.Task[None]](), list[asyncio.Task[int]]()
    for name in "ab":
        with spans.span(name):
            looks.append(submit(cart.look, name))
        await gates.entered(name, 30)
    for name in "xyz":
        adds += [submit(cart.add, 1), submit(cart.add, 1)]
        with spans.span(name):
            adds.append(submit(cart.add, 1))
    gates.let_go("b", "a")
    await asyncio.gather(*looks)
    assert await asyncio.gather(*adds) == list(range(1, 10))
    assert [spans.path(span)[0] for span in spans.named("SERVER traced.Cart/add")] == list("xyz")
    for name in "ab":
        assert spans.path(await spans.one(f"inside {name}")) == [name, *call("Cart/look"), f"inside {name}"]


async def test_streams_that_fail_close_or_are_dropped(place: Place, spans: Recording) -> None:
    cart = place.node.ref(Cart, "ann")
    with spans.span("failed"), pytest.raises(ZeroDivisionError):
        _ = [item async for item in cart.count(3)]
    with spans.span("closed"):
        await anext(stream := cart.count(1000))
        await stream.aclose()
    with spans.span("dropped"):
        await anext(cart.count(1000))
    await eventually(lambda: len(spans.named()) == 9, 30)
    for name in call("Cart/count"):
        errors = {spans.path(span)[0]: attributes(span).get("error.type") for span in spans.named(name)}
        assert errors == {"failed": "ZeroDivisionError", "closed": None, "dropped": None}


async def test_durable_turns(place: Place, spans: Recording) -> None:
    account = place.node.ref(Account, "ann")
    with spans.span("root"):
        await using(account, idempotency_key="k").pay(1)
        with pytest.raises(ZeroDivisionError):
            await account.pay(0)  # rolled back: no save and no tell
        assert [item async for item in account.history()] == [1]
    asked, served = call("Account/pay")
    turn = ["root", asked, served]
    assert spans.path(await spans.one("load traced.Account"))[:-1] == ["root", asked]
    assert spans.path(spans.cause(await spans.one("traced.Account/on_start"))) == ["root", asked]
    assert spans.path(await spans.one("save traced.Account"))[:-1] == turn
    sent = await spans.one("PRODUCER send traced.Cart/add")
    assert spans.path(sent)[:-1] == [*turn, "notify"]
    assert spans.cause(told := await spans.one("CONSUMER process traced.Cart/add")) is sent
    assert [attributes(span)["messaging.operation.type"] for span in (sent, told)] == ["send", "process"]


async def test_an_inline_save_is_under_its_turn_and_not_under_its_caller(place: Place, spans: Recording) -> None:
    account = place.node.ref(Account, "ann")
    await account.deposit(1)
    with spans.span("root"):
        await account.deposit(1)
    assert spans.path(await spans.one("save traced.Account"))[:-1] == ["root", *call("Account/deposit")]


async def test_sent_messages_link_to_their_sender(place: Place, spans: Recording) -> None:
    cart = await place.node.spawn(props(Cart), on=Local())
    with spans.span("root"):
        await place.node.ref(Account, "ann").order(cart)
    for name in ("Cart/add", "Account/deposit"):
        handled = await spans.one(f"CONSUMER process traced.{name}")
        assert spans.path(spans.cause(handled)) == ["root", *call("Account/order")]


@pytest.mark.parametrize("flags", ["00", "01"])
async def test_a_traced_ask_starts_inline_like_any_other(flags: str, spans: Recording, here: Place) -> None:
    cart = here.node.ref(Cart, "ann")
    token = context.attach(decode(UNSAMPLED[:-2] + flags) or context.Context())
    try:
        asked = submit(cart.mark)
        assert gates.seen == ["handled"]
        await asked
    finally:
        context.detach(token)
    assert sorted(map(label, spans.named())) == (call("Cart/mark") if flags == "01" else [])


async def test_timers_reminders_and_restarts_link_to_their_cause(spans: Recording, here: Place) -> None:
    with spans.span("root"):
        await here.node.ref(Cart, 1).later()
        await here.node.ref(Account, 1).plan()
        await tell(here.node.ref(Cart, 2).fail)
    await here.node.ref(Cart, 2).add(1)
    assert label(spans.cause(await spans.one("traced.Cart/echo"))) == "SERVER traced.Cart/later"
    assert label(spans.cause(await spans.one("traced.Cart/on_start"))) == "CONSUMER process traced.Cart/fail"
    await eventually(lambda: len(spans.named("traced.Account/due")) == 2, 30)
    ticks = [(label(spans.cause(tick)), tick.status.is_ok) for tick in spans.named("traced.Account/due")]
    assert ticks == [("SERVER traced.Account/plan", False), ("SERVER traced.Account/plan", True)]


async def test_errors_are_recorded_without_keys(place: Place, spans: Recording) -> None:
    cart: Any = place.node.ref(Cart, "secret-person")
    with spans.span("root"):
        with pytest.raises(WrongArguments):
            await cart.add()
        with pytest.raises(Unreachable):
            await place.node.ref(Nowhere, "secret-person").call()
        with pytest.raises(CallTimeout) as late:
            await using(cart, timeout=0.05).look("gate")
    gates.let_go("gate")
    assert attributes(await spans.one("CLIENT traced.Nowhere/call"))["error.type"] == "Unreachable"
    [event] = (await spans.one("CLIENT traced.Cart/look")).events
    assert event.attributes is not None
    assert event.attributes["ringcast.certainty"] == late.value.certainty.name
    assert event.attributes["ringcast.place"] == late.value.place
    assert not any("secret-person" in span.to_json() for span in spans.named())


async def test_keys_on_request_and_pools_but_no_built_in_actors(spans: Recording) -> None:
    async with a_place(LOCAL, trace_keys=True) as here:
        pool = await here.node.pool(props(Cart), size=1)
        with spans.span("root"):
            async with here.node.lock("door"):
                await here.node.ref(Cart, "ann").add(1)
                await pool.echo(1)
    assert attributes(await spans.one("SERVER traced.Cart/add"))["ringcast.actor.key"] == "ann"
    assert sorted(map(label, spans.named())) == sorted(["root", *call("Cart/add"), *call("Cart/echo")])


@pytest.mark.parametrize("has_sdk", [True, False])
async def test_an_unsampled_context_travels(has_sdk: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    spans = Recording(monkeypatch) if has_sdk else None
    async with a_place(REMOTE, tracing=True) as there:
        token = context.attach(decode(f"{UNSAMPLED} tenant=acme") or context.Context())
        try:
            await tell(there.node.ref(Cart, 1).nested)
            assert await there.node.ref(Cart, 1).seen() == (int("a" * 32, 16), "acme")
        finally:
            context.detach(token)
    assert spans is None or spans.named() == []


async def test_a_traced_turn_is_timed_for_reports_too(spans: Recording, here: Place) -> None:
    await here.node._instance.reports.report()
    with spans.span("root"):
        await here.node.ref(Cart, 1).nested()
    meter: Any = here.node._host.instrument
    probe = meter.handlers[actor_type(Cart).name].probes[actor_type(Cart).messages["nested"]]
    assert sum(probe.first["nested"].counts) == 1
    assert len(spans.path(await spans.one("SERVER traced.Cart/echo"))) == 5


async def test_logs_carry_the_ids(spans: Recording, here: Place) -> None:
    inside, outside = logging.makeLogRecord({}), logging.makeLogRecord({})
    with capture_logs() as logs, spans.span("root"):
        await here.node.ref(Cart, 1).seen()
        event = add_trace(None, "info", {})
        assert add_trace(inside)
    ids = (await spans.one("SERVER traced.Cart/seen")).context
    [line] = [line for line in logs if line["event"] == "seen"]
    assert ids is not None
    assert line["span_id"] == f"{ids.span_id:016x}"
    assert line["trace_id"] == line["trace"] == event["trace_id"] == vars(inside)["trace_id"] == f"{ids.trace_id:032x}"
    assert (add_trace(None, "info", {}), add_trace(outside), vars(outside)["span_id"]) == ({}, True, "")


def test_the_field_keeps_what_fits_and_ignores_other_text() -> None:
    whole = decode(field := f"{UNSAMPLED} tenant=a%2Cb vendor=1")
    assert whole is not None
    assert encode(whole) == field
    assert encode(baggage.set_baggage("large", "x" * 1000, whole)) == f"{UNSAMPLED}  vendor=1"
    assert [decode(text) for text in (None, "", "00-zz", "a1b2c3-1.2", UNSAMPLED.replace("a", "0"))] == [None] * 5


def test_wrong_settings_say_what_to_do(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_TRACING", "maybe")
    with pytest.raises(ConfigError, match="1 or 0"):
        Node(discovery=[])
    for module in ("tracer", "propagation"):
        monkeypatch.delitem(sys.modules, f"ringcast.runtime.tracing.{module}", raising=False)
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    with pytest.raises(ConfigError, match=r"pip install 'ringcast\[otel\]'"):
        Node(discovery=[], config=NodeConfig(tracing=True))
