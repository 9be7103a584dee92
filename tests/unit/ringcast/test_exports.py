"""Every type in a public signature can be imported from a public module.

Annotations are read as text, and their names are looked up as a type checker does: many are imported only for it.
"""

from __future__ import annotations

import ast
import functools
import importlib
import importlib.util
import inspect
import re
from collections.abc import Iterator
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from typing import Any, get_args

import pytest

ADAPTERS = tuple(
    f"ringcast.{name}" for name in ("dask", "django", "joblib", "langgraph", "openai_agents", "pydantic_ai")
)
"""Modules that import another library, which may be missing."""

PUBLIC = ("ringcast", *ADAPTERS, *(f"ringcast.{name}" for name in "errors http stores testing tracing types".split()))  # noqa: SIM905

HANDED_OUT = {
    "ActorRef",
    "BlockingClient",
    "Call",
    "Context",
    "GatewayApp",
    "KeepingTasks",
    "Results",
    "TaskExecutor",
    "TaskFuture",
    "Tasks",
}
"""Classes that only the runtime creates, so their constructors are not public."""

FOR_THE_RUNTIME = {
    "Certificates.read",
    "Credential.leaf",
    "DeadLetters.record",
    "Member.identity",
    "Network.__init__",
    "Simulation.lineage_state_of",
}
"""Members of public classes that other parts of ringcast use, and applications do not."""

OPAQUE = {"Machine", "Observer", "Process"}
"""Parts of the simulator that tests pass on. Their own members are not public."""

Place = tuple[str, str]
"""The module that defines a name, and the name."""


def spec_of(module: str) -> ModuleSpec:
    """Find a module without importing its package, which may be an adapter whose library is missing."""
    package = module.rpartition(".")[0]
    if package.startswith(ADAPTERS):
        spec = PathFinder.find_spec(module, spec_of(package).submodule_search_locations)
    else:
        spec = importlib.util.find_spec(module)
    assert spec is not None
    return spec


@functools.cache
def top_of(module: str) -> dict[str, ast.stmt | Place]:
    """Return what each name of a module stands for: its definition, or the place that it is imported from."""
    spec = spec_of(module)
    assert spec.origin is not None
    names: dict[str, ast.stmt | Place] = {}
    statements = ast.parse(Path(spec.origin).read_text("utf-8")).body
    for one in statements:  # grows while it is read
        match one:
            case ast.If():
                statements += [*one.body, *one.orelse]  # the last import of a name counts
            case ast.ImportFrom():
                source = importlib.util.resolve_name("." * one.level + (one.module or ""), spec.parent)
                names |= {alias.asname or alias.name: (source, alias.name) for alias in one.names}
            case ast.ClassDef(name=name) | ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                before = names.get(name)  # an overload
                names[name] = ast.If(ast.Constant(True), [before, one], []) if isinstance(before, ast.stmt) else one
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)) | ast.TypeAlias(ast.Name(name)):
                names[name] = one
            case _:
                pass
    return names


def resolve(module: str, name: str) -> tuple[Place, ast.stmt] | None:
    """Return where ringcast defines a name that `module` uses, and how; None if it is not ringcast's."""
    found = top_of(module).get(name) if module.partition(".")[0] == "ringcast" else None
    if isinstance(found, tuple):
        return resolve(*found)
    return None if found is None else ((module, name), found)


def exports(module: str) -> list[str]:
    listed = top_of(module).get("__all__")
    if isinstance(listed, ast.Assign):
        return [*ast.literal_eval(listed.value), *(["GatewayApp"] if module == "ringcast.http" else [])]  # on first use
    return [name for name, found in top_of(module).items() if name[0] != "_" and not isinstance(found, tuple)]


def is_public(name: str) -> bool:
    return not name.startswith("_") or name.endswith("__")


def name_of(member: ast.stmt) -> str:
    return ast.unparse(member.target) if isinstance(member, ast.AnnAssign) else getattr(member, "name", "")


def names_in(annotation: ast.AST | None) -> Iterator[str]:
    match annotation:
        case None | ast.Subscript(value=ast.Name(id="Literal")):
            pass
        case ast.Subscript(value=ast.Name(id="Annotated"), slice=ast.Tuple(elts=[first, *_])):
            yield from names_in(first)
        case ast.Name(id=name):
            yield name
        case ast.Constant(value=str() as text):
            yield from names_in(ast.parse(text, mode="eval"))
        case _:
            for child in ast.iter_child_nodes(annotation):
                yield from names_in(child)


def signature_of(module: str, one: ast.stmt, *, is_made: bool) -> Iterator[tuple[str, str]]:
    """Yield the modules and names in the annotations of a definition; with its constructor, if `is_made`."""
    annotations: list[ast.AST | None] = []
    match one:
        case ast.If():
            for part in one.body:
                yield from signature_of(module, part, is_made=is_made)
        case ast.FunctionDef() | ast.AsyncFunctionDef() if is_public(one.name) and (is_made or one.name != "__init__"):
            annotations = [one.returns, *(arg.annotation for arg in ast.walk(one.args) if isinstance(arg, ast.arg))]
        case ast.AnnAssign(target=ast.Name(id=name)) if not name.startswith("_"):
            annotations = [one.annotation]
        case ast.ClassDef() if one.name not in OPAQUE:
            for part in one.body:
                if not isinstance(part, ast.Assign) and f"{one.name}.{name_of(part)}" not in FOR_THE_RUNTIME:
                    yield from signature_of(module, part, is_made=is_made)
            for base in one.bases:
                if (found := resolve(module, next(names_in(base), ""))) is not None:
                    yield from signature_of(found[0][0], found[1], is_made=False)
        case ast.Assign(value=ast.Subscript() | ast.BinOp() as alias) | ast.TypeAlias(value=alias):
            annotations = [alias]
        case _:
            pass
    yield from ((module, name) for annotation in annotations for name in names_in(annotation))


def is_type_variable(definition: ast.stmt) -> bool:
    return isinstance(definition, ast.Assign) and ast.unparse(definition.value).startswith(("TypeVar", "ParamSpec"))


def homeless(modules: tuple[str, ...]) -> dict[Place, str]:
    """Return the types that the modules' signatures have and none of them exports, each with one of its users."""
    public = dict(found for module in modules for name in exports(module) if (found := resolve(module, name)))
    missing: dict[Place, str] = {}
    waiting = list(public.items())
    for (module, name), definition in waiting:  # grows while it is read
        for used in signature_of(module, definition, is_made=name not in HANDED_OUT):
            found = resolve(*used)
            if found is None or found[0] in public or is_type_variable(found[1]):
                continue
            if found[0][1].startswith("_") and isinstance(found[1], ast.Assign | ast.TypeAlias):
                waiting.append(found)  # a private alias stands for its parts
            else:
                missing.setdefault(found[0], name)
    return missing


def test_every_type_in_a_public_signature_has_a_public_home() -> None:
    assert homeless(PUBLIC) == {}, "export each from one of the public modules, such as ringcast.types"


def test_a_type_without_a_home_is_found() -> None:
    assert {"Store", "Placement", "Middleware", "TaskExecutor"} <= {name for _, name in homeless(("ringcast",))}


@pytest.mark.parametrize("module", [module for module in PUBLIC if module not in ADAPTERS])
def test_every_export_can_be_imported(module: str) -> None:
    for name in exports(module):
        assert resolve(module, name) is not None
        assert hasattr(importlib.import_module(module), name)


def test_stores_keep_their_former_home() -> None:
    assert exports("ringcast.stores") == exports("ringcast.runtime.stores")


def test_only_released_options_count_runs_under_another_name_than_tries() -> None:
    found = {
        (name, word)
        for module in PUBLIC
        for name in exports(module)
        if (place := resolve(module, name))
        for part in ast.walk(place[1])
        if isinstance(part, ast.arg | ast.AnnAssign)
        and re.search("attempts|retries", word := part.arg if isinstance(part, ast.arg) else name_of(part))
    }
    assert found == {("Retry", "attempts"), ("TaskKeywords", "retries")}, "see the conventions in CONTRIBUTING.md"


def test_the_type_of_keys_can_be_joined_with_none() -> None:
    assert type(None) in get_args(importlib.import_module("ringcast.types").ActorKey | None)


def callables_of(exported: object) -> Iterator[Any]:
    """Yield a function, or a class and its methods. `mock.create_autospec` reads the private ones too."""
    if inspect.isfunction(exported):
        yield exported
    for cls in exported.__mro__ if isinstance(exported, type) else ():
        if cls.__module__.startswith("ringcast"):
            yield cls
            for member in vars(cls).values():
                if inspect.isfunction(function := getattr(member, "fget", None) or getattr(member, "__func__", member)):
                    yield function


@pytest.mark.parametrize("module", [pytest.param(m, marks=pytest.mark.slow) if m in ADAPTERS else m for m in PUBLIC])
def test_the_signature_of_every_public_callable_can_be_read(module: str) -> None:
    """Annotations that name an import for type checkers must stay text, or `inspect.signature` raises."""
    imported = pytest.importorskip(module, exc_type=ImportError)
    unreadable: set[str] = set()
    for one in (one for name in exports(module) for one in callables_of(getattr(imported, name))):
        try:
            inspect.get_annotations(one)
        except NameError:
            unreadable.add(one.__module__)
    assert unreadable == set(), "add `from __future__ import annotations` to each"
