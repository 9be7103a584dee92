"""The decorator, and the places in which a job can be defined."""

from __future__ import annotations

import functools
import importlib
import inspect
import math
import pickle
import sys
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import Concurrency, ConfigError, Cron, NodeConfig, current_job, job
from ringcast.testing import cluster, simulated


def double(number: int) -> int:
    return 2 * number


def counting() -> Iterator[int]:
    yield 1


def without_wraps(function: Callable[[int], int]) -> Callable[[int], int]:
    return lambda number: function(number) + 1


double_later = job(name="jobs.double")(double)
hidden = job(name="jobs.hidden")(without_wraps(double))


@job
def bare(self: int, job: int = 0) -> tuple[int, bool]:
    """Has parameters with awkward names."""
    return self + job, current_job() is None


def test_a_job_is_still_its_function() -> None:
    assert bare(self=1, job=2) == (3, True)
    assert list(inspect.signature(bare).parameters) == ["self", "job"]
    assert bare.name == f"{__name__}:bare"
    assert pickle.loads(pickle.dumps(bare)) is bare
    assert pickle.loads(pickle.dumps(bare.using(delay=5)))._delay == 5


@pytest.mark.parametrize(
    "options",
    [
        {"name": ""},
        {"placement": "gpu"},
        {"expose": "yes"},
        {"keep": 0},
        {"concurrency": 0},
        {"concurrency": Concurrency(2, group_by="tenant")},
        {"tries": 0},
        {"timeout": -1},
        {"retry_if": ConnectionError},
        {"schedule": "@daily"},
        {"schedule": Cron("@daily")},
    ],
    ids=str,
)
def test_a_wrong_option_fails_at_import(options: dict[str, Any]) -> None:
    with pytest.raises((TypeError, ConfigError), match=f"(?i){next(iter(options))}") as raised:
        job(**options)(double)
    assert not any(internal in str(raised.value) for internal in ("step(", "@handler", "actor_class"))


def test_two_functions_with_one_name_are_refused() -> None:
    source = "@job(name='jobs.copied')\ndef {}(): ..."
    module = dict(globals())
    exec(source.format("first"), module)
    exec(source.format("first"), module)  # as in a reload
    with pytest.raises(TypeError, match=r"first and second both have.*`del first`"):
        exec(source.format("second"), module)
    del module["first"]
    exec(source.format("second"), module)


def test_a_renamed_function_takes_its_name_over_in_a_reload_or_a_new_cell(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = "from ringcast import job\n@job(name='jobs.renamed')\ndef {}(): ..."
    file = tmp_path / "renamed_job.py"
    file.write_text(source.format("old"))
    monkeypatch.syspath_prepend(tmp_path)  # pyright: ignore[reportUnknownMemberType]
    module = importlib.import_module("renamed_job")
    try:
        file.write_text(source.format("renamed"))
        assert importlib.reload(module).renamed.name == "jobs.renamed"
        exec(compile(source.format("in_cell"), "<cell 2>", "exec"), vars(module))
        assert module.in_cell.name == "jobs.renamed"
    finally:
        del sys.modules["renamed_job"]


@pytest.mark.parametrize("target", ["name", int, counting, bare])
def test_only_a_function_can_be_a_job(target: Any) -> None:
    with pytest.raises(TypeError, match=r"goes on a function|yields"):
        job(target)


def test_a_hidden_function_needs_a_name() -> None:
    with pytest.raises(TypeError, match=r"functools\.wraps"):
        exec("job(without_wraps(double))", dict(globals()))


@pytest.mark.parametrize("options", [{"delay": math.nan}, {"delay": math.inf}, {"delay": "1"}, {"idempotency_key": 1}])
def test_using_checks_its_options(options: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match=next(iter(options))):
        bare.using(**options)


@simulated
async def test_a_job_is_hosted_under_any_name_in_its_module() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        assert c.node(0).members[0].hosts == {bare.name, "jobs.double", "jobs.hidden"}
        assert await (await c.enqueue(double_later, 2)).result() == 4
        assert await (await c.enqueue(hidden, 2)).result() == 5
        assert await (await c.enqueue(bare, 1, job=2)).result() == (3, False)


@simulated(tls=True)
async def test_a_local_job_is_sent_to_the_nodes_that_have_workers() -> None:
    @job
    def triple(number: int) -> int:
        return 3 * number

    async with cluster(1, config=NodeConfig(job_workers=0)) as c:
        worker = await c.add(config=NodeConfig())
        await c.settled()
        for number in range(6):
            run = await c.enqueue(triple, number)
            assert await run.result(10) == 3 * number
            assert c.owner(c.ref(triple.actor_class, run.id)) is worker


@simulated
async def test_a_decorator_that_supplies_an_argument_runs_around_each_attempt() -> None:
    sessions: list[int] = []

    def with_session(function: Callable[[int, str], Awaitable[str]]) -> Callable[[str], Awaitable[str]]:
        @functools.wraps(function)
        async def wrapper(tenant: str) -> str:
            sessions.append(len(sessions))
            return await function(sessions[-1], tenant)

        vars(wrapper)["__signature__"] = inspect.signature(wrapper, follow_wrapped=False)
        return wrapper

    @job(name="jobs.supplied", tries=2)
    @with_session
    async def export(session: int, tenant: str) -> str:
        if session == 0:
            raise OSError("the first session is broken")
        return f"{tenant} in session {session}"

    async with cluster(1) as c:
        assert await (await c.enqueue(export, "acme")).result() == "acme in session 1"
