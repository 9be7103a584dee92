"""`ringcast state find` and `ringcast state export`, against a real node."""

from __future__ import annotations

import asyncio
import enum
import json
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import pydantic
import pytest

from ringcast import DurableActor, Node, index, stored_list
from ringcast.runtime.cli import state
from ringcast.stores import Claim, MemoryStore, Write
from tests.unit.runtime.cli.beside_nodes import invoke


class Visit(DurableActor[dict[str, Any]], name="find.Visit"):
    by_guest = index(lambda visit: (visit["guest"], visit["day"]))

    def initial_state(self) -> dict[str, Any]:
        return {}

    async def book(self, guest: str, day: date) -> None:
        self.state = {"guest": guest, "day": day}


async def test_find_and_export(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "FOUND_AT_ONCE", 2)
    async with Node(discovery=[], hosts=[__name__], store=(store := MemoryStore())) as node:

        async def lines(*words: object, exit_code: int = 0) -> list[Any]:
            result = await invoke("state", *words, "--node", node.address)
            assert result.exit_code == exit_code, result
            return [json.loads(line) for line in result.stdout.splitlines()]

        await asyncio.gather(*(node.ref(Visit, n).book("ann" if n else "bob", date(2026, 1, 1 + n)) for n in range(6)))
        find = "find", "Visit", "by_guest"
        found = await lines(*find, "ann", "--start", '["ann", {"date": "2026-01-03"}]', "--limit", 3)
        assert [one["key"] for one in found] == [2, 3, 4]
        assert found[0]["state"] == {"guest": "ann", "day": "2026-01-03"}
        assert [one["key"] for one in await lines(*find, f"--after={found[-1]['cursor']}")] == [5, 0]
        assert (await invoke("state", "delete", "Visit", 5, "--int", "--yes", "--node", node.address)).exit_code == 0
        assert await lines(*find, "--count") == [5]
        assert await lines("find", "Visit", "by_day", exit_code=1) == []
        assert await lines(*find, '{"day": 1}', exit_code=1) == []
        assert (
            "nested too deeply"
            in (await invoke("state", *find, "[" * 20_000 + "]" * 20_000, "--node", node.address)).error
        )

        # The collector may have removed the deleted row by now. A new row then starts above version 1.
        claimed = await store.claim(Claim('["find.Visit","broken"]', "", 0, ""))
        assert claimed
        await store.write(Write('["find.Visit","broken"]', claimed.ver, bytes(16), 1, b"\xc1"))
        assert sorted(one["key"] for one in await lines("export", "Visit", exit_code=1)) == [0, 1, 2, 3, 4]


class Status(enum.Enum):
    OPEN = 1
    CLOSED = 2


class Mode(enum.Flag):
    READ = 1
    WRITE = 2


class Label(DurableActor[list[Any]], name="find.Label"):
    by_value = index(lambda state: state[0])
    notes = stored_list(str)

    async def put(self, value: Any) -> None:
        self.state = [value]


@pytest.mark.parametrize("form", [(), ("--pydantic",)])
async def test_find_takes_what_it_prints(form: tuple[str, ...]) -> None:
    pairs: list[tuple[Any, Any]] = [
        (Status.OPEN, Status.CLOSED),
        (Mode.READ, Mode.READ | Mode.WRITE),
        ("1.10", "10115"),
        (Decimal("19.99"), Decimal(20)),
        (0.1, 7),
        (b"ab", b"\xff"),
        (UUID(int=1), UUID(int=2)),
        (datetime(2026, 1, 1, tzinfo=UTC), datetime(2026, 1, 1, 0, 0, 0, 5, tzinfo=UTC)),
        (timedelta(seconds=-1.5), timedelta(400, 1)),
        (("a", None), ("a", date(2026, 1, 1))),
        (("a", (Status.OPEN, time(8))), ("b", (Status.OPEN, time(8)))),
    ]
    async with Node(discovery=[], hosts=[__name__], store=MemoryStore()) as node:

        async def found(*words: object) -> list[Any]:
            result = await invoke("state", "find", "Label", "by_value", "--node", node.address, *form, *words)
            assert result.exit_code == 0, result
            return [json.loads(line) for line in result.stdout.splitlines()]

        for pair in pairs:
            await asyncio.gather(*(node.ref(Label, key).put(value) for key, value in enumerate(pair)))
            for key, line in enumerate(lines := await found()):
                text = line["value"] if isinstance(line["value"], str) else json.dumps(line["value"])
                assert (await found("--", text), await found(f"--start={text}")) == ([line], lines[key:]), pair


async def test_an_export_says_what_it_leaves_out_and_a_pasted_key_gets_a_hint(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with Node(discovery=[], hosts=[__name__], store=MemoryStore()) as node:
        await node.ref(Label, "ann").put((Status.OPEN, timedelta(1)))
        for form, shown in (((), ["OPEN", "1 day, 0:00:00"]), (("--pydantic",), [1, "P1D"])):
            result = await invoke("state", "export", "Label", *form, "--node", node.address)
            assert json.loads(result.stdout) == {"key": "ann", "state": [shown]}
            assert "leaves out the stored lists and dicts: notes" in capsys.readouterr().err
        result = await invoke("state", "erase", "Label", "ann\r", "--yes", "--node", node.address)
        assert result.exit_code == 0
        said = capsys.readouterr().err
        assert "Did you mean 'ann'?" in said
        assert "nothing was erased" in said
        await invoke("state", "show", "Label", "--tuple", f'["eu", "{UUID(int=1)}"]', "--node", node.address)
        assert 'write a UUID as {"uuid"' in capsys.readouterr().err


class Wallet(DurableActor[list[Annotated[str, pydantic.PlainSerializer(lambda card: card[-4:])]]], name="find.Wallet"):
    by_size = index(len)

    async def add(self, card: str) -> None:
        self.state.append(card)


async def test_the_form_of_a_view_has_the_masks_of_the_declared_type() -> None:
    async with Node(discovery=[], hosts=[__name__], store=MemoryStore()) as node:
        await node.ref(Wallet, "ann").add("4111 1111 1111 1234")
        for command in (("export", "Wallet"), ("find", "Wallet", "by_size")):
            result = await invoke("state", *command, "--pydantic", "--node", node.address)
            assert json.loads(result.stdout)["state"] == ["1234"]
