"""Which function runs when a call names a method."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import Any, Protocol

import pytest

from tests.unit.runtime.isolation.devices import Device
from tests.unit.runtime.isolation.test_isolated_objects import with_device


class Supply(ABC):
    @abstractmethod
    def set(self, volts: int, name: str = "") -> object: ...

    @abstractmethod
    def ramp(self) -> Iterator[int]: ...

    def make(self) -> str:
        return "unknown"


class BenchSupply(Supply):
    def set(self, volts: int, name: str = "") -> object:
        return volts, name

    def ramp(self) -> Iterator[int]:
        yield from (1, 2)

    def make(self) -> str:
        return "bench"


@with_device()
async def test_an_abstract_method_runs_the_objects_own(device: Device) -> None:
    supply = await device.context.isolate(BenchSupply)
    assert await supply.call(Supply.set, 3, name="left") == (3, "left")
    assert await supply.call(partial(Supply.set, name="right"), 4) == (4, "right")
    assert [volts async for volts in supply.stream(Supply.ramp)] == [1, 2]


@with_device()
async def test_the_method_of_a_protocol_runs_the_objects_own(device: Device) -> None:
    class Branded(Protocol):
        def make(self) -> str: ...
        def year(self) -> int: ...

    supply: Any = await device.context.isolate(BenchSupply)
    assert await supply.call(Branded.make) == "bench"
    with pytest.raises(AttributeError, match="year"):
        await supply.call(Branded.year)


@with_device()
async def test_an_ordinary_method_runs_the_objects_own(device: Device) -> None:
    supply = await device.context.isolate(BenchSupply)
    assert await supply.call(Supply.make) == "bench"
    assert await supply.call(lambda it: it.make()) == "bench"
    assert await supply.call(lambda it: Supply.make(it)) == "unknown"


def without_wraps(method: Callable[[Any], str]) -> Callable[[Any], str]:
    return lambda self: method(self)


class Camera:
    def frames(self, count: int) -> Iterator[str]:
        yield from ["base"] * count

    @without_wraps
    def locked(self) -> str:
        return "base"

    @cache  # noqa: B019
    def cached(self) -> str:
        return "base"

    @property
    def model(self) -> str:
        return "base"

    @staticmethod
    def reset(camera: object) -> str:
        return "static"


class ColourCamera(Camera):
    def frames(self, count: int) -> Iterator[str]:
        yield from ["colour"] * count

    def locked(self) -> str:
        return "colour"

    def cached(self) -> str:  # type: ignore[override]
        return "colour"


class FakeCamera:
    def frames(self, count: int) -> Iterator[str]:
        yield from ["fake"] * count

    def reset(self) -> str:
        return "fake"

    model = "fake"


class Doubling(list[int]):
    def count(self, value: int) -> int:
        return 2 * super().count(value)


@with_device()
async def test_the_override_of_any_kind_of_method_runs(device: Device) -> None:
    camera: Any = await device.context.isolate(ColourCamera)
    assert [frame async for frame in camera.stream(Camera.frames, 1)] == ["colour"]
    assert [frame async for frame in camera.stream(partial(Camera.frames, count=1))] == ["colour"]
    assert await camera.call(Camera.locked) == "colour"
    assert await camera.call(Camera.cached) == "colour"
    numbers: Any = await device.context.isolate(Doubling, [7])
    assert await numbers.call(list[int].count, 7) == 2


@with_device()
async def test_a_fake_or_a_local_class_from_a_function_runs_its_own_method(device: Device) -> None:
    class Local:
        def name(self) -> str:
            return "base"

    class Special(Local):
        def name(self) -> str:
            return "special"

    special = await device.context.isolate(lambda: Special())
    assert await special.call(Local.name) == "special"
    fake: Any = await device.context.isolate(FakeCamera)
    assert [frame async for frame in fake.stream(Camera.frames, 1)] == ["fake"]


@with_device()
async def test_a_function_that_is_no_method_runs_as_it_is_given(device: Device) -> None:
    def reset(camera: object) -> str:
        return "local"

    fake: Any = await device.context.isolate(FakeCamera)
    assert await fake.call(reset) == "local"
    assert await fake.call(Camera.reset) == "static"
    assert await fake.call(vars(Camera)["model"].fget) == "base"


class Meter(ABC):
    @abstractmethod
    def documented(self) -> str:
        """Have only a docstring."""

    @abstractmethod
    async def awaited(self) -> str:
        pass

    @abstractmethod
    def raising(self) -> str:
        raise NotImplementedError(f"{type(self)} lacks it")

    @abstractmethod
    def implemented(self) -> str:
        return "declared"

    @abstractmethod
    def partly_implemented(self, channel: int = 0) -> str:
        if channel:
            raise NotImplementedError
        return "declared"


class BenchMeter:
    def __getattr__(self, name: str) -> object:
        return lambda: "own"


@with_device()
async def test_an_abstract_method_is_replaced_whatever_its_body(device: Device) -> None:
    meter: Any = await device.context.isolate(BenchMeter)
    assert await meter.call(Meter.documented) == "own"
    assert await meter.call(Meter.awaited) == "own"
    assert await meter.call(Meter.raising) == "own"
    assert await meter.call(Meter.implemented) == "own"
    assert await meter.call(Meter.partly_implemented) == "own"


@with_device()
async def test_a_protocols_implementation_runs_on_an_object_that_does_not_inherit_it(device: Device) -> None:
    class Branded(Protocol):
        def make(self) -> str: ...

        def label(self) -> str:
            return self.make().upper()

    supply: Any = await device.context.isolate(BenchSupply)
    assert await supply.call(Branded.label) == "BENCH"
