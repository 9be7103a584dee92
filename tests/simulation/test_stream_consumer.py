"""Each event of a partition changes its key's durable actor exactly once and in order, through crashes and deployments.

That is the promise of docs/guides/streams.md. Generated streams and faults check its actors against a model, and
scripted tests check the guide's other rules.
"""

import asyncio
import random
from collections import defaultdict
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, asynccontextmanager

import pytest

from examples.stream_consumer.meters import Batch, Log, Meter, Reader
from ringcast import DurableActor, Every, Node, provided, tell
from ringcast.testing import Cluster, cluster, run, simulated

VALID_KEYS = {b"pump": "pump", b"fan": "fan", b"\xff" * 200: r"\xff" * 200, b"a\0": "a\0", "é".encode(): "é"}
INVALID_KEYS = [b"", b"long" * 300]
INVALID_VALUES = [b"", b"\xff", b"1.5"]
FAULTS = ["kill", "power_off", "leave", "pause", "partition", "store", "join", "replay"]
RECOVERY = 45
"""Seconds that outlast a reader's longest backoff."""


class ListLog:
    """A broker whose offsets have gaps, as after a compaction, and whose batches differ in each reading."""

    def __init__(self, seed: int = 0) -> None:
        self.partitions: dict[str, Batch] = defaultdict(list)
        self._random = random.Random(seed)

    def append(self, partition: str, key: bytes, *values: bytes) -> None:
        events = self.partitions[partition]
        for value in values:
            offset = events[-1][0] + self._random.choice([1, 1, 5]) if events else 0
            events.append((offset, key, value))

    async def read(self, partition: str, after: int) -> AsyncGenerator[Batch]:
        while True:
            unread = [event for event in self.partitions[partition] if event[0] > after]
            if batch := unread[: self._random.randint(1, 20)]:
                after = batch[-1][0]
                yield batch
            else:
                await asyncio.sleep(0.1)


@asynccontextmanager
async def consuming(log: ListLog, partitions: Iterable[str] = ("p",), nodes: int = 1) -> AsyncGenerator[Cluster]:
    async with cluster(nodes, hosts=[Meter.__module__, __name__], provide={Log: lambda: log}) as c:
        for partition in partitions:
            await tell(c.ref(Reader, partition).start)
        await asyncio.sleep(1)
        yield c


async def drain[T](c: Cluster, queue: str, of: type[T]) -> list[T]:
    """Take a queue's items, until none has come for some seconds."""

    async def take_all(node: Node) -> list[T]:
        items: list[T] = []
        while True:
            try:
                async with asyncio.timeout(5), node.queue(queue, of).take() as item:
                    items.append(item)
            except TimeoutError:
                return items

    return await c.running[0].run(take_all)


async def replay(c: Cluster, partition: str) -> None:
    await c.running[0].run(lambda node: node.erase(node.ref(Reader, partition)))
    await tell(c.ref(Reader, partition).start)


# ---- the promise ----


async def inject(c: Cluster, fault: str, partition: str, seconds: float) -> None:
    """Cause a fault at the node of a partition's reader, and end it after `seconds`."""
    victim = c.owner(c.ref(Reader, partition))
    match fault:
        case "kill" | "power_off" | "leave":
            await getattr(c, fault)(victim)
            await asyncio.sleep(seconds)
            await c.start(victim)
        case "pause":
            await c.pause(victim)
            await asyncio.sleep(seconds)
            await c.resume(victim)
        case "partition":
            await c.partition([victim], [node for node in c.running if node is not victim])
            await asyncio.sleep(seconds)
            await c.heal()
        case "store":
            await c.degrade_store(refuses=0.2, unanswered=0.2)
            await asyncio.sleep(seconds)
            await c.heal_store()
        case "join":
            await c.add()
        case _:
            await replay(c, partition)
    await c.settled()


async def check_generated_stream(seed: int, faults: list[str]) -> None:
    draw = random.Random(seed)
    log = ListLog(seed)
    partitions = [f"readings:{number}" for number in range(draw.randint(1, 3))]
    partition_of = {key: draw.choice(partitions) for key in [*VALID_KEYS, *INVALID_KEYS]}
    # The model: each key's readings in their order, and everything else.
    readings: dict[str, list[int]] = defaultdict(list)
    rejected: list[bytes] = []

    def produce() -> None:
        for key in draw.choices(list(partition_of), k=draw.randint(20, 60)):
            value = draw.choice(INVALID_VALUES) if draw.random() < 0.05 else b"%d" % draw.getrandbits(32)
            log.append(partition_of[key], key, value)
            if key in INVALID_KEYS or value in INVALID_VALUES:
                rejected.append(value)
            else:
                readings[VALID_KEYS[key]].append(int(value))

    async with consuming(log, partitions, nodes=3) as c:
        for fault in faults:
            await c.degrade_store(delay=0.1)  # so that the fault meets a batch that is partly saved
            produce()
            await asyncio.sleep(draw.uniform(0.1, 0.4))
            await inject(c, fault, draw.choice(partitions), draw.uniform(0.5, 12))
        await c.heal_store()
        produce()
        await asyncio.sleep(RECOVERY)

        reports = await drain(c, "reports", str)
        expected: list[str] = []
        for name, values in sorted(readings.items()):
            reported = len(values) - len(values) % 3
            expected += [f"{name}: {values[start : start + 3]}" for start in range(0, reported, 3)]
            state = await c.running[0].read(c.ref(Meter, name))
            assert state is not None
            assert state.window == values[reported:], "differs from the model"
        # The sort is stable, so it keeps the order of each key's reports.
        assert sorted(reports, key=lambda report: report.partition(":")[0]) == expected, "differs from the model"
        assert sorted(await drain(c, "rejected", bytes)) == sorted(rejected), "differs from the model"


@pytest.mark.slow
@pytest.mark.thorough
def test_the_promise_holds_through_every_kind_of_fault() -> None:
    run(lambda: check_generated_stream(0, FAULTS))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_each_event_takes_effect_once_and_in_order(seed: int) -> None:
    faults = random.Random(seed).choices(FAULTS, k=6)
    run(lambda: check_generated_stream(seed, faults), seed)


@pytest.mark.slow
def test_a_planted_meter_that_forgets_its_offsets_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    apply = Meter._apply

    async def forget_and_apply(self: Meter, value: bytes) -> None:
        self.state.offsets.clear()
        await apply(self, value)

    monkeypatch.setattr(Meter, "_apply", forget_and_apply)
    with pytest.raises(AssertionError, match="differs from the model"):
        run(lambda: check_generated_stream(0, ["kill"] * 4))


# ---- the guide's other rules ----


@pytest.mark.parametrize("method", ["_apply", "initial_state"])
@simulated
async def test_a_failing_meter_stops_its_partition_until_it_is_fixed(method: str) -> None:
    original = getattr(Meter, method)

    def fail_for_the_pump(self: Meter, *arguments: object) -> object:
        if self.context.key == "pump":
            raise ArithmeticError("a bug in the meter")
        return original(self, *arguments)

    log = ListLog()
    async with consuming(log, ["p", "other"]) as c:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Meter, method, fail_for_the_pump)
            log.append("p", b"pump", b"1", b"2", b"3")
            log.append("other", b"fan", b"4", b"5", b"6")
            await asyncio.sleep(120)
            assert await drain(c, "reports", str) == ["fan: [4, 5, 6]"]
            assert await c.node(0).read(c.ref(Reader, "p")) in (None, -1)
            assert any("Reader" in line and "a bug in the meter" in line for line in map(str, c.sim.log))
        await asyncio.sleep(RECOVERY)
        assert await drain(c, "reports", str) == ["pump: [1, 2, 3]"]


@simulated
async def test_a_key_that_outlasts_the_timeout_only_delays_its_partition(monkeypatch: pytest.MonkeyPatch) -> None:
    apply = Meter._apply

    async def apply_slowly(self: Meter, value: bytes) -> None:
        await asyncio.sleep(40 if self.context.key == "pump" else 0)
        await apply(self, value)

    monkeypatch.setattr(Meter, "_apply", apply_slowly)
    log = ListLog()
    log.append("p", b"pump", b"1", b"2", b"3")
    async with consuming(log) as c:
        log.append("p", b"fan", b"4", b"5", b"6")
        assert await drain(c, "reports", str) == []
        await asyncio.sleep(120 + RECOVERY)
        assert sorted(await drain(c, "reports", str)) == ["fan: [4, 5, 6]", "pump: [1, 2, 3]"]


@simulated
async def test_only_an_erased_meter_counts_a_replay() -> None:
    log = ListLog()
    log.append("p", b"pump", b"1", b"2", b"3")
    log.append("p", b"fan", b"4", b"5", b"6")
    async with consuming(log) as c:
        assert len(await drain(c, "reports", str)) == 2
        await c.node(0).run(lambda node: node.erase(node.ref(Meter, "fan")))
        await replay(c, "p")
        assert await drain(c, "reports", str) == ["fan: [4, 5, 6]"]


@simulated
async def test_a_recreated_topic_needs_a_new_reader() -> None:
    log = ListLog()
    log.partitions["p"] = [(100, b"pump", b"1")]
    async with consuming(log) as c:
        log.partitions["p"] = log.partitions["p:v2"] = [(0, b"pump", b"2"), (1, b"pump", b"3")]
        await replay(c, "p")
        assert await drain(c, "reports", str) == []
        await tell(c.ref(Reader, "p:v2").start)
        assert await drain(c, "reports", str) == ["pump: [1, 2, 3]"]


@pytest.mark.parametrize(("first", "second", "window"), [("old", "new", [1, 2, 3]), ("new", "old", [3, 1, 2])])
@simulated
async def test_a_key_that_moves_is_in_order_if_its_old_partition_is_read_first(
    first: str, second: str, window: list[int]
) -> None:
    log = ListLog()
    log.append("old", b"pump", b"1", b"2")
    log.append("new", b"pump", b"3")
    async with consuming(log, [first]) as c:
        await tell(c.ref(Reader, second).start)
        assert await drain(c, "reports", str) == [f"pump: {window}"]


class Window(DurableActor[list[int]], name="streams.Window"):
    """Collects the event times from 0 to 9. Its key says what closes it."""

    async def add(self, time: int) -> None:
        self.state.append(time)
        await self.context.remind("close", Every(10), self.close)

    async def close(self) -> None:
        if self.context.key == "clock" or await self.context.ref(TimedReader, "p").event_time() >= 10:
            await self.context.send(self.context.queue("windows", list[int]).put, self.state)
            await self.context.forget("close")
            self.state = []


class TimedReader(DurableActor[tuple[int, int]], name="streams.TimedReader"):
    """Saves the last event's time, which is its value, with the offset."""

    log = provided(Log)

    async def start(self) -> None:
        self.context.create_task(self._pump())

    def initial_state(self) -> tuple[int, int]:
        return -1, 0

    async def event_time(self) -> int:
        return self.state[1]

    async def _pump(self) -> None:
        async for batch in self.log.read("p", self.state[0]):
            for offset, key, value in batch:
                assert value is not None
                if key:
                    await self.context.ref(Window, key.decode()).add(int(value))
                async with self.context.turn():
                    self.state = offset, int(value)


@pytest.mark.parametrize(("key", "windows"), [(b"clock", [[1], [9]]), (b"event time", [[1, 9]])])
@simulated
async def test_only_event_time_keeps_a_window_whole_while_the_reader_lags(key: bytes, windows: list[list[int]]) -> None:
    log = ListLog()
    async with consuming(log, []) as c:
        await c.ref(TimedReader, "p").start()
        log.append("p", key, b"1")
        await asyncio.sleep(20)
        log.append("p", key, b"9")
        log.append("p", b"", b"10")  # the window's own key stays silent
        await asyncio.sleep(20)
        assert await drain(c, "windows", list[int]) == windows


class Sum(DurableActor[int], name="streams.Sum"):
    async def add(self, value: bytes) -> None:
        await asyncio.sleep(20 if self.context.key == b"slow" else 0)
        self.state += int(value)


class SendingReader(Reader, name="streams.SendingReader"):
    async def _pump(self, partition: str) -> None:
        async with aclosing(self.log.read(partition, self.state)) as batches:
            async for batch in batches:
                async with self.context.turn():
                    for _, key, value in batch:
                        assert value is not None
                        await self.context.send(self.context.ref(Sum, key).add, value)
                    self.state = batch[-1][0]


@simulated
async def test_with_send_slow_and_failing_keys_delay_no_other() -> None:
    async def sums() -> list[int]:
        return [await c.node(0).read(c.ref(Sum, key)) or 0 for key in (b"slow", b"failing", b"healthy")]

    log = ListLog()
    log.append("p", b"slow", b"1")
    log.append("p", b"failing", b"no number", b"2")
    log.append("p", b"healthy", *[b"1"] * 30)
    async with consuming(log, []) as c:
        await tell(c.ref(SendingReader, "p").start)
        await asyncio.sleep(3)
        assert await sums() == [0, 0, 30]
        await c.kill(0)
        await c.start(0)
        await asyncio.sleep(RECOVERY)
        assert await sums() == [1, 2, 30]
