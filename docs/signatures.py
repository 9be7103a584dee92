"""The page of signatures: each public name, with the first paragraph of its docstring.

It is read from the source without importing it. So it needs none of the optional libraries, keeps the annotations as
they were written, and is the same under every version of Python.
"""

import ast
import functools
import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.util import resolve_name
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
MODULES = ["ringcast", "ringcast.testing", "ringcast.django", "ringcast.http", "ringcast.stores", "ringcast.tracing"]
MODULES += ["ringcast.dask", "ringcast.joblib", "ringcast.pydantic_ai", "ringcast.langgraph", "ringcast.openai_agents"]
MODULES += ["ringcast.ag_ui", "ringcast.types"]
WIDTH = 120
INDENT = "    "

INTERNAL = {"forked"}
"""Methods that only the runtime calls."""

PROTOCOL_METHODS = {"__init__", "__call__", "__await__", "__aenter__", "__enter__", "__aiter__", "__iter__"}
"""The special methods that tell a reader how to use a class."""

DECORATORS = {"property", "cached_property", "classmethod", "staticmethod", "overload", "dataclass"}
DECORATORS |= {"contextmanager", "asynccontextmanager"}
"""The decorators that change how a name is called."""

INTRODUCTION = """\
# Signatures

This page lists every public name with the start of its docstring. `help(ringcast.Node)` prints a whole docstring, with
the meaning of each argument. `python -m docs.generate` writes the page from the source, so do not edit it.
"""

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Definition:
    """The statements that define one name in a module. An overloaded function has several."""

    module: str
    statements: list[ast.stmt]


def page() -> str:
    """Return the page, which has a section for each public module."""
    parts = [INTRODUCTION]
    shown: dict[ast.stmt, str] = {}
    for module in MODULES:
        entries: list[str] = []
        for name in exported(module):
            definition = _find(module, name)
            if definition is None:
                raise LookupError(f"{module} exports {name}, but its definition was not found")
            first = definition.statements[0]
            if first in shown:
                entries.append(f"{name} = {shown[first]}")
            else:
                shown[first] = f"{module}.{name}"
                entries.append("\n".join(_describe(definition)))
        parts.append(f"## {module}\n\n```text\n" + "\n\n".join(entries) + "\n```\n")
    return "\n".join(parts)


def exported(module: str) -> list[str]:
    """Return the names in a module's `__all__`, including those that it adds under a condition."""
    names: list[str] = []
    for statement in _statements(_parse(module).body):
        match statement:
            case ast.Assign([ast.Name("__all__")], value) | ast.AugAssign(ast.Name("__all__"), _, value):
                names += ast.literal_eval(value)
            case _:
                pass
    return sorted(names, key=lambda name: (name.lower(), name))


# ---- finding definitions -----------------------------------------------------------------------------


def _file(module: str) -> Path:
    # Not through the links in ringcast/, which a checkout on Windows lacks.
    parts = module.split(".")
    is_top_level_folder = parts[1:2] in (["actors"], ["discovery"], ["runtime"])
    path = ROOT.joinpath(*(parts[1:] if is_top_level_folder else parts))
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


@functools.cache
def _parse(module: str) -> ast.Module:
    return ast.parse(_file(module).read_text("utf-8"))


def _statements(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield a body's statements as a type checker sees them."""
    for statement in body:
        if isinstance(statement, ast.Try):
            yield from _statements(statement.body)
        elif not isinstance(statement, ast.If):
            yield statement
        elif ast.unparse(statement.test) == "not TYPE_CHECKING":
            yield from _statements(statement.orelse)
        else:
            yield from _statements(statement.body)


def _by_name(body: list[ast.stmt]) -> dict[str, list[ast.stmt]]:
    """Group a body's definitions by the name that they define."""
    found: dict[str, list[ast.stmt]] = {}
    for statement in _statements(body):
        match statement:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                found.setdefault(name, []).append(statement)
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)) | ast.TypeAlias(ast.Name(name)):
                found.setdefault(name, []).append(statement)
            case _:
                pass
    return found


def _find(module: str, name: str) -> Definition | None:
    """Follow a name's imports to its definition. Return None for a name from outside ringcast."""
    if module.partition(".")[0] != "ringcast":
        return None
    body = _parse(module).body
    if statements := _by_name(body).get(name):
        return Definition(module, statements)
    package = module if _file(module).stem == "__init__" else module.rpartition(".")[0]
    for statement in _statements(body):
        if isinstance(statement, ast.ImportFrom):
            for alias in statement.names:
                if (alias.asname or alias.name) == name:
                    return _find(resolve_name("." * statement.level + (statement.module or ""), package), alias.name)
    return None


def _internal_base(module: str, base: ast.expr) -> Definition | None:
    """Return the definition of a base class, if that is ringcast's and has no entry of its own."""
    name = ast.unparse(base).partition("[")[0]
    return None if name in exported("ringcast") else _find(module, name)


def _members(module: str, cls: ast.ClassDef) -> dict[str, list[ast.stmt]]:
    """Return a class's members, with those of its internal bases."""
    members = _by_name(cls.body)
    for base in cls.bases:
        definition = _internal_base(module, base)
        if definition and isinstance(parent := definition.statements[0], ast.ClassDef):
            for member, statements in _members(definition.module, parent).items():
                members.setdefault(member, statements)
    return members


# ---- printing ----------------------------------------------------------------------------------------


def _describe(definition: Definition) -> Iterator[str]:
    cls = definition.statements[0]
    if not isinstance(cls, ast.ClassDef):
        yield from _function_or_value(definition.statements, "")
        return
    yield from _decorators(cls, "")
    bases = ", ".join(ast.unparse(base) for base in cls.bases if not _internal_base(definition.module, base))
    yield f"class {_generic_name(cls)}({bases})" if bases else f"class {_generic_name(cls)}"
    yield from _summary(cls, INDENT)
    for name, statements in _members(definition.module, cls).items():
        is_public = not name.startswith("_") and name not in INTERNAL
        if is_public or name in PROTOCOL_METHODS:
            yield from _function_or_value(statements, INDENT)


def _function_or_value(statements: list[ast.stmt], indent: str) -> Iterator[str]:
    functions = [statement for statement in statements if isinstance(statement, Function)]
    if not functions:
        line = indent + ast.unparse(statements[0]).partition("\n")[0]
        yield line if len(line) <= WIDTH else f"{line[: WIDTH - 1]}…"
        return
    # Callers see the overloads, and not their implementation. Of a property, they see the getter.
    overloads = [function for function in functions if "overload" in map(ast.unparse, function.decorator_list)]
    for function in overloads or functions[:1]:
        yield from _decorators(function, indent)
        yield from _signature(function, indent)
    for function in [function for function in functions if ast.get_docstring(function)][:1]:
        yield from _summary(function, indent + INDENT)


def _decorators(node: Function | ast.ClassDef, indent: str) -> Iterator[str]:
    for decorator in node.decorator_list:
        name = ast.unparse(decorator).partition("(")[0].rpartition(".")[2]
        if name in DECORATORS:
            yield f"{indent}@{name}"


def _signature(function: Function, indent: str) -> Iterator[str]:
    """Yield a signature, in lines that break only between parameters."""
    keyword = "async def" if isinstance(function, ast.AsyncFunctionDef) else "def"
    returns = f" -> {ast.unparse(function.returns)}" if function.returns else ""
    parts = list(_parameters(function))
    parts[-1] += f"){returns}"
    line = f"{indent}{keyword} {_generic_name(function)}({parts[0]}"
    for part in parts[1:]:
        if len(f"{line}, {part},") > WIDTH:
            yield f"{line},"
            line = indent + 2 * INDENT + part
        else:
            line += f", {part}"
    yield line


def _generic_name(node: Function | ast.ClassDef) -> str:
    parameters = ", ".join(map(ast.unparse, node.type_params))
    return f"{node.name}[{parameters}]" if parameters else node.name


def _parameters(function: Function) -> Iterator[str]:
    parameter = ""
    for piece in ast.unparse(function.args).split(", "):
        parameter += piece
        if sum(map(parameter.count, "([{")) == sum(map(parameter.count, ")]}")):
            yield parameter
            parameter = ""
        else:  # the comma was inside an annotation or a default
            parameter += ", "


def _summary(node: Function | ast.ClassDef, indent: str) -> list[str]:
    paragraph = (ast.get_docstring(node) or "").partition("\n\n")[0].replace("``", "`")
    paragraph = re.sub(r"`([A-Z]\w*\.[^`]+)`", r"\1", paragraph)  # Node.spawn reads as code without backticks
    prefix = f"{indent}# "
    return textwrap.wrap(paragraph, WIDTH, initial_indent=prefix, subsequent_indent=prefix, break_on_hyphens=False)
