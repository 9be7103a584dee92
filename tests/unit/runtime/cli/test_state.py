"""`ringcast state`, and failing reminders in `ringcast actors`, against a real node."""

from __future__ import annotations

import asyncio
import enum
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from pydantic import BaseModel

from ringcast import (
    Actor,
    At,
    Backoff,
    Cron,
    DurableActor,
    Node,
    OneForOne,
    RunCancelled,
    StoreError,
    handler,
    start,
    stored_dict,
    stored_list,
    submit,
)
from ringcast.runtime.cli.commands import cli
from ringcast.runtime.durable.retention import stored_actor
from ringcast.runtime.durable.rows.row_names import row_id
from ringcast.runtime.stores import Claim, Store, Write, with_indexes

Command = Callable[..., Awaitable[Result]]
events: dict[str, asyncio.Event] = {}


class Phase(enum.Enum):
    OPEN = 1


class Bid(BaseModel):
    who: str
    amount: Decimal


@dataclass
class Bids:
    phase: Phase = Phase.OPEN
    bids: list[Bid] = field(default_factory=list[Bid])
    stops: int = 0


class Sale(DurableActor[Bids], name="state:Sale"):
    async def on_stop(self, reason: str) -> None:
        self.state.stops += 1

    async def bid(self, who: str) -> int:
        self.state.bids.append(Bid(who=who, amount=Decimal("1.50")))
        await self.context.remind("leap day", Cron("0 0 29 2 *"), self.mail)
        return len(self.state.bids)

    async def announce(self, on: bool) -> None:
        await (self.context.remind("news", At(0), self.mail) if on else self.context.forget("news"))

    async def mail(self) -> None:
        events["mailed"].set()
        raise ConnectionError("no mail server")

    async def linger(self) -> None:
        await events["go"].wait()


class Catalog(DurableActor[int], name="state:Catalog", supervision=OneForOne(backoff=Backoff(first=0.0))):
    bids = stored_list(Bid)
    lots = stored_dict(int, str)

    async def fill(self, count: int) -> None:
        await self.bids.extend(Bid(who=f"ann {number}", amount=Decimal(1)) for number in range(count))
        await self.lots.set(7, "lamp")
        await self.lots.set(8, "x" * 5000)
        for text in ("first", "second"):
            await self.context.send(self.print, text)

    async def print(self, text: str) -> None:
        if not events["go"].is_set():
            raise OSError("no paper\x9b2J")
        events["mailed"].set()


class Usher(Actor, name="state:Usher"):
    pass


@pytest.fixture
def ringcast_options() -> dict[str, Any]:
    return {"hosts": [__name__]}


@pytest.fixture
def command(ringcast_node: Node) -> Command:
    events.update(mailed=asyncio.Event(), go=asyncio.Event())
    where = ["--node", ringcast_node.address, "--cluster", ringcast_node.cluster, "--timeout", "30"]

    async def run(*words: str) -> Result:
        return await asyncio.to_thread(CliRunner().invoke, cli, [*words, *where], catch_exceptions=False)

    return run


async def test_show_disturbs_no_active_actor_and_starts_no_idle_one(ringcast_node: Node, command: Command) -> None:
    sale, show = ringcast_node.ref(Sale, ("eu", 7)), ("state", "show", "Sale", "--tuple", '["eu", 7]')
    await sale.bid("ann")
    found = json.loads((await command(*show, "--json")).stdout)
    assert found["state"] == {"phase": "OPEN", "bids": [{"who": "ann", "amount": "1.50"}], "stops": 0}
    assert [(one["name"], one["cron"]) for one in found["reminders"]] == [("leap day", "0 0 29 2 *")]
    assert await sale.bid("\x9b2J") == 2
    await ringcast_node.stop(sale)
    text = (await command(*show)).stdout
    assert '"stops": 1' in text
    assert "-02-29 00:00:00 UTC" in text
    assert "\x9b" not in text
    assert "0 actors" in (await command("actors")).stdout


async def test_delete_waits_for_the_actor_and_outlasts_its_on_stop(
    ringcast_node: Node, command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(tmp_path / "audit"))
    sale = ringcast_node.ref(Sale, "lamp")
    await sale.bid("ann")
    busy = submit(sale.linger)
    monkeypatch.setattr(stored_actor, "STOP_WAIT", 0)
    assert "nothing was deleted" in (await command("state", "delete", "Sale", "lamp")).stderr
    monkeypatch.setattr(stored_actor, "STOP_WAIT", 30)
    deleting, waiting = asyncio.ensure_future(command("state", "delete", "Sale", "lamp")), submit(sale.bid, "bob")
    while not ringcast_node._parts.store.held_rows and not deleting.done():  # noqa: ASYNC110
        await asyncio.sleep(0.005)
    events["go"].set()
    await busy
    assert (await deleting).exit_code == 0
    assert await waiting == 1
    assert (tmp_path / "audit").read_text().count('"state deleted"') == 1


async def test_a_row_that_does_not_load_can_be_deleted(
    ringcast_node: Node, ringcast_store: Store, command: Command
) -> None:
    await ringcast_store.claim(Claim(row := row_id("state:Sale", 1), "other", 1, "other"))
    await ringcast_store.write(Write(row, 1, bytes(16), 1, b"\xc1"))
    with pytest.raises(StoreError, match="ringcast state delete"):
        await ringcast_node.ref(Sale, 1).bid("ann")
    assert "cannot be shown" in (await command("state", "show", "Sale", "--int", "1")).stderr
    assert json.loads((await command("state", "delete", "Sale", "--int", "1", "--json")).stdout)["deleted"]
    for operation in ("show", "delete"):
        result = await command("state", operation, "Sale", "--int", "1")
        assert (result.exit_code, result.stdout) == (1, "state:Sale[1] has no stored state\n")
    assert await ringcast_node.ref(Sale, 1).bid("ann") == 1
    assert "durable classes" in (await command("state", "show", "Usher", "x")).stderr
    assert (await command("state", "show", "Sale", "--tuple", "7")).exit_code == 2


async def test_actors_names_a_failing_reminder_until_it_is_forgotten(ringcast_node: Node, command: Command) -> None:
    await ringcast_node.ref(Sale, "lamp").announce(True)
    await events["mailed"].wait()
    text = (await command("actors", "--state", "failing")).stdout
    assert "reminder 'news'" in text
    assert "ConnectionError('no mail server')" in text
    await ringcast_node.ref(Sale, "lamp").announce(False)
    [row] = json.loads((await command("actors", "--json")).stdout)["actors"]
    assert "failing_reminders" not in row


async def test_collections_and_unsent_messages_are_shown_and_resolved(ringcast_node: Node, command: Command) -> None:
    await ringcast_node.ref(Catalog, "may").fill(600)
    while ringcast_node.stats()["messages_put_aside"] < 2:  # noqa: ASYNC110
        await asyncio.sleep(0.005)
    found = json.loads((await command("state", "show", "Catalog", "may", "--json")).stdout)
    bids, lots = found["collections"]
    assert (bids["count"], len(bids["items"]), bids["items"][-1]) == (600, 10, {"who": "ann 599", "amount": "1"})
    assert lots["items"][0] == [7, "lamp"]
    assert "bytes" in lots["items"][1]
    first, second = found["unsent"]["first"]
    assert (first["args"], first["is_put_aside"]) == (["first"], True)
    shown, listed = (await command("state", "show", "Catalog", "may")).stdout, (await command("state", "unsent")).stdout
    assert "list 'bids': 600 items, the last 10" in shown
    assert "0 messages wait for delivery, 2 are put aside" in listed
    assert all(second["id"] in text and "no paper" in text and "\x9b" not in text for text in (shown, listed))

    assert (await command("state", "retry")).exit_code == 2
    dropped = await command("state", "drop", second["id"], "unknown")
    assert (dropped.exit_code, dropped.stdout.splitlines()[0]) == (1, "1 messages are dropped")
    assert (await command("state", "delete", "Catalog", "may")).exit_code == 0
    found = json.loads((await command("state", "show", "Catalog", "may", "--json")).stdout)
    assert (found["state"], "collections" in found, found["unsent"]["count"]) == (None, False, 1)
    while not ringcast_node.stats()["messages_put_aside"]:  # noqa: ASYNC110 (the sender is activated again)
        await asyncio.sleep(0.005)
    events["go"].set()
    assert json.loads((await command("state", "retry", "--all", "--json")).stdout)["ids"] == [first["id"]]
    await events["mailed"].wait()


async def test_without_a_terminal_only_what_is_named_is_dropped(ringcast_node: Node, command: Command) -> None:
    await ringcast_node.ref(Catalog, "june").fill(1)
    while ringcast_node.stats()["messages_put_aside"] < 2:  # noqa: ASYNC110
        await asyncio.sleep(0.005)
    refused = await command("state", "drop", "--all")
    assert (refused.exit_code, refused.stderr.count("put aside: "), "--yes" in refused.stderr) == (2, 2, True)
    ids = [line.split()[0] for line in refused.stderr.splitlines() if "put aside: " in line]
    dropped = await command("state", "drop", *ids)
    assert (dropped.exit_code, dropped.stdout) == (0, "2 messages are dropped\n")
    assert (dropped.stderr.count("put aside: "), "--yes" in dropped.stderr) == (2, True)
    assert "Warning" not in (await command("state", "delete", "Catalog", "june", "--yes")).stderr


async def test_erase_removes_the_row_even_if_it_does_not_load(
    ringcast_node: Node, ringcast_store: Store, command: Command
) -> None:
    await ringcast_store.claim(Claim(row := row_id("state:Sale", 1), "other", 1, "other"))
    await ringcast_store.write(Write(row, 1, bytes(16), 1, b"\xc1", items=(("left", b"over"),)))
    for said in ("state:Sale[1]: erased\n", "state:Sale[1] had no stored state; nothing is left\n"):
        result = await command("state", "erase", "Sale", "--int", "1", "--yes")
        assert (result.exit_code, result.stdout) == (0, said)
        assert await with_indexes(ringcast_store).read_rows([row], "left") == []
    assert await ringcast_node.ref(Sale, 1).bid("ann") == 1


class Voyage(DurableActor[int], name="state.Voyage"):
    @handler(resumable=True)
    async def sail(self, sinks: bool) -> None:
        if sinks:
            raise KeyError("sunk")
        await self.context.sleep(3600, name="at sea")


@pytest.mark.parametrize("is_active", [False, True])
async def test_delete_refuses_an_actor_with_an_open_run(ringcast_node: Node, command: Command, is_active: bool) -> None:
    voyage = ringcast_node.ref(Voyage, "a")
    with pytest.raises(KeyError):
        await (await start(voyage.sail, True)).result()
    run = await start(voyage.sail, False)
    if not is_active:
        await ringcast_node.stop(voyage)
    refused = await command("state", "delete", "Voyage", "a", "--yes")
    assert (refused.exit_code != 0, "ringcast state erase" in refused.stderr) == (True, True)
    assert await run.status() in ("running", "waiting")

    id = refused.stderr.partition("runs cancel ")[2][:32]
    assert (await command("runs", "cancel", id)).exit_code == 0
    with pytest.raises(RunCancelled):
        await run.result()
    assert (await command("state", "delete", "Voyage", "a", "--yes")).exit_code == 0
