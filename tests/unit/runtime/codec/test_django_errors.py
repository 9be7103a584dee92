"""Django's ``ValidationError`` keeps its messages on its way to a caller."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

import asyncio
import threading
from typing import Any

import pytest
from django.core.exceptions import ValidationError
from django.utils.functional import lazystr

from ringcast import DurableActor, handler, job
from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.codec.exceptions import error_from_wire, error_to_wire
from ringcast.testing import cluster, simulated

pytestmark = [pytest.mark.slow, pytest.mark.thorough]


class TakenError(ValidationError):  # type: ignore[misc]  # Django has no annotations.
    def __init__(self) -> None:
        super().__init__({"name": "It is taken."})


def as_from_full_clean() -> ValidationError:
    return ValidationError({"email": [ValidationError("%(value)s isn't valid.", params={"value": "ann@"})]})


def sent(error: BaseException, codec: Codec) -> Any:
    return error_from_wire(error_to_wire(error, "n", codec), codec)


@pytest.mark.parametrize(
    "error",
    [
        ValidationError("It is empty."),
        ValidationError(lazystr("It is translated.")),
        ValidationError("%(name)s exists.", params={"name": "Ann", "model": threading.Lock()}),
        ValidationError(["It is short.", "It is common."]),
        as_from_full_clean(),
        TakenError(),
    ],
)
def test_it_keeps_its_class_and_its_messages_over_two_calls(error: ValidationError, codec: Codec) -> None:
    back = sent(sent(error, codec), codec)
    assert (type(back), str(back), back.messages) == (type(error), str(error), error.messages)


def test_a_single_message_keeps_its_code(codec: Codec) -> None:
    back = sent(ValidationError("It is empty.", code="blank"), codec)
    assert [one.code for one in back.error_list] == ["blank"]
    assert not any(note.startswith("Left out") for note in back.__notes__)


@pytest.mark.parametrize("text", ["['It is cut o", "{[]: 1}", "[" * 1000, repr(["x" * 100_000])], ids=range(4))
def test_it_still_arrives_if_its_text_is_of_no_use(text: str, codec: Codec) -> None:
    name, _, traceback, body = error_to_wire(as_from_full_clean(), "n", codec)
    back = error_from_wire([name, text, traceback, body], codec)
    assert type(back) is ValidationError
    assert "ann@" in vars(back)["remote_traceback"]


@job(name="django_errors.save")
async def save() -> None:
    raise as_from_full_clean()


@simulated
async def test_a_jobs_caller_gets_the_messages_on_every_node() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        run = await c.enqueue(save)
        await asyncio.sleep(5)
        for node in c.nodes:
            with pytest.raises(ValidationError) as raised:
                await node.job_handle(save, run.id).result()
            assert raised.value.message_dict == {"email": ["ann@ isn't valid."]}


class SelfListingError(Exception):
    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.errors = [self]

    def __str__(self) -> str:
        return str(self.errors[0].args[0])


async def reject(row: int) -> None:
    raise [ValidationError("It is empty.", code="blank"), as_from_full_clean(), SelfListingError("It is odd.")][row]


class RowImport(DurableActor[None]):
    def initial_state(self) -> None:
        return None

    @handler(resumable=True)
    async def collect(self) -> Any:
        steps = [self.context.step(f"row {row}", reject, row) for row in range(3)]
        return await asyncio.gather(*steps, return_exceptions=True)

    @handler(resumable=True)
    async def pass_on(self, row: int) -> None:
        await self.context.step("row", reject, row)


@simulated
async def test_a_workflow_can_return_the_failures_that_it_has_caught() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        errors = await c.ref(RowImport, 1).collect()
        assert [type(error) for error in errors] == [ValidationError, ValidationError, SelfListingError]
        assert errors[0].code == "blank"


@simulated
async def test_a_failure_that_a_workflow_does_not_catch_keeps_its_messages() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        with pytest.raises(ValidationError, match="isn't valid"):
            await c.ref(RowImport, 1).pass_on(1)
