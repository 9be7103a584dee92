"""The steps that a profile divides a message into, against the runtime's own code."""

import inspect
import re
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

import pytest

from benchmarks.counters import Simple
from benchmarks.steps import LOOP, RULES, STEPS, Place, step_of
from ringcast.runtime.activation.cell import Cell
from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.links.link import Link
from ringcast.runtime.routing.local_replies import LocalSink
from ringcast.runtime.routing.router import Router
from ringcast.runtime.transport.connection import Connection


def place(function: Any, says: str = "") -> Place:
    """Return the place of the first line of a function that holds `says`, or of its first."""
    assert isinstance(function, FunctionType)
    lines, first = inspect.getsourcelines(function)
    at = next(number for number, line in enumerate(lines) if says in line)
    code: CodeType = function.__code__
    return code, first + at


def test_every_rule_leads_to_a_step() -> None:
    assert {rule.step for rule in RULES} == set(STEPS) - {LOOP}


def test_rules_name_files_and_functions_that_exist() -> None:
    root = Path(inspect.getfile(step_of)).parents[1]
    for rule in RULES:
        defined = re.findall(r"def (\w+)", (root / rule.file).read_text(encoding="utf-8"))
        if rule.function.startswith("^"):
            assert set(re.findall(r"\w+", rule.function)) <= set(defined), rule


@pytest.mark.parametrize(
    ("where", "step"),
    [
        (place(Router.ask, "frame = pack("), "pack"),
        (place(Router.ask, "self.aim("), "route"),
        (place(Router.ask, "call.deadline ="), "envelope"),
        (place(Router.ask, "link.send("), "write"),
        (place(Router.ask, "cell.run_now("), "mailbox"),
        (place(Router.tell, "told = ["), "pack"),
        (place(Router.tell, "out.append("), "write"),
        (place(Router.tell, "queue.append("), "mailbox"),
        (place(LocalSink.reply), "reply"),
        (place(Link.reply), "reply"),
        (place(Link.flush), "write"),
        (place(Link.receive, "call.set_result("), "reply"),
        (place(Connection.write), "write"),
        (place(Connection.data_received), "read"),
        (place(Cell.run_now, "runner.step"), "turn"),
        (place(Simple.echo), "turn"),
    ],
)
def test_hot_path_lines_map_to_their_steps(where: Place, step: str) -> None:
    assert step_of((where,)) == step


def test_the_innermost_matching_frame_decides_the_step() -> None:
    encoding = place(Codec._encode)
    assert step_of((encoding, place(Router.ask, "frame = pack("))) == "pack"
    assert step_of((encoding, place(Link.reply))) == "reply"
    assert step_of((encoding,)) == LOOP
