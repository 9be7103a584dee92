"""Explains one actor: finds its node, follows what it waits for across the cluster, and puts that into words."""

import time
from collections.abc import Iterator, Mapping

from ...actors.ref import display
from ...discovery.host_name import with_host
from .cluster import ReportSource, ask_all
from .detail import unknown
from .errors import NoAnswerError, RefusedError
from .names import parse_actor
from .runs import run_text, step_text
from .shapes import ActorDetail, Awaited, MemberRow, ProcessRow
from .wording import counted, duration, messages_wait, shell_word

CHAIN_MAX = 5

_ABSENT = ("unknown", "inactive", "absent")


class Why(ActorDetail):
    """An actor's description, with the actors behind it and the text to show."""

    host: str | None
    """The host name of its node's machine."""
    chain: list[ActorDetail]
    """The actor that it waits for, the one that this one waits for, and so on."""
    silent: dict[str, str]
    """The nodes whose answers are missing from the explanation, each with the reason."""
    headline: str
    lines: list[list[str]]
    """Pairs of a label and a sentence."""


async def explain(cluster: ReportSource, name: str) -> Why:
    """Explain the actor of this name; see `parse_actor`.

    Raises:
        ValueError: If `name` is not an actor's name.
        NoAnswerError: If no node answers, or (`RefusedError`) the class is unknown or ambiguous.
    """
    class_name, keys = parse_actor(name)
    members = await cluster.roster()
    search = _Search(cluster, members)
    found = await search.find(display(class_name, keys[0]))
    for key in keys[1:]:
        if found["state"] not in (*_ABSENT, "nowhere"):
            break
        other = await search.find(display(class_name, key))
        if other["state"] not in _ABSENT and other["why_there"] != found["why_there"]:
            found = other
    path = [found]
    while len(path) <= CHAIN_MAX and path[-1]["waits_for"]:
        call = path[-1]["waits_for"][0]
        if any(call["actor"] == earlier["actor"] for earlier in path):
            break
        try:
            path.append(await search.find(call["actor"], call["node"]))
        except NoAnswerError, ValueError:
            path.append({**unknown(call["actor"]), "node": call["node"]})
    last = path[-1]
    missing = search.failed if last["state"] == "unknown" else {}
    silent = {node: str(error) for node, error in missing.items() if last["node"] in (None, node)}
    hosts = {member["id"]: member.get("host") for member in members}
    lines = list(_lines(path, hosts))
    lines += [["no answer", f"node {with_host(node, hosts.get(node))}: {why}"] for node, why in silent.items()]
    if found["state"] == "inactive" and not found.get("runs"):
        lines.append(["if spawned", "name it by its path, as `ringcast tree` shows it"])
    host = hosts.get(found["node"] or "")
    headline = _headline(found, host)
    return {**found, "host": host, "chain": path[1:], "silent": silent, "headline": headline, "lines": lines}


async def running_line(cluster: ReportSource, actor: str) -> str | None:
    """Return the line that the process of a job is running, or None if that cannot be found or it is no job."""
    try:
        found = await _Search(cluster, await cluster.roster()).find(actor)
    except NoAnswerError, ValueError:
        return None
    processes = found.get("processes", []) if found.get("is_job") else []
    return next((process.get("line") for process in processes), None)


class _Search:
    """Finds actors, and waits for each silent node only once."""

    def __init__(self, cluster: ReportSource, members: list[MemberRow]) -> None:
        self.failed: dict[str, NoAnswerError] = {}
        self._cluster = cluster
        self._members = {member["id"]: member for member in members}

    async def find(self, name: str, hint: str | None = None) -> ActorDetail:
        """Ask one node, then the owner that it names, or all other nodes if it names none."""
        self.failed = {node: error for node, error in self.failed.items() if not isinstance(error, RefusedError)}
        left = {node: member for node, member in self._members.items() if node not in self.failed}
        nodes = [hint] if hint is not None and hint in left else list(left)[:1]
        best: ActorDetail | None = None
        while nodes:
            asked = [left.pop(node) for node in nodes]
            for member, answer in await ask_all(self._cluster, asked, ActorDetail, "actor", name=name):
                if isinstance(answer, NoAnswerError):
                    self.failed[member["id"]] = answer
                elif answer["state"] != "unknown":
                    return answer
                elif best is None or "checkpoint" in answer or "checkpoint" not in best:  # not every node has a copy
                    best = answer
            owner = None if best is None else best["node"]
            nodes = [node for node in left if owner in (None, node)]
        if best is None:
            raise next(
                iter(self.failed.values()),
                NoAnswerError("the node that was asked is not a member of a cluster yet; try again when it has joined"),
            )
        if best["node"] is None and not self.failed:
            return {**best, "state": "absent", "why_there": "it was never spawned, or has ended"}
        return {**best, "node": best["node"] or hint}


def _headline(found: ActorDetail, host: str | None) -> str:
    name = found["actor"]
    place = f"node {with_host(str(found['node']), host)} ({found['address']})"
    match found["state"]:
        case "absent":
            return f"{name} does not exist"
        case "nowhere":
            return f"{name} has no node to run on"
        case "inactive":
            return f"{name} is not active; its next message starts it on {place}"
        case "unknown" if found["node"] is None:
            return f"{name} is on none of the nodes that answered"
        case "unknown":
            return f"{name} belongs on {place}, which gave no answer"
        case state:
            return f"{name} is {state} on {place}{_since(found['since'])}"


def _since(since: float | None) -> str:
    if since is None:
        return ""
    now = time.time()
    form = "%H:%M:%S" if now - since < 43_200 else "%F %R"
    return time.strftime(f", since {form} UTC", time.gmtime(min(since, now)))


def _lines(path: list[ActorDetail], hosts: Mapping[str, str | None]) -> Iterator[list[str]]:
    found = path[0]
    if found["why_there"]:
        yield ["why there" if found["node"] else "why", found["why_there"]]
    if (saved := found.get("checkpoint")) is not None:
        yield ["checkpoint", f"{counted(saved['bytes'], 'byte')}, saved {duration(saved['age_seconds'])} ago"]
    if found["state"] == "inactive" and found.get("runs") == []:  # They may also have been out of reach.
        class_name, _, _ = found["actor"].partition("[")
        command = f"ringcast runs list --class {shell_word(class_name)}"
        yield ["runs", f"any open runs are waiting; `{command}` lists them"]
    if found["state"] in (*_ABSENT, "nowhere"):
        if device := found.get("waits_for_device"):
            yield ["waits for", device]
        yield from _runs(found)
        return
    yield ["doing", _doing(found)]
    for process in found.get("processes", []):
        yield ["process", _process(process)]
    for at, waiter in enumerate(path):
        if waiter["waits_for"]:
            text = _wait(waiter["waits_for"], path[at + 1] if at + 1 < len(path) else None, hosts)
            if any(waiter["waits_for"][0]["actor"] == earlier["actor"] for earlier in path[: at + 1]):
                text += ": these actors wait for each other"
            yield ["and that for" if at else "waits for", text]
        elif at and waiter["doing"]:
            yield ["which runs", _doing(waiter)]
        if functions := waiter.get("waits_for_tasks"):
            text = f"tasks of {', '.join(functions)}; `ringcast tasks` shows whether they run"
            yield ["and that for" if at else "waits for", text]
        if device := waiter.get("waits_for_device"):
            yield ["and that for" if at else "waits for", device]
    calls = ", ".join(f"{counted(count, 'call')} from {caller}" for caller, count in found["callers"].items())
    queue = counted(found["mailbox"], "message") + _about(found) if found["mailbox"] else "no messages"
    yield ["waiting", f"{queue}; unanswered: {calls}" if calls else queue]
    if found["supervisor"] is not None:
        yield ["supervisor", f"{found['supervisor']}, {counted(found['restarts'], 'restart')}"]
    if found.get("keeps_running"):
        yield ["keeps running", "it is always-on: it is not passivated when idle, and restarts automatically"]
    if found["failure"] is not None:
        yield ["last failure", found["failure"]]
    yield from _runs(found)


def _runs(found: ActorDetail) -> Iterator[list[str]]:
    for run in (runs := found.get("runs", [])):
        yield ["run", run_text(run)]
        yield from (["step", step_text(step)] for step in run["steps"])
    if (more := found.get("run_count", 0) - len(runs)) > 0:
        yield ["and", counted(more, "later run")]


def _doing(found: ActorDetail) -> str:
    turns = (
        f"{turn['method']}, for {duration(turn['seconds'])}" + (f", at {turn['at']}" if turn["at"] else "")
        for turn in found["doing"]
    )
    return "; ".join(turns) or "nothing at the moment"


def _process(process: ProcessRow) -> str:
    parts = [process["name"], f"pid {process['pid']}"]
    if process["memory_bytes"] is not None:
        parts.append(f"{process['memory_bytes'] / 1e6:,.0f} MB")
    if process["call"] is None:
        parts.append("idle")
    else:
        parts.append(f"running {process['call']} for {duration(process['call_seconds'])}")
    if line := process.get("line"):
        parts.append(f"at {line}")
    return ", ".join(parts)


def _wait(calls: list[Awaited], target: ActorDetail | None, hosts: Mapping[str, str | None]) -> str:
    call = calls[0]
    text = f"{call['actor']}.{call['method']}"
    if node := call["node"] if target is None else target["node"]:
        text += f" on node {with_host(node, hosts.get(node))}"
    if target is not None:
        if target["state"] == "nowhere":
            text += f", which has no node: {target['why_there']}"
        elif target["state"] not in ("active", "unknown"):
            text += f" ({target['state']})"
        if target["mailbox"]:
            text += f", where {messages_wait(target['mailbox'])}{_about(target)}"
    return text + (" (the oldest of several calls)" if len(calls) > 1 else "")


def _about(found: ActorDetail) -> str:
    return "" if found["wait_seconds"] is None else f": about {duration(found['wait_seconds'])}"
