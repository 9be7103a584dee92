"""Which function runs when a call names the method of an interface."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from functools import partial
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
async def test_an_ordinary_method_runs_as_it_is_given(device: Device) -> None:
    supply = await device.context.isolate(BenchSupply)
    assert await supply.call(Supply.make) == "unknown"
    assert await supply.call(lambda it: it.make()) == "bench"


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
async def test_an_abstract_method_is_replaced_only_if_it_has_no_implementation(device: Device) -> None:
    meter: Any = await device.context.isolate(BenchMeter)
    assert await meter.call(Meter.documented) == "own"
    assert await meter.call(Meter.awaited) == "own"
    assert await meter.call(Meter.raising) == "own"
    assert await meter.call(Meter.implemented) == "declared"
    assert await meter.call(Meter.partly_implemented) == "declared"


@with_device()
async def test_a_protocols_implementation_runs_on_an_object_that_does_not_inherit_it(device: Device) -> None:
    class Branded(Protocol):
        def make(self) -> str: ...

        def label(self) -> str:
            return self.make().upper()

    supply: Any = await device.context.isolate(BenchSupply)
    assert await supply.call(Branded.label) == "BENCH"
