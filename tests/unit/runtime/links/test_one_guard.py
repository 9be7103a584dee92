"""Each operation on an actor's data, by every way in, obeys patterns, the hook, and a right that is withdrawn.

Only the owner has a hook. Most ways lead through `front`, a member that hosts nothing, as `ringcast gateway` is.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import time
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import pytest

import ringcast
from ringcast import (
    ActorName,
    ApprovalClosed,
    Client,
    DurableActor,
    Identity,
    Node,
    NodeConfig,
    NotAllowed,
    RingcastError,
    RunHandle,
    Seeds,
    handler,
    index,
    start,
    stored_list,
    submit,
    tell,
    using,
)
from ringcast.http import gateway
from ringcast.runtime.cli.runs import runs
from ringcast.runtime.cli.state import state
from ringcast.runtime.clients.blocking import BlockingClient
from ringcast.runtime.http.gateway import events
from ringcast.runtime.links import revocation
from ringcast.security.credential import issue
from ringcast.security.identity import Role
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from ringcast.stores import MemoryStore
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import WAIT_LIMIT, eventually, gates, new_cluster

pytestmark = [pytest.mark.slow, pytest.mark.thorough]

DATA = "the data"

# ---- the table -----------------------------------------------------------------------------------

GUARDED = "G"
"""A pattern refuses it where the way has patterns, the hook refuses it, and it ends if the hook refuses it later."""
ONCE = "O"
"""Guarded, but checked only on arrival, because nobody waits for it."""
TRUSTED = "T"
"""For those who have the secret, and the hook does not see it. A credential with patterns is refused."""
NEVER = "N"
"""It yields nothing, whatever the patterns and the hook allow."""
ABSENT = "-"
"""The way has no such operation."""

WAYS = (
    "member",
    "limited node",
    "client",
    "client of the owner",
    "blocking client",
    "gateway on a member",
    "gateway on the owner",
    "gateway on a client",
    "command",
)
TABLE = {
    "ask":        "G G G G G G G G -",
    "background": "G G G G G G G G -",
    "queued ask": "G G G G G G G G -",
    "tell":       "O O G G G G G G -",
    "stream":     "G G G G G G G G -",
    "run":        "G G G G G G G G -",
    "keyed run":  "G G G G G G G G -",
    "start":      "O O O O O O O O -",
    "status":     "O O O O O O O O -",
    "steps":      "O O O O O - - - -",
    "outcome":    "O O O O O - - - -",
    "cancel":     "O O O O O O O O -",
    "approvals":  "O O O O O O O O -",
    "approve":    "O O O O O O O O -",
    "deny":       "O O O O O O O O -",
    "pending":    "T N - - - - - - -",
    "result":     "G G G G G G G G -",
    "follow":     "G G G G G G G G -",
    "runs":       "T N - - - - - - T",
    "read":       "T N G G G - - - T",
    "find":       "T N G G G - - - T",
    "count":      "T N G G G - - - T",
    "keys":       "T N - - - - - - T",
    "erase":      "T N - - - - - - T",
}  # fmt: skip

# All that the product offers, with the rows that cover it, or else why it has none.
NO_DATA = "it reaches no actor's data"
SHARED = "a shared object: see test_client_topics.py, test_client_queues.py and test_limited_nodes.py"
MEMBERS = "for members only: see test_limited_nodes.py"
TASKS = "a task: see tasks/test_exposed.py"
DATABASE_ROLE = "the database's role decides: see tests/integration/enqueue/"
OPERATORS = "for operators, like erase: see test_an_operators_action_is_audited_before_it_acts"


def each(names: str, why: str) -> dict[str, str]:
    return dict.fromkeys(names.split(), why)


METHODS = {
    **{name: name for name in ("tell", "stream", "read", "find", "count", "keys", "erase", "start", "runs")},
    "approvals": "pending",
    **each("ref call", "ask"),
    **each("close leave forked lifespan serve_forever provided locate wait_for_members events stats", NO_DATA),
    **each("lock semaphore limiter topic queue dict cache pool", SHARED),
    **each("spawn supervise stop", MEMBERS),
    **each("submit map put executor tasks", TASKS),
    "send": DATABASE_ROLE,
    **each("follow presence", "for full members only: see test_a_limited_node_follows_no_list_and_sees_no_presence"),
    "lookup": "only what a client may call: see supervision/spawning/test_lookup.py",
    **each("enqueue job_handle", "the start and the handle of a run: see jobs/test_callers.py"),
}
HANDLER_OPTIONS = {"background": "background", "resumable": "run"} | each(
    "timeout read_only reentrant cancellable expose shares_commit overlap keep strict concurrency", "ask"
)
HANDLER_OPTIONS["from_sql"] = DATABASE_ROLE
COMMANDS = {"show": "read", "find": "find", "export": "keys", "erase": "erase"} | each(
    "delete unsent retry drop", OPERATORS
)
RUN_COMMANDS = {
    **each("list show", "runs"),
    **each("cancel retry approve deny", OPERATORS),
    **each("drop pause resume", "for operators: see test_cli_control.py and cli/test_many_runs.py"),
    "start": "for operators: see test_cli_control.py and cli/test_job_commands.py",
}
RPC_METHODS = {
    "query_for": "find",
    "open_handlers": "a client's lookup: see supervision/spawning/test_lookup.py",
    "erase": "erase",
    "deliver": "a sent message: see durable/test_send.py",
    "forget_lines": "for full members only, after an erasure: see cli/test_logs_command.py",
    "date": NO_DATA,
    "expect_enqueued": NO_DATA,
    "has_last_saves": NO_DATA,
    "senders": NO_DATA,
    "indexes": NO_DATA,
    "wake_parent": NO_DATA,
    **each(
        "update_run_queue start_queued_run restart_job run_limits",
        "for full members only: see integration/test_jobs.py",
    ),
}


class Vault(DurableActor[str], name="guard.Vault", expose=True):
    by_text = index(lambda text: text, expose=True)

    async def put(self, text: str) -> None:
        self.state = text

    @handler(read_only=True)
    async def peek(self) -> str:
        return self.state

    async def hold(self) -> str:
        await gates.passing(self.context.key)
        return self.state

    async def note(self) -> None:
        gates.seen.append(self.context.key)

    @handler(background=True)
    async def later(self) -> str:
        await gates.passing(self.context.key)
        return DATA

    @handler(read_only=True)
    async def feed(self) -> AsyncIterator[str]:
        await gates.passing(self.context.key)
        yield DATA

    @handler(resumable=True)
    async def export(self) -> str:
        await self.context.step("wait", gates.passing, self.context.key)
        return await self.context.step("done", self._done)

    @handler(resumable=True)
    async def ask(self) -> None:
        await asyncio.gather(self.context.approval("open", DATA, expose=True), self.context.approval("closed"))

    async def _done(self) -> str:
        gates.seen += self.context.key, (self.context.key, self.context.caller)
        self.context.emit(DATA)
        return DATA


APPROVAL_OPERATIONS = ("approvals", "approve", "deny")
RUN_OPERATIONS = ("start", "status", "steps", "outcome", "cancel", "result", "follow", *APPROVAL_OPERATIONS)
HANDLERS = (
    {
        "ask": "hold",
        "background": "later",
        "queued ask": "peek",
        "tell": "note",
        "stream": "feed",
        "run": "export",
        "keyed run": "export",
    }
    | dict.fromkeys(RUN_OPERATIONS, "export")
    | dict.fromkeys(APPROVAL_OPERATIONS, "ask")
)


async def asking(vault: Vault) -> RunHandle[None]:
    """Start a run, and return once both of its approvals wait."""
    run = await start(using(vault, idempotency_key="shared").ask)
    async with asyncio.timeout(WAIT_LIMIT):
        while len(await run.approvals()) < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    return run


class SlowStore(MemoryStore):
    """Lets queries wait at a gate."""

    gate: str | None = None

    async def _pass(self) -> None:
        if self.gate is not None:
            await gates.passing(self.gate)

    async def read_rows(self, *args: Any, **options: Any) -> Any:
        await self._pass()
        return await super().read_rows(*args, **options)

    async def entries(self, *args: Any, **options: Any) -> Any:
        await self._pass()
        return await super().entries(*args, **options)

    async def count_entries(self, *args: Any, **options: Any) -> Any:
        await self._pass()
        return await super().count_entries(*args, **options)


# ---- the ways ------------------------------------------------------------------------------------


class Way(NamedTuple):
    name: str
    """The name by which the hook must know the caller."""
    use: Callable[[str, str], Awaitable[object]]
    """Takes an operation and a key. Returns `DATA` if it has got the data, and raises `NotAllowed` for a refusal."""


def through(caller: Any) -> Callable[[str, str], Awaitable[object]]:
    async def use(operation: str, key: str) -> object:
        ref = caller.ref(Vault, key)
        match operation:
            case "start":
                return await start(ref.export) and DATA
            case "status" | "steps" | "outcome" | "cancel" | "result":
                return await getattr(RunHandle(ref.export, "shared"), operation)() and DATA
            case "follow":
                return "".join([event.item async for event in RunHandle(ref.export, "shared").follow()])
            case "approvals":
                return next(one.request for one in await RunHandle(ref.ask, "shared").approvals() if one.name == "open")
            case "approve" | "deny":
                return await getattr(RunHandle(ref.ask, "shared"), operation)("open") or DATA
            case "pending":
                return key in [one.key async for one in caller.approvals(Vault)] and DATA
            case "runs":
                return key in [one.key async for one in caller.runs(Vault)] and DATA
            case "tell":
                await tell(ref.note)
                return None
            case "stream":
                return "".join([item async for item in ref.feed()])
            case "keyed run":
                return await using(ref, idempotency_key="once").export()
            case "read":
                return await caller.read(ref)
            case "find":
                return next(iter([one.state async for one in caller.find(Vault.by_text)]), None)
            case "count":
                return await caller.count(Vault.by_text) and DATA
            case "keys":
                return key in [one async for one in caller.keys(Vault)] and DATA
            case "erase":
                return await caller.erase(ref) and DATA
            case _:
                return await getattr(ref, HANDLERS[operation])()

    return use


def blocking(client: BlockingClient) -> Callable[[str, str], Awaitable[object]]:
    def use(operation: str, key: str) -> object:
        ref = client.ref(Vault, key)
        match operation:
            case "start":
                return client.start(ref.export) and DATA
            case "status" | "steps" | "outcome" | "cancel" | "result":
                return client.call(getattr(RunHandle(ref.export, "shared"), operation)) and DATA
            case "follow":
                return "".join(event.item for event in client.stream(RunHandle(ref.export, "shared").follow))
            case "approvals":
                return client.call(RunHandle(ref.ask, "shared").approvals)[0].request
            case "approve" | "deny":
                return client.call(getattr(RunHandle(ref.ask, "shared"), operation), "open") or DATA
            case "tell":
                client.tell(ref.note)
                return None
            case "stream":
                return "".join(client.stream(ref.feed))
            case "keyed run":
                return client.call(using(ref, idempotency_key="once").export)
            case "read":
                return client.read(ref)
            case "find":
                return next(client.find(Vault.by_text)).state
            case "count":
                return client.count(Vault.by_text) and DATA
            case _:
                return client.call(getattr(ref, HANDLERS[operation]))

    return lambda operation, key: asyncio.to_thread(use, operation, key)


def over_http(browser: httpx.AsyncClient) -> Callable[[str, str], Awaitable[object]]:
    async def use(operation: str, key: str) -> object:
        headers = {
            "tell": {"Prefer": "respond-async"},
            "start": {"Prefer": "respond-async"},
            "keyed run": {"Idempotency-Key": "once"},
            "result": {"Prefer": "wait=60"},
            "follow": {"Accept": "text/event-stream"},
        }.get(operation)
        method, path = "POST", f"/Vault/{key}/{HANDLERS[operation]}"
        if operation in RUN_OPERATIONS[1:]:
            method, path = "DELETE" if operation == "cancel" else "GET", f"{path}/runs/shared"
        if operation in APPROVAL_OPERATIONS:
            method, path = "GET" if operation == "approvals" else "POST", f"{path}?{operation}=open"
        response = await browser.request(method, path, headers=headers)
        if response.status_code == 403 or '"status": 403' in response.text:
            assert DATA not in response.text
            raise NotAllowed(response.text)
        return (
            DATA
            if DATA in response.raise_for_status().text or operation in ("start", "status", "cancel", "approve", "deny")
            else None
        )

    return use


def command(*options: object) -> Callable[[str, str], Awaitable[object]]:
    async def use(operation: str, key: str) -> object:
        words, expected = {
            "runs": (("list", "Vault"), key),
            "read": (("show", "Vault", key), DATA),
            "find": (("find", "Vault", "by_text"), DATA),
            "count": (("find", "Vault", "by_text", "--count"), "\n"),
            "keys": (("export", "Vault"), key),
            "erase": (("erase", "Vault", key, "--yes"), ": erased"),
        }[operation]
        result = await invoke("runs" if operation == "runs" else "state", *words, *options, "--timeout", WAIT_LIMIT)
        if "a limited node may not" in result.error:
            raise NotAllowed(result.error)
        assert result.exit_code == 0, result
        return expected in result.stdout and DATA

    return use


class Site:
    """The owner with its hook, and the ways to it."""

    owner: Node
    front: Node

    def __init__(self, folder: Path, stack: AsyncExitStack) -> None:
        self.folder, self.stack, self.store = folder, stack, SlowStore()
        self.cluster, self.secret = new_cluster(), Secret((new_key(time.time()),))
        write_private(folder / "secret", self.secret.render())
        self.refused = set[str]()
        self.asked = Counter[tuple[str, str]]()

    def authorize(self, caller: Identity, actor: ActorName, method: str) -> bool:
        self.asked[caller.name, method] += 1
        return caller.name not in self.refused

    async def node(self, **options: Any) -> Node:
        config = NodeConfig(drain_timeout=0.5, task_slots=0)
        given: dict[str, Any] = {"cluster": self.cluster, "secret": self.folder / "secret", "config": config, **options}
        return await self.stack.enter_async_context(Node(**given))

    async def joined(self, **options: Any) -> Node:
        count = len(self.owner.members) + 1
        node = await self.node(discovery=[Seeds([self.owner.address])], bootstrap="join", hosts=[], **options)
        await asyncio.gather(node.wait_for_members(count, WAIT_LIMIT), self.owner.wait_for_members(count, WAIT_LIMIT))
        return node

    def credential(self, role: Role, name: str, allow: str) -> Path:
        made = issue(self.secret, self.cluster, role, name, now=time.time(), ttl=600, allow=[allow])
        write_private(self.folder / name, made.render())
        return self.folder / name

    async def browser(self, caller: Node | Client, name: str, **options: Any) -> httpx.AsyncClient:
        options.setdefault("authorize", None)
        app = httpx.ASGITransport(gateway(caller, [Vault], authenticate=lambda request: name, **options))
        return await self.stack.enter_async_context(httpx.AsyncClient(transport=app, base_url="http://shop"))

    async def way(self, way: str, name: str, allow: str | None) -> Way | None:
        """Open a way, with a pattern or with all rights. Return None if it has no patterns."""
        pattern, node = allow or "Vault.*", self.owner if way.endswith("the owner") else self.front
        match way:
            case "member":
                member = None if allow else await self.joined(store=self.store)
                return None if member is None else Way(member.id, through(member))
            case "limited node":
                limited = await self.joined(secret=self.credential("node", name, pattern))
                return Way(name, through(limited))
            case "gateway on a member" | "gateway on the owner":
                return None if allow else Way(name, over_http(await self.browser(node, name)))
            case "command":
                secret = self.credential("node", name, "Vault.*") if allow else self.folder / "secret"
                return Way(name, command("--node", node.address, "--cluster", self.cluster, "--secret", secret))
            case "blocking client":
                waiting = ringcast.connect([node.address], credential=self.credential("client", name, pattern))
                self.stack.push_async_callback(asyncio.to_thread, waiting.close)
                return Way(name, blocking(waiting))
            case _:
                client = Client([node.address], credential=self.credential("client", name, pattern))
                await self.stack.enter_async_context(client)
                return Way(name, over_http(await self.browser(client, "user")) if "gateway" in way else through(client))

    async def outcome(self, way: Way, operation: str, key: str, *, meanwhile: str = "") -> str:
        """Use an operation, which has to wait. Return "data", "refused" or "nothing".

        Args:
            way: Whose operation it is.
            operation: A row of the table.
            key: A key that has not been used.
            meanwhile: "stays" or "is withdrawn", if the hook will be asked about a right that the way has at first.
        """
        vault, asked = self.owner.ref(Vault, key), (way.name, HANDLERS.get(operation, operation))
        await vault.put(DATA)
        if operation in ("tell", "queued ask"):
            self.stack.callback(submit(vault.hold).cancel)
            await gates.entered(key)
        if operation in (*APPROVAL_OPERATIONS, "pending"):
            await asking(vault)
        elif operation in (*RUN_OPERATIONS[1:], "runs"):
            await start(using(vault, idempotency_key="shared").export)
            await gates.entered(key)
        self.store.gate = key if meanwhile and operation not in HANDLERS else None
        self.asked.clear()
        using_it = asyncio.ensure_future(way.use(operation, key))
        try:
            if meanwhile:
                await eventually(lambda: self.asked[asked] > 2)  # so it waits, and has been allowed again
            if meanwhile == "is withdrawn":
                before = self.owner.stats()["refused_calls"]
                self.refused.add(way.name)
                await eventually(lambda: self.owner.stats()["refused_calls"] > before)
                await asyncio.wait([using_it], timeout=WAIT_LIMIT)
                assert using_it.done(), "the wait ends while the handler or the store is still busy"
            elif operation == "tell" or (operation in RUN_OPERATIONS and TABLE[operation].startswith(ONCE)):
                await asyncio.wait([using_it], timeout=WAIT_LIMIT)
        finally:
            gates.let_go(key)
            self.store.gate = None
        try:
            got = await using_it
            if operation == "tell":
                await way.use("queued ask", key)  # it comes behind the tell, and is refused if that was
                got = DATA
        except NotAllowed:
            got = NotAllowed
        except RingcastError:
            got = None
        if operation == "tell":
            await vault.put(DATA)
            assert (key in gates.seen) == (got == DATA)
        if operation.endswith("run") and meanwhile:
            await eventually(lambda: key in gates.seen)  # the run goes on in any case
            caller = gates.seen[gates.seen.index(key) + 1][1]
            assert caller is None or caller.name == way.name
        return "data" if got == DATA else "refused" if got is NotAllowed else "nothing"


@asynccontextmanager
async def a_site(folder: Path) -> AsyncGenerator[Site]:
    async with AsyncExitStack() as stack:
        site = Site(folder, stack)
        site.owner = await site.node(discovery=[], hosts=[__name__], store=site.store, authorize=site.authorize)
        site.front = await site.joined()
        yield site


@pytest.fixture(autouse=True)
def _often(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    monkeypatch.setattr(revocation, "PAUSE", 0.01)
    monkeypatch.setattr(revocation, "SHARE", 1.0)
    monkeypatch.setattr(events, "RECHECK", 0.01)


# ---- the tests -----------------------------------------------------------------------------------


@pytest.mark.parametrize("name", WAYS)
async def test_every_operation_by_every_way_in(name: str, tmp_path: Path) -> None:
    expected: dict[tuple[str, str], str] = {}
    got: dict[tuple[str, str], str] = {}
    async with a_site(tmp_path) as site:
        way, narrow = await site.way(name, "ann", None), await site.way(name, "bob", "Vault.put")
        assert way is not None

        async def check(operation: str, refusal: str, outcome: str, by: Way, meanwhile: str = "") -> None:
            site.refused = {by.name} if refusal == "hook" else set()
            key = f"{operation} {refusal}".replace(" ", "-")
            expected[operation, refusal] = outcome
            got[operation, refusal] = await site.outcome(by, operation, key, meanwhile=meanwhile)

        for operation, row in TABLE.items():
            rule = row.split()[WAYS.index(name)]
            if rule == ABSENT:
                offered = {"client": Client, "blocking client": BlockingClient}.get(name)
                assert offered is None or not hasattr(offered, operation)
                continue
            if rule == NEVER:
                site.refused = set()
                assert await site.outcome(way, operation, operation) != "data"
                assert await site.owner.read(site.owner.ref(Vault, operation)) == DATA
                continue
            await check(operation, "none", "data", way, "stays" if rule == GUARDED else "")
            await check(operation, "hook", "data" if rule == TRUSTED else "refused", way)
            if narrow is not None:
                await check(operation, "pattern", "refused", narrow)
            if rule == GUARDED:
                await check(operation, "withdrawn", "refused", way, "is withdrawn")
    assert got == expected


async def test_a_limited_node_cannot_answer_what_is_not_exposed_by_any_kind_of_message(tmp_path: Path) -> None:
    async with a_site(tmp_path) as site:
        limited = await site.joined(secret=site.credential("node", "edge", "Vault.*"))
        run = await asking(site.owner.ref(Vault, "k"))
        vault = limited.ref(Vault, "k")
        handle = RunHandle(vault.ask, "shared")
        assert [one.name for one in await handle.approvals()] == ["open"]
        with pytest.raises(ApprovalClosed, match="expose=True"):
            await handle.approve("closed")
        await tell(getattr(vault, "ask#approve"), "shared", "closed", None, "the boss", "token")
        await handle.approve("open")  # it comes behind the tell
        assert [one.name for one in await run.approvals()] == ["closed"]


async def test_a_limited_node_with_the_store_lists_only_exposed_approvals(tmp_path: Path) -> None:
    async with a_site(tmp_path) as site:
        limited = await site.joined(secret=site.credential("node", "edge", "Vault.*"), store=site.store)
        await asking(site.owner.ref(Vault, "k"))
        assert [one.name async for one in limited.approvals(Vault)] == ["open"]
        assert {one.name async for one in site.owner.approvals(Vault)} == {"open", "closed"}


class Diary(DurableActor[None], name="guard.Diary", expose=True):
    lines = stored_list(str, followed=True)


async def test_a_limited_node_follows_no_list_and_sees_no_presence(tmp_path: Path) -> None:
    async with a_site(tmp_path) as site:
        limited = await site.joined(secret=site.credential("node", "edge", "*"), store=site.store)
        with pytest.raises(NotAllowed, match="limited"):
            await limited.follow(limited.ref(Diary, "k"), Diary.lines).__aenter__()
        with pytest.raises(NotAllowed, match="limited"):
            await limited.presence("users", str).subscribe().__aenter__()
        with pytest.raises(NotAllowed, match="limited"):
            await limited.presence("users", str).enter("eve").__aenter__()


async def test_no_operation_is_missing_from_the_table(tmp_path: Path) -> None:
    methods = {
        name
        for cls in (Node, Client, BlockingClient)
        for name, _ in inspect.getmembers(cls, inspect.isfunction)
        if not name.startswith("_")
    }
    options = {name for name, one in inspect.signature(handler).parameters.items() if one.kind is one.KEYWORD_ONLY}
    async with a_site(tmp_path) as site:
        served = site.owner._parts.node_calls.rpc_handlers.items()
        operations = {name for name, serve in served if {"durable", "clients"} & {*serve.__module__.split(".")}}
    listed = METHODS, HANDLER_OPTIONS, COMMANDS, RUN_COMMANDS, RPC_METHODS
    assert [methods, options, set(state.commands), set(runs.commands), operations] == [set(one) for one in listed]
    assert all(why in TABLE or ": see " in why or why == NO_DATA for one in listed for why in one.values())
    assert (
        {"start", *(name for name in vars(RunHandle) if not name.startswith("_"))} == {*RUN_OPERATIONS} <= TABLE.keys()
    )
    assert all(len(row.split()) == len(WAYS) for row in TABLE.values())


@pytest.mark.parametrize("operation", ["ask", "stream", "run"])
@pytest.mark.parametrize("how", ["refuses", "fails"])
async def test_a_gateways_own_hook_ends_a_request_that_waits(operation: str, how: str, tmp_path: Path) -> None:
    async def authorize(who: str, actor: ActorName, method: str) -> bool:
        if gates.has_entered("k") and how == "fails":
            raise ConnectionError("the list of users is away")
        return not gates.has_entered("k")

    async with a_site(tmp_path) as site:
        browser = await site.browser(site.front, "ann", authorize=authorize)
        response = await browser.post(f"/Vault/k/{HANDLERS[operation]}")
        problem = json.loads(response.text.rpartition("data: ")[2])
        assert (problem["status"], problem["certainty"]) == (403 if how == "refuses" else 500, "MAYBE_EXECUTED")
        await eventually(lambda: site.front.stats()["calls_pending"] == 0)
        gates.let_go("k")
