"""Finds the log events in the source code, without running it."""

import ast
import functools
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("actors", "discovery", "ringcast", "runtime")
LEVELS = {"info": "info", "warning": "warning", "error": "error", "exception": "error", "critical": "critical"}
VALUE = "…"
"""Stands for a part of an event's text that is filled in at run time."""

FORWARDERS = [
    ("discovery/", "Warn", 0, "warning"),
    ("discovery/", "AddressFault", 0, "warning"),
    ("discovery/", "_log_once", 1, "warning"),
    ("runtime/durable/workflows/", "warn_once", 0, "warning"),
    ("runtime/durable/workflows/", "_log_warning", 0, "warning"),
    ("runtime/durable/workflows/", "_log", 0, "info"),
    ("runtime/node/providers.py", "_log", 0, "error"),
    ("runtime/tasks/", "Notice", 0, "warning"),
    ("runtime/workers/", "Notice", 0, "warning"),
    ("runtime/tasks/submitting/", "warn", 1, "warning"),
]
"""Calls that pass an event on to a logger: their path's prefix, their name, the event's position, and its level."""

COMPOSERS = [
    ("discovery/agreement/row_reasons.py", "why_foreign", "warning"),
    ("runtime/node/start_checks.py", "start_warnings", "warning"),
    ("runtime/stores/interfaces.py", "rolled_back_error", "error"),
    ("runtime/stores/postgresql/access.py", "__str__", "warning"),
    ("runtime/stores/postgresql/access.py", "open_to_visitors", "warning"),
    ("ringcast/legacy/floor_function.py", "renew_guard", "warning"),
    ("runtime/stores/postgresql/tables.py", "warnings", "warning"),
    ("runtime/stores/postgresql/views.py", "_index", "warning"),
    ("runtime/stores/redis/server.py", "describe_risks", "warning"),
    ("runtime/workers/execution.py", "REPLACED", "warning"),
]
"""Functions and constants whose sentences other code logs: their file, their name, and the level."""

SENTENCE_WORDS = 9
"""A composer's string with fewer words is not an event."""


@dataclass
class Event:
    """The levels and fields of all calls that log one text."""

    levels: set[str] = field(default_factory=set[str])
    fields: list[str] = field(default_factory=list[str])


@dataclass
class Scan:
    """The log events found in the source code."""

    events: dict[str, Event] = field(default_factory=dict[str, Event])
    indirect: list[str] = field(default_factory=list[str])
    """The file of each log call whose text comes from elsewhere, and so needs a forwarder or a composer."""

    def add(self, text: str, levels: set[str], fields: list[str]) -> None:
        """Record one place that logs `text`."""
        event = self.events.setdefault(" ".join(text.split()), Event())
        event.levels |= levels
        event.fields += [name for name in fields if name not in event.fields]


@functools.cache
def scan() -> Scan:
    """Return all events of level info and above."""
    found = Scan()
    for package in PACKAGES:
        for file in sorted((ROOT / package).rglob("*.py")):
            _scan_file(file, found)
    for path, name, level in COMPOSERS:
        module = ast.parse((ROOT / path).read_text("utf-8"))
        functions = [node for node in _functions(module) if node.name == name]
        for definition in functions or _assignments(module.body)[name]:
            for text in _sentences(definition):
                found.add(text, {level}, [])
    return found


def _scan_file(file: Path, found: Scan) -> None:
    path = file.relative_to(ROOT).as_posix()
    source = file.read_text("utf-8")
    forwarders = {name: (position, level) for prefix, name, position, level in FORWARDERS if path.startswith(prefix)}
    if not any(f".{level}" in source for level in LEVELS) and not any(f"{name}(" in source for name in forwarders):
        return
    module = ast.parse(source)
    constants = _assignments(module.body)
    for function in _functions(module):
        nodes = list(ast.walk(function))
        variables = constants | _assignments([node for node in nodes if isinstance(node, ast.stmt)])
        calls = [node for node in nodes if isinstance(node, ast.Call) and node.args]
        for call in calls:
            name = getattr(call.func, "attr", getattr(call.func, "id", ""))
            position = 0
            levels = _levels(call.func, variables)
            if name in forwarders:
                position, level = forwarders[name]
                levels = {level}
            if not levels:
                continue
            current = {variable: _values_at(call, variable, variables, calls) for variable in variables}
            for text in _texts(call.args[position], current):
                if text == VALUE:
                    found.indirect.append(path)
                else:
                    found.add(text, levels, [keyword.arg for keyword in call.keywords if keyword.arg])


def _functions(parent: ast.AST) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    """Yield the functions and methods, but not those that are nested in them."""
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node
        else:
            yield from _functions(node)


def _assignments(statements: list[ast.stmt]) -> dict[str, list[ast.expr]]:
    """Return the values that are assigned to each variable."""
    values: dict[str, list[ast.expr]] = {}
    for statement in statements:
        match statement:
            case ast.Assign(targets=[ast.Name(id=name)], value=value):
                values.setdefault(name, []).append(value)
            case _:
                pass
    return values


def _levels(callee: ast.expr, variables: dict[str, list[ast.expr]]) -> set[str]:
    """Return the levels at which a call of `callee` may log. There are none unless it is one of ringcast's loggers."""
    match callee:
        case ast.Attribute(value=receiver, attr=method) if method in LEVELS:
            is_logger = re.search(r"log$|logger$|get_logger\(|log\.bind\(", ast.unparse(receiver))
            return {LEVELS[method]} if is_logger else set()
        case ast.IfExp(body=first, orelse=second):
            return _levels(first, variables) | _levels(second, variables)
        case ast.Name(id=name):
            return {level for value in variables.get(name, []) for level in _levels(value, {})}
        case _:
            return set()


def _texts(node: ast.expr, variables: dict[str, list[ast.expr]]) -> list[str]:
    """Return the texts that an expression may have."""
    match node:
        case ast.Constant(value=str(text)):
            return [text]
        case ast.JoinedStr(values=parts):
            return ["".join(_texts(part, {})[0] for part in parts)]
        case ast.BinOp(left=left, right=right):
            return [start + end for start in _texts(left, variables) for end in _texts(right, variables)]
        case ast.IfExp(body=first, orelse=second):
            return _texts(first, variables) + _texts(second, variables)
        case ast.Name(id=name) if name in variables:
            return [text for value in variables[name] for text in _texts(value, {})]
        case _:
            return [VALUE]


def _values_at(
    call: ast.Call, name: str, variables: dict[str, list[ast.expr]], calls: list[ast.Call]
) -> list[ast.expr]:
    """Return the values that a variable may have at `call`.

    A function may reuse one variable for several events, or set it in each branch of an `if`. So these are the values
    that were assigned since the variable was last passed to one of the function's `calls`.
    """
    uses = [other.lineno for other in calls if any(getattr(arg, "id", None) == name for arg in other.args)]
    last_use = max((line for line in uses if line < call.lineno), default=0)
    return [value for value in variables[name] if last_use < value.lineno < call.lineno] or variables[name]


def _sentences(node: ast.AST) -> Iterator[str]:
    """Yield the long strings in a definition, except its docstring."""
    if isinstance(node, ast.Constant | ast.JoinedStr):
        yield from (text for text in _texts(node, {}) if len(text.split()) >= SENTENCE_WORDS)
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from _sentences(child)
