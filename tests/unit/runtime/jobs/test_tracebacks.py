"""A failed job shows its own frames first, and keeps the text of its exception."""

from __future__ import annotations

import asyncio
import copyreg
import dataclasses
import importlib
import threading
import traceback
from types import TracebackType
from typing import Any

import pytest

from ringcast import Actor, CodecError, DurableActor, handler, job, start
from ringcast.runtime.simulation.simulation import Simulation
from ringcast.testing import Cluster, cluster, simulated


class SelfContainingError(Exception):
    """Like Django's ``ValidationError``, it cannot be stored whole, but its constructor can make it again."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.errors = [self]

    def __str__(self) -> str:
        return f"invalid: {self.errors[0].args[0]}"


class LockedError(Exception):
    """Its text needs an attribute that cannot even leave a worker process."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.parts = (threading.Lock(), text)

    def __str__(self) -> str:
        return f"invalid: {self.parts[1]}"


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    text: str

    def __str__(self) -> str:
        return f"invalid: {self.text}"


class Abort(BaseException):
    """Like the timeout of gevent, it is no `Exception`."""


ERRORS = {cls.__name__: cls for cls in (ValueError, SelfContainingError, LockedError, FrozenError, Abort)}


def validate(kind: str) -> None:
    if kind == "chained":
        try:
            validate("ValueError")
        except ValueError as error:
            raise KeyError(kind) from error
    raise ERRORS[kind]("address")


@job(name="tracebacks.plain")
def plain(kind: str) -> None:
    validate(kind)


@job(name="tracebacks.on_loop")
async def on_loop(kind: str) -> None:
    validate(kind)


@job(name="tracebacks.slow", timeout=1)
async def slow() -> None:
    await asyncio.sleep(2)


class Validator(Actor):
    async def check(self) -> None:
        validate("ValueError")


@job(name="tracebacks.asking")
async def asking(validator: Validator) -> None:
    await validator.check()


class Importer(DurableActor[None], name="tracebacks.Importer"):
    @handler(resumable=True)
    async def load(self, kind: str, prefix: str = "") -> None:
        try:
            await self.context.step("validate", validate, kind)
        except ValueError as error:
            error.args = (f"{prefix}{error}",)
            raise


both_forms = pytest.mark.parametrize("work", [plain, on_loop], ids=["plain", "async"])


Logged = list[dict[str, Any]]


@pytest.fixture
def logged(monkeypatch: pytest.MonkeyPatch) -> Logged:
    """The fields of each logged error. The simulation's own log keeps only the text of an exception."""
    errors: Logged = []

    def record(_: Simulation, level: str, event: str, values: dict[str, Any]) -> None:
        if level == "error":
            errors.append(values)

    monkeypatch.setattr(Simulation, "_record_log", record)
    return errors


async def logged_error(logged: Logged) -> tuple[BaseException, dict[str, Any]]:
    await asyncio.sleep(5)
    [fields] = logged
    return fields["exc_info"], fields


def functions_of(error: BaseException) -> list[str]:
    return [frame.name for frame in traceback.extract_tb(error.__traceback__)]


async def errors_of(c: Cluster, work: Any) -> list[str]:
    return [str(found.error) async for found in c.runs(work, "failed")]


@both_forms
@simulated
async def test_the_log_and_the_caller_get_only_the_jobs_frames(work: Any, logged: Logged) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        run = await c.enqueue(work, "ValueError")
        error, fields = await logged_error(logged)
        assert functions_of(error) == [work.__name__, "validate"]
        assert not error.__notes__
        assert fields["advice"].startswith(f"`ringcast runs retry {run.id}`")
        with pytest.raises(ValueError, match="address") as raised:
            await run.result()
        assert "in validate" in vars(raised.value)["remote_traceback"]
        assert "step_driver" not in vars(raised.value)["remote_traceback"]


@pytest.mark.slow  # tblib comes with Dask, in the extra `dev`
@simulated
async def test_frames_that_tblib_has_pickled_are_not_repeated(logged: Logged, monkeypatch: pytest.MonkeyPatch) -> None:
    # This is what its `install` does, which cannot be undone.
    tblib = importlib.import_module("tblib.pickling_support")
    monkeypatch.setitem(copyreg.dispatch_table, ValueError, tblib.pickle_exception)
    monkeypatch.setitem(copyreg.dispatch_table, TracebackType, tblib.pickle_traceback)
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(plain, "ValueError")
        error, _ = await logged_error(logged)
        assert functions_of(error) == ["plain", "validate"]
        assert not error.__notes__


@both_forms
@simulated
async def test_the_frames_of_a_cause_stay_in_a_note(work: Any, logged: Logged) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(work, "chained")
        error, _ = await logged_error(logged)
        assert functions_of(error) == [work.__name__, "validate"]
        assert 'raise ERRORS[kind]("address")' in error.__notes__[-1]


@simulated
async def test_the_frames_of_an_actor_follow_those_of_the_job(logged: Logged) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(asking, c.ref(Validator, 1))
        error, _ = await logged_error(logged)
        assert functions_of(error)[0] == "asking"
        assert "in validate" in "".join(traceback.format_exception(error))


@simulated
async def test_a_timeout_has_no_frames(logged: Logged) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(slow)
        error, fields = await logged_error(logged)
        assert "File" not in "".join(traceback.format_exception(error))
        assert "timeout of 1 s" in fields["error"]


@both_forms
@pytest.mark.parametrize("kind", ["SelfContainingError", "LockedError", "FrozenError"])
@simulated
async def test_an_exception_that_cannot_be_copied_keeps_its_text(work: Any, kind: str, logged: Logged) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(work, kind)
        error, fields = await logged_error(logged)
        assert await errors_of(c, work) == [fields["error"]] == [f"{__name__}:{kind}: invalid: address"]
        assert type(error) is ERRORS[kind], "filters may select by class"
        assert "invalid: address" in "".join(traceback.format_exception(error))


@simulated
async def test_a_workflow_keeps_that_text_too_unless_it_has_changed_it() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await start(c.ref(Importer, 1).load, "LockedError")
        await start(c.ref(Importer, 2).load, "ValueError", "row 7: ")
        await asyncio.sleep(5)
        expected = {f"{__name__}:LockedError: invalid: address", "builtins:ValueError: row 7: address"}
        assert set(await errors_of(c, Importer)) == expected


class SafeText(str):
    """Like Django's ``SafeString``, it stays what it is under `str`."""

    def __str__(self) -> str:
        return self


@simulated
async def test_the_error_about_a_subclass_of_str_has_a_remedy_that_works() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        value = SafeText("ValueError")
        with pytest.raises(CodecError, match=r"convert it to a plain str with `str\.__str__\(value\)`"):
            await c.enqueue(plain, str(value))
        await c.enqueue(plain, str.__str__(value))


@both_forms
@simulated
async def test_a_base_exception_fails_the_job(work: Any) -> None:
    async with cluster(1) as c:
        handle = await c.enqueue(work, "Abort")
        with pytest.raises(RuntimeError, match="Abort: address"):
            await handle.result(timeout=30)
        assert await handle.status() == "failed"
