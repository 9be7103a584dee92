"""Maps lines of the runtime to the steps of a message, for profiles.

A stack is searched from its innermost frame, and the first frame that matches a rule decides the step. Rules match the
file, the function and the statement's text, because the hot path inlines several steps in one function and line numbers
change.
"""

from __future__ import annotations

import ast
import linecache
import re
from dataclasses import dataclass
from functools import cache
from pathlib import PurePath
from types import CodeType
from typing import TypeAlias

__all__ = ["LOOP", "STEPS", "Place", "step_of"]

Place: TypeAlias = tuple[CodeType, int]
"""A stack frame: its code object and line number."""

LOOP = "loop"
STEPS = {
    "driver": "the benchmark's own code",
    "ref": "the ref's method, and the verb's first checks",
    "route": "key to owner to link",
    "envelope": "number, limit, the call's future, the envelope",
    "pack": "arguments to bytes",
    "write": "gathering frames, and the write to the socket",
    "read": "from the socket to whole batches",
    "unpack": "bytes to values",
    "mailbox": "to the cell, and into and out of its mailbox; credit",
    "turn": "the handler, and the start and end of its turn",
    "reply": "from the handler's value to the caller's future",
    LOOP: "the event loop, tasks that are woken, and code that matches no rule",
}


@dataclass(frozen=True, slots=True)
class Rule:
    """Assigns statements of a file to a step. `function` and `statement` are regular expressions."""

    file: str
    function: str
    statement: str
    step: str


def _rule(file: str, step: str, function: str = "", statement: str = "") -> Rule:
    return Rule(file, function, statement, step)


_ASKING = r"^(ask|_ask|tell|_tell)$"
RULES = (
    _rule("benchmarks/counters.py", "turn"),
    _rule("benchmarks/workloads.py", "driver"),
    _rule("benchmarks/ours.py", "driver"),
    _rule("actors/ref.py", "ref"),
    _rule("actors/verbs.py", "ref"),
    _rule("runtime/routing/router.py", "pack", _ASKING, r"\bpack\b|ttl = |_parcel|PLAIN|^head\b|^(told|asked) = "),
    _rule("runtime/routing/router.py", "write", _ASKING, r"link\.send|routes\.send|credit|drained|\bout\b|^connection"),
    _rule(
        "runtime/routing/router.py",
        "mailbox",
        _ASKING,
        r"run_now|move_now|activate|accept_local|cells\.get|cell\.task|deliver|queue",
    ),
    _rule("runtime/routing/router.py", "reply", _ASKING, r"NOT_NOW|SUSPENDED|until_monotonic|_answer|isolate"),
    _rule("runtime/routing/router.py", "reply", r"^(_answer|_answered_late|localize)$"),
    _rule("runtime/routing/router.py", "route", _ASKING, r"route\b.*=|route\.version|link = "),
    _rule("runtime/routing/router.py", "route", r"^aim$"),
    _rule("runtime/routing/router.py", "envelope", _ASKING, r"call|number|now|deadline|envelope|limit|cell"),
    _rule("runtime/routing/router.py", "ref"),
    _rule("runtime/routing/deadlines.py", "envelope"),
    _rule("runtime/routing/local_replies.py", "reply"),
    _rule("runtime/links/calls.py", "reply", r"^(fail|refuse)$"),
    _rule("runtime/links/calls.py", "envelope"),
    _rule("runtime/routing/routes.py", "write", r"^(send|granted|_flush|_send_waiting|_send_one|_credit)$"),
    _rule("runtime/links/route.py", "write", r"^wait$"),
    _rule("runtime/routing/routes.py", "route"),
    _rule("runtime/activation/kinds.py", "route"),
    _rule("discovery/partitions/ring.py", "route"),
    _rule("runtime/links/outbound.py", "reply", r"^(reply|fail|_send_answer)$"),
    _rule("runtime/links/outbound.py", "write"),
    _rule("runtime/links/link.py", "reply", r"^receive$", r"call|set_result|REPLY"),
    _rule("runtime/links/link.py", "unpack", r"^receive$", r"^for frame|codec\."),
    _rule("runtime/links/link.py", "unpack", r"^(_measured|receive_bulk)$"),
    _rule("runtime/links/link.py", "mailbox"),
    _rule("runtime/routing/incoming.py", "mailbox"),
    _rule("runtime/flow/in_flight.py", "mailbox"),
    _rule("runtime/transport/connection.py", "write", r"^(write|_has_room|send_parts|send_pieces)$"),
    _rule("runtime/transport/large_sender.py", "write"),
    _rule(
        "runtime/transport/connection.py",
        "unpack",
        r"^(data_received|_batch|_check_end)$",
        r"feed|unpack|check_msgpack",
    ),
    _rule("runtime/transport/connection.py", "read"),
    _rule("runtime/transport/large_messages.py", "write", r"^cut$"),
    _rule("runtime/transport/large_messages.py", "read"),
    _rule("runtime/transport/large_reads.py", "read"),
    _rule("security/tunnel.py", "write", r"write|send|flush"),
    _rule("security/tunnel.py", "read"),
    _rule("discovery/msgpack_check.py", "unpack"),
    _rule(
        "runtime/activation/cell.py",
        "turn",
        "",
        r"message\.function|runner|swap|moved|set_turn|context|coroutine|running",
    ),
    _rule("runtime/activation/cell.py", "turn", r"^(_turn|_end_inline|_make)$"),
    _rule("runtime/activation/cell.py", "mailbox"),
    _rule("runtime/activation/mailbox.py", "mailbox"),
    _rule("runtime/activation/runner.py", "turn"),
    _rule("runtime/activation/host.py", "mailbox"),
    _rule("runtime/activation/ownership.py", "mailbox"),
)
"""The first matching rule applies. The codec has no rule, so its time counts towards its caller."""


def step_of(stack: tuple[Place, ...]) -> str:
    """Return the step of a stack, given innermost frame first."""
    for code, line in stack:
        step = _step(code, line)
        if step is not None:
            return step
    return LOOP


@cache
def _step(code: CodeType, line: int) -> str | None:
    path = PurePath(code.co_filename).as_posix()
    for rule in RULES:
        if rule.file not in path[-60:] or not re.search(rule.function, code.co_name):
            continue
        if not rule.statement or re.search(rule.statement, _statement(code.co_filename, line)):
            return rule.step
    return None


def _statement(path: str, line: int) -> str:
    """Return the statement at a line, without comments. For a compound statement, return only its header."""
    lines = linecache.getlines(path)
    first, last = _extents(path).get(line, (line, line))
    return " ".join(text.partition("# ")[0].strip() for text in lines[first - 1 : last])


@cache
def _extents(path: str) -> dict[int, tuple[int, int]]:
    """Return the first and last line of the statement at each line."""
    extents: dict[int, tuple[int, int]] = {}
    for node in ast.walk(ast.parse("".join(linecache.getlines(path)))):  # outer ones first
        if isinstance(node, ast.stmt):
            body: list[ast.stmt] = getattr(node, "body", [])
            last = body[0].lineno - 1 if body else node.end_lineno or node.lineno
            extents.update(dict.fromkeys(range(node.lineno, last + 1), (node.lineno, last)))
    return extents
