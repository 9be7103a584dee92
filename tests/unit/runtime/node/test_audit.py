"""The audit log, written by real nodes, clients and commands."""

import asyncio
import json
import logging
import logging.handlers
import time
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from ringcast import (
    ConfigError,
    DurableActor,
    HandshakeRefused,
    Node,
    NotAllowed,
    RingcastError,
    Seeds,
    handler,
    index,
    start,
    submit,
    using,
)
from ringcast.runtime.durable.retention import stored_actor
from ringcast.runtime.node.actor_requests import AUDITED
from ringcast.security import audit
from ringcast.security.credential import issue
from ringcast.security.secret import Secret, new_key
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.outside import Cart, outside
from tests.unit.runtime.places import eventually, gates


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("RINGCAST_AUDIT_LOG", str(tmp_path / "audit.jsonl"))
    monkeypatch.setenv("SUDO_USER", "ann")
    monkeypatch.setattr(audit, "_periods", {})
    return tmp_path / "audit.jsonl"


def events(log: Path, name: str | None = None) -> list[dict[str, Any]]:
    return [entry for entry in map(json.loads, log.read_text().splitlines()) if name in (None, entry["event"])]


async def ringcast(*words: object) -> object:
    return (await invoke(*words)).exit_code


async def test_admissions_and_refusals(log: Path, tmp_path: Path) -> None:
    other = Secret((new_key(time.time()),))
    async with outside(tmp_path, remote=False) as site:
        async with site.client(credential=site.credential(allow=["Closed.*"])) as client:
            with pytest.raises(NotAllowed):
                await client.ref(Cart, "a\nb").add()
        with pytest.raises(RingcastError):
            async with site.client(credential=issue(other, site.cluster, "client", "eve", now=time.time(), ttl=600)):
                pass
        with pytest.raises(HandshakeRefused):
            await Node(
                cluster=site.cluster, secret=other.render().encode(), discovery=[Seeds([site.owner.address])]
            ).start()
        await eventually(lambda: bool(events(log, "node refused") and events(log, "client refused")), 30)
    [admitted], [refused] = events(log, "client admitted"), events(log, "call refused")
    assert admitted["who"] == refused["who"] == f"client web of cluster {site.cluster!r}"
    assert {events(log, name)[0]["address"] for name in ("client admitted", "client refused", "node refused")} == {
        "127.0.0.1"
    }
    assert [entry["who"] for entry in events(log, "node admitted")] == [site.owner.id]


@pytest.mark.slow
async def test_operator_actions_and_refusals_of_limited_nodes_are_audited(log: Path, tmp_path: Path) -> None:
    async with outside(tmp_path, remote=True) as site:
        limited, known = tmp_path / "limited", ["--cluster", site.cluster, "--secret", tmp_path / "secret"]
        at = [*known, "--node", site.gateway.address, "--timeout", 30]
        await ringcast(
            "secret", "issue", *known, "--role", "node", "--name", "edge", "--allow", "A.*", "--out", limited
        )
        for command, code in ((["tree"], 1), (["why", "Cart[1]"], 1), (["status"], 0)):
            assert await ringcast(*command, *at, "--secret", limited) == code
        assert {entry["reason"].split()[-1] for entry in events(log, "command refused")} == {"tree", "actor", "report"}
        assert await ringcast("secret", "rotate", *at) == await ringcast("drain", site.owner.id, *at) == 0
        await eventually(lambda: bool(events(log, "keys changed") and events(log, "node left")), 30)
        assert await ringcast("dissolve", site.gateway.id, "--yes", *at) == 0
    for name in ("credential issued", "secret rotated", "node drained", "node dissolved"):
        [entry] = events(log, name)
        assert entry["by"].startswith("ann@")
    assert events(log, "node drained")[0]["node"] == site.owner.id


class Account(DurableActor[int], name="audit.Account"):
    by_sum = index(lambda state: state)

    async def add(self, gate: str | None = None) -> None:
        self.state += 1
        if gate is not None:
            await gates.passing(gate)

    @handler(resumable=True, keep=timedelta(days=1))
    async def rest(self) -> None:
        await self.context.step("begin", int)
        await self.context.sleep(3600, name="rest")

    @handler(resumable=True)
    async def ask(self) -> None:
        await asyncio.gather(self.context.approval("a"), self.context.approval("b"))


ACTIONS = {
    "state": "state show Account a",
    "find states": "state find Account by_sum",
    "export states": "state export Account",
    "unsent": "state unsent",
    "retry sent": "state retry --all",
    "drop sent": "state drop --all --yes",
    "cancel run": "runs cancel nap",
    "retry run": "runs retry nap --from begin",
    "approve": "runs approve asking a",
    "deny": "runs deny asking --value 7",
    "failed items": "queue failed numbers",
    "retry items": "queue retry numbers 1",
    "drop items": "queue drop numbers 1 --yes",
    "clear queue": "queue clear numbers --yes",
    "restart": "restart Account a",
    "stop": "stop Account a",
    "delete state": "state delete Account a --yes",
    "erase state": "state erase Account a --yes",
}


@pytest.mark.slow
@pytest.mark.thorough
async def test_an_operators_action_is_audited_before_it_acts(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    kept = logging.handlers.BufferingHandler(1000)
    monkeypatch.setattr(logging.getLogger("ringcast.audit"), "handlers", [kept])
    assert ACTIONS.keys() == {action for action, event in AUDITED.items() if event is not None}
    async with Node(discovery=[], hosts=[__name__], store="memory:") as node:
        await node.queue("numbers", int).put(1)
        await node.ref(Account, "a").add()
        await start(using(node.ref(Account, "b"), idempotency_key="nap").rest)
        await start(using(node.ref(Account, "c"), idempotency_key="asking").ask)
        for action, words in ACTIONS.items():
            before = len(events(log))
            await ringcast(*words.split(), "--node", node.address, "--timeout", 30)
            begun, ended = (json.loads(record.getMessage()) for record in kept.buffer[-2:])
            filed = [ended] if words.startswith("queue") else [begun, ended]
            assert events(log)[before:][-2:] == filed
            assert (begun["event"], begun["action"], ended["event"]) == ("action begun", action, AUDITED[action])
            assert begun["by"].startswith("ann@")


def test_an_action_on_a_queue_begins_on_stderr_and_leaves_one_line(
    log: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with audit.audited("clear queue", "queue cleared", queue="numbers"):
        assert json.loads(capsys.readouterr().err)["event"] == "action begun"
    with pytest.raises(TimeoutError), audit.audited("clear queue", "queue cleared", queue="numbers"):
        raise TimeoutError
    assert [entry["event"] for entry in events(log)] == ["queue cleared", "action failed"]
    capsys.readouterr()
    monkeypatch.delenv("RINGCAST_AUDIT_LOG")
    with audit.audited("clear queue", "queue cleared", queue="numbers"):
        assert not capsys.readouterr().err


async def test_an_erasure_that_stops_halfway_is_audited(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stored_actor, "STOP_WAIT", 0)
    async with Node(discovery=[], hosts=[__name__], store="memory:") as node:
        busy = submit(node.ref(Account, "a").add, "gate")
        await gates.entered("gate")
        assert await ringcast("state", "erase", "Account", "a", "--yes", "--node", node.address) == 1
        gates.let_go("gate")
        await busy
    [begun], [failed] = events(log, "action begun"), events(log, "action failed")
    assert (begun["action"], begun["actor"]) == (failed["action"], failed["actor"])
    assert (begun["action"], begun["actor"], bool(failed["reason"])) == ("erase state", "audit.Account['a']", True)
    assert not events(log, "actor erased")


def test_a_flood_of_refusals_is_bounded_and_counted(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(audit.REFUSALS_MAX + 7):
        audit.audit_refusal("client refused", reason="\n\ud800" * 1000)
    monkeypatch.setattr(audit, "PERIOD", 0.0)
    audit.audit_refusal("client refused")
    assert [entry.get("skipped") for entry in events(log, "client refused")] == [None] * audit.REFUSALS_MAX + [7]
    assert log.stat().st_mode & 0o077 == 0


def test_a_handler_gets_events_though_the_file_cannot_be_written(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log.mkdir()
    with pytest.raises(ConfigError, match="RINGCAST_AUDIT_LOG cannot be written"):
        Node()
    handler = logging.handlers.BufferingHandler(10)
    monkeypatch.setattr(logging.getLogger("ringcast.audit"), "handlers", [handler])
    audit.audit("node drained", by="100%s")
    assert [json.loads(record.getMessage())["by"] for record in handler.buffer] == ["100%s"]
